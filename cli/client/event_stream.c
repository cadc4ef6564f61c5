/* Parses a stream of server-sent events. */
#include "cli/client/event_stream.h"

#include "common/base/clock.h"
#include "common/base/limits.h"

/* Parses and dispatches one message, such as "id: 7\nevent: NAME\ndata: JSON". Comments only count as activity. */
static void dispatch_message(struct event_stream *stream, struct text block)
{
    struct stream_event event = {.name = TEXT("")};
    struct json_error why;
    while (block.length > 0) {
        struct text line, field, value;
        (void)text_cut(block, '\n', &line, &block);
        (void)text_cut(line, ':', &field, &value);
        event.has_id |= text_is(field, "id");
        if (text_is(field, "event")) event.name = text_trim(value);
        if (text_is(field, "data") && event.data == NULL &&
            json_parse_bounded(&event.data, value, LIMIT_JSON_NODES_BATCH_MAX, &why) != 0)
            event.data = NULL;
    }
    stream->last_activity_ms = clock_monotonic_ms();
    if (event.data == NULL) return;
    stream->has_events = true;
    stream->on_event(stream->arg, &event);
    json_free(event.data);
}

static void on_chunk(void *arg, struct text chunk)
{
    struct event_stream *stream = arg;
    struct text_builder *received = &stream->received;
    size_t consumed = 0, from = received->length == 0 ? 0 : received->length - 1;
    if (chunk.length == 0) return;
    text_append(received, chunk);
    for (const char *end; (end = memmem(received->data + from, received->length - from, "\n\n", 2)) != NULL;
         from = consumed) {
        dispatch_message(stream, text_slice(received->data + consumed, (size_t)(end - received->data) - consumed));
        consumed = (size_t)(end - received->data) + 2;
    }
    /* Include the terminating NUL. */
    memmove(received->data, received->data + consumed, received->length - consumed + 1);
    received->length -= consumed;
}

static void on_done(void *arg, const struct http_response *response)
{
    struct event_stream *stream = arg;
    stream->call = NULL;
    stream->status = response->error == 0 ? response->status : 0;
    stream->last_activity_ms = clock_monotonic_ms();
    if (stream->on_end != NULL) stream->on_end(stream->arg);
}

void event_stream_open(struct event_stream *stream, struct client *client, size_t server, const char *path)
{
    text_builder_clear(&stream->received);
    stream->server = server;
    stream->last_activity_ms = clock_monotonic_ms();
    stream->has_events = false;
    stream->status = 0;
    stream->call = client_start(client, server, path, "",
                                (struct http_call){.method = stream->body == NULL ? HTTP_GET : HTTP_POST,
                                                   .content_type = stream->body == NULL ? NULL : "application/json",
                                                   .body = text_of(stream->body),
                                                   .timeout_ms = (uint32_t)(client->options->timeout * 1000),
                                                   .on_chunk = on_chunk,
                                                   .on_done = on_done,
                                                   .arg = stream});
}

void event_stream_print_error(const struct event_stream *stream, const struct client *client)
{
    OWNED(client_response) response = {.status = stream->status};
    struct json_error why;
    if (json_parse(&response.json, text_builder_view(&stream->received), &why) != 0) response.json = NULL;
    client_print_error(client, &response, NULL);
}

void event_stream_close(struct event_stream *stream, struct client *client)
{
    void (*on_end)(void *arg) = stream->on_end;
    stream->on_end = NULL;
    if (stream->call != NULL) http_client_cancel(stream->call);
    while (stream->call != NULL) client_pause(client, 1);
    stream->on_end = on_end;
    text_builder_free(&stream->received);
}
