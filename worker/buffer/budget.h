/* Decides how much of a disk the backlogs may take, and which of them must give way. Pure. */
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

/* Space that another program takes shrinks the backlogs only if it stays away for one to two of these periods. */
#define BUDGET_PATIENCE_MS 300000u
#define BUDGET_SHARE_MIN_BYTES (INT64_C(2) << 20)
#define BUDGET_UNLIMITED (INT64_MAX / 4)

struct disk_sample { /* In bytes. */
    int64_t free, histories, backlogs;
    int64_t journals; /* Those that are not being replayed. */
    int64_t replayed_journals; /* They stand in for states whose size is not known yet. */
    int64_t states;
};

struct disk_budget { /* Starts as DISK_BUDGET_INITIAL. */
    int64_t backlog_bytes; /* The limit for all backlogs together. */
    int64_t reserve_bytes; /* The free space that backlogs and histories normally leave. */
    /* If false, the backlogs that were stored before the start exceed the budget, and do not shrink. The owner sets it
     * when new records reach the limit. */
    bool may_shrink;
    /* The remaining fields are private. */
    int64_t allowed; /* For the backlogs and the journals. */
    int64_t most_room[2]; /* In this period of patience, and in the previous one. */
    uint64_t period_start_ms;
};
#define DISK_BUDGET_INITIAL \
    { \
        .backlog_bytes = BUDGET_UNLIMITED, .allowed = BUDGET_UNLIMITED, .most_room = { BUDGET_UNLIMITED } \
    }

void disk_budget_update(struct disk_budget *budget, struct disk_sample sample, uint64_t now_ms);
/* Adds a backlog or a state that was already on the disk, so that opening it cuts no backlog. */
void disk_budget_adopt(struct disk_budget *budget, int64_t backlog_bytes, int64_t state_bytes);

struct backlog_size {
    int64_t bytes;
    bool is_fixed; /* It cannot be cut. */
};
/* Returns the size to which the largest backlogs must be cut so that all fit, or BUDGET_UNLIMITED if they do. */
int64_t budget_share(const struct backlog_size *sizes, size_t count, int64_t budget_bytes);
