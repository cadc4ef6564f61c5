/* Decodes MessagePack. The msgpack-c library is not used, because it allocates the memory that a length field claims.
 * Checking the lengths first would take as much code as this decoder. */
#include "common/codec/binary.h"
#include "common/codec/output.h"

#define EXTENSION_TIMESTAMP (-1)

enum family { INVALID, NIL, BOOLEAN, UNSIGNED, SIGNED, REAL, STRING, BINARY, EXTENSION, ARRAY, MAP };
struct head {
    enum family family;
    uint8_t argument_bytes; /* The size of the value or length that follows the first byte. */
    uint8_t argument; /* Used if there is no such value. */
};

static struct head head_of(uint8_t first)
{
    static const struct head from_0xc0[] = {{NIL, 0, 0},        {INVALID, 0, 0},   {BOOLEAN, 0, 0},   {BOOLEAN, 0, 1},
                                            {BINARY, 1, 0},     {BINARY, 2, 0},    {BINARY, 4, 0},    {EXTENSION, 1, 0},
                                            {EXTENSION, 2, 0},  {EXTENSION, 4, 0}, {REAL, 4, 0},      {REAL, 8, 0},
                                            {UNSIGNED, 1, 0},   {UNSIGNED, 2, 0},  {UNSIGNED, 4, 0},  {UNSIGNED, 8, 0},
                                            {SIGNED, 1, 0},     {SIGNED, 2, 0},    {SIGNED, 4, 0},    {SIGNED, 8, 0},
                                            {EXTENSION, 0, 1},  {EXTENSION, 0, 2}, {EXTENSION, 0, 4}, {EXTENSION, 0, 8},
                                            {EXTENSION, 0, 16}, {STRING, 1, 0},    {STRING, 2, 0},    {STRING, 4, 0},
                                            {ARRAY, 2, 0},      {ARRAY, 4, 0},     {MAP, 2, 0},       {MAP, 4, 0}};
    if (first < 0x80) return (struct head){UNSIGNED, 0, first};
    if (first < 0xa0) return (struct head){first < 0x90 ? MAP : ARRAY, 0, first & 0x0f};
    if (first < 0xc0) return (struct head){STRING, 0, first & 0x1f};
    return first < 0xe0 ? from_0xc0[first - 0xc0] : (struct head){SIGNED, 0, first};
}

static bool fail(const struct bytes *in, struct codec_output *out, const char *problem)
{
    return codec_reject(out, CODEC_MALFORMED, "MessagePack: %s at offset %zu", problem,
                        out->payload.length - in->length);
}

static void put_timestamp(struct codec_output *out, struct bytes data)
{
    uint64_t bits = binary_big_endian(data); /* The last eight bytes. */
    uint64_t nanos = data.length == 12 ? binary_big_endian(bytes_of(data.data, 4)) : bits >> 34;
    int64_t seconds = (int64_t)(data.length == 12 ? bits : bits & ((UINT64_C(1) << 34) - 1));
    codec_put_seconds(out, seconds, (uint32_t)nanos);
}

static bool read_extension(struct bytes *in, struct codec_output *out, size_t length)
{
    int8_t type;
    struct bytes data;
    if (!bytes_take(in, &type, 1) || !bytes_cut(in, length, &data)) return fail(in, out, "truncated data");
    if (type != EXTENSION_TIMESTAMP) {
        codec_put(out, TEXT("{\"extension\":"));
        codec_put_i64(out, type);
        codec_put(out, TEXT(",\"bytes\":"));
        codec_put_bytes(out, data);
        codec_put(out, TEXT("}"));
        return true;
    }
    if (length != 4 && length != 8 && length != 12) return fail(in, out, "invalid timestamp");
    put_timestamp(out, data);
    return true;
}

static bool read_value(struct bytes *in, struct codec_output *out, uint32_t depth);

static bool read_container(struct bytes *in, struct codec_output *out, bool is_map, uint64_t count, uint32_t depth)
{
    text_append_char(&out->json, is_map ? '{' : '[');
    for (; count > 0; count--) {
        size_t offset = out->json.length;
        if (is_map && !read_value(in, out, depth)) return false;
        if (is_map && !codec_end_key(out, offset)) return fail(in, out, "unsupported type of map key");
        if (codec_is_full(out) || !read_value(in, out, depth)) return false;
        codec_put(out, TEXT(","));
    }
    codec_put_end(out, is_map ? '}' : ']');
    return true;
}

static bool read_value(struct bytes *in, struct codec_output *out, uint32_t depth)
{
    uint8_t first;
    struct bytes data;
    if (!codec_check_depth(out, depth)) return false;
    if (!bytes_take(in, &first, 1)) return fail(in, out, "truncated data");
    struct head head = head_of(first);
    if (!bytes_cut(in, head.argument_bytes, &data)) return fail(in, out, "truncated data");
    uint64_t argument = data.length > 0 ? binary_big_endian(data) : head.argument;
    switch (head.family) {
    case INVALID: return fail(in, out, "invalid type");
    case NIL: codec_put(out, TEXT("null")); break;
    case BOOLEAN: codec_put_bool(out, argument); break;
    case UNSIGNED: codec_put_u64(out, argument); break;
    case SIGNED: codec_put_i64(out, binary_signed(argument, data.length > 0 ? data.length : 1)); break;
    case REAL: codec_put_f64(out, binary_float(argument, data.length)); break;
    case STRING:
    case BINARY:
        if (!bytes_cut(in, argument, &data)) return fail(in, out, "truncated data");
        (head.family == STRING ? codec_put_string : codec_put_bytes)(out, data);
        break;
    case EXTENSION: return read_extension(in, out, argument);
    case ARRAY:
    case MAP: return read_container(in, out, head.family == MAP, argument, depth + 1);
    }
    return true;
}

static void decode(void *self, const struct codec_input *in, struct codec_output *out)
{
    (void)self;
    struct bytes rest = in->payload;
    codec_begin_document(out);
    if (read_value(&rest, out, 0) && (rest.length == 0 || fail(&rest, out, "extra data"))) codec_end_document(out);
}

const struct codec_ops codec_msgpack = {.decode = decode};
