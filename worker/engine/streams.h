/* Inside of a pipeline: how events run through the streams. Only for this folder. */
#pragma once

#include <stdatomic.h>

#include "worker/engine/build.h"
#include "worker/engine/feed_index.h"
#include "worker/engine/pipeline.h"
#include "worker/engine/predicate.h"
#include "worker/engine/store.h"
#include "worker/engine/vm.h"

struct pipeline;
struct stage;
/* An operator that remembers. It keeps all of it in the stage's store. */
struct operator_class {
    void (*open)(struct stage *stage, struct store_form *form);                /* what its cells are like. NULL: that there is one says all */
    void (*close)(struct stage *stage);       /* NULL: it has nothing to free */
    /* An event arrives, behind everything that was due. True: it goes on itself; other events leave by stage_pass. */
    bool (*take)(struct pipeline *p, struct stage *stage, const struct event *event);
    /* The clock shows its first time, and there is no cell yet. NULL: cells come with events. */
    void (*begin)(struct pipeline *p, struct stage *stage, int64_t now_ms);
    /* The cell was due at `due_ms`; it is due no more. NULL: it has no timers. */
    void (*due)(struct pipeline *p, struct stage *stage, struct cell *cell, int64_t due_ms);
    /* The stream ends: what the cell holds leaves now. NULL: it holds no events. */
    void (*flush)(struct pipeline *p, struct stage *stage, struct cell *cell);
    /* The cell came from elsewhere, and p->vm.now_ms with it. Can it be one of this operator, so that all of the above may trust it? NULL: it can if
     * it holds values. */
    bool (*check)(struct pipeline *p, const struct stage *stage, struct cell *cell);
};
struct stage {                /* an operator of a stream at work */
    const struct program_operator *op;
    const struct operator_class *class;       /* NULL: it remembers nothing */
    uint32_t stream, index;
    struct build *build;      /* select, emit, window: what makes its events; else NULL */
    struct store store;
    struct bytes_buffer key;  /* partition_by: the key of the current event */
    void *own;                /* what `open` prepared */
    uint64_t captures_id;     /* of what is read of the events that it keeps */
    uint64_t state_id;        /* of what remembers: of use to a stage with the same */
    _Atomic uint64_t events_in, events_out;   /* see counts.c; the first condition of a stream counts only what comes from another one */
    _Atomic uint64_t partitions, bytes, evicted;         /* of `store`, as measured last */
};

struct rest {                 /* events of a message that are still to come */
    struct text payload;
    struct scan_cursor elements;
    uint32_t elements_count;
    bool has_value;           /* the payload as {"value": payload}, for the sources that want it so */
    bool is_value;            /* ... is the current event */
};

struct event_time {           /* of a program whose sources have `time:` */
    int64_t lateness_ms;      /* so far the clock stays behind the latest event */
    int64_t target_ms;        /* where the clock goes, */
    bool is_behind;           /* and has stopped on its way: see pipeline_options.outputs_at_once */
    struct stage room;        /* the last of all that remember: events that wait until the clock reaches them */
    struct text_builder topic;                /* of the current message, while they run */
};
struct prefetch {           /* see prefetch.c */
    const struct store *store;                /* the largest; NULL: none is worth it */
    struct text_builder name; /* of its key, as in JSON: "device": */
    size_t name_at;           /* in the last message that had it */
    uint32_t hashes[STORE_FETCH_STEPS - 1];
    struct bytes_buffer key;
};
struct arrival {              /* an event as it came, before it runs */
    struct text source;       /* its JSON text */
    struct text payload;      /* what it is published as */
    struct text type;         /* injected without JSON text of its own: its type, `source` has the fields; else empty */
};

