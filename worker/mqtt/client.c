/* The native MQTT client: connecting, sending and closing.
 *
 * One connection carries a pipeline's inputs and outputs. The client writes an input's PUBACK after the PUBLISH packets
 * of its outputs. The broker reads them in order, so a crash can duplicate an input but cannot lose it. See qos2.h for
 * exactly-once outputs.
 *
 * When a session is resumed, the broker redelivers unacknowledged inputs, and a stateless pipeline regenerates their
 * outputs. The old outputs are resent only if the broker lost their input in a crash.
 *
 * While the send window is full, inputs are buffered unacknowledged, so flow control stops the broker. The client still
 * processes the acknowledgements that follow those inputs, because they free the window. Reading stops only when the
 * input buffer is full. */
#include "worker/mqtt/client.h"

#include "common/base/clock.h"
#include "common/base/limits.h"
#include "common/base/mem.h"

#define DOUBT_MS 500u /* Response timeout after other connections to the same broker have timed out. */
#define CLOSE_MORE_MS 2000u /* Timeout of the extra connection that deletes an MQTT 3.1.1 session. */
/* A fixed delay, because the broker does not signal when the previous connection is closed. */
#define EVICTION_STAY_MS 50u
#define EVICTION_LEAVE_MS 500u /* A timeout, because a broker is not required to close the socket after DISCONNECT. */
#define DRAIN_ASK_MS 100u /* Interval between the pings that test whether the session is empty. */
#define DRAIN_ANSWERS 2u
#define KNOWN_INPUTS 128u /* Confirm acknowledgements after this many inputs. */
#define KNOWN_MS 1000u /* Confirm acknowledgements after this time, even with fewer inputs. */
#define FULL_PUBLICATIONS 4096u
#define FULL_BYTES (1u << 20)
#define WINDOW_DEFAULT 256u /* Maximum number of publications in flight. */
/* An unused topic. In MQTT 3.1.1, only a SUBACK reveals whether the broker supports QoS 2. */
#define QOS_2_FILTER "$perun/qos-2"

void client_wake(struct mqtt_client *c)
{
    if (c->is_awake) return;
    c->is_awake = true;
    data_thread_post(c->base.options.thread, &c->wake);
}

