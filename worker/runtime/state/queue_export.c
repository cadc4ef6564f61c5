/* Loads each queue of a snapshot on its own, and prints its records. */
#include "worker/runtime/state/queue_export.h"

#include "common/base/base64.h"
#include "common/base/clock.h"
#include "common/base/mem.h"
#include "common/base/payload_text.h"
#include "common/json/value.h"
#include "worker/runtime/feed/feed_data.h"
#include "worker/runtime/state/copy_program.h"
#include "worker/runtime/state/snapshot.h"

/* An input has no connector. */
static void print(FILE *out, const struct run_assignment *owner, struct text connector, uint64_t time_ms,
                  const struct connection_publication *record)
{
    OWNED(text_builder) line = {0}, encoded = {0};
    struct json_writer w = json_writer_of(&line);
    struct text payload = text_slice((const char *)record->payload.data, record->payload.length);
    char id[OUTPUT_ID_BYTES_MAX], time[CLOCK_RFC3339_BYTES];
    clock_format_rfc3339((int64_t)time_ms, time);
    json_begin_object(&w);
    json_field_cstr(&w, "group", owner->group);
    json_field_text(&w, "pipeline", run_shown_name(owner->name));
    if (connector.length > 0) json_field_text(&w, "connector", connector);
    if (record->id.count != 0) json_field_text(&w, "id", output_id_format(record->id, id));
    json_field_cstr(&w, "time", time);
    json_field_text(&w, "topic", record->topic);
    if (record->retain) json_field_bool(&w, "retain", true);
    if (record->reason != 0) json_field_text(&w, "dead_letter", dead_letter_reason_name(record->reason));
    if (record->headers.length > 0) json_field_raw(&w, "headers", record->headers);
    bool is_text = payload_is_text(payload);
    if (!is_text) base64_append(&encoded, record->payload);
    json_field_text(&w, is_text ? "payload" : "payload_base64", is_text ? payload : text_builder_view(&encoded));
    json_end_object(&w);
    fprintf(out, "%s\n", text_builder_cstr(&line));
}

static bool export_outputs(struct queue_export *export, struct buffer *buffer, struct bytes snapshot,
                           const struct run_assignment *owner)
{
    bool is_valid = true;
    for (struct bytes in; is_valid && snapshot_take_queue(&snapshot, &in);) {
        struct queue queue = {.buffer = buffer};
        struct text connector;
        is_valid = output_queue_load(in, &connector, &(uint64_t){0}, &queue);
        export->outputs += queue.count;
        for (uint64_t i = 0; !export->prints_inputs && i < queue.count; i++) {
            struct queue_record record;
            struct connection_publication output;
            if (queue_read(&queue, i, &record) == 0 && pending_output_read(&record.content, &output))
                print(export->out, owner, connector, record.time_ms, &output);
            else
                export->unreadable++;
        }
        queue_free(&queue);
    }
    return is_valid;
}

static bool export_inputs(struct queue_export *export, struct buffer *buffer, struct bytes in,
                          const struct run_assignment *owner)
{
    struct feed *feed = mem_zalloc(sizeof *feed);
    feed->input_queue.records.buffer = buffer;
    bool is_valid = in.length == 0 || input_queue_load(feed, in);
    for (uint64_t i = feed->own.cursor.index; i < feed->input_queue.records.count; i++) {
        struct input_record input;
        int rc = input_queue_read(feed, NULL, i, &input, &(uint64_t){0});
        export->unreadable += rc != 0 && export->prints_inputs;
        if (rc != 0 || (input.kind != INPUT_MESSAGE && input.kind != INPUT_EVENT)) continue;
        export->inputs++;
        struct connection_publication shown = {.topic = input.topic, .payload = input.payload};
        shown.retain = input.is_retained;
        if (input.kind == INPUT_MESSAGE) shown.headers = input.headers;
        if (export->prints_inputs) print(export->out, owner, TEXT(""), input.number, &shown);
    }
    queue_free(&feed->input_queue.records);
    free(feed);
    return is_valid;
}

bool queue_export_run(struct queue_export *export, struct bytes state, const struct run_assignment *owner,
                      const char *directory)
{
    struct buffer buffer;
    struct bytes members = {0};
    struct stored_place place;
    buffer_init(&buffer, NULL, NULL, false);
    buffer.directory = mem_strdup(directory);
    (void)snapshot_take_members(&state, &members);
    bool is_valid = export_outputs(export, &buffer, state, owner);
    while (feed_take_place(&members, &(struct text){0}, &place)) {
        OWNED(arena) arena = {0};
        struct run_assignment member;
        bool has_names = copy_program_read(&member, &arena, place.program);
        is_valid &= export_outputs(export, &buffer, place.snapshot, has_names ? &member : owner);
    }
    is_valid &= export_inputs(export, &buffer, snapshot_input_queue(state), owner);
    buffer_free(&buffer);
    return is_valid;
}
