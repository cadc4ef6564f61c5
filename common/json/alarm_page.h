/* One page of the list of active alarms. The list is ordered by the time of the raise, newest first, and then by id.
 * Pipelines, workers and coordinators all reduce their alarms to the first page, so a request needs memory for about
 * one page at each step. Not thread-safe. */
#pragma once

#include "common/json/value.h"

#define ALARM_ID_BYTES 17u /* 16 hexadecimal digits and a terminator. */

struct alarm_rank { /* A position in the list. */
    int64_t since_ms;
    /* For a transition, the id minus the `number` of its output. That orders one key's transitions within a
     * millisecond. */
    uint64_t id;
};

struct alarm_page { /* Set `limit` and optionally the cursor in a zeroed struct. */
    uint32_t limit; /* At least 1. */
    bool has_cursor;
    struct alarm_rank cursor; /* The last alarm of the previous page. */
    uint64_t total; /* The number of matching alarms on all pages. The caller counts them. */
    /* The remaining fields are private. */
    struct alarm_page_item *items;
    uint32_t count, capacity;
    size_t bytes;
    bool is_cut; /* Alarms after `last` were omitted. */
    struct alarm_rank last;
    struct text_builder counts, unavailable, blind; /* The elements of JSON arrays. */
    uint32_t blind_count;
};

struct text alarm_id_format(uint64_t id, char buffer[ALARM_ID_BYTES]); /* The result borrows `buffer`. */
bool alarm_id_parse(struct text text, uint64_t *out);
bool alarm_page_set_cursor(struct alarm_page *page, struct text cursor); /* Returns false if it is malformed. */

/* Returns false if the alarm cannot be on the page, so that the caller need not serialize it. */
bool alarm_page_wants(const struct alarm_page *page, struct alarm_rank rank);
/* Copies an alarm, which is a JSON object whose fields `since` and `id` match the rank. */
void alarm_page_add(struct alarm_page *page, struct alarm_rank rank, struct text json);
/* Ends the page where `range` ends. A first pass can thus add empty strings to `range` to find that end. Without
 * `is_exact`, this takes constant time, but the end can be up to a page too late. */
void alarm_page_narrow(struct alarm_page *page, struct alarm_page *range, bool is_exact);
/* Returns a writer for one more element of the array "counts". */
struct json_writer alarm_page_count_writer(struct alarm_page *page);
/* Copies one more element of the array "blind", unless that has LIMIT_BLIND_KEYS_MAX of them. */
void alarm_page_add_blind(struct alarm_page *page, struct text json);
/* Names a pipeline whose alarms are missing. `label` is "group/pipeline". */
void alarm_page_add_unavailable(struct alarm_page *page, struct text label, const char *error);
/* Writes the fields "group" and "pipeline" of a label. */
void alarm_page_put_label(struct json_writer *w, struct text label);

/* Writes the page as an object with "alarms", "total", "next", "counts", "unavailable" and "blind". */
void alarm_page_write(struct alarm_page *page, struct json_writer *w);
/* Adds a result of alarm_page_write for the same limit and cursor. Returns false if it is malformed, and then adds
 * nothing. */
bool alarm_page_merge(struct alarm_page *page, struct text json);
void alarm_page_free(struct alarm_page *page);
