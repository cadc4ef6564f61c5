/* The subscriptions of the native MQTT client.
 *
 * The filters of a feed's persistent session have Retain As Published, so the owner sees which live messages are
 * retained. Stored messages have the same flag. A new filter therefore requests them under an identifier with
 * MQTT_SUBSCRIPTION_STORED, and a second SUBSCRIBE in the same write removes that flag. Mosquitto applies the options
 * of the first SUBSCRIBE for good, and attaches the identifier when it queues a message. A live message can fall
 * between the two packets. The identifier therefore also numbers the load, which has at most one stored message per
 * topic.
 *
 * EMQX instead sends stored messages later, with the identifier and options that the filter has by then. Its second
 * SUBSCRIBE waits for the last of them, and the first does without Retain As Published. EMQX is recognized by its
 * CONNACK, which names the default for subscription identifiers. Waiting is correct for any broker that follows the
 * standard.
 *
 * A direct pipeline marks its stored messages too, because it can inherit the session of a feed.
 *
 * Because Mosquitto keeps the options, a filter without Retain As Published must be renewed. It is exchanged for an
 * alias, which is a shared subscription of the same topics, and then exchanged back. */
#include <inttypes.h>

#include "common/base/mem.h"
#include "common/base/topic.h"
#include "worker/connectors/api/loader.h"
#include "worker/connectors/mqtt/client.h"

#define SUBSCRIBE_DELAY_MAX_MS 2000u /* See client_retained. */
#define NARROW_WINDOW_MAX 100u /* EMQX allows 32 by default, whatever the client asks for. */
#define RENEWAL_TESTS_MAX 3u
#define REASON_NOT_SHARED 0x9e
#define REASON_FAILURE 0x80
/* An unused topic. In MQTT 3.1.1, only a SUBACK reveals whether the broker supports QoS 2. */
#define QOS_2_FILTER "$perun/qos-2"

/* ---- Writing requests ---- */

uint16_t client_request_id(struct mqtt_client *c)
{
    return (uint16_t)(CLIENT_SUBSCRIBE_ID - c->subscriptions.requests++ % CLIENT_SUBSCRIBE_ID);
}

void client_send_requests(struct mqtt_client *c)
{
    struct client_subscriptions *s = &c->subscriptions;
    struct mqtt_frame frame;
    if (s->awaits_exchange || c->retained.subscribe_by_ms != 0) return;
    while (mqtt_frame_read(bytes_buffer_view(&s->unsent), &frame) == 0) {
        uint16_t *awaited_id = mqtt_frame_type(&frame) == MQTT_SUBSCRIBE ? &s->subscribe_id : &s->unsubscribe_id;
        if (*awaited_id != 0) return;
        uint16_t id = (uint16_t)(s->unsent.data[frame.head_bytes] << 8 | s->unsent.data[frame.head_bytes + 1]);
        if (id != CLIENT_UNAWAITED_ID) *awaited_id = id;
        bytes_buffer_append(net_stream_out(c->link), s->unsent.data, frame.head_bytes + frame.body_bytes);
        bytes_buffer_consume(&s->unsent, frame.head_bytes + frame.body_bytes);
        c->liveness.awaiting_since_ms = 0; /* Restart the response timeout for this request. */
    }
}

static uint32_t plain_id(const struct mqtt_client *c, const struct connection_filter *filter)
{
    return c->stale.has_ids ? stale_filters_id(filter->filter, filter->topic_at) : 0;
}

/* True if the identifier tells the filter's stored messages from its live ones. */
static bool marks_stored(const struct mqtt_client *c, const struct connection_filter *filter)
{
    return c->base.has_retain_options && !filter->skips_stored && filter->topic_at == 0 && plain_id(c, filter) != 0;
}

/* Returns the options that the filter has in the end. If the broker has lost a subscription, a pipeline with a feed
 * fetches the stored messages itself. */
