/* Reads server-sent events from a coordinator. Callbacks run on the main thread while the client's event loop is
 * running. */
#pragma once

#include "cli/client/client.h"

struct stream_event { /* Valid only during the callback. */
    struct text name;
    struct json *data; /* The callback may take ownership by setting this field to NULL. */
    bool has_id;
};

/* Set on_event, on_end and `arg`, and zero the other fields. The struct must not move until event_stream_close(). */
struct event_stream {
    void (*on_event)(void *arg, struct stream_event *event);
    void (*on_end)(void *arg); /* Optional. Not called after event_stream_close(). */
    void *arg;
    const char *body; /* Optional and borrowed. Makes the request a POST. */
    struct http_client_request *call; /* NULL while the stream is closed. */
    size_t server;
    struct text_builder received; /* Holds an incomplete event, or the body of an error response. */
    uint64_t last_activity_ms; /* Monotonic time when the stream last opened, received a message or ended. */
    bool has_events; /* At least one event has arrived since the stream was opened. */
    unsigned status; /* HTTP status, set when the stream ends. 0 if the connection failed or broke. */
};

/* Starts streaming `path` from the server with the given index. Failures are reported through on_end. */
void event_stream_open(struct event_stream *stream, struct client *client, size_t server, const char *path);
/* Prints the error response of a stream that ended with a status other than 200. */
void event_stream_print_error(const struct event_stream *stream, const struct client *client);
/* Cancels the stream if it is open and frees its buffer. The stream can be reopened afterwards. */
void event_stream_close(struct event_stream *stream, struct client *client);
