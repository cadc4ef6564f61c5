/* Matches subscriptions to the entries of the previous layout greedily, from the strongest similarity to the weakest.
 */
#include "common/catalog/session_layout.h"

#include <stdio.h>

#include "common/base/bytes.h"
#include "common/base/mem.h"

#define ENTRY_BYTES 32u

struct entry { /* One subscription of the previous or the new layout. */
    uint32_t broker, connector, filter;
    uint32_t session; /* Set only for the previous layout. */
    bool is_broker_shared; /* The other layout also reads from this broker. */
    bool is_unchanged; /* The other layout has the same filter in the same session. */
    bool is_retired; /* For the previous layout, true if the session must not continue. */
};

struct planner {
    struct session_layout *layout;
    struct layout_subscription *subscriptions;
    struct entry *entries, *previous; /* `entries` is indexed like `subscriptions`. */
    uint32_t count, previous_count;
    uint32_t previous_sessions; /* These come first in the layout. */
};

enum similarity {
    SAME_BROKER = 1 << 0,
    REPLACED_BROKER = 1 << 1, /* The update removes one broker and adds the other, so they may be the same. */
    SAME_CONNECTOR = 1 << 2,
    SAME_FILTER = 1 << 3,
};

static const unsigned passes[] = {
    SAME_BROKER | SAME_FILTER | SAME_CONNECTOR,
    SAME_BROKER | SAME_FILTER,
    REPLACED_BROKER | SAME_FILTER | SAME_CONNECTOR,
    REPLACED_BROKER | SAME_FILTER,
    SAME_BROKER | SAME_CONNECTOR,
    SAME_BROKER,
    REPLACED_BROKER | SAME_CONNECTOR,
    REPLACED_BROKER,
};

static uint32_t find_tag(const struct session_layout *layout, uint32_t tag)
{
    for (uint32_t i = 0; i < layout->count; i++)
        if (layout->sessions[i].tag == tag) return i;
    return LAYOUT_NONE;
}

static uint32_t add_session(struct session_layout *layout, uint32_t tag)
{
    layout->sessions = mem_realloc_array(layout->sessions, layout->count + 1, sizeof *layout->sessions);
    layout->sessions[layout->count] = (struct layout_session){tag, LAYOUT_NONE};
    return layout->count++;
}

/* ---- Entries ---- */

static void read_previous(struct planner *p, struct text layout)
{
    OWNED(text_builder) copy = {0};
    text_append(&copy, layout);
    const char *text = text_builder_cstr(&copy);
    p->previous = mem_zalloc_array(layout.length / ENTRY_BYTES + 1, sizeof *p->previous);
    for (;;) {
        struct entry *entry = &p->previous[p->previous_count];
        uint32_t tag;
        int length = 0;
        int fields = sscanf(text, "%8x%8x%8x%8x%n", &tag, &entry->broker, &entry->connector, &entry->filter, &length);
        if (fields != 4 || length < (int)ENTRY_BYTES) return;
        entry->session = find_tag(p->layout, tag);
        if (entry->session == LAYOUT_NONE) entry->session = add_session(p->layout, tag);
        p->previous_count++;
        text += length;
    }
}

static void describe(struct planner *p, uint32_t index)
{
    const struct layout_subscription *subscription = &p->subscriptions[index];
    struct entry *entry = &p->entries[index];
    entry->broker = subscription->broker;
    entry->connector = (uint32_t)text_hash(BYTES_HASH_SEED, subscription->connector);
    entry->filter = (uint32_t)text_hash(text_hash(BYTES_HASH_SEED, subscription->filter), subscription->share);
    for (uint32_t i = 0; i < p->previous_count; i++)
        if (p->previous[i].broker == entry->broker) p->previous[i].is_broker_shared = entry->is_broker_shared = true;
}

static void write_session(const struct planner *p, uint32_t session)
{
    struct text_builder *out = &p->layout->text;
    const char *separator = out->length == 0 ? "" : " ";
    for (uint32_t i = 0; i < p->count; i++) {
        if (p->subscriptions[i].session != session) continue;
        text_append_format(out, "%s%08x%08x%08x%08x", separator, p->layout->sessions[session].tag, p->entries[i].broker,
                           p->entries[i].connector, p->entries[i].filter);
        separator = "";
    }
}

/* ---- Placing subscriptions ---- */

static unsigned similarity_of(const struct entry *a, const struct entry *b)
{
    return (a->broker == b->broker ? SAME_BROKER : 0u) |
           (!a->is_broker_shared && !b->is_broker_shared ? REPLACED_BROKER : 0u) |
           (a->connector == b->connector ? SAME_CONNECTOR : 0u) | (a->filter == b->filter ? SAME_FILTER : 0u);
}

/* Does nothing if the session belongs to another connection or has a conflicting filter. */
static void try_join(struct planner *p, struct layout_subscription *subscription, uint32_t session)
{
    uint32_t *connection = &p->layout->sessions[session].connection;
    if (*connection != LAYOUT_NONE && *connection != subscription->connection) return;
    for (uint32_t i = 0; i < p->count; i++)
        if (p->subscriptions[i].session == session &&
            subscription->filters_conflict(p->subscriptions[i].filter, subscription->filter))
            return;
    *connection = subscription->connection;
    subscription->session = session;
}

