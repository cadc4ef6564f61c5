/* Encodes and decodes MQTT 3.1.1 and MQTT 5 packets. */
#include "worker/connectors/mqtt/codec.h"

#define USER_PROPERTY 0x26

/* ---- Decoding ---- */
struct reader {
    const uint8_t *at;
    size_t left;
    bool has_failed; /* Stays set after an error, so callers check it once at the end. */
};

static struct reader reader_of(struct bytes in)
{
    return (struct reader){.at = in.data, .left = in.length};
}
static uint32_t read_u8(struct reader *r)
{
    if (r->left < 1) {
        r->has_failed = true;
        return 0;
    }
    r->left--;
    return *r->at++;
}
static inline struct bytes read_bytes(struct reader *r, size_t length)
{
    if (r->left < length) {
        r->has_failed = true;
        return bytes_of(NULL, 0);
    }
    struct bytes out = bytes_of(r->at, length);
    r->at += length;
    r->left -= length;
    return out;
}
static inline uint32_t read_u16(struct reader *r)
{
    struct bytes two = read_bytes(r, 2);
    return two.length == 0 ? 0 : (uint32_t)two.data[0] << 8 | two.data[1];
}
static uint32_t read_u32(struct reader *r)
{
    uint32_t high = read_u16(r);
    return high << 16 | read_u16(r);
}
/* Variable byte integer (MQTT 5, section 1.5.5). */
static inline uint32_t read_varint(struct reader *r)
{
    uint32_t value = 0;
    for (unsigned shift = 0; shift <= 21; shift += 7) {
        uint32_t byte = read_u8(r);
        value |= (byte & 0x7fu) << shift;
        if ((byte & 0x80u) == 0) return value;
    }
    r->has_failed = true;
    return 0;
}

int mqtt_frame_read(struct bytes in, struct mqtt_frame *out)
{
    struct mqtt_frame frame = {0};
    if (in.length < 2) return ERR_BUSY;
    frame.first = in.data[0];
    if (frame.first >> 4 == 0 || frame.first >> 4 == 15) return ERR_PROTOCOL;
#pragma GCC unroll 4
    for (size_t i = 0; i < 4; i++) {
        if (i + 1 >= in.length) return ERR_BUSY;
        frame.body_bytes |= (size_t)(in.data[i + 1] & 0x7fu) << (7 * i);
        if ((in.data[i + 1] & 0x80u) != 0) continue;
        frame.head_bytes = i + 2;
        *out = frame;
        return 0;
    }
    return ERR_PROTOCOL;
}

/* The MQTT 5 properties that the client uses. All others are skipped. */
struct properties {
    uint32_t receive_max, packet_bytes_max, keepalive_s, qos_max, has_retain, has_subscription_ids;
    uint32_t has_shared_subscriptions, session_expiry_s, subscription, subscriptions_count;
    struct bytes encoded; /* The whole block. */
};

/* Returns the encoding of a property (MQTT 5, table 2-4): 1, 2 or 4 for an integer of that size, 'v' for a varint, 's'
 * for a string or binary data, 'p' for a string pair, or 0 if unknown. */
static int property_form(uint32_t id)
{
    switch (id) {
    case 0x01:
    case 0x17:
    case 0x19:
    case 0x24:
    case 0x25:
    case 0x28:
    case 0x29:
    case 0x2a: return 1;
    case 0x13:
    case 0x21:
    case 0x22:
    case 0x23: return 2;
    case 0x02:
    case 0x11:
    case 0x18:
    case 0x27: return 4;
    case 0x0b: return 'v';
    case 0x03:
    case 0x08:
    case 0x09:
    case 0x12:
    case 0x15:
    case 0x16:
    case 0x1a:
    case 0x1c:
    case 0x1f: return 's';
    case USER_PROPERTY: return 'p';
    default: return 0;
    }
}
static void read_property(struct reader *r, struct properties *out)
{
    uint32_t id = read_varint(r), value = 0;
    switch (property_form(id)) {
    case 1: value = read_u8(r); break;
    case 2: value = read_u16(r); break;
    case 4: value = read_u32(r); break;
    case 'v': value = read_varint(r); break;
    case 's': (void)read_bytes(r, read_u16(r)); break;
    case 'p':
        (void)read_bytes(r, read_u16(r));
        (void)read_bytes(r, read_u16(r));
        break;
    default: r->has_failed = true;
    }
    if (id == 0x21) out->receive_max = value;
    if (id == 0x27) out->packet_bytes_max = value;
    if (id == 0x13) out->keepalive_s = value;
    if (id == 0x11) out->session_expiry_s = value;
    if (id == 0x24) out->qos_max = value;
    if (id == 0x25) out->has_retain = value;
    if (id == 0x29) out->has_subscription_ids = value;
    if (id == 0x2a) out->has_shared_subscriptions = value;
    if (id == 0x0b && (out->subscriptions_count++ == 0 || value < out->subscription)) out->subscription = value;
}
static bool read_block(struct bytes block, struct properties *out)
{
    struct reader r = reader_of(block);
    while (r.left > 0 && !r.has_failed) read_property(&r, out);
    return !r.has_failed;
}
/* Inlined so that the reader stays in registers in the common case of a message without properties. */
static inline void read_properties(struct reader *r, struct properties *out)
{
    struct bytes block = read_bytes(r, read_varint(r));
    out->encoded = block;
    if (block.length > 0 && !read_block(block, out)) r->has_failed = true;
}

