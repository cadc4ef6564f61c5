/* Lists, removes and restores the active alarms of a runner. */
#pragma once

#include <pthread.h>

#include "common/base/arena.h"
#include "common/base/map.h"
#include "common/json/alarm_page.h"
#include "worker/runtime/runner.h"

struct alarm_filter { /* See docs/reference/api/alarms.md. The strings may be NULL. */
    const char *alarm, *key, *search;
    bool has_id;
    uint64_t id;
    bool omits_events; /* Also omits the values of the conditions. */
    bool wants_transitions; /* Lists the transitions among the recent outputs instead of the active alarms. */
};

struct alarm_range { /* Shared by the listings of one request, which then serialize only one page in total. */
    pthread_mutex_t lock;
    struct alarm_page page; /* Has only ranks. */
};

struct alarm_listing { /* Set the first four fields in a zeroed struct. */
    struct runner *runner;
    const struct alarm_filter *filter;
    struct alarm_range *range;
    struct alarm_page page;
    /* The remaining fields are private. */
    bool is_second_pass;
    uint32_t alarm, blocks, position; /* The progress of the pass. `blocks` is fixed while it reads one alarm. */
    struct alarm_note *note; /* The note that is being filled. */
    struct map counts; /* Maps the name of a stream to its number of alarms, a uint64_t in `arena`. */
    struct arena arena;
    struct text_builder scratch;
};

enum alarm_progress { ALARMS_YIELDED, ALARMS_LISTED, ALARMS_UNAVAILABLE };

/* Works for a few milliseconds. `page` is valid only after ALARMS_LISTED. Data thread only. */
enum alarm_progress alarm_listing_continue(struct alarm_listing *listing);
void alarm_listing_free(struct alarm_listing *listing);

/* ---- Only for the runtime, on the thread of the runner's feed ---- */

bool runner_remove_alarm(struct runner *runner, uint64_t id, uint64_t now_ms); /* False if it is not active. */
void runner_apply_alarm_removal(struct runner *runner, const struct input_record *record);
/* Queues `removed` for the alarms that `next` does not continue. `next` is NULL if the state ends. */
void runner_end_alarms(struct runner *runner, const struct runner *next, uint64_t now_ms);
/* Applies an INPUT_CHECKPOINT record, and logs it if `must_log` is set. An invalid checkpoint has no effect. */
MUST_CHECK int runner_restore_alarms(struct runner *runner, const struct input_record *record, bool must_log);
/* Replaces only the engine's state with that of an INPUT_CHECKPOINT record. */
MUST_CHECK int runner_rewind(struct runner *runner, const struct input_record *record);
