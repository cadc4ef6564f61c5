/* The positions of a log source, one per partition. position.partition of an input is an index into this list. The
 * module does no I/O. */
#pragma once

#include "worker/connectors/api/source.h"

struct log_mark { /* Snapshots contain this struct. */
    uint64_t next; /* The offset to resume at. */
    uint64_t identity; /* See log_partition.identity. */
    uint32_t number, total; /* The partition's number, and the number of partitions of its topic. */
};

/* Identifies one record of a partition. If the same offset later holds another record, the log was recreated. */
struct log_fingerprint { /* Snapshots contain this struct. */
    uint64_t next; /* The offset after the record, or 0 if no record is known. */
    int64_t time_ms;
    uint64_t payload_bytes;
};

struct log_positions { /* Owns its strings. A zeroed struct is empty. */
    struct log_position {
        char *filter;
        struct log_mark mark;
        struct log_fingerprint fingerprint; /* Of a recent record. Set only with log_driver.fingerprint. */
    } * items;
    uint32_t count;
};

void log_positions_add(struct log_positions *positions, struct text filter, struct log_mark mark);
void log_positions_assign(struct log_positions *positions, const struct log_positions *from); /* Replaces by a copy. */
void log_positions_save(const struct log_positions *positions, struct bytes_buffer *out);
void log_positions_free(struct log_positions *positions);

extern const struct progress_ops log_progress_ops;
const struct log_positions *log_positions_of(const struct progress *progress);
