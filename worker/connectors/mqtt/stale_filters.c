/* Derives stale filters from the messages that they deliver, and recognizes their extra copies. */
#include "worker/connectors/mqtt/stale_filters.h"

#include "common/base/fold_hash.h"
#include "common/base/log.h"
#include "common/base/mem.h"
#include "common/base/topic.h"
#include "worker/connectors/mqtt/options.h"

#define ID_SHARED (MQTT_SUBSCRIPTION_EXCHANGE >> 1)
#define ID_LEVELS_MAX 17u /* Keeps the shapes below ID_SHARED. */
#define SWEPT_LEVELS_MAX 10u /* A topic with n levels matches 3 * 2^n - 1 filters. */
/* Limits the memory and requests that a device causes by repeating its messages. */
#define SWEPT_BYTES_MAX (4u << 20)
#define FILTER_OVERHEAD_BYTES 64u
#define COPIES_APART_MS 100u /* Without identifiers, only equal messages within this time raise a suspicion. */
#define REASON_NO_SUBSCRIPTION 0x11

/* ---- Identifiers ----
 * From its highest set bit, a shape has a 1, a bit per level that is set for "+", and a bit for a final "#". An
 * identifier is the shape of a filter, with ID_SHARED for a shared subscription. */

uint32_t stale_filters_id(const char *name, uint32_t topic_at)
{
    struct text filter = text_of(name + topic_at);
    uint32_t id = 1, shared = topic_at > 0 ? ID_SHARED : 0;
    for (bool has_more = true; has_more;) {
        struct text level;
        has_more = text_cut(filter, '/', &level, &filter);
        if (text_is(level, "#")) return shared | id << 1 | 1;
        if (id >> ID_LEVELS_MAX != 0) return 0;
        id = id << 1 | text_is(level, "+");
    }
    return shared | id << 1;
}

/* Appends the filter with this shape that has the literal levels of `topic`. */
static void append_filter(struct text_builder *out, uint32_t id, struct text topic)
{
    for (int bit = 30 - __builtin_clz(id); bit >= 1; bit--) {
        struct text level;
        (void)text_cut(topic, '/', &level, &topic);
        text_append(out, id >> bit & 1 ? TEXT("+") : level);
        if (bit > 1 || id & 1) text_append_cstr(out, "/");
    }
    if (id & 1) text_append_cstr(out, "#");
}

/* ---- Filters ---- */

static void add_filter(struct stale_filters *stale, const char *filter, uint32_t topic_at)
{
    if (map_put_cstr(&stale->names, filter, stale) != NULL) return;
    stale->filters = mem_realloc_array(stale->filters, stale->count + 1, sizeof *stale->filters);
    stale->filters[stale->count++] =
        (struct watched_filter){.filter = mem_strdup(filter),
                                .topic_at = topic_at,
                                .id = stale->has_ids ? stale_filters_id(filter, topic_at) : 0,
                                .position = UINT64_MAX};
}

void stale_filters_expect(struct stale_filters *stale, const struct connection_filters *filters)
{
    struct stale_filters next = {.has_ids = stale->has_ids, .is_passive = stale->is_passive};
    stale_filters_free(stale);
    *stale = next;
    for (size_t i = 0; i < filters->count; i++) add_filter(stale, filters->items[i].filter, filters->items[i].topic_at);
    stale->wanted = stale->answered = stale->sent = stale->count;
    for (size_t i = 0; i < filters->previous_count; i++) (void)map_put_cstr(&stale->names, filters->previous[i], stale);
}

static bool matches(const struct watched_filter *filter, struct text topic)
{
    return topic_matches(text_of(filter->filter + filter->topic_at), topic);
}

/* Wanted filters do not overlap. The result is NULL if none matches, and is valid until a suspect is added. */
static struct watched_filter *find_wanted(const struct stale_filters *stale, struct text topic)
{
    for (uint32_t i = 0; i < stale->wanted; i++)
        if (matches(&stale->filters[i], topic)) return &stale->filters[i];
    return NULL;
}