/* ---- Sending ---- */
/* Discards the next unsent output and reports it as refused. */
static void client_give_up(struct mqtt_client *c, const struct outbox_item *item)
{
    uint64_t position = item->position;
    struct connection_publication publication = outbox_publication(item);
    c->base.options.events->on_refused(c->base.options.self, &publication, c->acceptance.reason);
    outbox_sent(&c->outbox, 0);
    outbox_done(&c->outbox, position);
    c->written++;
    c->failed++;
}
static void client_write_item(struct mqtt_client *c, const struct outbox_item *item, struct mqtt_publish *publish)
{
    if (publish->qos == 1) {
        publish->id = c->free_ids[--c->free_ids_count];
        c->positions[publish->id - 1] = item->position;
    }
    if (publish->qos == 2) publish->is_duplicate |= once_on_sent(&c->once, publish->id, item->input, item->position);
    mqtt_publish_write(tcp_link_out(c->link), publish, c->is_v5);
    uint64_t position = item->position;
    outbox_sent(&c->outbox, publish->qos == 2 ? publish->id : 0);
    c->written++;
    if (publish->qos > 0) return;
    outbox_done(&c->outbox, position);
    c->settled++;
}
/* Writes or discards an output. Returns false if the output must wait. */
static bool client_write_publication(struct mqtt_client *c, struct outbox_item *item)
{
    const char *lack = acceptance_fit(&c->acceptance, item);
    struct mqtt_publish publish = { .topic = text_of(item->topic), .payload = item->payload, .qos = item->qos,
                                    .is_duplicate = item->was_sent && item->qos > 0, .is_retained = item->retain };
    size_t bytes = mqtt_publish_bytes(&publish, c->is_v5);
    if (lack != NULL) c->base.options.events->on_reduced(c->base.options.self, publish.topic, lack);
    if (publish.qos == 2 && (publish.id = once_sendable(&c->once, item->id)) == 0) return false;
    enum acceptance_verdict verdict = acceptance_ask(&c->acceptance, item, bytes, c->outbox.sent, client_now_ms(c));
    if (verdict == ACCEPTANCE_WAIT) return false;
    if (verdict == ACCEPTANCE_GIVE_UP) {
        client_give_up(c, item);
        return true;
    }
    acceptance_on_sent(&c->acceptance, item, bytes, verdict == ACCEPTANCE_SEND_ALONE, client_now_ms(c));
    client_write_item(c, item, &publish);
    return true;
}
void client_release(void *self, uint16_t id)
{
    struct mqtt_client *c = self;
    const struct once_output *output = once_output(&c->once, id);
    if (output->phase != ONCE_FREE && output->position != UINT64_MAX) outbox_released(&c->outbox, output->position);
    once_on_released(&c->once, id);
    mqtt_ack_write(tcp_link_out(c->link), MQTT_PUBREL, id);
}
/* Releases an input's QoS 2 outputs in the same write as its final acknowledgement. */
static void client_forget_input(struct mqtt_client *c, uint16_t id)
{
    once_end(&c->once, id, client_release, c);
    if (c->is_paused) client_wake(c); /* The client may have been paused at the QoS 2 input limit. */
}
static inline void client_write_ack(struct mqtt_client *c, uint16_t id, bool is_qos_2)
{
    mqtt_ack_write(tcp_link_out(c->link), is_qos_2 ? MQTT_PUBREC : MQTT_PUBACK, id);
    c->acks_unsent++;
    if (c->unacked > 0) c->unacked--;
    if (c->once.rows == 0) return;
    if (is_qos_2) c->incomplete++;
    else client_forget_input(c, id);
}
/* True if QoS 2 outputs require the acknowledgement of this input to be deferred. See qos2.h. */
static bool client_must_wait(const struct mqtt_client *c, uint16_t id, bool is_qos_2)
{
    return c->once.rows > 0 && (c->once.is_recovering || (!is_qos_2 && once_is_awaited(&c->once, id)));
}
static void client_release_acks(struct mqtt_client *c)
{
    size_t done = 0;
    struct waiting_ack ack;
    while (done < c->waiting_acks.length) {
        memcpy(&ack, c->waiting_acks.data + done, sizeof ack);
        if (ack.after > c->written || client_must_wait(c, ack.id, ack.is_qos_2)) break;
        client_write_ack(c, ack.id, ack.is_qos_2);
        done += sizeof ack;
    }
    if (done > 0) bytes_buffer_consume(&c->waiting_acks, done);
}
static void client_release_completes(struct mqtt_client *c)
{
    size_t kept = 0;
    for (size_t at = 0; at < c->waiting_completes.length; at += sizeof(uint16_t)) {
        uint16_t id;
        memcpy(&id, c->waiting_completes.data + at, sizeof id);
        if (once_is_awaited(&c->once, id)) {
            memcpy(c->waiting_completes.data + kept, &id, sizeof id);
            kept += sizeof id;
            continue;
        }
        client_forget_input(c, id);
        mqtt_ack_write(tcp_link_out(c->link), MQTT_PUBCOMP, id);
        if (c->incomplete > 0) c->incomplete--;
    }
    c->waiting_completes.length = kept;
}
void client_on_released(struct mqtt_client *c, uint16_t id)
{
    bytes_buffer_append(&c->waiting_completes, &id, sizeof id);
    if (!c->once.is_recovering) return;
    c->incomplete++; /* A previous connection sent the PUBREC. */
    c->settled += outbox_drop_withheld(&c->outbox, id);
    once_end_former(&c->once, id, client_release, c);
}
static void client_send_waiting(struct mqtt_client *c)
{
    struct outbox_item item;
    while (client_is_up(c) && !c->base.is_muted && c->outbox.sent < c->places && outbox_peek(&c->outbox, &item))
        if (!client_write_publication(c, &item)) break;
    if (client_is_up(c) && c->waiting_acks.length > 0) client_release_acks(c);
    if (client_is_up(c) && c->waiting_completes.length > 0 && !c->once.is_recovering) client_release_completes(c);
    atomic_store_explicit(&c->base.options.stats->inflight_messages, c->outbox.sent, memory_order_relaxed);
}
/* True if QoS 2 recovery needs nothing more from the broker: all redelivered inputs have arrived, and the SUBACK has
 * shown whether the broker supports QoS 2. */
static bool client_is_recovery_due(const struct mqtt_client *c)
{
    return c->once.is_recovering && c->once.has_all_come && !client_is_asking(c) && !c->base.is_muted;
}
/* A stateless pipeline must process redelivered inputs before recovery, because they determine the packet ids of its
 * outputs. A stateful pipeline derives the ids from output numbers. */
