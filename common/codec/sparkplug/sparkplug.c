/* Decodes Sparkplug B messages. It tracks the sessions of edge nodes and requests a rebirth when it has missed one of
 * their messages. */
#include <inttypes.h>
#include <stdio.h>

#include "common/base/mem.h"
#include "common/codec/binary.h"
#include "common/codec/sparkplug/metric.h"
#include "common/json/scan.h"

#define NAMESPACE "spBv1.0/"
#define REBIRTH_INTERVAL_MS 10000u /* The minimum time between two requests to one node. */
#define EVICTION_INTERVAL_MS 10000u
#define WILL_DELAY_MS_MAX 3600000u /* A broker sends a will after at most 1.5 keepalive periods. */
#define REVIVAL_STEP_MAX 16u /* A sequence number that is further ahead does not continue a session. */
#define ARENA_BYTES_CACHED (1u << 20)
#define NAME_BYTES_SHOWN 100u
#define DATATYPE_BOOLEAN 11u

struct sparkplug {
    struct spb_registry registry;
    /* Scratch memory for one message. */
    struct arena arena;
    struct spb_birth birth;
    struct text_builder node_key;
};

enum verb { BIRTH, DATA, DEATH, COMMAND };

struct message {
    struct sparkplug *codec;
    const struct codec_input *in;
    struct codec_output *out;
    /* Parts of the topic. `prefix` is everything before the message type. `device` is empty for a node. */
    struct text prefix, group, type, node_name, device;
    enum verb verb;
    const Spb__Payload *payload;
    struct spb_node *node; /* NULL if the registry is full. */
    struct spb_reader reader;
};

/* ---- Topics ---- */
/* Returns the levels after the namespace, or an empty string. A bridge may have added levels before it. */
static struct text after_namespace(struct text topic)
{
    struct text level;
    while (topic.length > 0 && !text_starts_with(topic, NAMESPACE)) (void)text_cut(topic, '/', &level, &topic);
    (void)text_cut(topic, '/', &level, &topic);
    return topic;
}

static bool parse_topic(struct message *m, struct text rest)
{
    static const char *const verbs[] = {[BIRTH] = "BIRTH", [DATA] = "DATA", [DEATH] = "DEATH", [COMMAND] = "CMD"};
    if (!text_cut(rest, '/', &m->group, &rest) || !text_cut(rest, '/', &m->type, &rest)) return false;
    (void)text_cut(rest, '/', &m->node_name, &m->device);
    m->prefix = text_slice(m->in->topic.data, (size_t)(m->type.data - m->in->topic.data));
    struct text verb = m->type;
    if (m->node_name.length == 0 || !text_consume(&verb, m->device.length > 0 ? 'D' : 'N')) return false;
    if (m->device.length == 0) m->device = TEXT("");
    for (m->verb = BIRTH; m->verb <= COMMAND; m->verb++)
        if (text_is(verb, verbs[m->verb])) return true;
    return false;
}

/* Sequence numbers count all messages of a node, so a narrower filter would make every other message look lost. */
static const char *reply_problem(struct text filter)
{
    struct text group, type, node, rest = after_namespace(filter);
    (void)text_cut(rest, '/', &group, &rest);
    (void)text_cut(rest, '/', &type, &rest);
    (void)text_cut(rest, '/', &node, &rest);
    bool is_complete = text_ends_with(filter, "#") && (node.length == 0 || text_is(type, "+")) && rest.length <= 1;
    return is_complete ? NULL : "use a filter such as \"spBv1.0/#\", \"spBv1.0/GROUP/#\" or \"spBv1.0/GROUP/+/NODE/#\"";
}

/* ---- Events ---- */
static void put_field(struct codec_output *out, struct text lead, struct text value)
{
    codec_put(out, lead);
    codec_put_string(out, bytes_of(value.data, value.length));
}

