/* Decides which partitions a reader owns and where it starts. In order of preference, a partition starts at its
 * position in the state, at its committed offset, at the commits of the shard's predecessors, or at the `start` of its
 * source. */
#pragma once

#include "worker/connectors/log/log_driver.h"
#include "worker/connectors/log/log_positions.h"

enum log_purpose {
    LOG_CONSUME,
    LOG_LOAD, /* Read from the oldest record, without commits. */
    LOG_SAMPLE, /* Read from shortly before the end, without commits. */
};

struct log_seek_request {
    enum log_purpose purpose;
    struct source_session session; /* Supplies the current and the previous filters. */
    struct log_positions saved;
};

struct log_seek { /* Borrows the filters of its request. A zeroed struct is empty. */
    struct log_partitions partitions;
    /* One position per partition. They are followed by the positions of replaced filters that were further ahead. */
    struct log_positions positions;
    struct text_builder loss; /* Describes the first position that is no longer in the log, if any. */
    struct text_builder fix; /* Empty if the usual fix applies to `loss`. */
    bool inherits; /* A position depends on the commits of the shard's predecessors. */
    bool is_reset; /* A position is unknown or belongs to another log, so the loss cannot be counted. */
    uint64_t lost_records; /* An upper bound for the records lost to retention. */
    struct text_builder change; /* Describes a changed number of partitions, if any. */
};

/* Replaces *seek. A partition whose position is lost starts at its oldest record. Runs on the client's thread. */
bool log_seek_run(struct log_seek *seek, struct log_client *client, const struct log_seek_request *request);
void log_seek_free(struct log_seek *seek);