static struct mqtt_filter filter_of(const struct mqtt_client *c, const struct connection_filter *filter)
{
    bool is_marked = marks_stored(c, filter), has_book = is_marked && c->base.options.has_feed;
    return (struct mqtt_filter){.filter = filter->filter,
                                .qos = filter->delivery,
                                .has_read_retained = filter->skips_stored || filter->has_read_stored || has_book,
                                .repeats_retained = filter->repeats_stored && !is_marked,
                                .keeps_retain_flag = filter->skips_stored || has_book};
}

enum loading {
    LOADING_NONE,
    LOADING_IF_NEW, /* The broker sends the stored messages unless the session has the filter. */
    LOADING_ALWAYS,
};

/* Call before stale_filters_expect, because that replaces the list of this connection's filters. */
static enum loading loading_of(const struct mqtt_client *c, const struct connection_filter *filter, bool is_exchanged)
{
    if (!marks_stored(c, filter) || filter->has_read_stored) return LOADING_NONE;
    bool is_subscribed = false;
    for (uint32_t i = 0; i < c->stale.wanted; i++)
        is_subscribed |= strcmp(c->stale.filters[i].filter, filter->filter) == 0;
    if (is_subscribed) return c->subscriptions.after_loading.length > 0 ? LOADING_IF_NEW : LOADING_NONE;
    if (filter->repeats_stored) return LOADING_ALWAYS;
    return filter->is_in_session ? LOADING_NONE : is_exchanged ? LOADING_ALWAYS : LOADING_IF_NEW;
}

/* Queues one SUBSCRIBE, or the two that request and mark the stored messages. */
static void queue_request(struct mqtt_client *c, struct mqtt_subscribe request, enum loading loading)
{
    struct client_subscriptions *s = &c->subscriptions;
    struct mqtt_filter stored[MQTT_FILTERS_PER_REQUEST], live[MQTT_FILTERS_PER_REQUEST];
    uint8_t size = (uint8_t)request.count;
    bytes_buffer_append(&s->sizes, &size, 1);
    request.id = client_request_id(c);
    if (loading == LOADING_NONE) {
        mqtt_subscribe_write(&s->unsent, &request, c->is_v5);
        return;
    }
    for (size_t i = 0; i < request.count; i++) {
        stored[i] = live[i] = request.filters[i];
        stored[i].has_read_retained = false;
        stored[i].repeats_retained = loading == LOADING_ALWAYS;
        stored[i].keeps_retain_flag &= !s->sends_stored_late;
        live[i].has_read_retained = true;
    }
    struct mqtt_subscribe first = {request.id, request.subscription | s->load_id, stored, request.count};
    struct mqtt_subscribe second = {request.id, request.subscription, live, request.count};
    *(s->sends_stored_late ? &second.id : &first.id) = CLIENT_UNAWAITED_ID;
    mqtt_subscribe_write(&s->unsent, &first, true);
    mqtt_subscribe_write(s->sends_stored_late ? &s->after_loading : &s->unsent, &second, true);
    c->retained.latest_ms = client_now_ms(c);
}

/* `loading` has an element for each filter, or is NULL if no filter needs its stored messages. */
static void queue_subscribe(struct mqtt_client *c, const struct connection_filter *filters, size_t count,
                            const enum loading *loading)
{
    struct client_subscriptions *s = &c->subscriptions;
    struct mqtt_filter *list = mem_zalloc_array(count + 1, sizeof *list);
    s->qos_requested = 0;
    s->is_sharing = false;
    for (size_t i = 0; i < count; i++) {
        list[i] = filter_of(c, &filters[i]);
        if (filters[i].delivery > s->qos_requested) s->qos_requested = filters[i].delivery;
        s->is_sharing |= strncmp(filters[i].filter, "$share/", 7) == 0;
    }
    s->is_probing_qos_2 = !c->is_v5 && (c->qos2.outputs != NULL || s->is_sharing) && s->qos_requested < 2;
    list[count] = (struct mqtt_filter){.filter = QOS_2_FILTER, .qos = 2};
    for (size_t at = 0, size, total = count + s->is_probing_qos_2; at < total; at += size) {
        uint32_t id = at < count ? plain_id(c, &filters[at]) : 0;
        enum loading kind = loading != NULL && at < count ? loading[at] : LOADING_NONE;
        for (size = 1; size < mqtt_request_size(total - at); size++)
            if (at + size < count &&
                (plain_id(c, &filters[at + size]) != id || (loading != NULL && loading[at + size] != kind)))
                break;
        queue_request(c, (struct mqtt_subscribe){.subscription = id, .filters = list + at, .count = size}, kind);
    }
    free(list);
    s->codes.length = 0;
}