static bool client_recovery_needs_inputs(const struct mqtt_client *c)
{
    return c->once.rows > 0 && !client_has_many(c);
}
bool client_is_full(const struct connection *connection)
{
    const struct mqtt_client *c = container_of(connection, const struct mqtt_client, base);
    /* The outbox cannot drain before recovery, so backpressure on the inputs that recovery needs would deadlock.
     * The excess is bounded by ONCE_INPUTS_MAX, and by CLIENT_PAUSED_BYTES_MAX for QoS 0 inputs. */
    if (client_is_recovery_due(c) && client_recovery_needs_inputs(c)) return false;
    /* Queued outputs do not cause backpressure during recovery, because recovery waits for inputs. */
    bool is_stuck = c->outbox.waiting > 0 && client_is_up(c) && !c->once.is_recovering;
    return is_stuck || c->outbox.waiting >= FULL_PUBLICATIONS || c->outbox.waiting_bytes >= FULL_BYTES ||
           (c->link != NULL && tcp_link_unsent_bytes(c->link) >= FULL_BYTES);
}
static int client_publish(struct connection *connection, const struct connection_publication *publication)
{
    struct mqtt_client *c = client_of(connection);
    /* Output numbers require a persistent session, or the broker would lose unreleased outputs on disconnect. */
    bool has_number = publication->number > 0 && !c->mqtt.is_clean;
    uint16_t id = publication->qos < 2 ? 0 : has_number ? once_claim_number(&c->once, publication->number)
                                                        : once_claim(&c->once, c->input, c->is_input_repeated);
    int rc = outbox_add(&c->outbox, publication, c->input, id);
    if (rc != 0) return rc;
    if (publication->qos == 2 && !has_number) {
        c->has_unnumbered = true;
        c->base.unreleased_from = 0;
    }
    c->added++;
    client_send_waiting(c);
    if (client_is_full(connection)) c->was_full = true;
    return 0;
}
static void client_ack_later(struct mqtt_client *c, uint16_t id, bool is_qos_2)
{
    struct waiting_ack waiting = { .id = id, .is_qos_2 = is_qos_2, .after = c->added };
    bytes_buffer_append(&c->waiting_acks, &waiting, sizeof waiting);
}
static void client_ack(struct connection *connection, uint64_t ack)
{
    struct mqtt_client *c = client_of(connection);
    uint16_t id = (uint16_t)ack;
    bool is_qos_2 = ack >> 48 == 2;
    if (id == 0 || (uint32_t)(ack >> 16) != c->generation || !client_is_up(c)) return;
    if (id == c->input) c->is_input_done = true;
    if (c->outbox.waiting > 0 || c->waiting_acks.length > 0 || client_must_wait(c, id, is_qos_2)) client_ack_later(c, id, is_qos_2);
    else client_write_ack(c, id, is_qos_2);
}
void client_on_done(struct mqtt_client *c, uint64_t position)
{
    outbox_done(&c->outbox, position);
    c->settled++;
}
/* Releases the QoS 2 outputs that a previous connection left at the broker, as soon as they can be identified. */
static void client_recover(struct mqtt_client *c)
{
    if (!client_is_recovery_due(c) || (c->is_paused && client_recovery_needs_inputs(c))) return;
    uint64_t position = 0;
    uint16_t id;
    while (outbox_next_id(&c->outbox, &position, &id)) {
        uint64_t superseded = once_is_numbered(&c->once, id) ? UINT64_MAX : once_keep(&c->once, id);
        if (superseded != UINT64_MAX) client_on_done(c, superseded);
    }
    uint64_t next_number = outbox_first_number(&c->outbox), settled = c->outbox.settled_number > c->released ? c->outbox.settled_number : c->released;
    /* Without QoS 2 there is nothing to release, and RabbitMQ never responds to PUBREL. */
    if (c->acceptance.limits.qos_max < 2) (void)once_on_up(&c->once, false, c->once.quota);
    else once_recover(&c->once, next_number > 0 ? next_number : settled + 1, c->base.unreleased_from, client_release, c);
    once_release(&c->once, c->released, client_release, c);
    /* Complete these inputs before sending any output, because their packet ids will be reused. */
    client_release_completes(c);
}
static void client_release_numbers(struct connection *connection, uint64_t number)
{
    struct mqtt_client *c = client_of(connection);
    c->released = number;
    if (!client_is_up(c) || c->once.is_recovering || c->once.outputs == NULL) return;
    once_release(&c->once, number, client_release, c);
    tcp_link_flush(c->link);
}
/* True if a response from the broker is outstanding, not counting `ignored_pings` pings. */
static bool client_is_owed(const struct mqtt_client *c, uint32_t but_pings)
{
    return c->outbox.sent > 0 || c->once.leftovers > 0 || client_is_asking(c) || c->pings > but_pings || c->marking.added + c->marking.removed > 0;
}
bool client_is_deaf(const struct mqtt_client *c)
{
    return c->rx.length > CLIENT_PAUSED_BYTES_MAX && !client_is_owed(c, c->deaf_pings) && !client_is_full(&c->base) && !client_has_many(c);
}
static void client_note_owed(struct mqtt_client *c)
{
    if (c->is_paused && !client_is_deaf(c)) tcp_link_resume(c->link);
    if (!client_is_owed(c, 0)) {
        c->owed_ms = 0;
        return;
    }
    if (c->owed_ms != 0) return;
    c->owed_ms = client_now_ms(c);
    if (c->phase == CLIENT_UP && c->look_ms > c->owed_ms + c->mqtt.answer_ms) client_watch(c);
}
static void client_ask_for_known(struct mqtt_client *c)
{
    struct client_known *known = &c->known;
    uint64_t now_ms = client_now_ms(c);
    bool is_due = c->inputs - known->inputs >= KNOWN_INPUTS || (c->inputs > known->inputs && now_ms - known->asked_ms >= KNOWN_MS);
    if (!is_due || known->answers > 0 || c->unacked > 0 || c->is_paused || c->phase != CLIENT_UP) return;
    client_ping(c);
    *known = (struct client_known){ .answers = c->pings, .asked = c->once.has_all_come ? c->inputs : 0, .inputs = known->inputs, .asked_ms = now_ms };
}
void client_known_answered(struct mqtt_client *c)
{
    struct client_known *known = &c->known;
    /* A PINGRESP confirms nothing while paused, because inputs that preceded it are still unprocessed. */
    if (known->answers == 0 || --known->answers > 0 || known->asked == 0 || c->is_paused) return;
    known->inputs = known->asked;
    c->base.options.events->on_inputs_known(c->base.options.self, c->inputs - known->inputs);
}
static void client_flush(struct connection *connection)
{
    struct mqtt_client *c = client_of(connection);
    if (c->link == NULL) return;
    client_send_waiting(c);
    if (c->base.options.has_memory) client_ask_for_known(c);
    if (c->written != c->pinged && client_is_up(c) && acceptance_is_wary(&c->acceptance, client_now_ms(c))) client_ping(c);
    if (tcp_link_unsent_bytes(c->link) > 0) c->sent_ms = client_now_ms(c);
    tcp_link_flush(c->link);
    c->acks_unsent = 0;
    client_note_owed(c);
    if (c->settled + c->failed > 0 && !c->is_ending_turn) client_wake(c);
}

