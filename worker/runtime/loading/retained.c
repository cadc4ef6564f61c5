/* Passes each retained message to a rule once, and never after a newer message of its topic. A broker may send them in
 * batches, so seen_topics.c records the topics of the rule's messages until the last pause has passed.
 *
 * A member fetches the retained messages of its new filters. The carrier's session delivers none, because they would
 * reach the other members too. They are logged as part of the member's state, and wait there until its cursor reaches
 * their position. The engine waits for the first batch, which has the position at which the fetch started. Later ones
 * follow the inputs that have arrived so far.
 *
 * Any other pipeline receives them through its own subscription, and requests them again if its connection ends.
 * The broker also repeats them for a filter that replaces another, so seen_topics.complete is kept after the
 * set of topics is closed. */
#include "worker/runtime/loading/retained.h"

#include <inttypes.h>

#include "common/base/map.h"
#include "common/base/mem.h"
#include "common/base/topic.h"
#include "worker/replication/primary.h"
#include "worker/runtime/feed/fed_channel.h"
#include "worker/runtime/feed/feed_data.h"
#include "worker/runtime/feed/members.h"
#include "worker/runtime/health/conditions.h"
#include "worker/runtime/input/batch.h"
#include "worker/runtime/input/cursor.h"
#include "worker/runtime/input/input_queue.h"
#include "worker/runtime/input/timekeeping.h"
#include "worker/runtime/loading/fetch.h"
#include "worker/runtime/loading/seen_topics.h"
#include "worker/runtime/phases.h"
#include "worker/runtime/runner.h"
#include "worker/runtime/runner_data.h"
#include "worker/runtime/sessions/channel.h"
#include "worker/runtime/sessions/load_mark.h"

#define POLL_MS 20u
#define IDLE_POLL_MS 250u
#define OWN_POLL_MS 1000u
#define LIVE_COPY_MS 500u /* How long a late message waits for the copy that the carrier may be about to receive. */
#define SLICE_BYTES (256u << 10)

/* ---- Filters ---- */

/* True if one of the lines of `filters` covers `filter`, which can also be a topic. */
static bool is_covered(const char *filters, struct text filter)
{
    struct text line;
    for (struct text rest = text_of(filters); rest.length > 0;) {
        (void)text_cut(rest, '\n', &line, &rest);
        if (topic_filter_covers(line, filter)) return true;
    }
    return false;
}

/* Appends a line with the filter for the topics that two overlapping filters have in common. */
static void append_intersection(struct text_builder *out, struct text a, struct text b)
{
    struct text level_a, level_b;
    bool has_more = true;
    while (has_more && !text_is(a, "#") && !text_is(b, "#")) {
        has_more = text_cut(a, '/', &level_a, &a);
        has_more &= text_cut(b, '/', &level_b, &b);
        text_append_format(out, "%.*s%s", TEXT_ARGS(text_is(level_a, "+") ? level_b : level_a), has_more ? "/" : "");
    }
    if (has_more) text_append(out, text_is(a, "#") ? b : a);
    text_append_char(out, '\n');
}

/* Returns the filters that request retained messages, one per line. The caller frees the string. */
static char *requesting_filters(const struct source_session *session)
{
    OWNED(text_builder) list = {0};
    for (uint32_t i = 0; i < session->filters_count; i++)
        if (!session->filters[i].skips_stored) text_append_format(&list, "%s\n", session->filters[i].filter);
    return mem_strdup(text_builder_cstr(&list));
}

static struct seen_topics *seen_of(const struct runner *runner)
{
    return &runner_source(runner)->data->seen[SEEN_MESSAGES];
}

/* True if the member may still lack retained messages for the filter or topic. */
static bool is_pending(const struct runner *runner, struct text filter)
{
    const struct seen_topics *seen = seen_of(runner);
    return !is_covered(runner->member->fetched, filter) ||
           (seen->phase != SEEN_CLOSED && !is_covered(seen->complete, filter));
}

/* Returns the filters that need a fetch. Sets *has_new if one has had no first batch. The caller frees the array. */
static struct text *pending_filters(const struct runner *runner, uint32_t *count, bool *has_new)
{
    const struct source_session *session = &runner_source(runner)->data->session;
    struct text *filters = mem_zalloc_array(session->filters_count, sizeof *filters);
    for (const struct connection_filter *at = session->filters; at < session->filters + session->filters_count; at++) {
        if (at->skips_stored || at->has_read_stored || !is_pending(runner, text_of(at->filter))) continue;
        filters[(*count)++] = text_of(at->filter);
        *has_new |= !is_covered(runner->member->fetched, text_of(at->filter));
    }
    return filters;
}