/* Writes the fields that all events have, up to the key of the timestamp. */
static void put_head(const struct message *m, struct text device)
{
    put_field(m->out, TEXT("{\"message\":"), m->type);
    put_field(m->out, TEXT(",\"group\":"), m->group);
    put_field(m->out, TEXT(",\"node\":"), m->node_name);
    if (device.length > 0)
        put_field(m->out, TEXT(",\"device\":"), device);
    else
        codec_put(m->out, TEXT(",\"device\":null"));
    codec_put(m->out, TEXT(",\"timestamp\":"));
}

static void add_session_event(const struct message *m, enum verb verb, struct text device, uint64_t time_ms)
{
    size_t offset = m->out->json.length;
    put_head(m, device);
    codec_put_u64(m->out, time_ms);
    codec_put(m->out, verb == BIRTH ? TEXT(",\"kind\":\"birth\",\"online\":true}")
                                    : TEXT(",\"kind\":\"death\",\"online\":false}"));
    codec_add_event(m->out, offset, (struct bytes){0});
}

static uint64_t message_time(const struct message *m)
{
    return m->payload->timestamp != 0 ? m->payload->timestamp : (uint64_t)m->in->now_ms;
}

/* An MQTT will was written when its sender connected, so its own timestamp is too old. The arrival time is too new
 * while a backlog is being processed, and would make the rest of the backlog late. */
static uint64_t will_time(const struct message *m)
{
    return m->codec->registry.newest_ms != 0 ? m->codec->registry.newest_ms : (uint64_t)m->in->now_ms;
}

static void reject_metrics(struct message *m, const Spb__Metric *last, size_t count)
{
    char label[NAME_BYTES_SHOWN + 32];
    struct text name = text_prefix(text_slice((const char *)last->name.data, last->name.len), NAME_BYTES_SHOWN);
    if (name.length > 0)
        snprintf(label, sizeof label, "\"%.*s\"", TEXT_ARGS(name));
    else
        snprintf(label, sizeof label, "alias %" PRIu64, last->alias);
    const char *fix = m->reader.status != CODEC_UNKNOWN_ALIAS             ? ""
                      : m->node == NULL || m->node->session.is_over_limit ? "; raise the state budget"
                      : m->in->may_reply                                  ? "; waiting for a rebirth"
                                                                          : "; set `rebirth: true` or restart the node";
    codec_reject_part(m->out, m->reader.status, m->in->payload,
                      "Sparkplug: skipped %zu of %zu metrics, including %s: %s%s", count, m->payload->n_metrics, label,
                      m->reader.problem, fix);
}

/* A birth is read to its end even if the output is full, so that all of its aliases are stored. */
static void add_metrics(struct message *m)
{
    struct codec_output *out = m->out;
    const Spb__Metric *failed = NULL;
    size_t failed_count = 0, head_offset = out->json.length;
    put_head(m, m->device);
    struct text head =
        arena_text(&m->codec->arena, text_slice(out->json.data + head_offset, out->json.length - head_offset));
    out->json.length = head_offset;
    for (size_t i = 0; i < m->payload->n_metrics && (m->verb == BIRTH || !codec_is_full(out)); i++) {
        const Spb__Metric *metric = m->payload->metrics[i];
        size_t offset = out->json.length;
        if (!codec_is_full(out)) codec_put(out, head);
        codec_put_u64(out, metric->timestamp != 0 ? metric->timestamp : message_time(m));
        if (spb_put_metric(&m->reader, metric)) {
            codec_put(out, TEXT("}"));
            codec_add_event(out, offset, (struct bytes){0});
            continue;
        }
        failed = metric;
        failed_count++;
        if (m->node != NULL && m->reader.status == CODEC_UNKNOWN_ALIAS) m->node->session.needs_rebirth = true;
    }
    if (failed != NULL) reject_metrics(m, failed, failed_count);
}

