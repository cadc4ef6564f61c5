/* A model MQTT 5 broker with one persistent session. It generates inputs numbered from 1 and checks the results against
 * the invariants in system.h. */
#include <inttypes.h>
#include <stdio.h>

#include "common/base/mem.h"
#include "common/json/value.h"
#include "coordinator/control/state/copies.h"
#include "tests/sim/cluster.h"
#include "tests/sim/sim_wire.h"
#include "tests/sim/system.h"
#include "worker/connectors/mqtt/codec.h"

#define WINDOW 20u /* Maximum number of in-flight messages in each direction. */

struct client {
    struct list node;
    struct system_broker *broker;
    struct wire_stream *stream;
    struct bytes_buffer in;
};
struct input { /* An input that was sent and awaits PUBACK. */
    uint64_t number;
    uint16_t id;
};
struct result { /* A result that was received and awaits PUBREL. */
    uint16_t id; /* Packet id, or 0 if the slot is free. */
    struct bytes_buffer payload;
};
struct system_broker {
    struct cluster *cluster;
    struct net_loop *loop;
    struct net_timer *devices;
    struct wire_port port;
    struct list clients;
    struct client *holder; /* Client that holds the session, or NULL. */
    bool has_session, is_subscribed, reuses_ids, has_load;
    uint64_t sent; /* Number of inputs sent, excluding redeliveries. */
    uint16_t last_id;
    struct input inputs[WINDOW];
    uint32_t inputs_count;
    struct result results[WINDOW];
    uint64_t times; /* The "times" field of the last delivered result. */
    struct system_counts counts;
    struct bytes_buffer ticks;
};

/* ---- Invariants ---- */
static void require(const struct system_broker *b, bool is_true, const char *problem, uint64_t number)
{
    char message[160];
    if (is_true) return;
    (void)snprintf(message, sizeof message, "%s (number %" PRIu64 ", %" PRIu64 " results so far)", problem, number,
                   b->counts.results);
    sim_violation(wire_sim(), message);
}
/* Returns the most recent control state of any coordinator. A worker may act on an entry that only one coordinator has
 * applied. */
static const struct control *newest_state(const struct cluster *cluster)
{
    const struct control *newest = NULL;
    for (uint32_t i = 1; i <= cluster->coordinators; i++) {
        const struct control *c = sim_app(wire_sim(), i) == NULL ? NULL : cluster_node_control(sim_app(wire_sim(), i));
        if (c != NULL && (newest == NULL || c->applied_index > newest->applied_index)) newest = c;
    }
    return newest;
}
static void require_replicated_to(const struct system_broker *b, const struct instance *instance,
                                  const struct worker *worker, uint64_t epoch, uint64_t number)
{
    const void *process = sim_model(wire_sim(), worker->id);
    uint64_t produced;
    if (process == NULL || !system_worker_results(process, instance->pipeline_id, epoch, &produced)) return;
    require(b, produced >= number, "the standby lacks an input that was acknowledged or whose result was published",
            number);
}
static void require_replicated(const struct system_broker *b, uint64_t number)
{
    const struct control *c = newest_state(b->cluster);
    const struct group *group = c == NULL ? NULL : control_group(c, "g");
    if (group == NULL) return;
    const struct instance *instance = group->instances.items[0];
    const struct copies *copies = &instance->copies;
    const struct worker *target = instance->target.worker;
    if (target != NULL && copy_role_is(&copies->primary, target->id) && copies->previous.worker != NULL)
        require_replicated_to(b, instance, target, copies->primary.epoch, number);
    else if (target != NULL && instance->target_was_standby)
        require_replicated_to(b, instance, target, copies->standby.epoch, number);
    if (instance->standby.is_in_sync && !instance_is_source_gone(instance))
        require_replicated_to(b, instance, instance->standby.worker, copies->standby.epoch, number);
}
static uint64_t field_of(struct bytes payload, const char *name)
{
    struct json *object;
    struct json_error where;
    INVARIANT(json_parse(&object, text_slice((const char *)payload.data, payload.length), &where) == 0);
    uint64_t value = json_u64_or(object, name, 0);
    json_free(object);
    return value;
}
static void deliver_result(struct system_broker *b, struct bytes payload)
{
    struct system_tick tick = {field_of(payload, "timer"), (int64_t)field_of(payload, "at")};
    uint64_t number = field_of(payload, "n");
    b->counts.windowed += field_of(payload, "windowed");
    if (tick.timer != 0) {
        sim_trace(wire_sim(), "broker", "timer %" PRIu64 " fired for %" PRId64, tick.timer, tick.at_ms);
        bytes_buffer_append(&b->ticks, &tick, sizeof tick);
    }
    if (tick.timer != 0 || field_of(payload, "windowed") != 0) return;
    require(b, number > b->counts.results, "a result was delivered twice", number);
    require(b, number == b->counts.results + 1, "a result is missing or out of order", number);
    require(b, field_of(payload, "total") == number * (number + 1) / 2, "the state omits an input or counts it twice",
            number);
    require(b, field_of(payload, "times") == b->times + field_of(payload, "at"),
            "the state does not match the published results", number);
    b->times = field_of(payload, "times");
    b->counts.results++;
}