static void record_fetched(const struct runner *runner)
{
    char *filters = requesting_filters(&runner_source(runner)->data->session);
    if (runner->member->fetched == NULL || strcmp(runner->member->fetched, filters) != 0)
        member_change(runner->member, MEMBER_FETCHED, bytes_of(filters, strlen(filters)));
    free(filters);
}

/* ---- The fetch of a member ---- */

static struct text message_key(const struct input_record *record, struct text_builder *key)
{
    text_builder_clear(key);
    text_append(key, record->topic);
    text_append_format(key, "#%" PRIx64, bytes_hash(BYTES_HASH_SEED, record->payload.data, record->payload.length));
    return text_builder_view(key);
}

/* Collects the messages that the carrier has received, because the input queue delivers them. An input
 * before the position of the fetch does not count, because another value may have followed it. */
static void find_queued(struct runner *runner, struct map *queued)
{
    OWNED(text_builder) key = {0};
    const struct cursor *cursor = &runner->member->cursor;
    uint64_t end = runner->feed->input_queue.records.count, sequence;
    uint64_t index = end - cursor->index > COMPARED_INPUTS_MAX ? end - COMPARED_INPUTS_MAX : cursor->index;
    struct input_record record;
    while (index < end && input_queue_read(runner->feed, NULL, index++, &record, &sequence) == 0) {
        if (sequence <= runner->data->retained.after || !member_reads(runner->member, &record)) continue;
        (void)topic_set_add(&seen_of(runner)->topics, record.topic);
        (void)map_put(queued, message_key(&record, &key), runner);
    }
}

/* The filters count as fetched from here on, so a successor treats the messages that are not logged yet as late. */
static void take_first_batch(struct runner *runner)
{
    OWNED(map) queued = {0};
    OWNED(text_builder) key = {0};
    OWNED(topic_set) taken = {0};
    struct retained_fetch *retained = &runner->data->retained;
    OWNED(bytes_buffer) fetched = fetch_take(retained->fetch);
    struct input_record record;
    find_queued(runner, &queued);
    for (struct bytes rest = bytes_buffer_view(&fetched); input_record_read(&rest, &record) == INPUT_FOUND;) {
        bool is_wanted =
            is_covered(runner->member->fetched, record.topic)
                ? is_pending(runner, record.topic) && !topic_set_has(&seen_of(runner)->topics, record.topic)
                : map_get(&queued, message_key(&record, &key)) == NULL;
        if (topic_set_add(&taken, record.topic) && is_wanted) input_record_write(&retained->batch, &record);
    }
    seen_log(runner_source(runner), SEEN_MESSAGES);
    record_fetched(runner);
}

static void log_slice(struct runner *runner)
{
    OWNED(bytes_buffer) slice = {0};
    struct retained_fetch *retained = &runner->data->retained;
    struct bytes rest = bytes_buffer_view(&retained->batch), logged;
    struct input_record record;
    INVARIANT(bytes_cut(&rest, retained->logged_bytes, &logged));
    for (size_t length = rest.length;
         length - rest.length < SLICE_BYTES && input_record_read(&rest, &record) == INPUT_FOUND;) {
        if (!retained->is_first_batch &&
            !(is_pending(runner, record.topic) && topic_set_add(&seen_of(runner)->topics, record.topic)))
            continue;
        record.kind = INPUT_RETAINED;
        record.is_retained = true;
        record.position.offset = retained->is_first_batch ? retained->after : runner->feed->input_queue.last;
        input_record_write(&slice, &record);
    }
    if (slice.length > 0) {
        member_fall_behind(runner->member, timekeeping_peek(runner));
        member_change(runner->member, MEMBER_RETAINED, bytes_buffer_view(&slice));
    }
    retained->logged_bytes = retained->batch.length - rest.length;
    if (rest.length > 0) return;
    bytes_buffer_free(&retained->batch);
    retained->logged_bytes = 0;
    if (!retained->is_first_batch) return;
    retained->is_first_batch = false;
    fed_channels_update(runner);
}

