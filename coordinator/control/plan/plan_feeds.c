/* Assigns pipelines to feeds. The result depends only on the arguments. */
#include "coordinator/control/plan/plan_feeds.h"

#include "common/base/mem.h"
#include "common/base/rng.h"
#include "common/catalog/connector_type.h"
#include "coordinator/control/state/sharing.h"

struct draft { /* A feed, or a solo that could become one. */
    const struct instance *host; /* The deployed carrier or solo, or NULL. */
    const struct spec_pipeline *first; /* Has the settings of all pipelines of the draft. */
    uint32_t pipelines;
    bool is_closed; /* The solo is too busy to become a carrier. */
    struct text_list filters;
    size_t filter_bytes;
};

struct entry { /* A pipeline of the new spec. */
    struct spec_pipeline *pipeline;
    const struct spec_pipeline *before; /* NULL if the pipeline is new. */
    const struct instance *instance; /* NULL unless it is deployed with exactly one instance. */
    struct draft *draft;
    uint64_t order; /* Entries are assigned in ascending order. */
};

struct assigner {
    struct entry *entries;
    uint32_t count;
    struct draft *drafts; /* Those of deployed pipelines come first, and the oldest of them first. */
    uint32_t drafts_count;
    struct text_builder *why;
};

static bool has_same_name(const struct spec_pipeline *a, const struct spec_pipeline *b)
{
    return text_equal(text_of(a->feed_name), text_of(b->feed_name));
}

/* ---- Drafts ---- */

/* Returns true, and appends the reason to *why, if the pipeline cannot use the session of the draft. */
static bool is_misfit(const struct draft *draft, const struct spec_pipeline *pipeline, struct text_builder *why)
{
    const char *difference = draft->first == NULL ? NULL : sharing_difference(draft->first, pipeline);
    uint32_t count = draft->filters.count;
    size_t bytes = draft->filter_bytes;
    if (difference != NULL) {
        text_append_format(why, "its %s differs from that of '%s'", difference, draft->first->name);
        return true;
    }
    for (uint32_t i = 0; i < pipeline->reads.filters.count; i++) {
        const char *filter = pipeline->reads.filters.items[i];
        if (text_list_has(&draft->filters, filter)) continue;
        for (uint32_t k = 0; k < draft->filters.count; k++) {
            if (!sharing_overlaps_partly(filter, draft->filters.items[k])) continue;
            text_append_format(why, "its filter \"%s\" partly overlaps \"%s\"", filter, draft->filters.items[k]);
            return true;
        }
        count++;
        bytes += strlen(filter);
    }
    if (count <= PLAN_FEEDS_FILTERS_MAX && bytes <= PLAN_FEEDS_FILTER_BYTES_MAX) return false;
    text_append_cstr(why, "the feed would have too many topic filters");
    return true;
}

static bool fits(const struct draft *draft, const struct spec_pipeline *pipeline)
{
    OWNED(text_builder) ignored = {0};
    return pipeline->reads.connector != NULL && (draft->first == NULL || has_same_name(draft->first, pipeline)) &&
           !is_misfit(draft, pipeline, &ignored);
}

static bool has_common_topics(const struct draft *draft, const struct spec_pipeline *pipeline)
{
    const struct topic_syntax *syntax = connector_topic_syntax(TEXT("mqtt"));
    for (uint32_t i = 0; i < pipeline->reads.filters.count; i++)
        for (uint32_t k = 0; k < draft->filters.count; k++)
            if (syntax->overlaps(text_of(pipeline->reads.filters.items[i]), text_of(draft->filters.items[k])))
                return true;
    return false;
}

static void join(struct draft *draft, struct entry *entry)
{
    const struct text_list *filters = &entry->pipeline->reads.filters;
    entry->draft = draft;
    if (draft->pipelines++ == 0) draft->first = entry->pipeline;
    for (uint32_t i = 0; i < filters->count; i++) {
        if (text_list_has(&draft->filters, filters->items[i])) continue;
        text_list_add(&draft->filters, filters->items[i]);
        draft->filter_bytes += strlen(filters->items[i]);
    }
}

static struct draft *add_draft(struct assigner *a, const struct instance *host)
{
    a->drafts[a->drafts_count] = (struct draft){.host = host};
    return &a->drafts[a->drafts_count++];
}

static struct draft *find_named(const struct assigner *a, const struct spec_pipeline *pipeline)
{
    for (uint32_t i = 0; pipeline->feed_name != NULL && i < a->drafts_count; i++)
        if (a->drafts[i].first != NULL && has_same_name(a->drafts[i].first, pipeline)) return &a->drafts[i];
    return NULL;
}

/* ---- Deployed pipelines ---- */

/* Ranks a member by how much it has changed. The least changed members decide what their feed is. */
static uint32_t change_rank(const struct entry *entry)
{
    if (!has_same_name(entry->before, entry->pipeline)) return 3;
    if (sharing_difference(entry->before, entry->pipeline) != NULL) return 2;
    for (uint32_t i = 0; i < entry->pipeline->reads.filters.count; i++)
        if (!text_list_has(&entry->before->reads.filters, entry->pipeline->reads.filters.items[i])) return 1;
    return 0;
}

static void keep_member(struct assigner *a, struct entry *entry)
{
    struct draft *draft = a->drafts, *named = find_named(a, entry->pipeline);
    while (draft->host != entry->instance->sharing.carrier) draft++;
    if ((named == NULL || named == draft) && fits(draft, entry->pipeline)) join(draft, entry);
}