struct pipeline {
    const struct program *program;            /* borrowed */
    struct pipeline_options options;
    struct vm vm;
    struct predicate_set *predicates;
    struct pipeline_counters counters;
    /* reading inputs */
    struct scan_keys *keys;                   /* program->fields, and the partition key */
    uint32_t partition_field;                 /* its index in values */
    bool is_shared;                           /* some events are another replica's */
    uint32_t replicas_too;                    /* ours is also what is ours among so many; 0: it is not */
    struct scan_path *scan_paths;             /* the first nested ones of program->paths */
    uint32_t *nested;                         /* by path: where in values it may be found; or PROGRAM_NONE */
    struct scan_value *values;                /* of the current input, by field; then by scan path */
    struct value *cache;                      /* of the current input, by path */
    struct source *sources;                   /* every `.from`, in declaration order */
    uint32_t sources_count;
    uint32_t *source_of_input;                /* [inputs_first[stream] + input]: index into sources, or PROGRAM_NONE */
    uint32_t *inputs_first;
    struct text_builder matched_topic;        /* of matched_route: what `is_matched` of the sources says now is about this one */
    uint32_t matched_route;
    bool has_routes;                          /* set by pipeline_set_route */
    uint32_t sequence_field;                  /* of these sources: index into program->fields, or NONE */
    bool has_matched;                         /* some source takes it */
    bool has_own_rules;                       /* some of these sources has a `type:` or a `format:`, or has an earlier copy */
    struct route *plain;                      /* of a message that does not say its type; NULL: these sources do not agree */
    struct source **counted;                  /* of these sources the different ones, the first in front: they count its events */
    uint32_t counted_count;
    struct rest rest;                         /* of the current message */
    struct text_builder value;                /* {"value": payload} */
    struct event original;                    /* the current input, unless it is injected */
    struct program_subscription *subscriptions;
    uint32_t subscriptions_count;
    struct route *routes;                     /* by type */
    struct feed *feeds;                       /* all that take inputs, in declaration order */
    uint32_t feeds_count;
    struct route *last_route;                 /* of the last input; or NULL */
    struct stage **stages;                    /* by stream and operator */
    struct stage **keepers;                   /* those that remember, by stream and operator */
    uint32_t keepers_count;
    struct counting *counting;                /* counts.c: the operators that have numbers, in the order of the program */
    uint32_t counting_count;
    struct passage { _Atomic uint64_t events_in, events_out; } *merges;       /* by stream: what the conditions of its branches were asked about */
    uint64_t shares_id;                       /* equal in two pipelines: replicas share events out in the same way */
    struct known_lookup { uint64_t id; const struct program_lookup *lookup; } *lookups;        /* kept events know them by these */
    uint32_t lookups_count;
    int64_t due_ms;                           /* nothing is due before */
    int64_t review_ms;                        /* of spare memory, by the time of arrival; no part of the state */
    int64_t shares_ms;                        /* the latest clock of the states that it has taken its share of; 0: there were none */
    int64_t reached_ms;                       /* where the clock goes that advances */
    struct event_time *event_time;            /* NULL: the time of an event is that of its arrival */
    struct key key;                           /* of the current event where it is; length 0: there is none */
    struct build **emits;                     /* of program->emits */
    struct emission **emitted_end;            /* where the next event belongs that the `.process` emits which runs */
    uint32_t emitted;                         /* by that one */
    uint32_t input;                           /* by which it came into the stream */
    struct prefetch ahead;
    /* writing outputs */
    struct text_builder payload;              /* reused */
    struct text_builder topic;                /* reused */
    uint32_t outputs;                         /* of the current input */
    uint32_t dropped;                         /* of the current input */
    bool is_kept;                             /* the current input is in the state of an operator, which may give a result later */
    uint64_t lines_second;                    /* the second in which lines_count lines were written */
    uint32_t lines_count;
    struct work_fault drop;                   /* why the last output was dropped, */
    uint32_t drop_path;                       /* and for which field; or PROGRAM_NONE */
    struct text_builder failure;              /* reused: pipeline_result.reason of an input that has failed */
    uint32_t *origins;                        /* by route: pipeline_set_origins */
    uint32_t origins_count;
    bool has_mismatch;                        /* some source may be in MISMATCH_FOUND */
};

/* Detects a source that accepts nothing because of its type. The state only advances, until the counters are reset. */
struct mismatch {
    enum { MISMATCH_WATCHING, MISMATCH_FOUND, MISMATCH_DONE } state;
    uint32_t routed_count;    /* ignored messages that another stream read under their own type */
    uint32_t type_length;
    char type[LIMIT_VPL_IDENTIFIER_BYTES_MAX];                /* of the message that caused MISMATCH_FOUND */
};