static void join_similar(struct planner *p, uint32_t index, unsigned required)
{
    uint32_t tried = LAYOUT_NONE;
    for (uint32_t i = 0; i < p->previous_count && p->subscriptions[index].session == LAYOUT_NONE; i++) {
        const struct entry *previous = &p->previous[i];
        if (previous->is_retired) continue;
        if (previous->session == tried || (similarity_of(previous, &p->entries[index]) & required) != required)
            continue;
        tried = previous->session;
        try_join(p, &p->subscriptions[index], tried);
    }
}

/* A new tag is derived from the subscription, so that successive updates agree on it even if none was recorded. */
static void join_any(struct planner *p, uint32_t index)
{
    struct layout_subscription *subscription = &p->subscriptions[index];
    for (uint32_t i = 0; i < p->layout->count && subscription->session == LAYOUT_NONE; i++)
        if (p->layout->sessions[i].connection == subscription->connection) try_join(p, subscription, i);
    if (subscription->session != LAYOUT_NONE) return;
    uint32_t tag = p->layout->count == 0 ? 0 : p->entries[index].broker ^ p->entries[index].filter;
    while (find_tag(p->layout, tag) != LAYOUT_NONE) tag++;
    try_join(p, subscription, add_session(p->layout, tag));
}

static void place_all(struct planner *p)
{
    p->layout->count = p->previous_sessions;
    for (uint32_t i = 0; i < p->layout->count; i++) p->layout->sessions[i].connection = LAYOUT_NONE;
    for (uint32_t i = 0; i < p->count; i++) p->subscriptions[i].session = LAYOUT_NONE;
    for (size_t pass = 0; pass < ARRAY_COUNT(passes); pass++)
        for (uint32_t i = 0; i < p->count; i++) join_similar(p, i, passes[pass]);
    for (uint32_t i = 0; i < p->count; i++) join_any(p, i);
}

/* ---- Topics that move between sessions ---- */

static void mark_unchanged(struct planner *p)
{
    for (uint32_t i = 0; i < p->count; i++) p->entries[i].is_unchanged = false;
    for (struct entry *previous = p->previous; previous < p->previous + p->previous_count; previous++) {
        previous->is_unchanged = false;
        for (uint32_t i = 0; i < p->count; i++)
            if (p->subscriptions[i].session == previous->session && p->entries[i].filter == previous->filter)
                previous->is_unchanged = p->entries[i].is_unchanged = true;
    }
}

/* True if the filter is removed, and another session at its broker gets a filter that may match the same topics. */
static bool may_have_moved(const struct planner *p, const struct entry *previous)
{
    for (uint32_t i = 0; !previous->is_unchanged && i < p->count; i++)
        if (!p->entries[i].is_unchanged && p->subscriptions[i].session != previous->session &&
            (similarity_of(previous, &p->entries[i]) & (SAME_BROKER | REPLACED_BROKER)) != 0)
            return true;
    return false;
}

/* A session that continues could unsubscribe before the other one has subscribed, which would lose inputs. A retired
 * session unsubscribes last. Returns false if no session had to be retired. */
static bool retire_one(struct planner *p)
{
    mark_unchanged(p);
    for (uint32_t i = 0; i < p->previous_count; i++) {
        uint32_t session = p->previous[i].session;
        if (p->layout->sessions[session].connection == LAYOUT_NONE || !may_have_moved(p, &p->previous[i])) continue;
        for (uint32_t k = 0; k < p->previous_count; k++) p->previous[k].is_retired |= p->previous[k].session == session;
        return true;
    }
    return false;
}

void session_layout_plan(struct session_layout *out, struct text previous, struct layout_subscription *subscriptions,
                         uint32_t count)
{
    struct planner p = {.layout = out, .subscriptions = subscriptions, .count = count};
    *out = (struct session_layout){0};
    p.entries = mem_zalloc_array(count + 1, sizeof *p.entries);
    read_previous(&p, previous);
    p.previous_sessions = out->count;
    for (uint32_t i = 0; i < count; i++) describe(&p, i);
    do place_all(&p);
    while (retire_one(&p));
    for (uint32_t i = 0; i < out->count; i++) write_session(&p, i);
    free(p.entries);
    free(p.previous);
}

bool session_layout_is_shared(struct text layout, struct text connector)
{
    OWNED(session_layout) sessions = {0};
    struct planner p = {.layout = &sessions};
    uint32_t hash = (uint32_t)text_hash(BYTES_HASH_SEED, connector);
    bool is_shared = false;
    read_previous(&p, layout);
    for (uint32_t i = 1; i < p.previous_count; i++) {
        const struct entry *a = &p.previous[i - 1], *b = &p.previous[i];
        is_shared |= a->session == b->session && (a->connector == hash) != (b->connector == hash);
    }
    free(p.previous);
    return is_shared;
}

void session_layout_free(struct session_layout *layout)
{
    free(layout->sessions);
    text_builder_free(&layout->text);
}
