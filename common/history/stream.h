/* The format in which a pipeline's past inputs travel from a worker to a client (docs/reference/api/inspection.md). A
 * stream is a sequence of records. It starts with HISTORY_BEGIN, and is complete only if it ends with HISTORY_END. */
#pragma once

#include "common/base/bytes.h"
#include "common/base/err.h"
#include "common/model/metadata.h"
#include "common/base/text.h"

#define HISTORY_CONTENT_TYPE "application/vnd.perun.history"

enum history_record_kind {
    HISTORY_BEGIN = 0, /* The stream covers the period from `time_ms` to `number`. */
    HISTORY_END = 1, /* `time_ms` is the end of the period. */
    HISTORY_ERROR = 2, /* Ends an incomplete stream. `payload` is the message. */
    /* Names the period from `time_ms` to `number`. `detail` is an enum history_gap, and `topic` names the shard. */
    HISTORY_GAP = 3,
    HISTORY_MESSAGE = 4, /* `number` is the index of its partition in the last HISTORY_PARTITIONS. */
    HISTORY_EVENT = 5, /* An injected event. `topic` is its type, and `payload` has its fields. */
    /* A message that only lookup tables receive. `number` identifies the load that it belongs to. */
    HISTORY_ROWS = 6,
    HISTORY_ROWS_END = 7, /* The load `number` is complete. For a query, `topic` is that of its rows. */
    /* `payload` is the next part of an engine snapshot, from which lookup tables start. See enum history_part. */
    HISTORY_TABLES = 8,
    HISTORY_CLOCK = 9,
    HISTORY_CLOCK_STEP = 10, /* The wall clock jumped from `number` to `time_ms`. */
    HISTORY_LISTENING = 11, /* `detail` is the connector's enum pipeline_listening. */
    /* The pipeline was down since the previous record. If `detail` is 1, its state was lost or restored, so the inputs
     * of that time are missing. */
    HISTORY_RESTART = 12,
    HISTORY_PARTITIONS = 13, /* `payload` and `number` are the fields of a struct partition_report. */
    HISTORY_ALARM_REMOVED = 14, /* `topic` is the name of the alarm's stream, and `payload` is its key as JSON. */
    /* The connector's lookup tables are partial until HISTORY_ROWS_END. `detail` is 1 if their load is repeated. */
    HISTORY_ROWS_PAUSE = 15,
    /* `payload` is the next part of an engine snapshot that replaces the state, and `detail` is an enum history_part.
     * An empty snapshot clears the state. These records are sent only on request, in place of HISTORY_TABLES. */
    HISTORY_STATE = 16,
    /* `detail` is an enum pipeline_outage that has happened at the time `number`. Totals may lack inputs. */
    HISTORY_OUTAGE = 17,
};

enum history_part {
    HISTORY_PART_MORE = 0,
    HISTORY_PART_LAST = 1,
    HISTORY_PART_LAST_BEHIND = 2, /* The state lacks some of the inputs that precede it. */
};

enum history_gap {
    HISTORY_GAP_DOWNTIME = 0, /* The pipeline did not run. Messages that a broker kept meanwhile follow the gap. */
    HISTORY_GAP_MISSING = 1, /* The pipeline ran, but its inputs were evicted or are on no reachable worker. */
    HISTORY_GAP_DAMAGED = 2,
};

/* The `detail` of a message. */
enum history_retain {
    HISTORY_NOT_RETAINED = 0,
    HISTORY_RETAINED = 1,
    HISTORY_RETAINED_FOR_TABLES = 2, /* Only a subscription for a lookup table sees the retain flag. */
    HISTORY_CORRECTION = 3, /* See metadata.is_correction. */
};

struct history_record { /* A decoded record borrows from the input. */
    enum history_record_kind kind;
    uint8_t detail;
    uint64_t time_ms; /* The arrival time, in milliseconds since the Unix epoch. */
    uint64_t number;
    struct text connector; /* The name of the connector that received the input. */
    struct text topic;
    struct text headers; /* See struct metadata. */
    struct bytes payload;
};

void history_record_write(struct bytes_buffer *out, const struct history_record *record);
/* Decodes the record at the front of *in and advances *in. Returns ERR_NOT_FOUND if it is incomplete, and ERR_CORRUPT
 * if it is invalid. */
MUST_CHECK int history_record_read(struct bytes *in, struct history_record *out);

/* A place in a pipeline's input log, which is the same on all workers. A worker sends one as the payload of
 * HISTORY_BEGIN and HISTORY_GAP, so that a coordinator can join the histories of several workers. */
struct history_position {
    uint64_t epoch, index;
};
#define HISTORY_NOWHERE ((struct history_position){UINT64_MAX, UINT64_MAX}) /* Follows all other positions. */
static inline bool history_is_before(struct history_position a, struct history_position b)
{
    return a.epoch != b.epoch ? a.epoch < b.epoch : a.index < b.index;
}

#define HISTORY_TIME_SYNTAX "must be an age such as 24h, or a time such as 2026-03-01T10:00:00Z"
bool history_parse_time(struct text source, uint64_t now_ms, uint64_t *out_ms);
void history_describe_period(struct text_builder *out, uint64_t since_ms, uint64_t until_ms); /* "from T1 to T2" */
/* Appends a sentence such as "no inputs from T1 to T2: a file of the history is damaged". */
void history_describe_gap(struct text_builder *out, const struct history_record *gap);

/* ---- Parsing a stream that arrives in arbitrary pieces ---- */

/* Receives every record except HISTORY_ERROR. Returns false to stop. */
typedef bool (*history_record_fn)(void *self, const struct history_record *record);

struct history_parser { /* Set the first two fields, and zero the others. */
    history_record_fn on_record;
    void *self;
    uint64_t since_ms, until_ms; /* The covered period. Valid from HISTORY_BEGIN on. */
    bool has_begun;
    bool is_complete; /* HISTORY_END has arrived. A stream that ends before that is truncated. */
    struct text_builder error; /* Why parsing failed. */
    struct bytes_buffer partial; /* An incomplete record. */
};
/* Returns ERR_CANCELED if on_record stopped, and ERR_PROTOCOL for HISTORY_ERROR or an invalid stream. */
MUST_CHECK int history_parser_feed(struct history_parser *parser, struct bytes piece);
void history_parser_free(struct history_parser *parser);