/* The state of a host application is JSON since Sparkplug 3.0, and was ONLINE or OFFLINE before. */
static void read_host_state(const struct message *m, struct text host)
{
    struct text text = text_slice((const char *)m->in->payload.data, m->in->payload.length);
    struct scan_value root;
    uint64_t time_ms = will_time(m);
    enum scan_kind online = text_is(text, "ONLINE") ? SCAN_TRUE : text_is(text, "OFFLINE") ? SCAN_FALSE : SCAN_MISSING;
    if (text.length == 0) return; /* The retained message was deleted. */
    if (scan_document(text, &root) == SCAN_OK && root.kind == SCAN_OBJECT) {
        struct scan_value time = scan_member(root.text, TEXT("timestamp"));
        online = scan_member(root.text, TEXT("online")).kind;
        if (online == SCAN_TRUE && time.kind == SCAN_NUMBER && text_parse_u64(time.text, INT64_MAX, &time_ms) != 0)
            online = SCAN_MISSING;
    }
    if (online != SCAN_TRUE && online != SCAN_FALSE) {
        codec_reject(m->out, CODEC_MALFORMED, "Sparkplug: a STATE message must be JSON with `online` and `timestamp`");
        return;
    }
    put_field(m->out, TEXT("{\"message\":\"STATE\",\"host\":"), host);
    text_append_format(&m->out->json, ",\"timestamp\":%" PRIu64 ",\"kind\":\"state\",\"online\":%s}", time_ms,
                       online == SCAN_TRUE ? "true" : "false");
    codec_add_event(m->out, 0, m->in->payload);
}

/* ---- Sessions ---- */
/* Also true if the clock was set back. */
static bool has_elapsed(const struct message *m, uint64_t since_ms, uint64_t interval_ms)
{
    return (uint64_t)m->in->now_ms - since_ms >= interval_ms;
}

static struct text node_key(const struct message *m, struct text_builder *buffer)
{
    text_builder_clear(buffer);
    text_append(buffer, m->prefix);
    text_append(buffer, m->node_name);
    return text_builder_view(buffer);
}

static struct spb_node *find_node(const struct message *m)
{
    struct spb_registry *registry = &m->codec->registry;
    /* The size is tested second, so that decoding the message again evicts nothing. */
    if (has_elapsed(m, registry->swept_ms, EVICTION_INTERVAL_MS)) {
        registry->swept_ms = (uint64_t)m->in->now_ms;
        if (registry->size_bytes > m->in->state_bytes_max / 2) spb_registry_evict_offline(registry);
    }
    return spb_registry_node(registry, node_key(m, &m->codec->node_key), m->in->state_bytes_max);
}

static bool read_whole_number(const Spb__Metric *metric, uint64_t *out)
{
    double real = metric->value_case == SPB__METRIC__VALUE_FLOAT32   ? binary_float(metric->float32, 4)
                  : metric->value_case == SPB__METRIC__VALUE_FLOAT64 ? binary_float(metric->float64, 8)
                                                                     : -1;
    if (metric->value_case == SPB__METRIC__VALUE_TEXT)
        return text_parse_u64(text_slice((const char *)metric->text.data, metric->text.len), UINT64_MAX, out) == 0;
    if (real >= 0 && real < 0x1p64) *out = (uint64_t)real;
    return real >= 0 && real < 0x1p64;
}

/* A will has only this metric, so an alias that the current birth does not define is also taken for it. */
static bool find_bd_seq(const struct message *m, uint64_t *out)
{
    struct spb_reader reader = {.known = m->verb == DEATH ? map_get(&m->node->births, m->device) : NULL};
    for (size_t i = 0; m->payload != NULL && i < m->payload->n_metrics; i++) {
        const Spb__Metric *metric = m->payload->metrics[i];
        struct text name = spb_metric_name(&reader, metric);
        bool is_bd_seq = name.length > 0 ? text_equal_ignore_case(name, TEXT("bdSeq")) : m->payload->n_metrics == 1;
        if (m->in->is_legacy ? metric->name.len == 0 || !text_is(name, "bdSeq") : !is_bd_seq || metric->is_null)
            continue;
        bool is_wide = metric->value_case == SPB__METRIC__VALUE_INT64;
        if (is_wide || metric->value_case == SPB__METRIC__VALUE_INT32) {
            *out = is_wide ? metric->int64 : metric->int32;
            if ((uint32_t)*out >= (uint32_t)INT8_MIN) *out &= UINT8_MAX; /* An Int8 above 127 is sent as negative. */
            return true;
        }
        if (!m->in->is_legacy && read_whole_number(metric, out)) return true;
    }
    return false;
}