static void queue_unsubscribe(struct mqtt_client *c, const struct connection_filters *filters)
{
    for (size_t at = 0; at < filters->previous_count; at += MQTT_FILTERS_PER_REQUEST)
        mqtt_unsubscribe_write(&c->subscriptions.unsent, client_request_id(c),
                               (const char *const *)filters->previous + at,
                               mqtt_request_size(filters->previous_count - at), c->is_v5);
}

void client_end_loading(struct mqtt_client *c)
{
    struct bytes_buffer *requests = &c->subscriptions.after_loading;
    if (requests->length == 0 || client_is_subscription_pending(c) || c->buffer.is_paused ||
        client_now_ms(c) <= c->retained.latest_ms + LOAD_PAUSE_MS_MAX)
        return;
    bytes_buffer_append(net_stream_out(c->link), requests->data, requests->length);
    requests->length = 0;
    client_flush(&c->base);
}

/* ---- Exchanging filters ---- */

/* True if an unshared filter with QoS 1 or 2 overlaps one of filters->previous. */
static bool replaces_filter(const struct connection_filters *filters)
{
    for (size_t i = 0; i < filters->count; i++) {
        const struct connection_filter *added = &filters->items[i];
        for (size_t k = 0; added->topic_at == 0 && added->delivery > 0 && k < filters->previous_count; k++)
            if (topic_filters_overlap(text_of(added->filter), text_of(filters->previous[k]))) return true;
    }
    return false;
}

/* Starts replacing filters with overlapping ones. The previous filters are aliases if `alias_bytes` is not 0.
 *
 * Between a SUBSCRIBE and an UNSUBSCRIBE, a broker may send one copy of a message per filter. This request adds the new
 * filters and lowers the old ones to QoS 0 in one packet, so the client can recognize the extra copies and discard
 * them. A broker that sends only one copy must use the highest QoS (MQTT 5, section 3.3.4).
 *
 * The packet cannot be split. If the broker refuses a long one or disconnects, it may limit the filters per request, so
 * the next connection does without an exchange.
 *
 * The caller must then subscribe as usual, to clear the identifier's flag and to request the stored messages. */
static void exchange_filters(struct mqtt_client *c, const struct connection_filters *filters, size_t alias_bytes)
{
    struct client_subscriptions *s = &c->subscriptions;
    struct mqtt_filter *list = mem_zalloc_array(filters->count + filters->previous_count, sizeof *list);
    struct mqtt_subscribe request = {CLIENT_EXCHANGE_ID, MQTT_SUBSCRIPTION_EXCHANGE, list, 0};
    for (; request.count < filters->count; request.count++) {
        struct mqtt_filter *added = &list[request.count];
        *added = filter_of(c, &filters->items[request.count]);
        if (!marks_stored(c, &filters->items[request.count])) continue;
        added->has_read_retained = true;
        added->keeps_retain_flag &= !s->sends_stored_late;
    }
    for (size_t i = 0; i < filters->previous_count; i++) {
        const char *old = filters->previous[i];
        replaced_filters_add(&s->replaced, old + alias_bytes, c->inputs.count);
        if (alias_bytes == 0 && text_starts_with(text_of(old), "$share/")) continue;
        list[request.count++] = (struct mqtt_filter){
            .filter = old, .has_read_retained = true, .keeps_retain_flag = list[0].keeps_retain_flag};
    }
    mqtt_subscribe_write(net_stream_out(c->link), &request, true);
    s->is_long_exchange = s->awaits_exchange = request.count > MQTT_FILTERS_PER_REQUEST;
    c->liveness.awaiting_since_ms = 0; /* Restart the response timeout for this request. */
    free(list);
    queue_unsubscribe(c, filters);
}