struct source {
    const struct program_from *from;
    uint32_t stream;
    uint32_t type;
    uint32_t time_field;      /* of the message, if `time:` is just that; else PROGRAM_NONE */
    uint64_t id;              /* equal in two programs: it asks for the same */
    uint32_t route;           /* by which its messages come */
    uint32_t broker;          /* the first of the routes from there */
    uint32_t former_route;    /* that brought the same to an earlier version */
    uint32_t former_routes;   /* how many did; only of a single one it is known that it has a copy of all that waits for this source */
    bool is_matched;          /* by the current input's route and topic */
    bool is_earlier;          /* another copy of the current input comes by its route, which counts as the earlier one */
    bool is_taking;           /* the current event is of its type and format; only if these depend on the source, or it has `time:` */
    struct source *same;      /* the first that asks for the same in the same way, perhaps itself: it counts for all of them */
    _Atomic uint64_t events_in;               /* with `time:`; without those that were late */
    _Atomic uint64_t events_out, events_late;
    struct mismatch mismatch;
};

struct feed {
    const struct source *source;              /* that the input must have come through; NULL: any */
    const struct program_input *input;        /* its condition decides; NULL: there is none */
    uint32_t stream;
    uint32_t at;              /* of its inputs */
    uint32_t type;
    uint32_t enters;          /* operator that comes first, behind `where` */
    const struct predicate_test *where;       /* that the chain begins with; NULL: it does not, or with one that is no predicate */
};

struct route {                /* what becomes of the events of one type */
    struct text type;
    struct feed *feeds;       /* owned: program_type.feeds, ready to be run */
    uint32_t feeds_count;
    bool is_met;              /* the current event is of this type, too; only if that depends on the source */
    struct feed_index *index; /* owned; NULL: the feeds are tried one by one */
    _Atomic uint64_t events;
};

/* ---- counts.c ---- */
/* Only the thread that runs the pipeline counts; any may read. */
static inline void count(_Atomic uint64_t *number, uint64_t more)
{
    atomic_store_explicit(number, atomic_load_explicit(number, memory_order_relaxed) + more, memory_order_relaxed);
}
void counts_open(struct pipeline *p);

/* ---- prefetch.c ---- */
void prefetch_free(struct prefetch *ahead);

/* ---- routes.c ---- */
/* The stream begins with a condition that events of this input are asked before they run through it: it counts only who passes. */
bool routes_ask_first(const struct pipeline *p, uint32_t stream, uint32_t input);
void routes_open(struct pipeline *p);
void routes_close(struct pipeline *p);
/* From now on the sources through which the message came are marked, and what it is if it does not say its type. */
void routes_mark_sources(struct pipeline *p, uint32_t route, struct text topic);

/* The ways of the current message, each as its first source: the one by which it came, or, if only an earlier version had asked for it, those by
 * which it would come now. NULL: it was injected, or there is no other. */
const struct source *routes_next_way(const struct pipeline *p, const struct source *before);
/* A name for such a way, and back: in a program whose sources are others it goes to who wants its topic, but not by another connector if one had
 * that topic, too. */
uint64_t routes_name_of_way(const struct pipeline *p, const struct source *way);
uint32_t routes_route_of_source(const struct pipeline *p, uint64_t id, struct text topic);
#define PIPELINE_UNKNOWN_ROUTE (PIPELINE_INJECTED - 1)
#define PIPELINE_NO_ROUTE (PIPELINE_INJECTED - 2)          /* nobody wants it any more */

/* A row without values, for what a lookup finds. NULL: there is no memory left. */
static inline struct value *lookup_row(struct work *work, const struct program_lookup *lookup)
{
    struct value *row = work_alloc_structure(work, (lookup->table->columns_count + 1) * sizeof *row);
    for (uint32_t i = 0; row != NULL && i < lookup->table->columns_count; i++) row[i] = value_null();
    return row;
}

/* ---- state.c ---- */
void state_open(struct pipeline *p);                       /* after the stages, which are named so that each finds what is its own */
/* For operator_class.check. */
bool state_has_values(const struct stage *stage, const struct cell *cell);
/* Something has happened by then, or never did. */
static inline bool state_is_past(const struct pipeline *p, int64_t ms) { return ms >= CLOCK_MS_MIN && ms <= p->vm.now_ms; }

/* ---- share.c ---- */
uint32_t share_of_value(struct value value, uint32_t replicas);               /* of the partition key: which replica has it */
bool share_is_known(const struct pipeline *p, const struct stage *stage);     /* of each of its cells */
/* The stage holds what `from` remembered: of that, what is ours, for store_read; nothing if nothing is. ERR_CONFLICT: a cell is not of that replica. */
MUST_CHECK int share_write(struct pipeline *p, const struct stage *stage, struct pipeline_share from, struct bytes_buffer *out);

