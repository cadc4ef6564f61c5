/* Server-sent events of a coordinator, for the commands that follow something. They come while the client's loop runs. */
#pragma once

#include "cli/client.h"

struct stream_event {                        /* borrowed for the call */
    struct text name;
    struct json *data;                       /* who keeps it leaves NULL here */
    bool has_id;
};

struct event_stream {                        /* zeroed but for the first three; stays where it is until event_stream_close */
    void (*on_event)(void *arg, struct stream_event *event);
    void (*on_end)(void *arg);               /* may be NULL; not after event_stream_close */
    void *arg;
    struct http_client_request *call;        /* NULL: it is not open */
    size_t server;
    struct text_builder received;            /* no whole event yet; or the answer of a coordinator that refuses */
    uint64_t heard_ms;                       /* monotonic; or it was opened, or has ended */
    bool has_events;                         /* since it was opened */
    unsigned status;                         /* when it has ended; 0: it broke off, or nobody answered */
};

void event_stream_open(struct event_stream *stream, struct client *client, size_t server, const char *path);
/* It has ended with another status than 200. */
void event_stream_print_refusal(const struct event_stream *stream, const struct client *client);
/* Ends it if it is open, and frees what it has. It may be opened again. */
void event_stream_close(struct event_stream *stream, struct client *client);