static bool is_will_due(const struct message *m)
{
    return m->node->wills.due_ms == 0 || (uint64_t)m->in->now_ms <= m->node->wills.due_ms;
}

/* Records a live session that an NBIRTH has replaced, because its will may still arrive. */
static void expect_will(const struct message *m, const struct spb_session *previous)
{
    struct spb_wills *wills = &m->node->wills;
    if (!previous->has_bd_seq || previous->bd_seq != m->node->session.bd_seq || wills->due_ms == 0) {
        if (!is_will_due(m)) memset(wills->outstanding, 0, sizeof wills->outstanding);
        wills->due_ms = (uint64_t)m->in->now_ms + WILL_DELAY_MS_MAX;
    }
    if (previous->has_bd_seq && previous->is_online)
        wills->outstanding[previous->bd_seq / 64 % 4] |= 1ull << previous->bd_seq % 64;
}

/* Returns true if this will was outstanding, and records that it has arrived. */
static bool take_will(struct spb_wills *wills, uint64_t bd_seq)
{
    uint64_t *word = &wills->outstanding[bd_seq / 64 % 4], bit = *word & 1ull << bd_seq % 64;
    *word &= ~bit;
    return bit != 0;
}

/* A birth invalidates the earlier aliases, even if it cannot be read. A repeated NBIRTH keeps those of the devices. */
static void begin_birth(const struct message *m)
{
    struct spb_session *session = &m->node->session, previous = *session;
    spb_registry_remove_birth(&m->codec->registry, m->node, m->device);
    if (m->device.length == 0) {
        uint64_t hash = bytes_hash(BYTES_HASH_SEED, m->in->payload.data, m->in->payload.length);
        if (hash != session->birth_hash || !session->is_online)
            spb_registry_remove_births(&m->codec->registry, m->node);
        *session = (struct spb_session){
            .birth_hash = hash, .requested_ms = session->requested_ms, .has_requested = session->has_requested};
        session->has_bd_seq = find_bd_seq(m, &session->bd_seq);
        if (!m->in->is_repeat) expect_will(m, &previous);
    } else if (!session->is_online) {
        session->has_bd_seq = false;
        session->needs_rebirth = true;
    }
    session->is_online = true;
}

static void read_birth(struct message *m)
{
    struct spb_birth *birth = m->reader.defined = &m->codec->birth;
    birth->definitions.length = birth->names.length = 0;
    add_session_event(m, BIRTH, m->device, message_time(m));
    add_metrics(m);
    if (m->node != NULL &&
        spb_registry_add_birth(&m->codec->registry, m->node, m->device, birth, m->in->state_bytes_max))
        return;
    if (m->node != NULL) m->node->session.is_over_limit = true;
    codec_reject_part(m->out, CODEC_TOO_LARGE, m->in->payload,
                      "Sparkplug: the aliases of this birth do not fit; raise the state budget");
}

static void read_data(struct message *m)
{
    if (m->node != NULL) {
        m->reader.known = map_get(&m->node->births, m->device);
        if (m->reader.known == NULL || !m->node->session.is_online) m->node->session.needs_rebirth = true;
    }
    add_metrics(m);
}

/* Adds an event for the node and for each device, except a device whose birth or death this message reports. */
static void add_node_events(const struct message *m, enum verb verb, uint64_t time_ms)
{
    add_session_event(m, verb, TEXT(""), time_ms);
    if (m->node == NULL) return;
    MAP_EACH (entry, &m->node->births) {
        struct text device = text_slice(entry->key, entry->key_length);
        if (device.length > 0 && (m->verb == DATA || !text_equal(device, m->device)) && !codec_is_full(m->out))
            add_session_event(m, verb, device, time_ms);
    }
}