/* Returns true if the step has changed the state. */
static bool step_fetch(struct runner *runner)
{
    struct retained_fetch *retained = &runner->data->retained;
    struct fetch *fetch = retained->fetch;
    uint64_t now_ms = uv_now(&runner->thread->loop);
    /* A message that the carrier has yet to receive or recover may be the same as a fetched one. */
    bool is_recovering = recovery_is_busy(runner_source(runner->feed->runner));
    bool is_lagging = is_recovering || channel_peer(runner_source(runner)) == NULL ||
                      (runner->feed->runner->data->health.lag_samples & 1);
    if (retained->batch.length == 0 || (is_lagging && !retained->is_first_batch))
        retained->log_at_ms = now_ms + LIVE_COPY_MS;
    if (retained->is_first_batch) {
        if (fetch->phase == FETCH_FIRST_BATCH || (is_recovering && retained->batch.length == 0)) return false;
        if (retained->batch.length == 0) take_first_batch(runner);
    } else if (retained->batch.length == 0) {
        retained->batch = fetch_take(fetch);
        if (retained->batch.length > 0 || fetch->phase != FETCH_ENDED) return false;
        fetch_close(&retained->fetch);
        return seen_close(runner_source(runner), SEEN_MESSAGES);
    } else if (now_ms < retained->log_at_ms) {
        return false;
    }
    log_slice(runner);
    return true;
}

static void on_fetch_timer(uv_timer_t *timer)
{
    struct runner *runner = timer->data;
    struct retained_fetch *retained = &runner->data->retained;
    if (runner_is_closing(runner) || runner->member->is_frozen) return;
    fetch_poll(retained->fetch);
    if (retained->fetch->error != NULL && !retained->has_reported) {
        retained->has_reported = true;
        if (condition_count(runner, CONDITION_INPUTS_LOST, 1))
            condition_observe(runner, CONDITION_INPUTS_LOST,
                              "check the broker's access rules and connection limit; the worker keeps trying",
                              "the retained messages could not be read: %s", retained->fetch->error);
    }
    bool has_changed = !primary_is_ahead(runner->replication, 0) && step_fetch(runner);
    uint64_t poll_ms = retained->is_first_batch ? POLL_MS : timer_aligned_ms(IDLE_POLL_MS, uv_now(timer->loop));
    if (retained->fetch != NULL) (void)uv_timer_start(timer, on_fetch_timer, has_changed ? 1 : poll_ms, 0);
    if (has_changed) runner_batch_end(runner);
}

static void stop_fetch(struct retained_fetch *retained)
{
    fetch_close(&retained->fetch);
    bytes_buffer_free(&retained->batch);
    retained->logged_bytes = 0;
    (void)uv_timer_stop(&retained->timer);
}

static void start_fetch(struct runner *runner, bool is_first)
{
    struct retained_fetch *retained = &runner->data->retained;
    struct member *member = runner->member;
    uint32_t count = 0;
    bool has_new = false, has_lost_record = member->fetched == NULL && runner->handoff.has_started;
    /* Only the carrier's connection shows whether the session still exists. See fed_channels_on_connected. */
    if (has_lost_record && !runner_source(runner->feed->runner)->data->has_been_up) return;
    if (has_lost_record) record_fetched(runner);
    struct text *filters = pending_filters(runner, &count, &has_new);
    stop_fetch(retained);
    if (count > 0) retained->fetch = fetch_open(runner_source(runner), filters, count);
    free(filters);
    if (has_new) {
        if (member->fetched == NULL) member_change(member, MEMBER_FETCHED, bytes_of("", 0));
        if (seen_of(runner)->phase == SEEN_CLOSED) seen_open(runner_source(runner), SEEN_MESSAGES, member->fetched);
        member_fall_behind(member, timekeeping_peek(runner));
        if (!retained->is_first_batch) retained->after = is_first ? 0 : runner->feed->input_queue.last;
    } else {
        record_fetched(runner);
    }
    retained->is_first_batch = has_new;
    retained->has_reported = false;
    if (count > 0)
        (void)uv_timer_start(&retained->timer, on_fetch_timer, 0, 0);
    else
        (void)seen_close(runner_source(runner), SEEN_MESSAGES);
}

/* ---- A pipeline's own subscription ---- */

void own_retained_free(struct own_retained *own)
{
    topic_set_free(&own->topics);
    topic_set_free(&own->requested);
    free(own->narrowed_to);
    free(own->trusted);
    *own = (struct own_retained){0};
}