/* ---- Disconnects and timeouts ---- */
static void client_drop_link(struct mqtt_client *c)
{
    tcp_link_drop(c->link);
    c->link = NULL;
    c->generation++;
    c->rx.length = 0;
    c->skip_bytes = 0;
    c->is_subscribing = c->is_unsubscribing = c->is_last_look = false;
    c->pings = c->deaf_pings = 0;
    c->doubtful = (struct client_answer){ 0 };
    c->drain = (struct client_drain){ 0 };
    c->known = (struct client_known){ 0 };
    c->marking = (struct client_marking){ 0 };
    c->eviction.phase = EVICTION_NONE;
    c->unacked = c->acks_unsent = 0;
    c->owed_ms = c->doubt_ms = 0;
    c->used_bytes = c->waiting_bytes = 0;
    c->waiting_acks.length = c->waiting_completes.length = 0;
    c->incomplete = 0;
    c->is_paused = false;
    outbox_rewind(&c->outbox);
    once_on_down(&c->once);
    c->base.unreleased_from = 0; /* The broker may restart with an older state. */
    atomic_store_explicit(&c->base.options.stats->inflight_messages, 0, memory_order_relaxed);
    c->pace = (struct pace){ 0 };
    c->is_awaiting = false;
    (void)uv_timer_stop(&c->pace_timer);
    (void)uv_timer_stop(&c->timer);
    if (c->was_full) client_wake(c); /* Backpressure may end, because the queue limit is higher while disconnected. */
}
void client_finish(struct mqtt_client *c)
{
    client_drop_link(c);
    c->phase = CLIENT_CLOSED;
    client_wake(c);
}
static void client_left(struct mqtt_client *c);
static void client_connect_again(struct mqtt_client *c);
static void client_open_link(struct mqtt_client *c);

/* The fallback to MQTT 3.1.1 is immediate and is not reported. Otherwise the coordinators would conclude that this
 * worker cannot reach the broker, and would migrate the pipeline. */
bool client_try_other_version(struct mqtt_client *c)
{
    bool was_v5 = c->is_v5;
    c->is_v5 = c->mqtt.is_v5 && !was_v5;
    if (!was_v5 || c->phase != CLIENT_CONNECTING) return false;
    client_drop_link(c);
    client_open_link(c);
    return true;
}

void client_end(struct mqtt_client *c, enum connection_end end, const char *why)
{
    if (c->phase == CLIENT_LEAVING) {
        client_left(c);
        return;
    }
    if (c->phase == CLIENT_EMPTYING || c->phase == CLIENT_FAREWELL) {
        client_finish(c);
        return;
    }
    OWNED(text_builder) reason = { 0 };
    if (end == CONNECTION_UNREACHABLE) acceptance_on_away(&c->acceptance);
    mqtt_append_broker(&reason, &c->mqtt);
    text_append_cstr(&reason, why);
    client_drop_link(c);
    c->phase = CLIENT_IDLE;
    c->base.options.events->on_ended(c->base.options.self, end, text_builder_cstr(&reason));
}
static void on_link_end(void *self, const char *reason)
{
    struct mqtt_client *c = self;
    if (client_is_evicting(c)) {
        client_connect_again(c);
        return;
    }
    bool was_up = c->phase == CLIENT_UP, is_tls_trouble = c->tls != NULL && tcp_link_is_open(c->link);
    enum connection_end end_of_link = tcp_link_was_closed(c->link) ? CONNECTION_CLOSED : CONNECTION_LOST;
    /* An MQTT 3.1.1 broker may close the socket in response to an MQTT 5 CONNECT. */
    if (c->phase == CLIENT_CONNECTING && c->sent_ms != 0 && !c->has_answered && client_try_other_version(c)) return;
    if (was_up && acceptance_on_cut(&c->acceptance, NULL, client_now_ms(c))) {
        end_of_link = CONNECTION_CUT;
        reason = ACCEPTANCE_CUT;
    }
    client_end(c, was_up ? end_of_link : is_tls_trouble ? CONNECTION_BUSY : CONNECTION_UNREACHABLE, reason);
}

static void on_timer(uv_timer_t *timer);

static uint64_t later_of(uint64_t a, uint64_t b)
{
    return a > b ? a : b;
}
/* Returns the deadline for the broker's response. Any received byte extends it, unless a subscription request is
 * pending. */
