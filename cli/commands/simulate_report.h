/* The state of a simulation, which simulate.c runs, and the report at its end. Main thread only. */
#pragma once

#include "cli/client/input_history.h"
#include "cli/commands/simulate.h"
#include "cli/local/program_file.h"
#include "cli/local/site.h"
#include "common/engine/diagnose/explanation.h"
#include "common/engine/time/time_field.h"
#include "common/history/replay.h"

struct discarded { /* Counts the events that were discarded for one cause (rejected, unrouted or late). */
    uint64_t count;
    uint64_t first; /* Position of the first such event in the input. */
    struct text_builder reason;
};

/* The simulations of one command. There is one, unless `perun test` runs a folder. The first one reads the input. */
struct simulations {
    struct simulation *rules; /* The primaries, followed by their standbys. */
    const struct program **programs;
    size_t count;
    bool is_chained; /* Outputs go through `broker` to the rules that subscribe to them. */
    struct site_broker broker;
    bool requires_match, has_match; /* A match is an event of the input that a source received. */
    struct map unmatched; /* The first topics that were read before a match. */
    bool has_diverged; /* A primary and its standby produced different outputs or state. */
};
#define RULES_EACH(rule, site) \
    for (struct simulation *rule = (site)->rules; rule < (site)->rules + (site)->count; rule++)

struct simulation {
    struct simulations *site;
    const struct simulate_options *options;
    const struct bytes_buffer *checkpoint; /* State of a deployed pipeline to start from, or NULL. */
    struct program_file file;
    struct pipeline_options pipeline;
    struct event_file *input;
    struct client *client; /* NULL unless the input is a history. `input` then stays zeroed. */
    struct input_history_query history;
    struct history_replay replay;
    struct delivery *delivery; /* NULL without --deliver. */
    const struct recorded_event *event; /* The current event. */
    FILE *late_file; /* NULL without --late. */
    struct time_problems time_problems;
    struct progress progress;
    int64_t start_ms;
    uint64_t now_ms;
    uint64_t events;
    uint64_t outputs;
    struct discarded rejected;
    struct discarded unrouted;
    struct discarded late;
    uint32_t depth; /* The longest chain of rules that has led to an input of this rule. */
    uint64_t untimed; /* Events that were rejected because the program's `time:` could not be read. */
    struct missing_fields missing;
    struct explanation explanation; /* Explains the outcome of the current event. Used with -v. */
    int write_errno; /* errno of a failed write to stdout, or 0. */
    /* Callback argument of the pipeline. The extra indirection lets a takeover redirect the callbacks to another
     * simulation. */
    struct simulation **callback_target, *callback_slot;
    struct simulation *standby; /* Second simulation that processes the same inputs silently, or NULL. */
    bool is_standby;
    struct bytes_buffer recorded; /* Outputs and outcomes since the primary and the standby were last compared. */
    bool has_statistics; /* False for a test, and for a simulation on the state of a deployed pipeline. */
};

/* Events are identified by line wherever their number would differ from their position in the file. */
static inline bool simulation_counts_lines(const struct simulation *s)
{
    return s->input->reader.input.is_csv || s->input->is_in_time_order || s->site->is_chained ||
           s->input->columns.recording != RECORDING_NONE;
}

/* Prints the summary of every rule of the site of `s`, which began at the monotonic time `start_ns`. Returns false
 * after printing an error if the input lacks the requested times, or if that of a test matched no source. */
MUST_CHECK bool simulation_report(const struct simulation *s, uint64_t start_ns);
