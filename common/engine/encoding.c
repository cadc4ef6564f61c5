/* Passes an output and the arguments of its .to to a codec. */
#include "common/engine/encoding.h"

#include "common/json/scan.h"
#include "common/engine/time/time_field.h"

bool encoding_uses_clock(const struct program *program)
{
    for (uint32_t s = 0; s < program->streams_count; s++)
        for (uint32_t i = 0; i < program->streams[s].operators_count; i++) {
            const struct program_operator *op = &program->streams[s].operators[i];
            if (op->kind == OPERATOR_TO && (codec_types[op->sink.format].traits & CODEC_WRITES_POINTS) &&
                op->sink.time.code.count == 0 && !op->sink.layout.has_window_time)
                return true;
        }
    return false;
}

struct unique_time { /* The argument of make_unique. */
    struct point_clock *clock;
    const struct point_source *point;
};

static bool make_unique(void *self, uint64_t series, int64_t *time_ns)
{
    const struct unique_time *time = self;
    int32_t offset_ns = point_clock_next(time->clock, time->point->replica, series, time->point->time.integer);
    return offset_ns >= 0 && !__builtin_add_overflow(*time_ns, offset_ns, time_ns);
}

static struct scan_value member_of(const struct codec_event *event, struct text name)
{
    return text_starts_with(event->json, "{") ? scan_member(event->json, name)
                                              : (struct scan_value){.kind = SCAN_MISSING};
}

/* Without the argument, a point that was read as line protocol keeps its time. This requires `tags`, because the
 * points of different series would otherwise overwrite each other. */
static bool read_time(const struct program_sink *sink, const struct point_source *point, struct codec_event *event)
{
    if (sink->time.code.count > 0) return time_field_convert_ns(point->time, &event->time_ns);
    struct scan_value own = member_of(event, TEXT("_time"));
    if (own.kind == SCAN_NUMBER && sink->layout.tags.count > 0)
        return time_field_convert_ns(value_of_parsed(number_parse(own.text)), &event->time_ns);
    event->make_unique = make_unique;
    return time_field_convert_ns(point->time, &event->time_ns);
}

static struct text read_measurement(struct encoding *encoding, const struct program_sink *sink,
                                    const struct point_source *point, const struct codec_event *event)
{
    if (sink->measurement.code.count > 0) return value_text(point->measurement);
    struct scan_value own = member_of(event, TEXT("_measurement"));
    if (own.kind != SCAN_STRING && own.kind != SCAN_ESCAPED) return value_text(point->measurement);
    char *buffer = text_builder_reserve(&encoding->measurement, own.text.length);
    return text_slice(buffer, scan_unescape(own.text, buffer));
}

static bool fail(struct encoding *encoding, const char *cause)
{
    text_builder_clear(&encoding->error);
    text_append_cstr(&encoding->error, cause);
    return false;
}

bool encoding_run(struct encoding *encoding, const struct program_sink *sink, const struct point_source *point,
                  struct bytes *payload)
{
    OWNED(text_builder) why = {0};
    struct codec_event event = {.json = text_slice((const char *)payload->data, payload->length),
                                .scratch = &encoding->scratch,
                                .path = &encoding->path,
                                .layout = &sink->layout,
                                .key = point->key,
                                .key_field = point->key_field,
                                .source = point->source,
                                .is_incomplete = point->is_incomplete,
                                .is_legacy = point->is_legacy,
                                .self = &(struct unique_time){&encoding->clock, point}};
    if (codec_types[sink->format].traits & CODEC_WRITES_POINTS) {
        if (point->measurement.kind != VALUE_STRING) return fail(encoding, "`measurement` is missing or not a string");
        if (!read_time(sink, point, &event))
            return fail(encoding, "`time` is missing or not a time from the years 1678 to 2261");
        event.measurement = read_measurement(encoding, sink, point, &event);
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
    point_clock_free(&encoding->clock);
    text_builder_free(&encoding->payload);
    text_builder_free(&encoding->scratch);
    text_builder_free(&encoding->path);
    text_builder_free(&encoding->measurement);
    text_builder_free(&encoding->error);
}