/* ---- Sending packets ---- */
static void send_bytes(const struct client *client, const void *data, size_t length)
{
    wire_send(client->stream, data, length, false);
}
static void send_ack(const struct client *client, enum mqtt_type type, uint16_t id)
{
    OWNED(bytes_buffer) packet = {0};
    mqtt_ack_write(&packet, type, id);
    send_bytes(client, packet.data, packet.length);
}
static void send_input(const struct system_broker *b, const struct input *input, bool is_duplicate)
{
    OWNED(bytes_buffer) packet = {0};
    char payload[32];
    int length = snprintf(payload, sizeof payload, "{\"n\":%" PRIu64 "}", input->number);
    mqtt_publish_write(&packet,
                       &(struct mqtt_publish){.topic = TEXT("in"),
                                              .payload = bytes_of(payload, (size_t)length),
                                              .id = input->id,
                                              .qos = 1,
                                              .is_duplicate = is_duplicate},
                       true);
    send_bytes(b->holder, packet.data, packet.length);
}
static uint32_t find_input(const struct system_broker *b, uint16_t id)
{
    uint32_t at = 0;
    while (at < b->inputs_count && b->inputs[at].id != id) at++;
    return at;
}
static void send_inputs(struct system_broker *b)
{
    while (b->holder != NULL && b->sent < b->counts.inputs && b->inputs_count < WINDOW) {
        if (b->reuses_ids) b->last_id = 0;
        do b->last_id = (uint16_t)(b->last_id % UINT16_MAX + 1);
        while (find_input(b, b->last_id) < b->inputs_count);
        b->inputs[b->inputs_count] = (struct input){.number = ++b->sent, .id = b->last_id};
        send_input(b, &b->inputs[b->inputs_count++], false);
    }
}
static void on_devices(void *arg)
{
    struct system_broker *b = arg;
    if (b->has_load && b->is_subscribed) b->counts.inputs += rng_below(sim_rng(wire_sim()), 3);
    send_inputs(b);
}