/* Records that all retained messages of the current filters have arrived. */
static void close_own(const struct channel *channel)
{
    struct seen_topics *seen = &channel->data->seen[SEEN_MESSAGES];
    char *filters = requesting_filters(&channel->data->session);
    bool has_changed = seen->phase != SEEN_CLOSED || !text_equal(text_of(seen->complete), text_of(filters));
    own_retained_free(&channel->data->retained);
    load_mark_set(channel, false);
    seen_free(seen);
    seen->complete = filters;
    if (!has_changed) return;
    seen_log(channel, SEEN_MESSAGES);
    replication_flush(channel->runner->replication);
}

static void on_own_timer(uv_timer_t *timer)
{
    const struct runner *runner = timer->data;
    if (runner_is_closing(runner)) return;
    for (uint32_t i = 0; i < runner->channels_count; i++) {
        struct channel_data *data = runner->channels[i]->data;
        if (data->seen[SEEN_MESSAGES].phase == SEEN_CLOSED) continue;
        if (data->phase == CHANNEL_READY) data->retained.silent_ms += OWN_POLL_MS;
        if (data->retained.silent_ms > LOAD_PAUSE_MS_MAX)
            close_own(runner->channels[i]);
        else
            (void)uv_timer_start(timer, on_own_timer, timer_aligned_ms(OWN_POLL_MS, uv_now(timer->loop)), 0);
    }
}

/* Appends the parts of the current filters for which a surviving session has received all retained messages. */
static void append_complete(struct text_builder *out, const struct source_session *session,
                            const struct seen_topics *seen)
{
    struct text line;
    for (const struct connection_filter *at = session->filters; at < session->filters + session->filters_count; at++) {
        struct text filter = text_of(at->filter);
        if (at->skips_stored) continue;
        if (at->is_in_session && seen->phase == SEEN_CLOSED) {
            text_append_format(out, "%s\n", at->filter);
            continue;
        }
        for (struct text rest = text_of(seen->complete); text_cut(rest, '\n', &line, &rest);)
            if (topic_filters_overlap(line, filter)) append_intersection(out, line, filter);
    }
}

/* Returns requesting_filters() if they omit topics of a previous filter, and otherwise NULL. The caller frees it. */
static char *narrowed_filters(const struct source_session *session)
{
    char *filters = requesting_filters(session);
    for (uint32_t i = 0; i < session->previous_filters_count; i++)
        if (!is_covered(filters, text_of(session->previous_filters[i]))) return filters;
    free(filters);
    return NULL;
}

void retained_on_subscribe(const struct channel *channel, enum subscribe_cause cause)
{
    OWNED(text_builder) complete = {0};
    struct runner *runner = channel->runner;
    const struct source_session *session = &channel->data->session;
    struct seen_topics *seen = &channel->data->seen[SEEN_MESSAGES];
    struct own_retained *own = &channel->data->retained, next = {.cause = cause};
    if (runner->is_carrier || channel->is_retired || session->filters_count == 0 || !channel_may_pause(channel)) return;
    bool is_interrupted =
        cause == SUBSCRIBE_RESUMED_SESSION && (load_mark_resume(channel) || seen->phase == SEEN_RECEIVING);
    bool is_continued = cause != SUBSCRIBE_NEW_SESSION && seen->phase != SEEN_CLOSED;
    bool has_new = cause != SUBSCRIBE_RESUMED_SESSION;
    if (cause != SUBSCRIBE_NEW_SESSION) append_complete(&complete, session, seen);
    for (struct connection_filter *at = session->filters; at < session->filters + session->filters_count; at++) {
        at->repeats_stored = is_interrupted && !at->skips_stored && !is_covered(complete.data, text_of(at->filter));
        has_new |= !at->was_subscribed || !at->is_in_session;
    }
    if (is_continued) {
        next.narrowed_to = narrowed_filters(session);
        next.may_repeat = seen->phase == SEEN_RECEIVING && channel->data->replaces_own_filter;
        mem_replace(&next.trusted, own->narrowed_to);
    }
    own_retained_free(own);
    *own = next;
    if (!is_interrupted && !has_new) {
        close_own(channel);
    } else if (!is_continued) {
        seen_open(channel, SEEN_MESSAGES, complete.data);
    } else if (!text_equal(text_of(seen->complete), text_builder_view(&complete))) {
        mem_replace(&seen->complete, complete.data);
        seen_log(channel, SEEN_MESSAGES);
    }
    replication_flush(runner->replication);
    (void)uv_timer_start(&runner->data->retained.timer, on_own_timer, OWN_POLL_MS, 0);
}