/* ---- Renewing filters ---- */

static bool must_renew(const struct mqtt_client *c, const struct connection_filter *filter)
{
    return filter->may_hide_retain && marks_stored(c, filter) && !c->subscriptions.sends_stored_late;
}

/* Adds the aliases of the filters that must be renewed to out->filters, and the filters to out->previous_filters. */
static void list_aliases(const struct mqtt_client *c, struct source_session *out)
{
    const struct connection_filters *wanted = &c->subscriptions.wanted;
    uint64_t group = text_hash(BYTES_HASH_SEED, text_of(c->base.options.session_id));
    for (const struct connection_filter *at = wanted->items; at < wanted->items + wanted->count; at++) {
        if (!must_renew(c, at)) continue;
        struct text_builder alias = {0};
        text_append_format(&alias, "$share/perun-%016" PRIx64 "/", group);
        uint32_t topic_at = (uint32_t)alias.length;
        text_append_cstr(&alias, at->filter);
        (void)text_builder_cstr(&alias);
        source_session_add_filter(out,
                                  (struct connection_filter){alias.data, topic_at, at->delivery, .skips_stored = true});
        source_session_add_previous_filter(out, at->filter);
    }
}

/* Subscribes to the aliases without relying on them, because an exchange would lose messages if they were refused. */
static void test_aliases(struct mqtt_client *c, const struct source_session *aliases)
{
    c->subscriptions.codes.length = 0;
    for (uint32_t i = 0; i < aliases->filters_count; i++) {
        struct mqtt_filter filter = filter_of(c, &aliases->filters[i]);
        filter.qos = 0;
        queue_request(c, (struct mqtt_subscribe){0, MQTT_SUBSCRIPTION_TEST, &filter, 1}, LOADING_NONE);
    }
}

/* Queues the requests of one step of the renewal. */
static void renew(struct mqtt_client *c, enum client_renewal step)
{
    struct client_subscriptions *s = &c->subscriptions;
    struct source_session aliases = {0};
    list_aliases(c, &aliases);
    INVARIANT(aliases.filters != NULL);
    char **names = mem_zalloc_array(aliases.filters_count, sizeof *names);
    for (uint32_t i = 0; i < aliases.filters_count; i++) names[i] = aliases.filters[i].filter;
    struct connection_filters leave = {aliases.filters, aliases.filters_count, aliases.previous_filters,
                                       aliases.previous_filters_count},
                              back = {s->wanted.items, s->wanted.count, names, aliases.filters_count};
    if (step == RENEWAL_TESTING) test_aliases(c, &aliases);
    if (step == RENEWAL_REFUSED) queue_unsubscribe(c, &back);
    if (step == RENEWAL_LEAVING) exchange_filters(c, &leave, 0);
    if (step == RENEWAL_RETURNING) exchange_filters(c, &back, aliases.filters[0].topic_at);
    free(names);
    source_session_free(&aliases);
}

static void continue_renewal(struct mqtt_client *c)
{
    struct client_subscriptions *s = &c->subscriptions;
    bool is_refused = s->interrupted_tests >= RENEWAL_TESTS_MAX; /* A broker may refuse by disconnecting. */
    for (size_t i = 0; s->renewal == RENEWAL_TESTING && i < s->codes.length; i++)
        is_refused |= s->codes.data[i] >= REASON_FAILURE;
    s->renewal = is_refused ? RENEWAL_REFUSED : s->renewal + 1;
    if (s->renewal == RENEWAL_LEAVING) s->interrupted_tests = 0;
    s->relies_on_aliases = s->renewal == RENEWAL_LEAVING || s->renewal == RENEWAL_RETURNING;
    renew(c, s->renewal);
    if (s->renewal == RENEWAL_RETURNING) queue_subscribe(c, s->wanted.items, s->wanted.count, NULL);
}