int mqtt_connack_read(struct bytes body, bool is_v5, struct mqtt_connack *out)
{
    struct reader r = reader_of(body);
    struct properties p = {.receive_max = UINT16_MAX,
                           .packet_bytes_max = UINT32_MAX,
                           .session_expiry_s = UINT32_MAX,
                           .qos_max = 2,
                           .has_retain = 1,
                           .has_subscription_ids = UINT32_MAX,
                           .has_shared_subscriptions = is_v5};
    uint32_t flags = read_u8(&r), code = read_u8(&r);
    /* An older broker responds to an MQTT 5 CONNECT with a two-byte CONNACK that has no properties. */
    if (is_v5 && r.left > 0) read_properties(&r, &p);
    if (r.has_failed || flags > 1 || p.receive_max == 0) return ERR_PROTOCOL;
    *out = (struct mqtt_connack){.code = (uint8_t)code,
                                 .has_session = flags == 1,
                                 .receive_max = (uint16_t)p.receive_max,
                                 .packet_bytes_max = p.packet_bytes_max,
                                 .keepalive_s = (uint16_t)p.keepalive_s,
                                 .session_expiry_s = p.session_expiry_s,
                                 .qos_max = (uint8_t)p.qos_max,
                                 .has_retain = p.has_retain != 0,
                                 .has_subscription_ids = is_v5 && p.has_subscription_ids != 0,
                                 .has_shared_subscriptions = p.has_shared_subscriptions != 0,
                                 .names_subscription_ids = p.has_subscription_ids != UINT32_MAX};
    return 0;
}

int mqtt_publish_read(uint8_t first, struct bytes body, bool is_v5, struct mqtt_publish *out)
{
    struct reader r = reader_of(body);
    struct properties p = {0};
    uint8_t qos = (first >> 1) & 3u;
    struct bytes topic = read_bytes(&r, read_u16(&r));
    uint32_t id = qos > 0 ? read_u16(&r) : 0;
    if (is_v5) read_properties(&r, &p);
    if (r.has_failed || qos > 2 || (qos > 0 && id == 0)) return ERR_PROTOCOL;
    struct text text = text_slice((const char *)topic.data, topic.length);
    if (text.length == 0 || !text_is_utf8_without_nul(text)) return ERR_PROTOCOL;
    *out = (struct mqtt_publish){.topic = text,
                                 .payload = bytes_of(r.at, r.left),
                                 .id = (uint16_t)id,
                                 .qos = qos,
                                 .is_duplicate = (first & 8u) != 0,
                                 .is_retained = (first & 1u) != 0,
                                 .subscription = p.subscription,
                                 .subscriptions_count = p.subscriptions_count,
                                 .properties = p.encoded};
    return 0;
}

static struct text read_string(struct reader *r)
{
    struct bytes bytes = read_bytes(r, read_u16(r));
    return text_slice((const char *)bytes.data, bytes.length);
}
bool mqtt_user_property_next(struct bytes *properties, struct text *name, struct text *value)
{
    struct reader r = reader_of(*properties);
    struct properties ignored = {0};
    while (r.left > 0 && !r.has_failed && *r.at != USER_PROPERTY) read_property(&r, &ignored);
    (void)read_u8(&r);
    *name = read_string(&r);
    *value = read_string(&r);
    *properties = bytes_of(r.at, r.left);
    return !r.has_failed;
}

int mqtt_ack_read(struct bytes body, bool is_v5, uint16_t *id, uint8_t *code)
{
    struct reader r = reader_of(body);
    uint32_t packet = read_u16(&r);
    uint32_t reason = is_v5 && r.left > 0 ? read_u8(&r) : 0;
    if (r.has_failed || packet == 0) return ERR_PROTOCOL;
    *id = (uint16_t)packet;
    *code = (uint8_t)reason;
    return 0;
}

