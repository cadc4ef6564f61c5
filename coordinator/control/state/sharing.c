/* Answers which pipelines can share a feed, and generates the program of its carrier. */
#include "coordinator/control/state/sharing.h"

#include "common/base/mem.h"
#include "common/catalog/connector_type.h"
#include "common/model/run_assignment.h"

#define FILTERS_MAX 256u /* A program cannot have more streams. */
#define NAME_BYTES_MAX 120 /* The part of a carrier's name that is taken from the spec. */

/* ---- Members ---- */

struct instance *sharing_next_pipeline(const struct instance *host, uint32_t *at)
{
    const struct group *group = host->group;
    if (!instance_is_carrier(host)) return (*at)++ == 0 ? (struct instance *)(uintptr_t)host : NULL;
    while (*at < group->instances.count) {
        struct instance *member = group->instances.items[(*at)++];
        if (member->sharing.carrier == host) return member;
    }
    return NULL;
}

void sharing_put_members(struct json_writer *w, const struct instance *host)
{
    const struct instance *member;
    if (host == NULL || !instance_is_carrier(host)) return;
    json_field_array(w, "members");
    for (uint32_t at = 0; (member = sharing_next_pipeline(host, &at)) != NULL;) json_put_cstr(w, member->name);
    json_end_array(w);
}

bool sharing_has_volatile_inputs(const struct instance *host)
{
    const struct instance *pipeline;
    for (uint32_t at = 0; (pipeline = sharing_next_pipeline(host, &at)) != NULL;)
        if (pipeline->has_volatile_inputs) return true;
    return host->has_volatile_inputs;
}

uint32_t sharing_count_pipelines(const struct worker *worker)
{
    uint32_t count = 0;
    LIST_EACH (node, &worker->assigned) {
        const struct instance *host = container_of(node, struct instance, current.node);
        for (uint32_t at = 0; sharing_next_pipeline(host, &at) != NULL;) count++;
    }
    return count;
}

bool sharing_is_listed(const struct instance *member)
{
    bool has_failed = member->status == INSTANCE_FAILED || member->status == INSTANCE_QUARANTINED;
    return member->sharing.has_started || (member->last_epoch > 0 && !has_failed);
}

struct instance *sharing_only_instance(const struct group *group, const char *pipeline)
{
    struct instance *only = NULL;
    for (uint32_t i = 0; group != NULL && i < group->instances.count; i++) {
        struct instance *instance = group->instances.items[i];
        if (instance->pipeline == UINT32_MAX || strcmp(instance_spec(instance)->name, pipeline) != 0) continue;
        if (only != NULL) return NULL;
        only = instance;
    }
    return only;
}

/* ---- Fitting one session ---- */

static bool is_same(const char *a, const char *b)
{
    return text_equal(text_of(a), text_of(b));
}

const char *sharing_difference(const struct spec_pipeline *a, const struct spec_pipeline *b)
{
    if (!is_same(a->reads.connector, b->reads.connector) || !is_same(a->reads.declaration, b->reads.declaration))
        return "source connector";
    if (a->reads.qos != b->reads.qos) return "QoS";
    if (!is_same(a->worker_affinity, b->worker_affinity)) return "worker_affinity";
    if (!labels_equal(&a->worker_selector, &b->worker_selector)) return "worker_selector";
    if (!is_same(a->state_disk, b->state_disk)) return "state.disk";
    if (!is_same(a->buffer, b->buffer)) return "buffer";
    if (spec_history_ms(a) != spec_history_ms(b)) return "history";
    return a->blocks_when_full != b->blocks_when_full ? "on_full" : NULL;
}

static bool covers(const char *wide, const char *narrow)
{
    return connector_topic_syntax(TEXT("mqtt"))->covers(text_of(wide), text_of(narrow));
}

bool sharing_overlaps_partly(const char *a, const char *b)
{
    return connector_topic_syntax(TEXT("mqtt"))->overlaps(text_of(a), text_of(b)) && !covers(a, b) && !covers(b, a);
}

static bool is_read_by_feed(const struct control *c, const char *connector)
{
    MAP_EACH (entry, &c->instances)
        if (instance_is_carrier(entry->value) && instance_uses(entry->value, connector)) return true;
    return false;
}

const char *sharing_fixed_param(const struct control *c, const struct connector_spec *next)
{
    static const char *const names[] = {"topic", "qos", "client"};
    const struct connector *stored = control_connector(c, next->name);
    if (stored == NULL || !is_read_by_feed(c, next->name)) return NULL;
    if (strcmp(stored->spec.type, next->type) != 0) return "connector_type";
    for (size_t i = 0; i < ARRAY_COUNT(names); i++)
        if (!is_same(label_get(&stored->spec.params, names[i]), label_get(&next->params, names[i]))) return names[i];
    return NULL;
}

/* ---- The carrier's program ---- */

void sharing_append_string(struct text_builder *out, struct text value)
{
    text_append_char(out, '"');
    for (size_t i = 0; i < value.length; i++) {
        char c = value.data[i];
        if (c == '"' || c == '\\') text_append_char(out, '\\');
        if ((unsigned char)c < ' ')
            text_append_format(out, "\\u%04x", (unsigned)c);
        else
            text_append_char(out, c);
    }
    text_append_char(out, '"');
}

struct filters { /* No filter covers another. The strings are borrowed. */
    const char *items[FILTERS_MAX];
    uint32_t count;
};

