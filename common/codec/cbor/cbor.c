/* Decodes CBOR (RFC 8949). It uses libcbor's streaming decoder, because cbor_load() allocates the memory that a length
 * field claims. */
#include <cbor.h>
#include <math.h>

#include "common/base/clock.h"
#include "common/codec/binary.h"
#include "common/codec/output.h"

enum {
    TAG_EPOCH_TIME = 1,
    TAG_BIGNUM,
    TAG_NEGATIVE_BIGNUM,
    TAG_DECIMAL,
    TAG_STRING_REFERENCE = 25,
    TAG_REFERENCE = 29
};

struct token {
    enum { UNSIGNED, NEGATIVE, REAL, BOOLEAN, NOTHING, STRING, BYTES, ARRAY, MAP, TAG, BREAK } kind;
    bool is_indefinite;
    union {
        uint64_t number; /* A value, tag or element count. A NEGATIVE token stands for -1 - number. */
        double real;
        struct bytes data;
    };
};

/* ---- Tokens ---- */
#define ON(name, parameters, ...) \
    static void name parameters \
    { \
        *(struct token *)self = (struct token){.kind = __VA_ARGS__}; \
    }
#define ON_INTEGERS(bits) \
    ON(on_uint##bits, (void *self, uint##bits##_t value), UNSIGNED, .number = value) \
    ON(on_negint##bits, (void *self, uint##bits##_t value), NEGATIVE, .number = value)
ON_INTEGERS(8)
ON_INTEGERS(16)
ON_INTEGERS(32)
ON_INTEGERS(64)
ON(on_half, (void *self, float value), REAL, .real = value)
ON(on_float, (void *self, float value), REAL, .real = binary_widen(value))
ON(on_double, (void *self, double value), REAL, .real = value)
ON(on_boolean, (void *self, bool value), BOOLEAN, .number = value)
ON(on_null, (void *self), NOTHING)
ON(on_string, (void *self, cbor_data data, size_t length), STRING, .data = bytes_of(data, length))
ON(on_bytes, (void *self, cbor_data data, size_t length), BYTES, .data = bytes_of(data, length))
ON(on_array, (void *self, size_t count), ARRAY, .number = count)
ON(on_map, (void *self, size_t count), MAP, .number = count)
ON(on_open_string, (void *self), STRING, .is_indefinite = true)
ON(on_open_bytes, (void *self), BYTES, .is_indefinite = true)
ON(on_open_array, (void *self), ARRAY, .is_indefinite = true)
ON(on_open_map, (void *self), MAP, .is_indefinite = true)
ON(on_tag, (void *self, uint64_t tag), TAG, .number = tag)
ON(on_break, (void *self), BREAK)

static const struct cbor_callbacks callbacks = {
    .uint8 = on_uint8,
    .uint16 = on_uint16,
    .uint32 = on_uint32,
    .uint64 = on_uint64,
    .negint8 = on_negint8,
    .negint16 = on_negint16,
    .negint32 = on_negint32,
    .negint64 = on_negint64,
    .float2 = on_half,
    .float4 = on_float,
    .float8 = on_double,
    .boolean = on_boolean,
    .null = on_null,
    .undefined = on_null,
    .string = on_string,
    .byte_string = on_bytes,
    .array_start = on_array,
    .map_start = on_map,
    .string_start = on_open_string,
    .byte_string_start = on_open_bytes,
    .indef_array_start = on_open_array,
    .indef_map_start = on_open_map,
    .tag = on_tag,
    .indef_break = on_break,
};

struct reader {
    struct bytes rest;
    struct codec_output *out;
};

static bool fail(struct reader *r, const char *problem)
{
    return codec_reject(r->out, CODEC_MALFORMED, "CBOR: %s at offset %zu", problem,
                        r->out->payload.length - r->rest.length);
}

static inline bool next_token(struct reader *r, struct token *token)
{
    if (r->rest.length == 0) return fail(r, "truncated data");
    struct cbor_decoder_result result = cbor_stream_decode(r->rest.data, r->rest.length, &callbacks, token);
    if (result.status == CBOR_DECODER_ERROR) return fail(r, "invalid or unsupported item");
    /* The length check of libcbor 0.8 overflows for a string of almost 2^64 bytes. */
    if (result.status != CBOR_DECODER_FINISHED || ((token->kind == STRING || token->kind == BYTES) &&
                                                   !token->is_indefinite && token->data.length >= r->rest.length))
        return fail(r, "truncated data");
    r->rest = bytes_of(r->rest.data + result.read, r->rest.length - result.read);
    return true;
}

/* Consumes the byte that ends an item of indefinite length, if it is next. */
static bool take_break(struct reader *r)
{
    struct bytes ignored;
    return r->rest.length > 0 && r->rest.data[0] == 0xff && bytes_cut(&r->rest, 1, &ignored);
}

/* ---- Values ---- */
static bool read_value(struct reader *r, uint32_t depth);

static void put_integer(struct codec_output *out, const struct token *token)
{
    if (token->kind == NEGATIVE) codec_put(out, TEXT("-"));
    if (token->kind == NEGATIVE && token->number == UINT64_MAX)
        codec_put(out, TEXT("18446744073709551616"));
    else
        codec_put_u64(out, token->number + (token->kind == NEGATIVE));
}

static bool read_string(struct reader *r, struct token token)
{
    if (token.is_indefinite) {
        struct bytes_buffer *joined = &r->out->scratch;
        struct token chunk;
        joined->length = 0;
        while (!take_break(r)) {
            if (!next_token(r, &chunk)) return false;
            if (chunk.kind != token.kind || chunk.is_indefinite) return fail(r, "invalid string chunk");
            bytes_buffer_append(joined, chunk.data.data, chunk.data.length);
        }
        token.data = bytes_buffer_view(joined);
    }
    (token.kind == STRING ? codec_put_string : codec_put_bytes)(r->out, token.data);
    return true;
}

static bool read_container(struct reader *r, const struct token *token, uint32_t depth)
{
    text_append_char(&r->out->json, token->kind == MAP ? '{' : '[');
    for (uint64_t i = 0; token->is_indefinite ? !take_break(r) : i < token->number; i++) {
        size_t offset = r->out->json.length;
        if (codec_is_full(r->out) || !read_value(r, depth)) return false;
        if (token->kind == MAP) {
            if (!codec_end_key(r->out, offset)) return fail(r, "unsupported type of map key");
            if (!read_value(r, depth)) return false;
        }
        codec_put(r->out, TEXT(","));
    }
    codec_put_end(r->out, token->kind == MAP ? '}' : ']');
    return true;
}

static bool read_epoch_time(struct reader *r)
{
    struct token token;
    if (!next_token(r, &token)) return false;
    if (token.kind > REAL) return fail(r, "invalid time");
    double seconds = token.kind == REAL       ? token.real
                     : token.kind == UNSIGNED ? (double)token.number
                                              : -1 - (double)token.number;
    codec_put_time(r->out, fabs(seconds) < (double)CLOCK_MS_MAX ? llround(seconds * 1000) : INT64_MAX);
    return true;
}

static bool read_bignum(struct reader *r, bool is_negative)
{
    struct token token;
    if (!next_token(r, &token)) return false;
    if (token.kind != BYTES || token.is_indefinite) return fail(r, "unsupported bignum");
    if (token.data.length <= sizeof(uint64_t)) {
        put_integer(r->out, &(struct token){.kind = is_negative ? NEGATIVE : UNSIGNED,
                                            .number = binary_big_endian(token.data)});
        return true;
    }
    double value = 0;
    for (size_t i = 0; i < token.data.length; i++) value = value * 256 + token.data.data[i];
    codec_put_f64(r->out, is_negative ? -1 - value : value);
    return true;
}

static bool read_decimal(struct reader *r)
{
    struct token pair, exponent, mantissa;
    if (!next_token(r, &pair) || !next_token(r, &exponent) || !next_token(r, &mantissa)) return false;
    if (pair.kind != ARRAY || pair.number != 2 || exponent.kind > NEGATIVE || mantissa.kind > NEGATIVE)
        return fail(r, "unsupported decimal fraction");
    put_integer(r->out, &mantissa);
    codec_put(r->out, TEXT("e"));
    put_integer(r->out, &exponent);
    return true;
}

static bool read_tagged(struct reader *r, uint64_t tag, uint32_t depth)
{
    switch (tag) {
    case TAG_EPOCH_TIME: return read_epoch_time(r);
    case TAG_BIGNUM: return read_bignum(r, false);
    case TAG_NEGATIVE_BIGNUM: return read_bignum(r, true);
    case TAG_DECIMAL: return read_decimal(r);
    case TAG_STRING_REFERENCE:
    case TAG_REFERENCE: return fail(r, "unsupported reference");
    default: return read_value(r, depth);
    }
}

static bool read_value(struct reader *r, uint32_t depth)
{
    struct token token;
    if (!codec_check_depth(r->out, depth) || !next_token(r, &token)) return false;
    switch (token.kind) {
    case UNSIGNED:
    case NEGATIVE: put_integer(r->out, &token); break;
    case REAL: codec_put_f64(r->out, token.real); break;
    case BOOLEAN: codec_put_bool(r->out, token.number); break;
    case NOTHING: codec_put(r->out, TEXT("null")); break;
    case STRING:
    case BYTES: return read_string(r, token);
    case ARRAY:
    case MAP: return read_container(r, &token, depth + 1);
    case TAG: return read_tagged(r, token.number, depth + 1);
    case BREAK: return fail(r, "unexpected break");
    }
    return true;
}

static void decode(void *self, const struct codec_input *in, struct codec_output *out)
{
    (void)self;
    struct reader r = {in->payload, out};
    codec_begin_document(out);
    if (read_value(&r, 0) && (r.rest.length == 0 || fail(&r, "extra data"))) codec_end_document(out);
}

const struct codec_ops codec_cbor = {.decode = decode};