int mqtt_suback_read(struct bytes body, bool is_v5, struct mqtt_suback *out)
{
    struct reader r = reader_of(body);
    struct properties ignored = {0};
    uint32_t id = read_u16(&r);
    if (is_v5) read_properties(&r, &ignored);
    if (r.has_failed || id == 0 || r.left == 0) return ERR_PROTOCOL;
    *out = (struct mqtt_suback){.id = (uint16_t)id, .codes = bytes_of(r.at, r.left)};
    return 0;
}

int mqtt_disconnect_read(struct bytes body, uint8_t *code)
{
    *code = body.length > 0 ? body.data[0] : 0;
    return 0;
}

/* ---- Encoding ---- */
static size_t varint_bytes(size_t value)
{
    return value < 128 ? 1 : value < 16384 ? 2 : value < 2097152 ? 3 : 4;
}
static uint8_t *put_u8(uint8_t *at, uint32_t value)
{
    *at = (uint8_t)value;
    return at + 1;
}
static uint8_t *put_u16(uint8_t *at, uint32_t value)
{
    return put_u8(put_u8(at, value >> 8), value & 0xffu);
}
static uint8_t *put_u32(uint8_t *at, uint32_t value)
{
    return put_u16(put_u16(at, value >> 16), value & 0xffffu);
}
static uint8_t *put_varint(uint8_t *at, size_t value)
{
    do {
        at = put_u8(at, (uint32_t)(value & 0x7fu) | (value > 0x7f ? 0x80u : 0));
        value >>= 7;
    } while (value > 0);
    return at;
}
static uint8_t *put_bytes(uint8_t *at, const void *data, size_t length)
{
    if (length > 0) memcpy(at, data, length);
    return at + length;
}
static uint8_t *put_string(uint8_t *at, struct text string)
{
    INVARIANT(string.length <= UINT16_MAX);
    return put_bytes(put_u16(at, (uint32_t)string.length), string.data, string.length);
}
/* Reserves space for a packet, writes its fixed header and returns a pointer to the body. */
static inline uint8_t *begin(struct bytes_buffer *out, uint8_t first, size_t body_bytes)
{
    uint8_t *at = bytes_buffer_reserve(out, 1 + varint_bytes(body_bytes) + body_bytes);
    return put_varint(put_u8(at, first), body_bytes);
}
static void end(struct bytes_buffer *out, const uint8_t *at)
{
    out->length = (size_t)(at - out->data);
}

void mqtt_connect_write(struct bytes_buffer *out, const struct mqtt_connect *c)
{
    struct text id = text_of(c->client_id), username = text_of(c->username), password = text_of(c->password);
    bool is_persistent = !c->is_clean;
    size_t properties = c->is_v5 ? (is_persistent ? 5u : 0u) + 3u : 0u;
    size_t body = 10 + (c->is_v5 ? 1 + properties : 0) + 2 + id.length +
                  (c->username == NULL ? 0 : 2 + username.length) + (c->password == NULL ? 0 : 2 + password.length);
    uint32_t flags = (c->is_clean ? 0x02u : 0) | (c->username == NULL ? 0 : 0x80u) | (c->password == NULL ? 0 : 0x40u);
    uint8_t *at = begin(out, MQTT_CONNECT << 4, body);
    at = put_string(at, TEXT("MQTT"));
    at = put_u8(at, c->is_v5 ? 5 : 4);
    at = put_u8(at, flags);
    at = put_u16(at, c->keepalive_s);
    if (c->is_v5) {
        at = put_varint(at, properties);
        if (is_persistent) at = put_u32(put_u8(at, 0x11), c->session_expiry_s);
        at = put_u16(put_u8(at, 0x21), c->receive_max);
    }
    at = put_string(at, id);
    if (c->username != NULL) at = put_string(at, username);
    if (c->password != NULL) at = put_string(at, password);
    end(out, at);
}