/* The specification ignores every NDEATH whose bdSeq differs from that of the NBIRTH. That would hide a true death
 * after a missed birth, and every death of Tahu's Python library until 2022, whose births are ahead by one. */
static bool is_old_will(const struct message *m, uint64_t bd_seq, bool was_outstanding)
{
    const struct spb_wills *wills = &m->node->wills;
    int8_t ahead = (int8_t)(bd_seq - m->node->session.bd_seq);
    bool suggests_birth = ahead == 1 || (m->node->session.since_birth & SPB_HAD_GAP);
    bool is_repeated = wills->is_recent && wills->last_bd_seq == (uint16_t)bd_seq;
    if (!is_will_due(m)) return was_outstanding && !suggests_birth;
    return was_outstanding || is_repeated || ahead == -1 || !suggests_birth;
}

/* Returns false if the NDEATH is stale or repeated. Otherwise it ends the session. */
static bool accept_death(const struct message *m)
{
    struct spb_session *session = &m->node->session;
    struct spb_wills *wills = &m->node->wills;
    uint64_t bd_seq = session->bd_seq;
    bool has_bd_seq = find_bd_seq(m, &bd_seq), was_outstanding = has_bd_seq && take_will(wills, bd_seq);
    bool differs = session->has_bd_seq && bd_seq != session->bd_seq && bd_seq != (uint8_t)session->bd_seq;
    bool is_repeated =
        wills->is_dead && (!has_bd_seq || wills->last_bd_seq == (uint16_t)bd_seq || (session->has_bd_seq && !differs));
    bool is_ignored = m->in->is_legacy ? differs && session->is_online && (int8_t)(session->bd_seq - bd_seq) > 0
                                       : is_repeated || (differs && is_old_will(m, bd_seq, was_outstanding));
    if (is_ignored && wills->is_dead) return false;
    wills->last_bd_seq = (uint16_t)bd_seq;
    wills->is_recent = has_bd_seq;
    if (is_ignored) return false;
    wills->is_in_doubt =
        session->is_online && session->has_bd_seq && !m->in->is_legacy && (!has_bd_seq || differs || was_outstanding);
    wills->is_dead = true;
    session->is_online = false;
    if (!wills->is_in_doubt) spb_registry_end_session(&m->codec->registry, m->node);
    return true;
}

static void read_node_death(const struct message *m)
{
    if (m->node != NULL && (!m->in->is_repeat || m->node->session.is_online))
        m->node->wills.was_ignored = !accept_death(m);
    if (m->node == NULL || !m->node->wills.was_ignored) add_node_events(m, DEATH, will_time(m));
}

/* A doubtful death is revoked if the node's next message can continue the sequence numbers of the session. It could
 * also belong to a session whose birth was missed, so the aliases count as unconfirmed. */
static void review_death(const struct message *m)
{
    struct spb_session *session = &m->node->session;
    struct spb_wills *wills = &m->node->wills;
    if (!m->in->is_repeat)
        wills->was_revived = wills->is_in_doubt && (m->verb != BIRTH || m->device.length > 0) && m->payload != NULL &&
                             m->payload->has_seq && session->has_seq &&
                             (uint8_t)(m->payload->seq - session->seq - 1) < REVIVAL_STEP_MAX;
    if (wills->was_revived && m->payload != NULL) {
        session->is_online = session->needs_rebirth = true;
        session->since_birth |= SPB_WAS_REVIVED;
        add_node_events(m, BIRTH, message_time(m));
    } else if (wills->is_in_doubt) {
        spb_registry_end_session(&m->codec->registry, m->node);
    }
    wills->is_in_doubt = false;
    if (m->verb == BIRTH || wills->was_revived) wills->is_dead = false;
    if (m->verb == DATA && session->is_online) wills->is_recent = false;
}

