/* What a source has observed about the partitions of its log. The engine decides from it which partitions are idle. */
#pragma once

#include "common/base/bytes.h"

struct partition_status { /* The input log contains this struct. */
    uint64_t topic_hash; /* The text_hash of the topic's name, from BYTES_HASH_SEED. */
    uint32_t number;
    uint32_t has_lag; /* Some record has existed since the check before the last one, and is not delivered yet. */
};

struct partition_report {
    /* An array of struct partition_status, which may be unaligned. Inputs refer to it by index. Borrowed. */
    struct bytes partitions;
    /* The time since the previous report during which the source was reading. It excludes outages and pauses. */
    uint64_t observed_ms;
};