static uint64_t client_answer_due_ms(const struct mqtt_client *c)
{
    if (c->doubt_ms != 0) return c->doubt_ms + DOUBT_MS;
    return (client_is_asking(c) ? c->owed_ms : later_of(c->owed_ms, c->read_ms)) + c->mqtt.answer_ms;
}
/* Returns the time of the next ping. The broker disconnects a client that is silent for 1.5 keepalive intervals, even
 * if responses are outstanding. Pings also detect a hung broker on an idle connection, since its kernel still
 * acknowledges TCP packets. */
static uint64_t client_ping_due_ms(const struct mqtt_client *c)
{
    uint64_t silent_since_ms = c->pings == 0 && c->read_ms < c->sent_ms ? c->read_ms : c->sent_ms;
    return silent_since_ms + (c->mqtt.answer_ms < c->mqtt.keepalive_s * 500u ? c->mqtt.answer_ms : c->mqtt.keepalive_s * 500u);
}
void client_ping(struct mqtt_client *c)
{
    mqtt_pingreq_write(tcp_link_out(c->link));
    c->pings++;
    c->pinged = c->written;
}
void client_watch(struct mqtt_client *c)
{
    uint64_t now_ms = client_now_ms(c);
    c->look_ms = client_ping_due_ms(c);
    if (c->owed_ms != 0 && client_answer_due_ms(c) < c->look_ms) c->look_ms = client_answer_due_ms(c);
    if (c->drain.ask_at_ms != 0 && c->drain.ask_at_ms < c->look_ms) c->look_ms = c->drain.ask_at_ms;
    uint64_t stood_ms = acceptance_wake_ms(&c->acceptance);
    if (now_ms < stood_ms && stood_ms < c->look_ms) c->look_ms = stood_ms;
    (void)uv_timer_start(&c->timer, on_timer, timer_wait_ms(c->look_ms, now_ms), 0);
}
static void client_drain_ask(struct mqtt_client *c)
{
    bool is_busy = c->pings > 0 || c->is_paused || c->unacked > 0 || c->outbox.withheld > 0;
    c->drain.ask_at_ms = is_busy ? client_now_ms(c) + DRAIN_ASK_MS : 0;
    if (is_busy) return;
    c->drain.inputs = c->inputs;
    client_ping(c);
    client_flush(&c->base);
}
void client_drain_answered(struct mqtt_client *c)
{
    struct client_drain *drain = &c->drain;
    bool is_idle = drain->inputs == c->inputs && c->unacked == 0;
    if (!drain->is_on || drain->ask_at_ms != 0) return;
    drain->idle_answers = is_idle ? drain->idle_answers + 1 : 0;
    drain->inputs = UINT64_MAX;
    drain->ask_at_ms = client_now_ms(c) + DRAIN_ASK_MS;
    if (drain->idle_answers < DRAIN_ANSWERS) {
        client_watch(c);
        return;
    }
    *drain = (struct client_drain){ 0 };
    c->base.options.events->on_drained(c->base.options.self);
}
/* Handles the timer while connected. Checks for overdue responses and sends the pings that are due. */
static void client_look(struct mqtt_client *c)
{
    uint64_t now_ms = client_now_ms(c);
    bool is_late = c->owed_ms != 0 && now_ms >= client_answer_due_ms(c);
    bool is_deaf = client_is_deaf(c); /* If reading is blocked, the response may be unread in the socket. */
    if (is_late && is_deaf) c->read_ms = now_ms;
    if (is_late && !is_deaf && c->is_last_look) {
        client_end(c, CONNECTION_LOST, client_is_asking(c) ? "the subscription request timed out" : "no response");
        return;
    }
    c->is_last_look = is_late && !is_deaf;
    /* Read once more before failing. After a process stall, timers run before pending data is read. */
    if (c->is_last_look) {
        (void)uv_timer_start(&c->timer, on_timer, 1, 0);
        return;
    }
    if (c->drain.ask_at_ms != 0 && now_ms >= c->drain.ask_at_ms) client_drain_ask(c);
    if (now_ms >= client_ping_due_ms(c)) {
        c->deaf_pings += is_deaf;
        client_ping(c);
        client_flush(&c->base);
    }
    /* Send the suspect outputs that were waiting for a stable connection. */
    if (acceptance_wake_ms(&c->acceptance) != 0) client_flush(&c->base);
    client_watch(c);
}
static void client_doubt(struct connection *connection)
{
    struct mqtt_client *c = client_of(connection);
    if (c->phase != CLIENT_UP || c->doubt_ms != 0 || client_is_asking(c)) return;
    c->doubt_ms = client_now_ms(c);
    if (c->pings == 0) client_ping(c);
    client_flush(connection);
    client_watch(c);
}
void client_turn_end(struct mqtt_client *c)
{
    const struct connection_events *events = c->base.options.events;
    void *self = c->base.options.self;
    c->is_ending_turn = true; /* The flushes below need no wake-up, because this function reports their results. */
    if (c->messages > 0) {
        atomic_store_explicit(&c->base.options.stats->last_message_wall_ms, clock_wall_ms(), memory_order_relaxed);
        c->messages = 0;
        events->on_batch_end(self);
    }
    client_recover(c);
    if (c->phase == CLIENT_UP && once_has_completed(&c->once) && !c->has_unnumbered && !c->mqtt.is_clean) c->base.unreleased_from = c->released + 1;
    client_flush(&c->base);
    c->is_ending_turn = false;
    if (c->settled + c->failed > 0) {
        uint32_t failed = c->failed;
        c->settled = c->failed = 0;
        c->base.settled = c->outbox.settled;
        events->on_settled(self, failed);
    }
    if (client_is_full(&c->base)) {
        c->was_full = true; /* Outputs queued while disconnected may exceed the lower limit that now applies. */
    } else if (c->was_full) {
        c->was_full = false;
        events->on_room(self);
    }
}
static void on_pace_timer(uv_timer_t *timer)
{
    struct mqtt_client *c = container_of(timer, struct mqtt_client, pace_timer);
    pace_on_tick(&c->pace, clock_monotonic_ns());
    if (c->pace.gather_bytes == 0) client_set_pace(c);
}
void client_set_pace(struct mqtt_client *c)
{
    bool is_gathering = c->pace.gather_bytes > 0;
    tcp_link_gather(c->link, is_gathering ? c->pace.gather_bytes : 1);
    if (!is_gathering) (void)uv_timer_stop(&c->pace_timer);
    else if (!uv_is_active((uv_handle_t *)&c->pace_timer)) (void)uv_timer_start(&c->pace_timer, on_pace_timer, PACE_TICK_MS, PACE_TICK_MS);
}
static void on_link_open(void *self)
{
    struct mqtt_client *c = self;
    bool is_farewell = c->phase == CLIENT_FAREWELL;
    struct mqtt_connect connect = { .client_id = c->base.options.client_id, .username = c->mqtt.username, .password = c->mqtt.password,
                                    .keepalive_s = (uint16_t)c->mqtt.keepalive_s, .is_v5 = c->is_v5, .is_clean = c->mqtt.is_clean || is_farewell,
                                    .session_expiry_s = c->mqtt.session_expiry_s, .receive_max = (uint16_t)c->mqtt.inflight };
    mqtt_connect_write(tcp_link_out(c->link), &connect);
    c->sent_ms = client_now_ms(c);
    tcp_link_flush(c->link);
}
static void on_link_drained(void *self)
{
    struct mqtt_client *c = self;
    client_turn_end(c);
    client_close_step(c);
}
static const struct tcp_link_events link_events = {
    .on_open = on_link_open, .on_bytes = client_on_bytes, .on_drained = on_link_drained, .on_end = on_link_end };
