/* Can what an operator remembers be told apart by the field that replicas share events out by? Then it can go with its value to another replica. */
#pragma once

#include "common/vpl/program.h"

struct program_key_place {    /* of the field in the keys of an operator */
    uint32_t values_before;
    bool is_last;             /* it stands as a partition key does, not as one of several values */
};
/* False: the key is computed, or has the field in no place that is known. Of an operator that remembers. */
bool program_key_place(const struct program *program, const struct program_stream *stream, uint32_t at, const char *field, struct program_key_place *out);
/* It is known for all that the stream remembers. */
bool program_is_keyed_by(const struct program *program, const struct program_stream *stream, const char *field);
