/* Passes an output and the arguments of its .to to a codec. */
#include "worker/engine/encoding.h"

#include "worker/engine/time_field.h"

/* An integer keeps its precision, because points that differ only below a millisecond would overwrite each other. */
static bool read_time_ns(struct value time, int64_t *ns)
{
    static const int64_t ns_per_unit[PROGRAM_TIME_UNITS] = {
        [PROGRAM_TIME_S] = 1000000000, [PROGRAM_TIME_MS] = 1000000, [PROGRAM_TIME_US] = 1000, [PROGRAM_TIME_NS] = 1};
    enum program_time_unit unit = time_field_guess_unit(time, PROGRAM_TIME_MS);
    int64_t ms;
    if (time.kind == VALUE_INT) return !__builtin_mul_overflow(time.integer, ns_per_unit[unit], ns);
    return time_field_convert(time, unit, &ms) && !__builtin_mul_overflow(ms, ns_per_unit[PROGRAM_TIME_MS], ns);
}

static bool fail(struct encoding *encoding, const char *cause)
{
    text_builder_clear(&encoding->error);
    text_append_cstr(&encoding->error, cause);
    return false;
}

bool encoding_run(struct encoding *encoding, const struct program_sink *sink, struct value measurement,
                  struct value time, struct bytes *payload)
{
    OWNED(text_builder) why = {0};
    struct codec_event event = {.json = text_slice((const char *)payload->data, payload->length),
                                .scratch = &encoding->scratch,
                                .layout = &sink->layout};
    if (codec_types[sink->format].traits & CODEC_WRITES_POINTS) {
        if (measurement.kind != VALUE_STRING) return fail(encoding, "`measurement` is missing or not a string");
        if (!read_time_ns(time, &event.time_ns))
            return fail(encoding, "`time` is missing or not a time from the years 1678 to 2261");
        event.measurement = value_text(measurement);
    }
    text_builder_clear(&encoding->payload);
    if (!codec_encoder(sink->format)->encode(&event, &encoding->payload, &why))
        return fail(encoding, text_builder_cstr(&why));
    if (encoding->payload.length > LIMIT_PAYLOAD_BYTES_MAX) return fail(encoding, "the encoded output is too large");
    *payload = bytes_of(encoding->payload.data, encoding->payload.length);
    return true;
}

void encoding_free(struct encoding *encoding)
{
    text_builder_free(&encoding->payload);
    text_builder_free(&encoding->scratch);
    text_builder_free(&encoding->error);
}