/* ---- input.c ---- */
/* Finds out which sources take messages on this topic; false: none does. */
bool input_match(struct pipeline *p, uint32_t route, struct text topic);
void input_reject(struct pipeline *p, uint32_t reason, struct text payload, struct pipeline_result *result);
/* An event that came earlier, once more; it cannot if it was never an event. */
bool input_can_run_again(struct pipeline *p, const struct arrival *arrival);
void input_run_again(struct pipeline *p, uint32_t route, struct text topic, const struct arrival *arrival, int64_t time_ms);
void stream_change(struct pipeline *p, uint32_t stream);
/* From now on `stream` runs, at its own cost. */
static inline void stream_begin(struct pipeline *p, uint32_t stream)
{
    if (UNLIKELY(p->vm.work.steps_left != p->vm.work.steps_untouched)) stream_change(p, stream);
    p->vm.work.stream = stream;
    p->key.length = 0;
}
/* Of an input, or of something that was due: nothing runs any more. */
static inline void turn_end(struct pipeline *p)
{
    p->counters.errors_eval = p->vm.work.faults;
    p->vm.work.stream = WORK_NOBODY;
    p->vm.event = NULL;
    if (UNLIKELY(p->vm.work.bytes_used > WORK_KEPT_BYTES)) work_batch_end(&p->vm.work);
}
#define PIPELINE_CACHE_STEP 4u           /* values are forgotten so many at a time */
/* Of whatever becomes pipeline.cache. */
static inline size_t stream_cache_bytes(const struct program *program)
{
    return (program->paths_count / PIPELINE_CACHE_STEP + 1) * PIPELINE_CACHE_STEP * sizeof(struct value);
}
static inline void stream_forget_values(struct pipeline *p)            /* of the current input */
{
    struct value *v = p->cache, *end = v + p->program->paths_count;
    do v[0].kind = v[1].kind = v[2].kind = v[3].kind = VALUE_UNSET;
    while ((v += PIPELINE_CACHE_STEP) < end);
}
/* Runs `event` through the chain of program->streams[stream], from operator `first` on, and on to its consumers. */
void stream_run(struct pipeline *p, uint32_t stream, uint32_t first, const struct event *event);
/* An event leaves the stage, and runs on through the rest of the chain under `key`. Memory that was allocated before stays. */
void stage_pass(struct pipeline *p, struct stage *stage, struct key key, const struct event *event);
/* From now on nothing of `stage` is due before. */
static inline void stage_set_due(struct pipeline *p, struct stage *stage, struct cell *cell, int64_t due_ms)
{
    cell_set_due(&stage->store, cell, due_ms);
    if (due_ms < p->due_ms) p->due_ms = due_ms;
}
extern const struct text_builder turn_no_topic;             /* of what a timer causes */
/* All that is due by then happens, in order of time, each thing at its own. */
void clock_advance(struct pipeline *p, int64_t to_ms);

/* ---- event_time.c ---- */
void event_time_open(struct pipeline *p);
void event_time_close(struct pipeline *p);
/* Of the events that wait and were read from a state: those whose connector is gone, or has other topics now. Returns how many. */
uint32_t event_time_drop_unwanted(struct pipeline *p);
void event_time_read_waiting(struct pipeline *p, const struct cell *cell);     /* its fields into p->values */
/* Another replica takes the event that was read last: the clock is that of the program. */
void event_time_see(struct pipeline *p, const struct source *source);
/* True: the event that was read last has to run now, the clock shows its time. Else it waits, is late, or has no good time. */
MUST_CHECK bool event_time_take(struct pipeline *p, struct source *source, const struct arrival *arrival, struct pipeline_result *result);

/* ---- streams.c ---- */
/* Does the branch condition of an input (merge) take the event? */
bool stream_input_takes(struct pipeline *p, uint32_t stream, const struct program_input *input, const struct event *event);
/* `emit T(...)` of a program. */
void stream_emit(void *pipeline, uint32_t emit, const struct value *values);
static inline struct value stage_read(struct pipeline *p, const struct event *event, const struct program_code *code, uint32_t path)
{
    p->vm.event = event;
    return vm_read(&p->vm, code, path);
}

/* window.c, recall.c, match.c, join.c, timer.c */
extern const struct operator_class window_class, distinct_class, limit_class, recall_class, changed_class, debounce_class, throttle_class, match_class;
extern const struct operator_class join_class, lookup_class, timer_class;
/* print() of a program. */
void stream_print_values(void *pipeline, const struct value *args, uint32_t args_count);
