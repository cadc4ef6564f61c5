/* Decides whether a pipeline can share a feed. All its subscriptions must fit one MQTT session. */
#include "coordinator/api/compile/reads.h"

#include "common/base/mem.h"
#include "common/vpl/program/feed.h"
#include "coordinator/control/plan/plan_feeds.h"
#include "coordinator/control/state/sharing.h"

static int compare_params(const void *a, const void *b)
{
    return text_compare(((const struct program_param *)a)->name, ((const struct program_param *)b)->name);
}

/* Returns the declaration in a normal form, so that equal connections have equal declarations. */
static char *declaration_of(const struct program_connector *connector)
{
    struct text_builder out = {0};
    struct program_param *params = mem_zalloc_array(connector->params_count + 1, sizeof *params);
    uint32_t count = 0;
    for (uint32_t i = 0; i < connector->params_count; i++)
        if (!feed_is_topic_param(connector->params[i].name)) params[count++] = connector->params[i];
    qsort(params, count, sizeof *params, compare_params);
    text_append_format(&out, "connector %.*s = %.*s(", TEXT_ARGS(connector->name), TEXT_ARGS(connector->kind));
    for (uint32_t i = 0; i < count; i++) {
        text_append_format(&out, "%s%.*s: ", i == 0 ? "" : ", ", TEXT_ARGS(params[i].name));
        sharing_append_string(&out, params[i].value);
    }
    text_append_char(&out, ')');
    free(params);
    return text_builder_take(&out);
}

/* `all` has `count` subscriptions and no queries. */
static const char *add_filters(struct text_list *filters, const struct program *program,
                               const struct program_subscription *all, uint32_t count)
{
    if (count == 0) return "it subscribes to no topic";
    if (count > PLAN_FEEDS_FILTERS_MAX) return "it has too many topic filters";
    const struct program_connector *connector = &program->connectors[all[0].connector];
    if (!text_is(connector->kind, "mqtt")) return "it does not read from MQTT";
    if (program_connector_has(connector, CONNECTOR_ACKS_EARLY)) return "its connector has `client: \"paho\"`";
    filters->items = mem_zalloc_array(count, sizeof *filters->items);
    for (uint32_t i = 0; i < count; i++) {
        if (all[i].connector != all[0].connector) return "it reads from several connectors";
        if (all[i].delivery != all[0].delivery) return "its sources differ in their QoS";
        if (all[i].share.length > 0) return "it uses a shared subscription";
        filters->items[filters->count++] = mem_strndup(all[i].filter.data, all[i].filter.length);
        for (uint32_t k = 0; k < i; k++)
            if (sharing_overlaps_partly(filters->items[k], filters->items[i])) return "its topic filters overlap";
    }
    return NULL;
}

const char *reads_describe(struct spec_pipeline *pipeline, const struct program *program)
{
    struct spec_reads *reads = &pipeline->reads;
    uint32_t count;
    spec_reads_free(reads);
    if (pipeline->declines_feed) return "it has `feed: none`";
    if (!spec_is_undivided(pipeline)) return "it has shards, replicas or a partition key";
    struct program_subscription *all = program_subscriptions(program, &count);
    while (count > 0 && all[count - 1].query != NULL) count--; /* Queries come last. */
    const char *obstacle = add_filters(&reads->filters, program, all, count);
    if (obstacle == NULL) {
        const struct program_connector *connector = &program->connectors[all[0].connector];
        reads->connector = mem_strndup(connector->name.data, connector->name.length);
        reads->declaration = connector->is_external ? NULL : declaration_of(connector);
        reads->qos = all[0].delivery;
    } else {
        spec_reads_free(reads);
    }
    free(all);
    return obstacle;
}