/* ---- Connecting and subscribing ---- */
static void client_open_link(struct mqtt_client *c)
{
    c->has_answered = false;
    c->sent_ms = 0;
    c->read_ms = client_now_ms(c);
    for (uint32_t i = 0; i < c->window; i++) c->positions[i] = UINT64_MAX;
    struct tcp_link_target target = { .host = c->mqtt.host, .port = c->mqtt.port, .tls = c->tls, .silence_ms = c->mqtt.silence_ms };
    c->link = tcp_link_open(&c->base.options.thread->loop, &target, &link_events, c);
    (void)uv_timer_start(&c->timer, on_timer, c->mqtt.answer_ms, 0);
}
static void client_connect(struct connection *connection)
{
    struct mqtt_client *c = client_of(connection);
    INVARIANT(c->phase == CLIENT_IDLE && c->link == NULL);
    c->phase = CLIENT_CONNECTING;
    client_open_link(c);
}
/* RabbitMQ cannot be identified at this point, so eviction applies to every broker that refused MQTT 5. */
bool client_evict(struct mqtt_client *c)
{
    if (!c->base.options.has_memory || !c->mqtt.is_v5 || c->is_v5 || c->eviction.phase == EVICTION_DONE) return false;
    c->eviction = (struct client_eviction){ .phase = EVICTION_STAYING };
    (void)uv_timer_start(&c->timer, on_timer, EVICTION_STAY_MS, 0);
    return true;
}
static void client_connect_again(struct mqtt_client *c)
{
    client_drop_link(c);
    c->eviction.phase = EVICTION_DONE;
    client_open_link(c);
}
static void client_on_connect_time(struct mqtt_client *c)
{
    switch (c->eviction.phase) {
    case EVICTION_NONE: case EVICTION_DONE: client_end(c, CONNECTION_UNREACHABLE, "no response"); return;
    case EVICTION_LEAVING: client_connect_again(c); return;
    case EVICTION_STAYING:
        c->eviction.phase = EVICTION_LEAVING;
        (void)uv_timer_start(&c->timer, on_timer, EVICTION_LEAVE_MS, 0);
        mqtt_disconnect_write(tcp_link_out(c->link), false, false);
        tcp_link_flush(c->link);
        return;
    }
}
static void on_timer(uv_timer_t *timer)
{
    struct mqtt_client *c = container_of(timer, struct mqtt_client, timer);
    switch (c->phase) {
    case CLIENT_CONNECTING: client_on_connect_time(c); return;
    case CLIENT_EMPTYING: case CLIENT_LEAVING: case CLIENT_FAREWELL:
        if (uv_timer_get_repeat(timer) == 0 || ++c->close_ticks == CONNECTION_CLOSE_TICKS) client_finish(c);
        return;
    case CLIENT_IDLE: case CLIENT_CLOSED: return;
    case CLIENT_UP: client_look(c); return;
    }
}
static void client_write_subscribe(struct mqtt_client *c, const struct connection_filter *filters, size_t count)
{
    struct mqtt_filter *list = mem_zalloc_array(count + 1, sizeof *list);
    c->qos_asked = 0;
    c->is_sharing = false;
    for (size_t i = 0; i < count; i++) {
        list[i] = (struct mqtt_filter){ .filter = filters[i].filter, .qos = filters[i].qos };
        if (filters[i].qos > c->qos_asked) c->qos_asked = filters[i].qos;
        c->is_sharing |= strncmp(filters[i].filter, "$share/", 7) == 0;
    }
    c->is_asking_qos_2 = !c->is_v5 && (c->once.outputs != NULL || c->is_sharing) && c->qos_asked < 2;
    if (c->is_asking_qos_2) list[count++] = (struct mqtt_filter){ .filter = QOS_2_FILTER, .qos = 2 };
    mqtt_subscribe_write(tcp_link_out(c->link),
                         &(struct mqtt_subscribe){ .id = CLIENT_SUBSCRIBE_ID, .subscription = c->has_subscription_ids ? c->subscription : 0,
                                                   .filters = list, .count = count }, c->is_v5);
    free(list);
    c->is_subscribing = true;
    c->filters_count = (uint32_t)count;
}
static void client_subscribe(struct connection *connection, const struct connection_filters *filters)
{
    struct mqtt_client *c = client_of(connection);
    if (c->phase != CLIENT_UP) return;
    c->refused = 0;
    c->subscription = filters->subscription;
    if (filters->count > 0) client_write_subscribe(c, filters->items, filters->count);
    if (filters->former_count > 0) {
        mqtt_unsubscribe_write(tcp_link_out(c->link), CLIENT_UNSUBSCRIBE_ID, (const char *const *)filters->former, filters->former_count, c->is_v5);
        c->is_unsubscribing = true;
    }
    c->owed_ms = 0; /* Restart the response timeout for this request. */
    client_flush(connection);
}
/* Marks require MQTT 5, whose UNSUBACK reports whether a subscription existed (section 3.11.3). */
static bool client_mark(struct connection *connection, const struct connection_marks *marks)
{
    struct mqtt_client *c = client_of(connection);
    struct mqtt_filter added[32];
    c->marking.lacks_v5 = !c->is_v5;
    if (!c->is_v5 || c->phase != CLIENT_UP) return c->is_v5;
    for (uint32_t i = 0; i < marks->added_count; i++) added[i] = (struct mqtt_filter){ .filter = marks->added[i] };
    if (marks->added_count > 0)
        mqtt_subscribe_write(tcp_link_out(c->link), &(struct mqtt_subscribe){ .id = CLIENT_MARK_ID, .filters = added, .count = marks->added_count }, true);
    if (marks->removed_count > 0) mqtt_unsubscribe_write(tcp_link_out(c->link), CLIENT_UNMARK_ID, marks->removed, marks->removed_count, true);
    c->marking = (struct client_marking){ .added = marks->added_count, .removed = marks->removed_count };
    client_flush(connection);
    return true;
}
static void client_drain(struct connection *connection)
{
    struct mqtt_client *c = client_of(connection);
    if (c->phase != CLIENT_UP || c->drain.is_on) return;
    c->drain = (struct client_drain){ .is_on = true, .inputs = UINT64_MAX, .ask_at_ms = client_now_ms(c) };
    client_watch(c);
}
static void client_resume(struct connection *connection)
{
    client_wake(client_of(connection));
}
static void client_disconnect(struct connection *connection)
{
    struct mqtt_client *c = client_of(connection);
    /* Retry MQTT 5, because an unrelated disconnect may have caused the fallback to 3.1.1. */
    if (c->marking.lacks_v5) c->is_v5 = c->mqtt.is_v5;
    client_drop_link(c);
    c->phase = CLIENT_IDLE;
}

