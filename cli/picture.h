/* What perun top knows of the cluster at one moment (picture.c), and its lines in a window of some size (picture_lines.c). */
#pragma once

#include "cli/client.h"
#include "cli/news.h"
#include "cli/rates.h"

#define PICTURE_NARROW_COLUMNS 60u           /* below, as on a phone: fewer columns, one line for each fact */

enum picture_state { PICTURE_FAILED, PICTURE_WAITS, PICTURE_MOVES, PICTURE_RUNS };          /* from above */

struct picture_pipeline {
    char *path;                              /* owned: "group/pipeline" */
    const struct json *json;                 /* in the topology */
    enum picture_state state;                /* it also moves for some seconds after it has */
    struct rate rate;
    char *stopped_by;                        /* owned: the condition that stops most inputs; NULL: not known */
    uint64_t stopped_count;                  /* rate.filtered_count when that was asked */
};

struct picture_worker {
    char *id, *status, *since;               /* owned */
    bool is_lost;
    double in;
    uint64_t pipelines, pipelines_max, memory_bytes;
};

struct picture {                             /* zeroed is empty */
    struct client_answer members, topology, events, last_loss;
    struct news_loss loss;                   /* without an event: there was none lately */
    struct picture_pipeline *pipelines;      /* what needs attention first, then the busiest */
    size_t pipelines_count, running;
    struct picture_worker *workers;          /* the busiest first */
    size_t workers_count;
    struct rate all;
    bool has_rates;
    char stale_since[32];                    /* as in struct client */
    uint64_t at_ms;                          /* wall time; 0: there is no picture yet */
};

struct picture_window {
    size_t rows, columns;                    /* SIZE_MAX: as many as it takes */
    const char *only;                        /* pipelines with this in their name, or on this worker */
    const char *chosen;                      /* the path of one, which is marked and always shown; "": none */
    const char *keys;                        /* the last line; NULL: none */
};

/* Reads the lists anew. EXIT_DONE, or an exit code with the reason printed: then it is as it was. */
int picture_read(struct picture *picture, struct client *client);
/* Of the stream: the event `members`, which it takes, and the `workers` of `counters`. */
void picture_take_members(struct picture *picture, struct json *members);
void picture_take_memory(struct picture *picture, const struct json *workers);
/* The rates, and the order that follows from them and from the time. */
void picture_update(struct picture *picture, const struct rates *rates);
/* Asks what stops the inputs of the first pipelines of the window, as far as that is quick: once, and again when twice as many were stopped. */
void picture_ask_stops(struct picture *picture, struct client *client, const struct picture_window *window);
bool picture_is_wanted(const struct picture_pipeline *pipeline, const char *only);
void picture_write(const struct picture *picture, const struct picture_window *window, struct text_builder *out);
void picture_free(struct picture *picture);