static void plan_renewal(struct mqtt_client *c, const struct connection_filters *filters)
{
    struct client_subscriptions *s = &c->subscriptions;
    bool is_needed = false;
    for (size_t i = 0; i < filters->count; i++) is_needed |= must_renew(c, &filters->items[i]);
    s->wanted = *filters;
    s->renewed_at = is_needed ? UINT64_MAX : 0;
    if (s->renewal != RENEWAL_REFUSED)
        s->renewal = is_needed && s->has_shared_subscriptions && !s->is_long_exchange ? RENEWAL_DUE : RENEWAL_NONE;
}

/* ---- Subscribing ---- */

void client_subscribe(struct connection *connection, const struct connection_filters *filters)
{
    struct mqtt_client *c = client_of(connection);
    struct client_subscriptions *s = &c->subscriptions;
    if (c->phase != CLIENT_UP) return;
    s->refused = 0;
    bool is_first = !s->has_requested;
    s->has_requested = true;
    c->impatient.link = c->link;
    if (filters->count > 0 && !c->base.has_narrow_window && list_is_empty(&c->impatient.node))
        list_append(&c->base.options.thread->syncs.sources, &c->impatient.node);
    if (!c->drain.is_requested) c->drain = (struct client_drain){0};
    if (is_first && s->is_resumed && !c->is_v5 && filters->count > 0) {
        c->retained.subscribe_by_ms = client_now_ms(c) + SUBSCRIBE_DELAY_MAX_MS;
        c->base.is_negotiating = true;
        client_start_drain(c, false);
    } else {
        c->retained.is_stored |= !c->is_v5 && filters->count > 0;
    }
    bool is_exchanged = s->has_subscription_ids && !s->is_long_exchange && replaces_filter(filters);
    enum loading *loading = mem_zalloc_array(filters->count + 1, sizeof *loading);
    for (size_t i = 0; i < filters->count; i++) loading[i] = loading_of(c, &filters->items[i], is_exchanged);
    s->after_loading.length = 0;
    uint64_t load = s->load_id == 0 ? client_now_ms(c) : s->load_id / MQTT_SUBSCRIPTION_LOAD + 1;
    s->load_id = MQTT_SUBSCRIPTION_STORED | (uint32_t)(load % MQTT_SUBSCRIPTION_LOADS) * MQTT_SUBSCRIPTION_LOAD;
    plan_renewal(c, filters);
    stale_filters_expect(&c->stale, filters);
    if (c->buffer.is_paused) client_wake(c); /* An input may have waited for a request that is now canceled. */
    c->base.has_exchanged_filters = is_exchanged;
    /* After an interrupted renewal, a plain SUBSCRIBE would duplicate the messages of the aliases. */
    if (s->relies_on_aliases && s->renewal == RENEWAL_DUE && s->is_resumed) renew(c, RENEWAL_RETURNING);
    if (is_exchanged) exchange_filters(c, filters, 0);
    if (filters->count > 0) queue_subscribe(c, filters->items, filters->count, loading);
    if (!is_exchanged) queue_unsubscribe(c, filters);
    free(loading);
    client_send_requests(c);
    client_flush(connection);
}

/* ---- Responses ---- */

static uint64_t last_position(const struct mqtt_client *c)
{
    return c->inputs.count + c->buffer.waiting_count;
}