static void read_device_death(const struct message *m)
{
    add_session_event(m, DEATH, m->device, message_time(m));
    if (m->node != NULL) spb_registry_remove_birth(&m->codec->registry, m->node, m->device);
}

static void check_sequence(const struct message *m)
{
    struct spb_session *session = &m->node->session;
    if (m->reader.has_used_alias) session->since_birth |= SPB_USED_ALIAS;
    if (!m->payload->has_seq) return;
    if (session->has_seq && (uint8_t)(m->payload->seq - session->seq) > 1) {
        session->needs_rebirth = true;
        if (m->in->has_all_messages) session->since_birth |= SPB_HAD_GAP;
    }
    session->seq = (uint8_t)m->payload->seq;
    session->has_seq = true;
}

static void request_rebirth(const struct message *m)
{
    struct spb_session *session = &m->node->session;
    if (session->is_over_limit ||
        (session->has_requested && !has_elapsed(m, session->requested_ms, REBIRTH_INTERVAL_MS)))
        return;
    session->has_requested = true;
    session->requested_ms = (uint64_t)m->in->now_ms;
    uint8_t name[] = "Node Control/Rebirth";
    Spb__Metric metric = SPB__METRIC__INIT;
    Spb__Payload payload = SPB__PAYLOAD__INIT;
    metric.has_name = metric.has_datatype = metric.has_timestamp = payload.has_timestamp = true;
    metric.name = (ProtobufCBinaryData){sizeof name - 1, name};
    metric.datatype = DATATYPE_BOOLEAN;
    metric.value_case = SPB__METRIC__VALUE_BOOLEAN;
    metric.boolean = true;
    metric.timestamp = payload.timestamp = session->requested_ms;
    payload.metrics = (Spb__Metric *[]){&metric};
    payload.n_metrics = 1;
    uint8_t *packed = bytes_buffer_reserve(&m->out->reply, spb__payload__get_packed_size(&payload));
    m->out->reply.length = spb__payload__pack(&payload, packed);
    text_append_format(&m->out->reply_topic, "%.*sNCMD/%.*s", TEXT_ARGS(m->prefix), TEXT_ARGS(m->node_name));
}

static void read_message(struct message *m)
{
    struct spb_registry *registry = &m->codec->registry;
    m->payload = spb_unpack(&m->reader, &spb__payload__descriptor, m->in->payload);
    m->node = find_node(m);
    if (m->node != NULL && (m->verb != DEATH || m->device.length > 0)) review_death(m);
    if (m->node != NULL && m->verb == BIRTH) begin_birth(m);
    if (m->payload == NULL) {
        codec_reject(m->out, m->reader.status, "Sparkplug: %s", m->reader.problem);
        return;
    }
    if (text_is(text_slice((const char *)m->payload->uuid.data, m->payload->uuid.len), "SPBV1.0_COMPRESSED")) {
        codec_reject(m->out, CODEC_MALFORMED,
                     "Sparkplug: compressed bodies are not supported; turn off compression on the node");
        return;
    }
    uint64_t time_ms =
        m->payload->timestamp < (uint64_t)m->in->now_ms ? m->payload->timestamp : (uint64_t)m->in->now_ms;
    if (m->verb == DEATH && m->device.length == 0) {
        read_node_death(m);
        return;
    }
    if (time_ms > registry->newest_ms) registry->newest_ms = time_ms;
    if (m->verb == BIRTH) read_birth(m);
    if (m->verb == DATA) read_data(m);
    if (m->verb == DEATH) read_device_death(m);
    if (m->node == NULL) return;
    check_sequence(m);
    if (m->in->may_reply && m->node->session.needs_rebirth) request_rebirth(m);
}