/* An identifier does not name a $share group, so the filter is also tried in the group of a wanted one. */
static void add_suspect(struct stale_filters *stale, uint32_t id, struct text topic)
{
    OWNED(text_builder) name = {0};
    const struct watched_filter *like = find_wanted(stale, topic);
    if (like == NULL && stale->wanted > 0) like = &stale->filters[0];
    uint32_t topic_at = like == NULL ? 0 : like->topic_at;
    if (topic_at > 0) text_append(&name, text_slice(like->filter, topic_at));
    append_filter(&name, id & ~ID_SHARED, topic);
    const char *filter = text_builder_cstr(&name) + topic_at;
    if (name.length > UINT16_MAX || !topic_is_filter(text_of(filter)) || !topic_matches(text_of(filter), topic)) return;
    add_filter(stale, name.data, topic_at);
    add_filter(stale, filter, 0);
}

/* Suspects the filter that has delivered `topic` with this identifier, or all matching filters if that is 0. */
static void suspect(struct stale_filters *stale, uint32_t id, struct text topic)
{
    if (id != 0) {
        add_suspect(stale, id, topic);
        return;
    }
    uint32_t levels = 1;
    for (size_t i = 0; i < topic.length; i++) levels += topic.data[i] == '/';
    if (levels > SWEPT_LEVELS_MAX) return;
    size_t bytes = stale->swept_bytes + (3u << levels) * (topic.length + FILTER_OVERHEAD_BYTES);
    if (bytes > SWEPT_BYTES_MAX || map_put(&stale->swept, topic, stale) != NULL) return;
    stale->swept_bytes = bytes;
    for (id = stale_filters_id("#", 0); id < 4u << levels; id++) add_suspect(stale, id, topic);
}

/* Returns the position up to which the stale filter for this identifier and topic has certainly existed, or 0. */
static uint64_t existed_until(const struct stale_filters *stale, uint32_t id, struct text topic)
{
    /* A shared subscription in an unknown group cannot be removed. */
    uint64_t position = stale->is_past_queue && id & ID_SHARED ? UINT64_MAX : 0;
    for (const struct watched_filter *at = stale->filters + stale->wanted; at < stale->filters + stale->count; at++) {
        if ((id != 0 && id != at->id) || !matches(at, topic)) continue;
        if (at->has_existed) return at->position;
        if (stale->is_past_queue && position == 0) position = at->position;
    }
    return position;
}

/* ---- Requests ---- */

/* The unused filter reveals a broker that reports success for every filter. */
size_t stale_filters_next_request(struct stale_filters *stale, const char **filters)
{
    size_t count = 0;
    filters[count++] = MQTT_UNUSED_FILTER;
    while (count < MQTT_FILTERS_PER_REQUEST && stale->sent < stale->count)
        filters[count++] = stale->filters[stale->sent++].filter;
    return count;
}

void stale_filters_write_request(struct stale_filters *stale, struct bytes_buffer *out, uint16_t id, bool is_v5)
{
    const char *filters[MQTT_FILTERS_PER_REQUEST];
    size_t count = stale_filters_next_request(stale, filters);
    mqtt_unsubscribe_write(out, id, filters, count, is_v5);
}

void stale_filters_on_response(struct stale_filters *stale, struct bytes codes, uint64_t position,
                               const char *client_id)
{
    bool is_reliable = codes.length == 1 + stale->sent - stale->answered && codes.data[0] == REASON_NO_SUBSCRIPTION;
    for (size_t i = 1; stale->answered < stale->sent; i++) {
        struct watched_filter *filter = &stale->filters[stale->answered++];
        filter->position = position;
        filter->has_existed = is_reliable && codes.data[i] == 0;
        if (filter->has_existed)
            log_event(EVENT_STALE_FILTER_REMOVED, "client_id=%s filter=%s", log_quote(client_id),
                      log_quote(filter->filter));
    }
}

/* ---- Messages ---- */

void stale_filters_on_queue_end(struct stale_filters *stale)
{
    stale->is_past_queue = true;
    stale->latest = (struct latest_message){0};
}

/* Suspects the filter of a message unless it is wanted. Returns true if the message was published after the queue had
 * ended, on a topic that this session does not read. Another session of the pipeline may read it. */