/* ---- Receiving packets ---- */
static void client_end(void *self)
{
    struct client *client = self;
    if (client->broker->holder == client) client->broker->holder = NULL;
    wire_close(client->stream);
    list_remove(&client->node);
    bytes_buffer_free(&client->in);
    free(client);
}
static void on_connect(struct client *client, struct bytes body)
{
    struct system_broker *b = client->broker;
    bool is_clean = (body.data[7] & 2) != 0; /* Only probes and fetches connect with Clean Start. */
    send_bytes(client, (uint8_t[]){MQTT_CONNACK << 4, 6, !is_clean && b->has_session, 0, 3, 0x21, 0, WINDOW}, 8);
    if (is_clean) return;
    sim_trace(wire_sim(), "broker", "%s connects", client->stream->peer->actor->name);
    if (b->holder != NULL) {
        /* Reason code 0x8e is "Session taken over". */
        send_bytes(b->holder, (uint8_t[]){MQTT_DISCONNECT << 4, 1, 0x8e}, 3);
        client_end(b->holder);
    }
    b->holder = client;
    b->has_session = true;
    b->counts.inputs_repeated += b->inputs_count;
    for (uint32_t i = 0; i < b->inputs_count; i++) send_input(b, &b->inputs[i], true);
}
static void on_puback(struct system_broker *b, uint16_t id)
{
    uint32_t at = find_input(b, id);
    require(b, at < b->inputs_count, "received PUBACK for an input that is not in flight", id);
    require_replicated(b, b->inputs[at].number);
    memmove(&b->inputs[at], &b->inputs[at + 1], (--b->inputs_count - at) * sizeof *b->inputs);
    b->counts.acknowledged++;
}
static struct result *find_result(struct system_broker *b, uint16_t id)
{
    for (uint32_t i = 0; i < WINDOW; i++)
        if (b->results[i].id == id) return &b->results[i];
    return NULL;
}
static void on_publish(struct system_broker *b, const struct mqtt_publish *publish)
{
    uint64_t number = field_of(publish->payload, "n");
    struct result *result = find_result(b, publish->id);
    require(b, publish->qos == 2, "a result was not published with QoS 2", number);
    require_replicated(b, number);
    if (result != NULL) {
        bool is_same = result->payload.length == publish->payload.length &&
                       memcmp(result->payload.data, publish->payload.data, result->payload.length) == 0;
        require(b, is_same, "a result was retransmitted with a different payload", number);
        b->counts.results_repeated++;
    } else {
        result = find_result(b, 0);
        require(b, result != NULL, "in-flight results exceed the broker's Receive Maximum", number);
        result->id = publish->id;
        bytes_buffer_append(&result->payload, publish->payload.data, publish->payload.length);
    }
    send_ack(b->holder, MQTT_PUBREC, publish->id);
}
static void on_pubrel(struct system_broker *b, uint16_t id)
{
    struct result *result = find_result(b, id);
    send_ack(b->holder, MQTT_PUBCOMP, id);
    b->counts.unmatched_releases += result == NULL;
    if (result == NULL) return;
    deliver_result(b, bytes_buffer_view(&result->payload));
    result->id = 0;
    result->payload.length = 0;
}
static void on_packet(struct client *client, const struct mqtt_frame *frame, struct bytes body)
{
    struct system_broker *b = client->broker;
    struct mqtt_publish publish;
    enum mqtt_type type = mqtt_frame_type(frame);
    uint16_t id = (uint16_t)(body.length < 2 ? 0 : body.data[0] << 8 | body.data[1]);
    b->is_subscribed |= type == MQTT_SUBSCRIBE;
    if (type == MQTT_CONNECT)
        on_connect(client, body);
    else if (type == MQTT_PUBACK)
        on_puback(b, id);
    else if (type == MQTT_PUBREL)
        on_pubrel(b, id);
    else if (type == MQTT_PUBLISH && mqtt_publish_read(frame->first, body, true, &publish) == 0)
        on_publish(b, &publish);
    else if (type == MQTT_SUBSCRIBE)
        send_bytes(client, (uint8_t[]){MQTT_SUBACK << 4, 4, body.data[0], body.data[1], 0, 1}, 6);
    else if (type == MQTT_UNSUBSCRIBE && client != b->holder) /* Part of a fetch of retained messages. */
        send_bytes(client, (uint8_t[]){MQTT_UNSUBACK << 4, 4, body.data[0], body.data[1], 0, 0x11}, 6);
    else if (type == MQTT_PINGREQ)
        send_bytes(client, (uint8_t[]){MQTT_PINGRESP << 4, 0}, 2);
    else
        require(b, type == MQTT_DISCONNECT, "the broker received an unexpected packet type", type);
}
static void on_data(void *self, struct bytes data)
{
    struct client *client = self;
    struct mqtt_frame frame;
    bytes_buffer_append(&client->in, data.data, data.length);
    while (mqtt_frame_read(bytes_buffer_view(&client->in), &frame) == 0 &&
           client->in.length >= frame.head_bytes + frame.body_bytes) {
        on_packet(client, &frame, bytes_of(client->in.data + frame.head_bytes, frame.body_bytes));
        bytes_buffer_consume(&client->in, frame.head_bytes + frame.body_bytes);
        if (mqtt_frame_type(&frame) != MQTT_DISCONNECT) continue;
        client_end(client);
        return;
    }
    send_inputs(client->broker);
}
static bool is_reading(const void *self UNUSED)
{
    return true;
}
static void on_accept(void *self, struct wire_stream *stream)
{
    static const struct wire_events events = {.on_data = on_data, .on_end = client_end, .is_reading = is_reading};
    struct client *client = mem_zalloc(sizeof *client);
    *client = (struct client){.broker = self, .stream = stream};
    list_append(&client->broker->clients, &client->node);
    wire_attach(stream, &events, client);
}

/* ---- Lifecycle ---- */
struct system_broker *system_broker_new(struct cluster *cluster)
{
    struct system_broker *b = mem_zalloc(sizeof *b);
    *b = (struct system_broker){.cluster = cluster, .has_load = true};
    list_init(&b->clients);
    INVARIANT(net_loop_open(&b->loop, NULL) == 0);
    wire_listen(&b->port, wire_loop_of(net_loop_uv(b->loop)), 1883, on_accept, b);
    b->devices = net_timer_start(b->loop, 3, 3, on_devices, b);
    return b;
}
void system_broker_free(struct system_broker *b)
{
    LIST_EACH (node, &b->clients) client_end(container_of(node, struct client, node));
    for (uint32_t i = 0; i < WINDOW; i++) bytes_buffer_free(&b->results[i].payload);
    bytes_buffer_free(&b->ticks);
    list_remove(&b->port.node);
    net_timer_stop(&b->devices);
    net_loop_close(b->loop);
    free(b);
}
void system_broker_reuse_ids(struct system_broker *b)
{
    b->reuses_ids = true;
}
void system_broker_set_load(struct system_broker *b, bool is_on)
{
    b->has_load = is_on;
}
void system_broker_add_input(struct system_broker *b)
{
    b->counts.inputs++;
}
void system_broker_disconnect(struct system_broker *b)
{
    if (b->holder != NULL) client_end(b->holder);
}
struct system_counts system_broker_counts(const struct system_broker *b)
{
    return b->counts;
}
struct bytes system_broker_ticks(const struct system_broker *b)
{
    return bytes_buffer_view(&b->ticks);
}