/* A user property with an empty value is omitted. */
static size_t user_property_bytes(struct text name, struct text value)
{
    return value.length == 0 ? 0 : 1 + 2 + name.length + 2 + value.length;
}
static uint8_t *put_user_property(uint8_t *at, struct text name, struct text value)
{
    return value.length == 0 ? at : put_string(put_string(put_u8(at, USER_PROPERTY), name), value);
}
static size_t publish_properties_bytes(const struct mqtt_publish *p)
{
    return user_property_bytes(TEXT(MQTT_OUTPUT_ID_PROPERTY), p->output_id) +
           user_property_bytes(TEXT(MQTT_REASON_PROPERTY), p->reason) + (p->expiry_s != 0 ? 5 : 0);
}
static size_t publish_body_bytes(const struct mqtt_publish *p, bool is_v5)
{
    size_t properties = publish_properties_bytes(p);
    return 2 + p->topic.length + (p->qos > 0 ? 2 : 0) + (is_v5 ? varint_bytes(properties) + properties : 0) +
           p->payload.length;
}
size_t mqtt_publish_bytes(const struct mqtt_publish *publish, bool is_v5)
{
    size_t body = publish_body_bytes(publish, is_v5);
    return 1 + varint_bytes(body) + body;
}
void mqtt_publish_write(struct bytes_buffer *out, const struct mqtt_publish *p, bool is_v5)
{
    uint32_t first = MQTT_PUBLISH << 4 | (p->is_duplicate ? 8u : 0) | (uint32_t)p->qos << 1 | (p->is_retained ? 1u : 0);
    uint8_t *at = begin(out, (uint8_t)first, publish_body_bytes(p, is_v5));
    at = put_string(at, p->topic);
    if (p->qos > 0) at = put_u16(at, p->id);
    if (is_v5) {
        at = put_varint(at, publish_properties_bytes(p));
        if (p->expiry_s != 0) at = put_u32(put_u8(at, 0x02), p->expiry_s);
        at = put_user_property(at, TEXT(MQTT_OUTPUT_ID_PROPERTY), p->output_id);
        at = put_user_property(at, TEXT(MQTT_REASON_PROPERTY), p->reason);
    }
    end(out, put_bytes(at, p->payload.data, p->payload.length));
}

void mqtt_ack_write(struct bytes_buffer *out, enum mqtt_type type, uint16_t id)
{
    uint32_t flags = type == MQTT_PUBREL ? 2 : 0; /* MQTT 5, section 2.1.3 */
    end(out, put_u16(put_u8(put_u8(bytes_buffer_reserve(out, 4), (uint32_t)type << 4 | flags), 2), id));
}

/* In MQTT 5, retained messages are requested only for new subscriptions, because each new owner of a session subscribes
 * again. */
void mqtt_subscribe_write(struct bytes_buffer *out, const struct mqtt_subscribe *s, bool is_v5)
{
    size_t properties = s->subscription > 0 ? 1 + varint_bytes(s->subscription) : 0,
           body = 2 + (is_v5 ? 1 + properties : 0);
    for (size_t i = 0; i < s->count; i++) body += 3 + strlen(s->filters[i].filter);
    uint8_t *at = put_u16(begin(out, MQTT_SUBSCRIBE << 4 | 2, body), s->id);
    if (is_v5) at = put_varint(at, properties);
    if (is_v5 && properties > 0) at = put_varint(put_u8(at, 0x0b), s->subscription);
    for (size_t i = 0; i < s->count; i++) {
        const struct mqtt_filter *filter = &s->filters[i];
        uint32_t handling = filter->has_read_retained ? 2 : filter->repeats_retained ? 0 : 1;
        uint32_t retain_options = handling << 4 | (uint32_t)filter->keeps_retain_flag << 3;
        at = put_u8(put_string(at, text_of(filter->filter)), filter->qos | (is_v5 ? retain_options : 0));
    }
    end(out, at);
}

void mqtt_unsubscribe_write(struct bytes_buffer *out, uint16_t id, const char *const *filters, size_t count, bool is_v5)
{
    size_t body = 2 + (is_v5 ? 1 : 0);
    for (size_t i = 0; i < count; i++) body += 2 + strlen(filters[i]);
    uint8_t *at = put_u16(begin(out, MQTT_UNSUBSCRIBE << 4 | 2, body), id);
    if (is_v5) at = put_u8(at, 0);
    for (size_t i = 0; i < count; i++) at = put_string(at, text_of(filters[i]));
    end(out, at);
}

void mqtt_pingreq_write(struct bytes_buffer *out)
{
    end(out, begin(out, MQTT_PINGREQ << 4, 0));
}

void mqtt_disconnect_write(struct bytes_buffer *out, bool is_v5, bool deletes_session)
{
    uint8_t *at = begin(out, (uint8_t)(MQTT_DISCONNECT << 4), is_v5 && deletes_session ? 7 : 0);
    if (is_v5 && deletes_session) at = put_u32(put_u8(put_u8(put_u8(at, 0), 5), 0x11), 0);
    end(out, at);
}