/* Skips a filter that needs a second session. This happens only to the earlier version of an edited member. */
static void add_filter(struct filters *set, const char *filter)
{
    const struct topic_syntax *syntax = connector_topic_syntax(TEXT("mqtt"));
    uint32_t kept = 0;
    bool replaces = false;
    for (uint32_t i = 0; i < set->count; i++) {
        if (!syntax->overlaps(text_of(set->items[i]), text_of(filter))) continue;
        if (!covers(filter, set->items[i]) || covers(set->items[i], filter)) return;
        replaces = true;
    }
    for (uint32_t i = 0; i < set->count; i++)
        if (!replaces || !covers(filter, set->items[i])) set->items[kept++] = set->items[i];
    set->count = kept;
    if (set->count < ARRAY_COUNT(set->items)) set->items[set->count++] = filter;
}

static bool replaces_another(const struct filters *set, const char *filter)
{
    for (uint32_t i = 0; i < set->count; i++)
        if (covers(filter, set->items[i])) return true;
    return false;
}

/* True while a member has failed because the broker refuses this filter. Each retry of the member adds the filter
 * again, and the worker probes it before it replaces narrower ones. */
static bool is_refused(const struct instance *member, const char *filter)
{
    OWNED(text_builder) quoted = {0};
    if (member->status != INSTANCE_FAILED || member->error == NULL) return false;
    text_append_format(&quoted, "\"%s\"", filter);
    return strstr(member->error, text_builder_cstr(&quoted)) != NULL;
}

static void add_accepted(struct filters *set, const struct instance *member, const struct spec_pipeline *version)
{
    for (uint32_t i = 0; i < version->reads.filters.count; i++)
        if (!is_refused(member, version->reads.filters.items[i])) add_filter(set, version->reads.filters.items[i]);
}

/* Returns the member's pipeline in the active spec, or NULL if the member is being removed. */
static const struct spec_pipeline *desired_spec(const struct instance *member)
{
    return member->pipeline == UINT32_MAX ? NULL : &member->group->spec->pipelines.items[member->pipeline];
}

static int compare_filters(const void *a, const void *b)
{
    return strcmp(*(const char *const *)a, *(const char *const *)b);
}

/* Collects the filters of the desired versions, and then of the versions that may still run. A refused filter stays
 * only if it replaces no other, because the members with narrower filters would otherwise get no inputs. */
static void collect_filters(struct filters *set, const struct instance *carrier)
{
    const struct instance *member;
    for (uint32_t at = 0; (member = sharing_next_pipeline(carrier, &at)) != NULL;)
        if (desired_spec(member) != NULL) add_accepted(set, member, desired_spec(member));
    for (uint32_t at = 0; (member = sharing_next_pipeline(carrier, &at)) != NULL;) {
        if (member->status == INSTANCE_STOPPED) continue;
        if (member->program != NULL) add_accepted(set, member, &member->program->pipeline);
    }
    for (uint32_t at = 0; (member = sharing_next_pipeline(carrier, &at)) != NULL;) {
        const struct text_list *own = &instance_spec(member)->reads.filters;
        for (uint32_t i = 0; i < own->count; i++)
            if (is_refused(member, own->items[i]) && !replaces_another(set, own->items[i]))
                add_filter(set, own->items[i]);
    }
    qsort((void *)set->items, set->count, sizeof *set->items, compare_filters);
}

static void append_source(struct text_builder *out, const struct instance *carrier, const struct spec_reads *reads)
{
    struct filters set = {0};
    collect_filters(&set, carrier);
    if (reads->declaration != NULL) text_append_format(out, "%s\n", reads->declaration);
    for (uint32_t i = 0; i < set.count; i++) {
        text_append_format(out, "stream In%u = Input.from(%s, topic: ", i, reads->connector);
        sharing_append_string(out, text_of(set.items[i]));
        text_append_format(out, ", qos: %u)\n", reads->qos);
    }
}

struct program_copy *sharing_carrier_program(const struct control *c, const struct instance *carrier)
{
    const struct instance *first = sharing_next_pipeline(carrier, &(uint32_t){0});
    if (first == NULL || first->status == INSTANCE_STOPPED) return NULL;
    /* Removed members come last. A feed that has no others still follows its connector, so that they can drain. */
    const struct spec_pipeline *model = desired_spec(first) != NULL ? desired_spec(first) : instance_spec(first);
    OWNED(text_builder) name = {0}, source = {0};
    text_append_format(&name, "%.*s" RUN_CARRIER_SUFFIX, NAME_BYTES_MAX, model->name);
    append_source(&source, carrier, &model->reads);
    struct spec_pipeline pipeline = {.name = name.data,
                                     .source = source.data,
                                     .worker_affinity = model->worker_affinity,
                                     .worker_selector = model->worker_selector,
                                     .replicas = 1,
                                     .state_disk = model->state_disk,
                                     .buffer = model->buffer,
                                     .history = model->history,
                                     .blocks_when_full = model->blocks_when_full};
    struct program_copy *program =
        program_copy_of((struct program_view){.pipeline = &pipeline, .connectors = &(struct text_list){0}});
    if (model->reads.declaration == NULL) {
        text_list_add(&program->connectors, model->reads.connector);
        connector_list_add(&program->contents, &control_connector(c, model->reads.connector)->spec);
    }
    return program;
}
