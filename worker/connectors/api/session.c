/* Maintains the filter lists of a session, and names temporary sessions. */
#include "worker/connectors/api/session.h"

#include <inttypes.h>

#include "common/base/mem.h"
#include "common/base/rng.h"
#include "common/base/topic.h"
#include "worker/connectors/api/connector.h"

void source_session_add_filter(struct source_session *session, struct connection_filter filter)
{
    session->filters = mem_realloc_array(session->filters, session->filters_count + 1, sizeof *session->filters);
    session->filters[session->filters_count++] = filter;
}

void source_session_add_previous_filter(struct source_session *session, const char *filter)
{
    for (uint32_t i = 0; i < session->filters_count; i++)
        if (strcmp(session->filters[i].filter, filter) == 0) return;
    for (uint32_t i = 0; i < session->previous_filters_count; i++)
        if (strcmp(session->previous_filters[i], filter) == 0) return;
    session->previous_filters = mem_realloc_array(session->previous_filters, session->previous_filters_count + 1,
                                                  sizeof *session->previous_filters);
    session->previous_filters[session->previous_filters_count++] = mem_strdup(filter);
}

void source_session_mark_subscribed(struct source_session *session)
{
    for (uint32_t i = 0; i < session->filters_count; i++) session->filters[i].was_subscribed = true;
}

void source_session_set_in_session(struct source_session *session, bool is_in_session)
{
    for (uint32_t i = 0; i < session->filters_count; i++) session->filters[i].is_in_session = is_in_session;
}

const struct connection_filter *source_session_find_filter(const struct source_session *session, struct text topic)
{
    for (uint32_t i = 0; i < session->filters_count; i++)
        if (topic_matches(text_of(session->filters[i].filter), topic)) return &session->filters[i];
    return NULL;
}

void source_session_retire_filters(struct source_session *session)
{
    struct connection_filter *filters = session->filters;
    uint32_t count = session->filters_count;
    session->filters = NULL;
    session->filters_count = 0;
    for (uint32_t i = 0; i < count; i++) {
        source_session_add_previous_filter(session, filters[i].filter);
        free(filters[i].filter);
    }
    free(filters);
}

static bool filters_equal(const struct connection_filter *a, const struct connection_filter *b)
{
    return strcmp(a->filter, b->filter) == 0 && a->delivery == b->delivery && a->skips_stored == b->skips_stored &&
           a->shard == b->shard && a->shards == b->shards && a->start_ms == b->start_ms;
}

bool source_session_has_same_filters(const struct source_session *a, const struct source_session *b)
{
    bool is_same = a->filters_count == b->filters_count;
    for (uint32_t i = 0; is_same && i < a->filters_count; i++) is_same = filters_equal(&a->filters[i], &b->filters[i]);
    return is_same;
}

bool source_session_is_shared(const struct source_session *session)
{
    for (uint32_t i = 0; i < session->filters_count; i++)
        if (session->filters[i].topic_at > 0) return true;
    return false;
}

void source_session_free(struct source_session *session)
{
    for (uint32_t i = 0; i < session->filters_count; i++) free(session->filters[i].filter);
    for (uint32_t i = 0; i < session->previous_filters_count; i++) free(session->previous_filters[i]);
    free(session->filters);
    free(session->previous_filters);
    free(session->readers);
    free(session->id);
}

bool connection_has_client_id(const struct connection_class *class)
{
    return class->source != NULL && class->source->sessions != NULL &&
           class->source->sessions->client_id_prefix != NULL;
}

void session_append_random_id(struct text_builder *out, const struct connection_class *class,
                              const struct connector_params *params)
{
    const char *prefix = connection_has_client_id(class) ? class->source->sessions->client_id_prefix(params) : "perun";
    text_append_format(out, "%s-%08" PRIx32, prefix, (uint32_t)rng_seed_from_system());
}