/* ---- The codec ---- */
static void decode(void *self, const struct codec_input *in, struct codec_output *out)
{
    struct sparkplug *codec = self;
    struct message m = {.codec = codec, .in = in, .out = out, .reader = {.out = out, .arena = &codec->arena}};
    struct text levels = after_namespace(in->topic), first, host;
    out->events_max = LIMIT_SPARKPLUG_EVENTS_MAX;
    if (parse_topic(&m, levels)) {
        if (m.verb != COMMAND) read_message(&m);
    } else if (text_cut(levels.length > 0 ? levels : in->topic, '/', &first, &host) && text_is(first, "STATE")) {
        read_host_state(&m, host);
    } else {
        codec_reject(out, CODEC_MALFORMED, "Sparkplug: expected a topic such as spBv1.0/GROUP/DDATA/NODE/DEVICE");
    }
    (m.reader.arena_bytes > ARENA_BYTES_CACHED ? arena_free : arena_reset)(&codec->arena);
}

static int open_codec(void **self, UNUSED const struct codec_format *format, UNUSED struct text_builder *why)
{
    *self = mem_zalloc(sizeof(struct sparkplug));
    return 0;
}

static void close_codec(void *self)
{
    struct sparkplug *codec = self;
    spb_registry_free(&codec->registry);
    spb_birth_free(&codec->birth);
    arena_free(&codec->arena);
    text_builder_free(&codec->node_key);
    free(codec);
}

static uint64_t size_bytes(const void *self)
{
    return ((const struct sparkplug *)self)->registry.size_bytes;
}

static void save(const void *self, struct bytes_buffer *out)
{
    spb_registry_save(&((const struct sparkplug *)self)->registry, out);
}

static bool load(void *self, struct bytes saved)
{
    struct sparkplug *codec = self;
    spb_registry_free(&codec->registry);
    return saved.length == 0 || spb_registry_load(&codec->registry, saved);
}

static bool resolve(const void *self, const struct codec_input *in, struct bytes_buffer *out)
{
    const struct sparkplug *codec = self;
    OWNED(arena) arena = {0};
    OWNED(text_builder) key = {0};
    struct message m = {.in = in, .reader.arena = &arena};
    if (!parse_topic(&m, after_namespace(in->topic)) || m.verb != DATA) return true;
    const struct spb_node *node = map_get(&codec->registry.nodes, node_key(&m, &key));
    if (node == NULL) return true;
    if (in->payload.length > CODEC_RESOLVED_BYTES_MAX) return false;
    m.reader.known = map_get(&node->births, m.device);
    ProtobufCBinaryData packed;
    Spb__Payload *payload = spb_unpack(&m.reader, &spb__payload__descriptor, in->payload);
    if (payload == NULL) return true;
    if (!spb_pack_resolved(&m.reader, payload, &packed)) return false;
    bytes_buffer_append(out, packed.data, packed.len);
    return true;
}

static bool describe_stale(const void *self, struct text_builder *out)
{
    const struct map_entry *first = NULL;
    size_t count = 0;
    MAP_EACH (entry, &((const struct sparkplug *)self)->registry.nodes) {
        uint8_t seen = ((const struct spb_node *)entry->value)->session.since_birth;
        if ((seen & SPB_USED_ALIAS) && seen != SPB_USED_ALIAS && count++ == 0) first = entry;
    }
    if (first == NULL) return false;
    struct text name = text_prefix(after_namespace(text_slice(first->key, first->key_length)), NAME_BYTES_SHOWN);
    bool has_gap = ((const struct spb_node *)first->value)->session.since_birth & SPB_HAD_GAP;
    text_append_format(out, "the sequence numbers of node %.*s %s", TEXT_ARGS(name),
                       has_gap ? "have a gap" : "continue after an NDEATH");
    if (count > 1) text_append_format(out, " (%zu nodes in total)", count);
    return true;
}

static const struct codec_state_ops state_ops = {size_bytes, save, load, resolve, describe_stale};
const struct codec_ops codec_sparkplug = {
    .open = open_codec, .close = close_codec, .decode = decode, .state = &state_ops, .reply_problem = reply_problem};
