/* Parses the output of mosquitto_sub. `-v` prints "topic payload", and `-F %j` or `-F %J` prints one JSON object per
 * message. The functions are pure. */
#pragma once

#include "common/base/arena.h"
#include "common/model/metadata.h"
#include "common/vpl/program/program.h"

enum recording_format { RECORDING_NONE, RECORDING_VERBOSE, RECORDING_JSON };

struct recording_readers { /* The programs that receive the messages. Their filters resolve ambiguous lines. */
    const struct program *const *programs;
    size_t count;
};

struct recording_message { /* The strings point into the input or the arena. */
    struct text topic, payload;
    struct metadata metadata;
    struct text envelope; /* A valid JSON object with the field `tst`. Empty for RECORDING_VERBOSE. */
};

/* Recognizes the format from the first lines of a file. */
enum recording_format recording_detect(struct text lines, struct recording_readers readers);
/* Returns the first message of RECORDING_VERBOSE `lines`, with the line feed of its last line. */
struct text recording_next_verbose(struct text lines);
/* The parsers return NULL on success, or a static description of the problem. */
const char *recording_parse_verbose(struct text text, struct recording_readers readers, struct recording_message *out);
const char *recording_parse_json(struct text line, struct recording_readers readers, struct arena *arena,
                                 struct recording_message *out);