/* ---- Closing ---- */
/* Sends DISCONNECT once all outputs are settled, and lets the broker close the socket. Closing a socket with unread
 * data resets the connection. The broker could then miss the final acknowledgements and redeliver their inputs. */
void client_close_step(struct mqtt_client *c)
{
    if (c->phase != CLIENT_EMPTYING || !outbox_is_empty(&c->outbox) || tcp_link_unsent_bytes(c->link) > 0) return;
    c->phase = CLIENT_LEAVING;
    mqtt_disconnect_write(tcp_link_out(c->link), c->is_v5, c->how == CONNECTION_FORGET_SESSION);
    tcp_link_flush(c->link);
    tcp_link_resume(c->link);
}
static void client_say_farewell(struct mqtt_client *c, uint64_t timeout_ms)
{
    client_drop_link(c);
    c->phase = CLIENT_FAREWELL;
    client_open_link(c);
    (void)uv_timer_start(&c->timer, on_timer, timeout_ms, 0);
}
/* In MQTT 5, DISCONNECT can delete the session. MQTT 3.1.1 requires another connection with a clean start. */
static void client_left(struct mqtt_client *c)
{
    if (c->how == CONNECTION_FORGET_SESSION && !c->is_v5) client_say_farewell(c, CLOSE_MORE_MS);
    else client_finish(c);
}
static void client_close(struct connection *connection, enum connection_close how, uint32_t timeout_ms)
{
    struct mqtt_client *c = client_of(connection);
    bool was_up = c->phase == CLIENT_UP;
    c->how = how;
    if (how == CONNECTION_ABANDON || (how == CONNECTION_KEEP_SESSION && !was_up)) {
        client_finish(c);
        return;
    }
    if (!was_up) {
        client_say_farewell(c, timeout_ms);
        return;
    }
    c->phase = CLIENT_EMPTYING;
    client_flush(connection);
    client_wake(c);
    (void)uv_timer_start(&c->timer, on_timer, timeout_ms / CONNECTION_CLOSE_TICKS, timeout_ms / CONNECTION_CLOSE_TICKS);
}
static void on_timers_closed(uv_handle_t *handle)
{
    struct mqtt_client *c = container_of((uv_timer_t *)handle, struct mqtt_client, pace_timer);
    const struct connection_events *events = c->base.options.events;
    void *self = c->base.options.self;
    outbox_leave(&c->outbox, events, self);
    bytes_buffer_free(&c->rx);
    bytes_buffer_free(&c->waiting_acks);
    bytes_buffer_free(&c->waiting_completes);
    once_free(&c->once);
    mqtt_options_free(&c->mqtt);
    tls_context_close(c->tls);
    free(c->positions);
    free(c->free_ids);
    free(c);
    events->on_closed(self);
}
static void on_timer_closed(uv_handle_t *handle)
{
    uv_close((uv_handle_t *)&container_of((uv_timer_t *)handle, struct mqtt_client, timer)->pace_timer, on_timers_closed);
}
static void on_wake(struct thread_task *task)
{
    struct mqtt_client *c = container_of(task, struct mqtt_client, wake);
    c->is_awake = c->phase == CLIENT_CLOSED; /* Prevent further wake-ups while the client is being freed. */
    if (c->phase == CLIENT_CLOSED) {
        uv_close((uv_handle_t *)&c->timer, on_timer_closed);
        return;
    }
    client_take_rest(c);
    client_turn_end(c);
    client_close_step(c);
}
static int client_open_tls(struct mqtt_client *c, struct text_builder *why)
{
    const struct mqtt_options *o = &c->mqtt;
    int rc = tls_context_open(&c->tls, TLS_CLIENT, &(struct tls_files){ .ca = o->ca_file, .cert = o->cert_file, .key = o->key_file });
    if (rc == 0) return 0;
    text_append_cstr(why, "cannot load ca_file, cert_file or key_file; see the worker log for details");
    mqtt_options_free(&c->mqtt);
    return ERR_INVALID;
}
static int client_open(struct connection **out, const struct connection_options *options, struct text_builder *why)
{
    struct mqtt_client *c = mem_zalloc(sizeof *c);
    int rc = mqtt_options_read(&c->mqtt, options->params, why);
    if (rc == 0 && c->mqtt.is_tls) rc = client_open_tls(c, why);
    if (rc != 0) {
        free(c);
        return rc;
    }
    c->base = (struct connection){ .class = &mqtt_native_class, .address = c->mqtt.address, .outbox = &c->outbox, .options = *options };
    c->is_v5 = c->mqtt.is_v5;
    c->window = connector_param(options->params, "window", NULL) == NULL ? WINDOW_DEFAULT : c->mqtt.window;
    c->positions = mem_zalloc_array(c->window, sizeof *c->positions);
    c->free_ids = mem_zalloc_array(c->window, sizeof *c->free_ids);
    if (options->qos_2_sinks > 0) once_open(&c->once, options->has_memory ? 0 : options->qos_2_sinks);
    bool has_inflight = connector_param(options->params, "inflight", NULL) != NULL;
    if (options->has_several_sinks && !has_inflight) c->mqtt.inflight = LIMIT_INPUTS_PASSED_MAX;
    if (c->once.rows > 0 && (!has_inflight || c->mqtt.inflight > ONCE_INPUTS_MAX)) c->mqtt.inflight = ONCE_INPUTS_MAX;
    c->wake.run = on_wake;
    (void)uv_timer_init(&options->thread->loop, &c->timer);
    (void)uv_timer_init(&options->thread->loop, &c->pace_timer);
    *out = &c->base;
    return 0;
}

const struct connection_class mqtt_native_class = {
    .type = "mqtt",
    .client = "native",
    .is_source = true,
    .open = client_open,
    .connect = client_connect,
    .subscribe = client_subscribe,
    .drain = client_drain,
    .mark = client_mark,
    .publish = client_publish,
    .is_full = client_is_full,
    .flush = client_flush,
    .ack = client_ack,
    .release = client_release_numbers,
    .resume = client_resume,
    .disconnect = client_disconnect,
    .doubt = client_doubt,
    .close = client_close,
};