static void keep_solo(struct assigner *a, struct entry *entry)
{
    if (find_named(a, entry->pipeline) != NULL) return;
    struct draft *draft = add_draft(a, entry->instance);
    draft->is_closed = entry->instance == NULL || !fits(draft, entry->pipeline) ||
                       !sharing_may_demote(entry->instance, entry->pipeline);
    join(draft, entry);
}

static void keep_deployed(struct assigner *a, const struct group *group)
{
    for (uint32_t i = 0; group != NULL && i < group->carriers.count; i++) (void)add_draft(a, group->carriers.items[i]);
    for (uint32_t rank = 0; rank <= 3; rank++)
        for (struct entry *entry = a->entries; entry < a->entries + a->count; entry++) {
            if (entry->before == NULL || change_rank(entry) != rank) continue;
            if (entry->instance != NULL && instance_is_member(entry->instance))
                keep_member(a, entry);
            else
                keep_solo(a, entry);
        }
}

/* ---- New pipelines, and those that leave their feed ---- */

/* A filter ranks before every filter that it covers. */
static uint32_t narrowness(const char *filter)
{
    uint32_t rank = 0;
    bool is_open = false;
    for (struct text rest = text_of(filter), level; rest.length > 0;) {
        (void)text_cut(rest, '/', &level, &rest);
        is_open = text_is(level, "#");
        rank += is_open ? 0 : text_is(level, "+") ? 2 : 4;
    }
    return rank + !is_open;
}

static uint64_t order_of(const struct spec_pipeline *pipeline, uint32_t position)
{
    uint64_t widest = UINT32_MAX;
    for (uint32_t i = 0; i < pipeline->reads.filters.count; i++) {
        uint64_t rank = narrowness(pipeline->reads.filters.items[i]);
        if (rank < widest) widest = rank;
    }
    return widest << 32 | position;
}

static int compare_entries(const void *a, const void *b)
{
    uint64_t left = ((const struct entry *)a)->order, right = ((const struct entry *)b)->order;
    return (left > right) - (left < right);
}

static int join_named(struct assigner *a, struct entry *entry, struct draft *draft)
{
    OWNED(text_builder) reason = {0};
    if (is_misfit(draft, entry->pipeline, &reason))
        text_append_cstr(&reason, ". Change that, or name another feed");
    else if (draft->is_closed)
        text_append_format(&reason, "'%s' is being changed or is not running. Let it run first", draft->first->name);
    else
        join(draft, entry);
    if (reason.length == 0) return 0;
    text_append_format(a->why, "Pipeline '%s' cannot join the feed '%s', because %s", entry->pipeline->name,
                       entry->pipeline->feed_name, reason.data);
    return ERR_INVALID;
}

static int assign(struct assigner *a, struct entry *entry)
{
    struct draft *draft = find_named(a, entry->pipeline), *end = a->drafts + a->drafts_count;
    if (draft != NULL) return join_named(a, entry, draft);
    draft = a->drafts;
    while (draft < end &&
           (draft->is_closed || !has_common_topics(draft, entry->pipeline) || !fits(draft, entry->pipeline)))
        draft++;
    if (draft == end) add_draft(a, NULL)->is_closed = !fits(&(struct draft){0}, entry->pipeline);
    join(draft, entry);
    return 0;
}

/* ---- The result ---- */

static void set_feed_id(const struct entry *entry, uint64_t seed)
{
    const struct draft *draft = entry->draft;
    struct rng ids;
    char id[RNG_UUID_BYTES];
    rng_init(&ids, text_hash(seed, text_of(draft->first->name)));
    rng_uuid(&ids, id);
    if (draft->pipelines > 1 || (draft->host != NULL && instance_is_carrier(draft->host)))
        mem_replace(&entry->pipeline->reads.feed_id, draft->host != NULL ? draft->host->pipeline_id : id);
    else
        mem_free_at(&entry->pipeline->reads.feed_id);
}

int plan_feeds(const struct group *group, struct spec *spec, uint64_t seed, struct text_builder *why)
{
    struct assigner a = {.count = spec->pipelines.count, .why = why};
    int rc = 0;
    a.entries = mem_zalloc_array(a.count, sizeof *a.entries);
    a.drafts = mem_zalloc_array(a.count + (group == NULL ? 0 : group->carriers.count), sizeof *a.drafts);
    for (uint32_t i = 0; i < a.count; i++) {
        struct spec_pipeline *pipeline = &spec->pipelines.items[i];
        a.entries[i] = (struct entry){
            .pipeline = pipeline,
            .before = group == NULL ? NULL : spec_pipeline_find(group->spec, text_of(pipeline->name)),
            .instance = sharing_only_instance(group, pipeline->name),
            .order = order_of(pipeline, i),
        };
    }
    keep_deployed(&a, group);
    qsort(a.entries, a.count, sizeof *a.entries, compare_entries);
    for (uint32_t i = 0; rc == 0 && i < a.count; i++)
        if (a.entries[i].draft == NULL) rc = assign(&a, &a.entries[i]);
    for (uint32_t i = 0; rc == 0 && i < a.count; i++) set_feed_id(&a.entries[i], seed);
    for (uint32_t i = 0; i < a.drafts_count; i++) text_list_free(&a.drafts[i].filters);
    free(a.drafts);
    free(a.entries);
    return rc;
}