static void report_subscribed(struct mqtt_client *c)
{
    OWNED(text_builder) reason = {0};
    struct client_subscriptions *s = &c->subscriptions;
    if (s->renewal == RENEWAL_RETURNING) s->renewed_at = last_position(c);
    if (s->renewal != RENEWAL_REFUSED) s->renewal = RENEWAL_NONE;
    s->relies_on_aliases = false;
    c->base.has_publisher_flags = c->stale.has_ids && s->renewed_at != UINT64_MAX;
    if (s->is_resumed && c->stale.wanted > 0 && !c->drain.is_on) client_start_drain(c, false);
    if (s->refused != 0) {
        mqtt_append_broker(&reason, &c->mqtt);
        text_append_format(&reason, "subscription refused: %s", mqtt_reason_text(s->refused));
    }
    int result = s->refused == 0 ? 0 : mqtt_reason_class(s->refused) == MQTT_TEMPORARY ? ERR_BUSY : ERR_REFUSED;
    c->base.options.events->on_subscribed(c->base.options.self, result, text_builder_cstr(&reason));
}

/* Sends the next requests, or calls on_subscribed if all of them have a response. */
static void continue_subscribing(struct mqtt_client *c)
{
    struct client_subscriptions *s = &c->subscriptions;
    client_send_requests(c);
    if (client_is_subscription_pending(c)) return;
    s->is_long_exchange = false;
    if (s->refused != 0 || s->renewal == RENEWAL_NONE || s->renewal >= RENEWAL_RETURNING) {
        report_subscribed(c);
        return;
    }
    continue_renewal(c);
    client_send_requests(c);
}

/* A broker with neither MQTT 5 nor QoS 2 is assumed to be RabbitMQ before 3.13. It accepts a shared subscription, but
 * treats it as an ordinary topic and never delivers messages. */
static bool is_old_rabbit(const struct mqtt_client *c)
{
    return c->mqtt.is_v5 && !c->is_v5 && c->publish_limits.broker.qos_max < 2;
}

static bool may_skip_filter(const struct mqtt_client *c, size_t index, uint8_t code)
{
    const struct connection_options *options = &c->base.options;
    return mqtt_reason_class(code) != MQTT_TEMPORARY && options->events->on_filter_refused != NULL &&
           options->events->on_filter_refused(options->self, index, mqtt_reason_text(code));
}

/* Handles the reason codes of all filters. */
static void on_granted(struct mqtt_client *c, struct bytes codes)
{
    struct client_subscriptions *s = &c->subscriptions;
    if (c->outbox.withheld > 0 && c->liveness.pings == 0)
        client_ping(c); /* The PINGRESP will mark the end of redelivery. */
    uint8_t granted = 0;
    size_t count = codes.length - (s->is_probing_qos_2 ? 1 : 0);
    if (s->is_probing_qos_2 && codes.data[count] < 2) c->publish_limits.broker.qos_max = codes.data[count];
    for (size_t i = 0; i < count && s->refused == 0; i++) {
        uint8_t code = codes.data[i];
        if (code >= REASON_FAILURE && may_skip_filter(c, i, code)) code = s->qos_requested;
        if (code >= REASON_FAILURE)
            s->refused = code;
        else if (code > granted)
            granted = code;
    }
    if (granted < s->qos_requested && granted < c->base.delivery_max)
        c->base.delivery_max = c->publish_limits.broker.qos_max = granted;
    if (s->is_sharing && is_old_rabbit(c) && s->refused == 0) s->refused = REASON_NOT_SHARED;
    c->base.announced_traits |= broker_traits_of_qos(c->publish_limits.broker.qos_max);
}

static int take_stale_unsuback(struct mqtt_client *c, struct bytes body)
{
    struct mqtt_suback unsuback;
    bool has_codes = c->is_v5 && mqtt_suback_read(body, true, &unsuback) == 0;
    c->subscriptions.stale_id = 0;
    stale_filters_on_response(&c->stale, has_codes ? unsuback.codes : (struct bytes){0}, last_position(c),
                              c->base.options.session_id);
    if (c->buffer.is_paused) client_wake(c);
    return 0;
}

