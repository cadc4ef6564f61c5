/* Assigns pipelines to feeds. The result depends only on the arguments. */
#include "coordinator/control/plan/plan_feeds.h"

#include "common/base/mem.h"
#include "common/base/rng.h"
#include "common/catalog/connector_type.h"
#include "coordinator/control/state/sharing.h"

/* Above this number of filters, a feed takes no pipeline without common topics. The rest of its limit is left for
 * edits, because a member that no longer fits has to move. */
#define UNRELATED_FILTERS_MAX 128u

struct draft { /* A deployed feed, or a new one. A new one may remain a solo. */
    const struct instance *carrier; /* NULL for a new feed. */
    const struct spec_pipeline *first; /* Has the settings of all pipelines of the draft. */
    uint32_t pipelines;
    bool is_shared; /* The draft has a carrier, or will get one. */
    struct text_list filters;
    size_t filter_bytes;
};

struct entry { /* A pipeline of the new spec. */
    struct spec_pipeline *pipeline;
    const struct spec_pipeline *before; /* NULL if the pipeline is new. */
    const struct instance *instance; /* NULL unless it is deployed with exactly one instance. */
    struct draft *draft; /* NULL for a solo, and until the entry is assigned. */
    bool stays_solo; /* The pipeline is deployed without a carrier, and does not move. */
    uint64_t order; /* Entries are assigned in ascending order. */
};

struct assigner {
    const struct control *control;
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

static bool has_common_topics(const struct text_list *filters, const struct spec_pipeline *pipeline)
{
    const struct topic_syntax *syntax = connector_topic_syntax(TEXT("mqtt"));
    for (uint32_t i = 0; i < pipeline->reads.filters.count; i++)
        for (uint32_t k = 0; k < filters->count; k++)
            if (syntax->overlaps(text_of(pipeline->reads.filters.items[i]), text_of(filters->items[k]))) return true;
    return false;
}

static void join(struct draft *draft, struct entry *entry)
{
    const struct text_list *filters = &entry->pipeline->reads.filters;
    entry->draft = draft;
    if (draft->pipelines++ == 0) draft->first = entry->pipeline;
    draft->is_shared |= draft->pipelines > 1;
    for (uint32_t i = 0; i < filters->count; i++) {
        if (text_list_has(&draft->filters, filters->items[i])) continue;
        text_list_add(&draft->filters, filters->items[i]);
        draft->filter_bytes += strlen(filters->items[i]);
    }
}

static struct draft *add_draft(struct assigner *a, const struct instance *carrier)
{
    a->drafts[a->drafts_count] = (struct draft){.carrier = carrier, .is_shared = carrier != NULL};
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
    while (draft->carrier != entry->instance->sharing.carrier) draft++;
    if ((named == NULL || named == draft) && fits(draft, entry->pipeline)) join(draft, entry);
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
                entry->stays_solo = entry->pipeline->feed_name == NULL || has_same_name(entry->before, entry->pipeline);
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

static int join_named(struct assigner *a, struct entry *entry)
{
    OWNED(text_builder) reason = {0};
    struct draft *draft = find_named(a, entry->pipeline);
    if (draft == NULL) draft = add_draft(a, NULL);
    if (is_misfit(draft, entry->pipeline, &reason)) {
        text_append_format(a->why,
                           "Pipeline '%s' cannot join the feed '%s', because %s. Change that, or name another feed",
                           entry->pipeline->name, entry->pipeline->feed_name, reason.data);
        return ERR_INVALID;
    }
    draft->is_shared = true;
    join(draft, entry);
    return 0;
}

static struct draft *find_with_common_topics(const struct assigner *a, const struct spec_pipeline *pipeline)
{
    for (struct draft *draft = a->drafts; draft < a->drafts + a->drafts_count; draft++)
        if (has_common_topics(&draft->filters, pipeline) && fits(draft, pipeline)) return draft;
    return NULL;
}

/* Returns the number of workers over which the feeds of such pipelines can spread. */
static uint32_t count_workers(const struct control *c, const struct spec_pipeline *pipeline)
{
    uint32_t count = 0;
    if (pipeline->worker_affinity != NULL) return 1;
    MAP_EACH (entry, &c->workers) {
        const struct worker *worker = entry->value;
        count += worker_is_ready(worker) && labels_match(&worker->labels, &pipeline->worker_selector);
    }
    return count;
}

/* Returns the smallest feed that fits, or NULL while there are fewer such feeds than workers. */
static struct draft *find_smallest(const struct assigner *a, const struct spec_pipeline *pipeline)
{
    struct draft *smallest = NULL;
    uint32_t count = 0;
    for (struct draft *draft = a->drafts; draft < a->drafts + a->drafts_count; draft++) {
        if (draft->first == NULL || (!draft->is_shared && draft->first->reads.is_direct)) continue;
        if (draft->filters.count >= UNRELATED_FILTERS_MAX || !fits(draft, pipeline)) continue;
        if (smallest == NULL || draft->pipelines < smallest->pipelines) smallest = draft;
        count++;
    }
    return count < count_workers(a->control, pipeline) ? NULL : smallest;
}

/* True if the pipeline could have shared with a deployed solo. It then starts a feed that later pipelines can join. */
static bool has_similar_solo(const struct assigner *a, const struct spec_pipeline *pipeline)
{
    for (const struct entry *entry = a->entries; entry < a->entries + a->count; entry++) {
        const struct spec_pipeline *solo = entry->pipeline;
        if (!entry->stays_solo || !fits(&(struct draft){.first = solo}, pipeline)) continue;
        if (has_common_topics(&solo->reads.filters, pipeline) || (!solo->reads.is_direct && !pipeline->reads.is_direct))
            return true;
    }
    return false;
}

static int assign(struct assigner *a, struct entry *entry)
{
    const struct spec_pipeline *pipeline = entry->pipeline;
    if (pipeline->feed_name != NULL) return join_named(a, entry);
    if (!fits(&(struct draft){0}, pipeline)) return 0;
    struct draft *draft = find_with_common_topics(a, pipeline);
    if (draft == NULL && !pipeline->reads.is_direct) draft = find_smallest(a, pipeline);
    if (draft == NULL) {
        draft = add_draft(a, NULL);
        draft->is_shared = has_similar_solo(a, pipeline);
    }
    join(draft, entry);
    return 0;
}

/* ---- The result ---- */

static void set_feed_id(const struct entry *entry, uint64_t seed)
{
    const struct draft *draft = entry->draft;
    struct rng ids;
    char id[RNG_UUID_BYTES];
    mem_free_at(&entry->pipeline->reads.feed_id);
    if (draft == NULL || !draft->is_shared) return;
    rng_init(&ids, text_hash(seed, text_of(draft->first->name)));
    rng_uuid(&ids, id);
    entry->pipeline->reads.feed_id = mem_strdup(draft->carrier != NULL ? draft->carrier->pipeline_id : id);
}

int plan_feeds(const struct control *c, struct spec *spec, uint64_t seed, struct text_builder *why)
{
    const struct group *group = control_group(c, spec->name);
    struct assigner a = {.control = c, .count = spec->pipelines.count, .why = why};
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
        if (a.entries[i].draft == NULL && !a.entries[i].stays_solo) rc = assign(&a, &a.entries[i]);
    for (uint32_t i = 0; rc == 0 && i < a.count; i++) set_feed_id(&a.entries[i], seed);
    for (uint32_t i = 0; i < a.drafts_count; i++) text_list_free(&a.drafts[i].filters);
    free(a.drafts);
    free(a.entries);
    return rc;
}