/* A live message has the retain flag only if its filter skips the stored messages. */
static bool was_sent_on_subscription(const struct channel *channel, const struct connection_message *message)
{
    if (message->is_stored) return true;
    const struct connection_filter *filter = source_session_find_filter(&channel->data->session, message->topic);
    return filter != NULL && !filter->skips_stored;
}

/* True if the rule already has the topic's retained message, or a newer one. */
static bool was_received(const struct channel *channel, struct text topic)
{
    const struct seen_topics *seen = &channel->data->seen[SEEN_MESSAGES];
    const char *trusted = channel->data->retained.trusted;
    if (topic_set_has(&seen->topics, topic) && (trusted == NULL || is_covered(trusted, topic))) return true;
    const struct connection_filter *filter = source_session_find_filter(&channel->data->session, topic);
    bool is_requested = filter != NULL && (!filter->is_in_session || filter->repeats_stored);
    return is_requested && is_covered(seen->complete, topic);
}

/* A resumed session has delivered the stored messages of its filters, unless it has been interrupted. */
bool retained_is_coming(const struct channel *channel, struct text topic)
{
    const struct seen_topics *seen = &channel->data->seen[SEEN_MESSAGES];
    bool is_requested = seen->phase == SEEN_RECEIVING ||
                        (seen->phase == SEEN_OPEN && channel->data->retained.cause != SUBSCRIBE_RESUMED_SESSION);
    return is_requested && !is_covered(seen->complete, topic) && !topic_set_has(&seen->topics, topic);
}

/* A topic that the rule has been reading has no stored message unless the book has an entry. */
bool retained_is_live(const struct channel *channel, const struct connection_message *message)
{
    struct channel_data *data = channel->data;
    if (!topic_set_add(&data->retained.requested, message->topic)) return true;
    return data->retained.cause == SUBSCRIBE_EDIT && data->book.status.coverage >= BOOK_LOADING &&
           is_covered(data->seen[SEEN_MESSAGES].complete, message->topic) &&
           book_retention(&data->book, message->topic) == RETENTION_NONE;
}

bool retained_is_outdated(const struct channel *channel, const struct connection_message *message)
{
    struct seen_topics *seen = &channel->data->seen[SEEN_MESSAGES];
    struct own_retained *own = &channel->data->retained;
    if (seen->phase == SEEN_CLOSED || !was_sent_on_subscription(channel, message)) return false;
    bool is_first = message->may_be_queued || topic_set_add(&own->topics, message->topic);
    if (is_first) own->silent_ms = 0;
    if (is_first && ++own->messages_count == LOAD_BATCH_MESSAGES_MIN) load_mark_set(channel, true);
    if (seen->phase == SEEN_OPEN) {
        seen->phase = SEEN_RECEIVING;
        seen_log(channel, SEEN_MESSAGES);
    }
    /* Some brokers keep the retain flag of other messages. A new subscription has one retained message per topic. */
    bool may_be_missed =
        message->may_be_queued || (message->is_stored && !message->is_durable && !seen_has_retained(channel, message));
    bool may_be_live =
        own->cause == SUBSCRIBE_RESUMED_SESSION ? may_be_missed || (message->is_stored && !is_first) : !is_first;
    if (own->may_repeat && !may_be_missed && seen_has_retained(channel, message)) may_be_live = false;
    bool needs_outputs = message->is_duplicate && !channel->runner->has_feed;
    return !may_be_live && !needs_outputs && was_received(channel, message->topic);
}

/* ---- Starting and stopping ---- */

void retained_start(struct runner *runner, bool is_first)
{
    if (!runner->is_member)
        (void)uv_timer_start(&runner->data->retained.timer, on_own_timer, OWN_POLL_MS, 0);
    else if (!runner->member->is_frozen)
        start_fetch(runner, is_first);
}

void retained_stop(struct runner *runner, uv_close_cb on_closed)
{
    stop_fetch(&runner->data->retained);
    uv_close((uv_handle_t *)&runner->data->retained.timer, on_closed);
}