static bool check_filter(struct stale_filters *stale, uint32_t id, struct text topic, uint64_t position)
{
    struct watched_filter *wanted = find_wanted(stale, topic);
    if (wanted != NULL && wanted->id == id) {
        if (position < wanted->position) wanted->position = position;
        return false;
    }
    bool is_unwanted = wanted == NULL && stale->is_past_queue && stale->wanted > 0;
    if (id != 0 || is_unwanted) suspect(stale, id, topic);
    return id != 0 && is_unwanted;
}

/* Judges a message with the topic and payload of the previous one. */
static enum copy_verdict judge_repetition(struct stale_filters *stale, uint32_t id, struct text topic,
                                          uint64_t position)
{
    const struct latest_message *latest = &stale->latest;
    for (uint32_t i = 0; i < latest->ids_count; i++)
        if (latest->ids[i] == id) return COPY_KEEP; /* A filter delivers each message once, so this is a new one. */
    const struct watched_filter *found = find_wanted(stale, topic);
    struct watched_filter wanted = found != NULL ? *found : (struct watched_filter){.id = UINT32_MAX};
    uint32_t ids[] = {latest->ids[latest->ids_count - 1], id};
    uint64_t until = UINT64_MAX;
    for (size_t i = 0; i < ARRAY_COUNT(ids); i++) {
        if (ids[i] == wanted.id) continue;
        suspect(stale, ids[i], topic);
        uint64_t existed = existed_until(stale, ids[i], topic);
        if (existed < until) until = existed;
    }
    if (until == 0) return stale->answered < stale->count && !stale->is_passive ? COPY_WAIT : COPY_KEEP;
    if (id != wanted.id || wanted.position < latest->equal_since) return COPY_DISCARD;
    /* The equal messages may have begun before the wanted filter existed, so the previous copy may belong to another
     * message. This one is redundant only if the stale filter delivers it too. A broker that merges copies does not,
     * and shows no sign of a stale filter that has no identifier. */
    return position <= until && (ids[0] != 0 || stale->is_past_queue) ? COPY_DISCARD : COPY_KEEP;
}

enum copy_verdict stale_filters_inspect(struct stale_filters *stale, const struct mqtt_publish *publish,
                                        uint64_t position, uint64_t now_ms)
{
    struct latest_message *latest = &stale->latest;
    uint32_t id = publish->subscription % MQTT_SUBSCRIPTION_LOAD & ~MQTT_SUBSCRIPTION_STORED;
    if (id >= MQTT_SUBSCRIPTION_EXCHANGE) id = 0;
    /* To save time, the filters are searched only once per millisecond and identifier until there is a suspect. */
    uint64_t checked = now_ms == latest->at_ms ? latest->checked_ids : 0;
    latest->checked_ids = checked | UINT64_C(1) << id % 61;
    bool is_checked = latest->checked_ids != checked || (id != 0 && stale->count > stale->wanted);
    if (is_checked && check_filter(stale, id, publish->topic, position)) return COPY_DISCARD;
    if (publish->subscriptions_count > 1) { /* The broker has merged the copies. */
        latest->ids_count = 0;
        return COPY_KEEP;
    }
    struct text payload = text_slice((const char *)publish->payload.data, publish->payload.length);
    uint64_t hash = fold_hash(payload, 0, fold_hash(publish->topic, 0, 0));
    enum copy_verdict verdict = COPY_KEEP;
    if (hash != latest->hash || latest->ids_count == 0)
        latest->equal_since = position;
    else if (stale->has_ids)
        verdict = judge_repetition(stale, id, publish->topic, position);
    else if (now_ms - latest->at_ms <= COPIES_APART_MS)
        suspect(stale, 0, publish->topic);
    if (verdict == COPY_WAIT) return verdict;
    if (verdict == COPY_KEEP) latest->ids_count = 0;
    if (latest->ids_count < ARRAY_COUNT(latest->ids)) latest->ids[latest->ids_count++] = id;
    latest->hash = hash;
    latest->at_ms = now_ms;
    return verdict;
}

void stale_filters_free(struct stale_filters *stale)
{
    for (uint32_t i = 0; i < stale->count; i++) free(stale->filters[i].filter);
    free(stale->filters);
    map_free(&stale->names);
    map_free(&stale->swept);
    *stale = (struct stale_filters){0};
}