/* The owner's filters are considered unsubscribed, whatever the reason codes are. */
int client_take_unsuback(struct mqtt_client *c, uint16_t id, struct bytes body)
{
    if (id == c->subscriptions.stale_id) return take_stale_unsuback(c, body);
    if (id != c->subscriptions.unsubscribe_id) return 0;
    c->subscriptions.unsubscribe_id = 0;
    replaced_filters_on_unsuback(&c->subscriptions.replaced, last_position(c));
    continue_subscribing(c);
    return 0;
}

/* If the broker has refused a long exchange as a whole, unsubscribing next would leave the session without filters. The
 * SUBSCRIBE that follows reports any other refusal. */
static int take_exchange(struct mqtt_client *c, struct bytes codes)
{
    replaced_filters_on_suback(&c->subscriptions.replaced, last_position(c));
    if (!c->subscriptions.awaits_exchange) return 0;
    c->subscriptions.awaits_exchange = false;
    if (codes.data[codes.length - 1] >= REASON_FAILURE)
        client_end(c, CONNECTION_LOST, "too many filters in one request");
    else
        continue_subscribing(c);
    return 0;
}

int client_take_suback(struct mqtt_client *c, struct bytes body)
{
    struct mqtt_suback suback;
    if (mqtt_suback_read(body, c->is_v5, &suback) != 0) return ERR_PROTOCOL;
    if (suback.id == CLIENT_EXCHANGE_ID) return take_exchange(c, suback.codes);
    struct client_subscriptions *s = &c->subscriptions;
    if (suback.id != s->subscribe_id) return 0;
    if (suback.codes.length != s->sizes.data[0]) return ERR_PROTOCOL;
    s->subscribe_id = 0;
    bytes_buffer_append(&s->codes, suback.codes.data, suback.codes.length);
    bytes_buffer_consume(&s->sizes, 1);
    if (s->sizes.length == 0 && s->renewal != RENEWAL_TESTING) on_granted(c, bytes_buffer_view(&s->codes));
    continue_subscribing(c);
    return 0;
}

/* ---- Connections ---- */

void client_reset_subscriptions(struct mqtt_client *c, const struct mqtt_connack *connack)
{
    struct client_subscriptions *s = &c->subscriptions;
    stale_filters_free(&c->stale);
    c->stale.has_ids = connack->has_subscription_ids && !c->mqtt.is_clean;
    /* The request for stale filters may have ended the previous connection, so this one does without. */
    c->stale.is_passive = s->stale_id != 0;
    s->has_subscription_ids = connack->has_subscription_ids;
    s->has_shared_subscriptions = connack->has_shared_subscriptions;
    s->sends_stored_late = connack->names_subscription_ids;
    s->is_resumed = connack->has_session;
    s->has_requested = false;
    s->stale_id = 0;
    c->base.has_narrow_window = !c->is_v5 || s->sends_stored_late || c->mqtt.inflight <= NARROW_WINDOW_MAX;
    c->base.has_retain_options = c->is_v5 && connack->has_retain;
    /* RabbitMQ and AWS IoT Core send no stored messages for wildcards. Each lacks one of these features. */
    c->base.lists_all_retained = connack->has_subscription_ids && connack->has_shared_subscriptions;
}

void client_drop_requests(struct mqtt_client *c)
{
    struct client_subscriptions *s = &c->subscriptions;
    s->unsent.length = s->sizes.length = s->after_loading.length = 0;
    s->requests = s->subscribe_id = s->unsubscribe_id = 0;
    s->awaits_exchange = false;
    s->interrupted_tests += s->renewal == RENEWAL_TESTING;
    if (s->renewal != RENEWAL_REFUSED) s->renewal = RENEWAL_NONE;
    replaced_filters_free(&s->replaced);
}

void client_free_subscriptions(struct mqtt_client *c)
{
    bytes_buffer_free(&c->subscriptions.unsent);
    bytes_buffer_free(&c->subscriptions.sizes);
    bytes_buffer_free(&c->subscriptions.codes);
    bytes_buffer_free(&c->subscriptions.after_loading);
    replaced_filters_free(&c->subscriptions.replaced);
}
