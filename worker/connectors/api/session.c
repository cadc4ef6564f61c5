/* Maintains the filter lists of a session. */
#include "worker/connectors/api/session.h"

#include "common/base/mem.h"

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

void source_session_free(struct source_session *session)
{
    for (uint32_t i = 0; i < session->filters_count; i++) free(session->filters[i].filter);
    for (uint32_t i = 0; i < session->previous_filters_count; i++) free(session->previous_filters[i]);
    free(session->filters);
    free(session->previous_filters);
    free(session->readers);
    free(session->id);
}
