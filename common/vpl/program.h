/* A compiled VPL program: what the front end (text -> diagnostics -> this) hands to the engine (this + events -> outputs).
 * Immutable after vpl_compile and free of pointers to the source: any number of threads may read it. Everything lives in one arena.
 * Names, numbers in parentheses: sections of docs/vpl.md. An index is NONE when there is nothing. */
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "common/base/arena.h"
#include "common/base/diag.h"
#include "common/base/err.h"
#include "common/base/text.h"

#define PROGRAM_NONE UINT32_MAX

/* ---- code ----------------------------------------------------------------------------------------------------------- */

enum opcode {
#define X(name, text, operand, pops, pushes) name,
#include "common/vpl/opcodes.def"
#undef X
    OP_COUNT
};

enum operand_kind {           /* what the operands of an instruction are; unused ones are 0 */
    OPERAND_NONE,
    OPERAND_CONSTANT,         /* a: index into constants */
    OPERAND_PATH,             /* a: index into paths */
    OPERAND_SLOT,             /* a: local slot */
    OPERAND_GLOBAL,           /* a: index into globals */
    OPERAND_COUNT,            /* a: number, see the opcode */
    OPERAND_FLAG,             /* a: 0 or 1 */
    OPERAND_JUMP,             /* a: absolute index into instructions */
    OPERAND_FUNCTION,         /* a: index into functions */
    OPERAND_BUILTIN,          /* a: enum builtin, b: number of arguments */
    OPERAND_EMIT,             /* a: index into emits */
    OPERAND_LOOP,             /* a: flag, b: first of 3 local slots */
    OPERAND_LOOP_JUMP         /* a: absolute index into instructions, b: first of 3 local slots */
};

enum builtin {
#define X(name, text, args_min, args_max, kind, signature) name,
#include "common/vpl/builtins.def"
#undef X
    BUILTIN_COUNT
};

struct instruction {
    uint16_t opcode;          /* enum opcode */
    uint16_t b;
    uint32_t a;
};

/* instructions[start .. start + count), the last of them OP_RETURN; count 0: there is no code. */
struct program_code {
    uint32_t start;
    uint32_t count;
    uint32_t stack_max;       /* values on the operand stack at once; called functions not counted */
};

/* ---- constants ------------------------------------------------------------------------------------------------------ */

enum constant_kind {
    CONSTANT_NULL,
    CONSTANT_BOOL,
    CONSTANT_INT,
    CONSTANT_FLOAT,
    CONSTANT_STRING,
    CONSTANT_TIMESTAMP,       /* ms since 1970 */
    CONSTANT_DURATION,        /* ms */
    CONSTANT_ARRAY            /* of constants, arrays too: an array literal in which everything is a literal */
};

struct constant {
    enum constant_kind kind;
    union {
        bool boolean;
        int64_t integer;      /* int, timestamp, duration */
        double number;        /* always finite */
        struct text string;
        struct {
            const uint32_t *items;            /* indexes into constants, each below the array's own */
            uint32_t count;
        } array;
    };
};

/* ---- what is read from events --------------------------------------------------------------------------------------- */

/* `a`, `a.b.c`: segments[0] is a top-level field, field its index in program.fields. The same path exists once. */
struct program_path {
    uint32_t field;
    const struct text *segments;
    uint32_t segments_count;
};

/* A set of paths: indexes into program.paths, ascending. is_all: every field may be needed as well (`.emit()`, `.print()`); the
 * paths are then left out if there are more than 256. */
struct program_reads {
    const uint32_t *paths;
    uint32_t paths_count;
    bool is_all;
};

/* ---- predicates in a form that needs no machine --------------------------------------------------------------------- */

/* A where-condition made only of comparisons of one path with one constant or global, joined by and/or/not, also exists as this
 * tree, which means exactly what the code means. Everything else has code only. */
enum predicate_kind {
    PREDICATE_AND,            /* all children, left to right */
    PREDICATE_OR,             /* any child, left to right */
    PREDICATE_NOT,            /* one child */
    PREDICATE_TRUE,           /* the path is exactly true */
    PREDICATE_EQUAL,          /* path `op` value, also written value `op` path */
    PREDICATE_NOT_EQUAL,
    PREDICATE_LESS,
    PREDICATE_LESS_EQUAL,
    PREDICATE_GREATER,
    PREDICATE_GREATER_EQUAL,
    PREDICATE_IN,             /* the path's value in `constant` or `global`: an array, map or string */
    PREDICATE_NOT_IN,
    PREDICATE_IS_NULL,
    PREDICATE_IS_NOT_NULL
};

struct predicate {
    enum predicate_kind kind;
    uint32_t path;            /* leaves: index into paths, else NONE */
    uint32_t constant;        /* compared with this constant, or NONE */
    uint32_t global;          /* compared with this global, or NONE */
    uint32_t child;           /* and/or/not: first child, index into predicates, else NONE */
    uint32_t next;            /* next sibling, or NONE */
};

/* ---- declarations --------------------------------------------------------------------------------------------------- */

struct program_param {
    struct text name;
    struct text value;        /* text form: strings as they are, else as written in JSON */
};

/* Connectors that differ only in these share their connections. */
#define PROGRAM_PARAMS_OF_TOPICS "topic", "qos", "dead_letter_topic", "retain"
struct program_connector {    /* those that a .from or .to uses, in order of first use */
    struct text name;
    struct text kind;         /* "mqtt", "console", "file", ... */
    const struct program_param *params;
    uint32_t params_count;
    bool is_external;         /* supplied by the cluster, not declared by the program */
};

struct program_global {
    struct text name;
};

struct program_part {         /* instructions that leave one value: an expression inside another, or the outermost */
    uint32_t start;
    uint32_t count;
    uint32_t line;
    uint32_t column;
};

/* Run in order once at load (3.8): globals[global] = value of code. A null result is E042 at line and column, unless is_null_literal. */
struct program_load {
    uint32_t global;
    struct program_code code;
    const struct program_part *parts;         /* all but literals, each behind its own parts: to name the one that has no value */
    uint32_t parts_count;
    uint32_t file;            /* of the expression, as vpl_files numbers them */
    uint32_t line;
    uint32_t column;
    bool is_null_literal;
};

struct program_function {
    struct text name;
    uint32_t params_count;    /* local slots 0 .. params_count - 1 */
    uint32_t locals_count;    /* all local slots, parameters and loop slots included; null at entry unless parameters */
    struct program_code code;
    struct program_reads reads;               /* functions it calls included */
};

struct program_argument {     /* a value that is read from events */
    struct program_code code;
    uint32_t path;            /* it is just this path, or NONE */
};

struct program_item {         /* of select, emit, print */
    struct text name;         /* empty in print */
    struct program_code code;
    uint32_t path;            /* the item is just this path (code says the same), or NONE */
};

/* Text with `${expression}`: pieces in order, a literal or an expression. A plain topic is one literal. */
struct program_piece {
    struct text literal;      /* used if code.count is 0 */
    struct program_code code;
    uint32_t path;            /* the piece is just this path, or NONE */
};

struct program_sink {         /* 6.3; connector defaults are already applied */
    uint32_t connector;       /* index into connectors */
    const struct program_piece *pieces;
    uint32_t pieces_count;    /* 0: the connector's kind has no topics */
    struct program_argument payload;          /* code.count 0: publish the event */
    uint8_t qos;
    bool is_retained;
    uint32_t line;            /* of the operator */
    uint32_t column;
};

enum program_log_level { PROGRAM_LOG_DEBUG, PROGRAM_LOG_INFO, PROGRAM_LOG_WARN, PROGRAM_LOG_ERROR };

struct program_log {
    enum program_log_level level;
    struct program_code message;              /* count 0: not given */
    struct program_code data;                 /* count 0: not given */
};

/* ---- windows and aggregates (7) ---- */
enum aggregate {
#define X(name, text, args_min, args_max, keeps_values, signature) name,
#include "common/vpl/aggregates.def"
#undef X
    AGGREGATE_KINDS
};
struct program_aggregate {    /* its result is what OP_GIVEN reads at its index + 1; at 0 stands the partition key */
    enum aggregate kind;
    uint32_t argument;        /* index into arguments; NONE: count() */
    uint32_t shown;           /* top: what is shown of the events; else NONE */
    double number;            /* percentile: p; ema, top: n */
};
enum program_window_kind {
    PROGRAM_WINDOW_ALL,       /* `aggregate` without window: a result for each event, over all since the state began */
    PROGRAM_WINDOW_TIME,
    PROGRAM_WINDOW_COUNT,
    PROGRAM_WINDOW_SESSION,
    PROGRAM_WINDOW_WHILE,
};
struct program_window {
    enum program_window_kind kind;
    int64_t length;           /* ms, or events; session: the gap */
    int64_t slide;            /* 0: tumbling */
    int64_t offset;           /* time: boundaries lie at offset + n * (slide or length) */
    bool is_from_first;       /* ... no, they count from the first event of the partition */
    int64_t keep;             /* time: so long after its last event a partition gives results of empty windows; 0: it does not */
    struct program_argument value;            /* while: consecutive events with an equal one belong together */
    bool has_aggregate;       /* no: the events are released one by one */
    const struct program_argument *arguments;
    uint32_t arguments_count;
    const struct program_aggregate *aggregates;
    uint32_t aggregates_count;
    struct program_argument group;            /* one result for each of its values; code.count 0: one for all */
};

/* ---- prev, changed (5.4) ---- */
struct program_recalled {
    struct program_argument value;            /* evaluated for each event */
    uint32_t events;          /* so many of its last results are remembered, per partition */
};
struct program_earlier {
    uint32_t value;           /* index into values */
    uint32_t back;            /* its result `back` events ago */
};
struct program_recall {       /* the next operator reads by OP_GIVEN these, and behind them the values of its own event */
    const struct program_earlier *earlier;
    uint32_t earlier_count;
    const struct program_recalled *values;
    uint32_t values_count;
};
struct program_changed {      /* an event passes if something differs from the one that passed last */
    const struct program_argument *values;
    uint32_t values_count;    /* 0: all fields are compared */
    uint32_t by;              /* index into constants: numbers that differ by less are equal; or NONE */
    int64_t every_ms;         /* it also passes if that one is so old; 0: it does not */
};

/* ---- sequences (9) ---- */
enum program_loop {           /* how many events a step takes */
    PROGRAM_LOOP_NONE,        /* one */
    PROGRAM_LOOP_MAYBE,       /* B?: at most one */
    PROGRAM_LOOP_MANY,        /* B+, all B: one or more */
    PROGRAM_LOOP_ANY,         /* B* */
};
static inline bool program_loop_is_optional(enum program_loop loop) { return loop == PROGRAM_LOOP_MAYBE || loop == PROGRAM_LOOP_ANY; }
static inline bool program_loop_is_open(enum program_loop loop) { return loop >= PROGRAM_LOOP_MANY; }          /* takes several */
enum program_capture_kind {
    PROGRAM_CAPTURE_FIELD,    /* `path` of the event; of the last one if there are several */
    PROGRAM_CAPTURE_ITEM,     /* the same for a built event: what would be written as it stands is not read */
    PROGRAM_CAPTURE_TIME,     /* its member `timestamp`, else its time */
    PROGRAM_CAPTURE_EVENT,    /* all of it, as a part of the match; of a loop the array of all */
    PROGRAM_CAPTURE_COUNT,    /* of a loop: the number of events */
    PROGRAM_CAPTURE_TIMES,    /* of a loop that comes first: when each event came */
};
struct program_capture {      /* what a run remembers of the event of a step; OP_GIVEN reads it in conditions of later ones */
    enum program_capture_kind kind;
    uint32_t step;
    uint32_t path;            /* field: of a sequence a top-level one */
};
struct program_part_read {    /* what a path means behind a join or sequence: the first of these captures that is there */
    uint32_t path;
    uint32_t capture;
    uint32_t captures_count;  /* one, or of a bare name one for each event */
};
#define PROGRAM_LENGTH_MEMBER "#"             /* b.#: the number of events of a loop; no program can say that */
struct program_comparison {   /* path `kind` capture */
    enum predicate_kind kind;
    uint32_t path;
    uint32_t capture;
};
/* An event is taken if all of this is true; what is not there counts as true. */
struct program_condition {
    struct program_code code; /* about the event alone */
    uint32_t predicate;       /* the same as index into predicates, or NONE */
    struct program_comparison *comparisons;
    uint32_t comparisons_count;
    struct program_code rest; /* reads captures otherwise */
};
struct program_step {
    struct text name;         /* of its part in the match; empty: it has none */
    uint32_t input;           /* index into the stream's inputs */
    enum program_loop loop;
    struct program_condition condition;
    struct program_condition again;           /* loop: also, as soon as it has an event */
    int64_t within_ms;        /* since the first event of the run; 0: no limit */
    int64_t since_previous_ms;                /* the same since the step before */
    uint32_t group;
};
struct program_negation {     /* an event that it takes ends the run */
    uint32_t input;
    struct program_condition condition;
    uint32_t active;          /* a bit for each step that may be the run's last one so far */
};
#define PROGRAM_GROUPS_MAX 4u
#define PROGRAM_ALTERNATIVES_MAX 16u
struct program_match {        /* one alternative */
    uint32_t inputs_count;    /* of the stream: the alternatives need not use all of them */
    const struct program_step *steps;
    uint32_t steps_count;
    const struct program_negation *negations;
    uint32_t negations_count;
    const struct program_capture *captures;
    uint32_t captures_count;
    const struct program_part_read *reads;    /* all that is read of a match */
    uint32_t reads_count;
    bool is_whole;            /* no, all of it may be: the captures of kind EVENT are its parts */
    uint32_t groups_count;    /* of AND: steps are in order within each group; else 1 */
    /* Every other step and negation wants one field of its event to equal one of the first step's event: then runs are found by that value, and the
     * conditions do not repeat it. By input: the path that leads to runs, or NONE. NULL: there is no such field. */
    const uint32_t *links;
    uint32_t link;            /* path of the first step's field */
    bool is_absence;          /* complete runs match when the limit of the last step has passed */
};

/* ---- events of several sources (8) ---- */
struct program_key {          /* what events are found by, side by side */
    const struct program_argument *fields;    /* of the side's event; those behind the first are equal to it, or there is no key */
    uint32_t fields_count;
};
struct program_side {         /* in order of the stream's inputs */
    struct text name;         /* of the part */
    const struct program_key *keys;           /* program_join.keys_count */
};
struct program_join {
    int64_t length_ms;        /* so old may the events be */
    const struct program_capture *captures;   /* step: the side */
    uint32_t captures_count;
    const struct program_part_read *reads;    /* all that is read of a joined event */
    uint32_t reads_count;
    bool is_whole;            /* no, all of it may be: the captures are the events, side by side */
    const struct program_side *sides;
    uint32_t sides_count;
    uint32_t keys_count;      /* 0: all events belong together */
};
struct program_table {        /* a stream or type that some .lookup names */
    struct text name;
    uint32_t number;          /* index into program.tables */
    const struct program_capture *columns;    /* what expressions read of its rows */
    uint32_t columns_count;
};
#define PROGRAM_ASKED UINT16_MAX              /* instead of a column: is there a row? */
struct program_lookup {
    const struct program_table *table;
    uint32_t input;           /* of the stream: by it the rows come, straight to this operator */
    const struct program_argument *fields;    /* of a row */
    const struct program_argument *values;    /* of an event: what they have to equal */
    uint32_t fields_count;
    const struct program_capture *columns;    /* what is read of a row behind this lookup: by name, so that no other one changes it */
    const uint32_t *places;   /* of these among the columns of the table */
    uint32_t columns_count;
};

struct program_term {         /* what a condition reads beside its event: prev(x), a field of a table */
    struct text text;         /* as it was written, on one line */
    struct program_code code;
};
/* Of a condition: one of the parts that must all be true (`and`). */
struct program_clause {
    struct text text;         /* as it was written, on one line */
    struct program_code code;
    struct program_reads reads;
    const struct program_term *terms;
    uint32_t terms_count;
    uint32_t line;
    uint32_t branch;          /* of a merge: the clauses of one branch stand together */
};

enum operator_kind {
#define X(name, text) name,
#include "common/vpl/operators.def"
#undef X
    OPERATOR_COUNT
};

struct program_span {         /* where something is written: from 1, columns in code points; the end is behind it */
    uint32_t line, column, end_line, end_column;
};

struct program_operator {
    enum operator_kind kind;
    const char *word;         /* by which people know it: `first` is a limit, too */
    struct program_code code; /* where: the condition; partition_by, distinct: the value, see `path`; process: the call */
    uint32_t path;            /* `code` is just this path, or NONE */
    uint32_t predicate;       /* where: index into predicates, or NONE */
    const struct program_clause *clauses;     /* where: only if vpl_options.has_clauses */
    uint32_t clauses_count;
    uint32_t line;            /* of its word; 0: it has none in the chain */
    struct program_span span; /* from its dot; without a word, that of the head of its stream */
    const struct program_item *items;         /* select, emit, print, window with aggregate */
    uint32_t items_count;
    struct text type;         /* emit, timer: type of the built event, unless an item event_type gives one */
    bool is_all;              /* select, emit: all fields of the event, then the items; distinct(): all fields; print(): the event's JSON */
    struct program_sink sink; /* to */
    struct program_log log;   /* log */
    const struct program_window *window;      /* window */
    const struct program_match *match;        /* match; `code` is the partition key, if there is one */
    const struct program_recall *recall;      /* recall */
    const struct program_changed *changed;    /* changed */
    const struct program_join *join;          /* join */
    const struct program_lookup *lookup;      /* lookup */
    int64_t number;           /* limit: events; debounce, throttle, timer: ms */
};

enum program_input_kind {
    PROGRAM_INPUT_FROM,       /* type `type` through `from` */
    PROGRAM_INPUT_TYPE,       /* every event of type `type` (5.2) */
    PROGRAM_INPUT_STREAM,     /* what reaches the end of stream `stream` */
    PROGRAM_INPUT_TIMER       /* nothing: the first operator makes the events */
};

enum program_naming {         /* how the messages of a .from say their type (6.2) */
    PROGRAM_NAMED_AS_USUAL,   /* by `event_type`, or by `type` if the program knows the name */
    PROGRAM_NAMED_BY_MEMBER,  /* by type_path */
    PROGRAM_NAMED_BY_NONE,
};

struct program_from {         /* 6.2; connector defaults are already applied */
    uint32_t connector;       /* index into connectors */
    struct text topic;        /* filter; empty if the connector's kind has none */
    uint8_t qos;
    struct text share;        /* empty: none */
    struct text dead_letter;  /* empty: none */
    struct text sequence;     /* top-level field that numbers the events of a topic; empty: none */
    uint32_t sequence_path;   /* the same as an index into paths, or NONE */
    enum program_naming naming;
    struct text type_member;
    uint32_t type_path;       /* the same as an index into paths, or NONE */
    bool is_value;            /* any payload v is the event {"value": v} */
    struct program_argument time;             /* of the event, in ms or as text; code.count 0: that of its arrival */
    int64_t lateness_ms;
    int64_t ahead_ms_max;     /* later than so long after its arrival no event can have happened */
};

/* One source of a stream. A merge has one per distinct source, however many branches name it. */
struct program_input {
    uint32_t enters;          /* the operator that its events go to first: 0, but for the rows of a .lookup */
    enum program_input_kind kind;
    uint32_t type;            /* from, type: index into types, else NONE */
    uint32_t stream;          /* stream: index into streams, else NONE */
    struct program_code code; /* merge branches with `where`: the event is taken if this is exactly true; count 0: always */
    uint32_t predicate;       /* as in struct program_operator, and so are the clauses */
    const struct program_clause *clauses;
    uint32_t clauses_count;
    struct program_from from;
};

struct program_feed {         /* who takes an event: streams[stream].inputs[input] */
    uint32_t stream;
    uint32_t input;
};

struct program_stream {
    struct text name;
    const struct program_input *inputs;
    uint32_t inputs_count;
    uint32_t tables_count;    /* the last of the inputs bring rows for a .lookup */
    const struct program_operator *operators;
    uint32_t operators_count;
    const struct program_feed *consumers;     /* in declaration order */
    uint32_t consumers_count;
    struct program_reads reads;               /* its own inputs and operators, functions included; consumers not */
    uint32_t line, column;    /* of its name */
    struct program_span head; /* its source, and what belongs to a sequence or join there */
    uint64_t fingerprint;     /* equal in two programs: it says the same, and what it may use of other declarations does */
    bool is_terminal;         /* 5.3: what reaches its end is an output */
};

/* Does what comes by the input only change a table? Then it causes nothing. */
static inline bool program_brings_rows(const struct program_stream *stream, uint32_t input)
{
    return input >= stream->inputs_count - stream->tables_count;
}
/* An event that several inputs take comes by this one as the i-th: what is a row of a .lookup, too, is that first. */
static inline uint32_t program_input_at(const struct program_stream *stream, uint32_t i)
{
    return i < stream->tables_count ? stream->inputs_count - stream->tables_count + i : i - stream->tables_count;
}

/* A name that the type of an event can have here. Of one that a stream names as source: who takes such events, in declaration order (from
 * inputs included: the engine checks connector and filter, 5.2). Nobody takes the others: declared types without a stream, names of streams. */
struct program_type {
    struct text name;
    const struct program_feed *feeds;
    uint32_t feeds_count;
    struct program_reads reads;               /* of all streams these events can reach, built ones on the way included */
    bool is_declared;         /* by `event` */
    bool has_from;            /* some .from names it; if not it can only be injected (W031) */
};

struct program {
    const struct instruction *instructions;
    uint32_t instructions_count;
    const struct constant *constants;
    uint32_t constants_count;
    const struct text *fields;                /* distinct top-level names of `paths` */
    uint32_t fields_count;
    const struct program_path *paths;
    uint32_t paths_count;
    const struct predicate *predicates;
    uint32_t predicates_count;
    const struct program_connector *connectors;
    uint32_t connectors_count;
    const struct program_global *globals;
    uint32_t globals_count;
    const struct program_load *loads;
    uint32_t loads_count;
    const struct program_function *functions;
    uint32_t functions_count;
    const struct program_operator *emits;     /* each `emit T(items)` of the functions: as .emit, but the items have no code */
    uint32_t emits_count;
    const struct program_type *types;
    uint32_t types_count;
    const struct program_table *const *tables;
    uint32_t tables_count;
    const struct program_stream *streams;     /* in declaration order */
    uint32_t streams_count;
    uint32_t statements_count;                /* declarations and statements of the source, for `perun check` */
    struct arena arena;                       /* owns all of the above, this struct included */
    size_t expanded_bytes;    /* length of the source after expanding loops and imports */
};

/* ---- compiling ------------------------------------------------------------------------------------------------------ */

enum vpl_mode { VPL_CHECK, VPL_SIMULATE, VPL_RUN, VPL_DEPLOY };

struct vpl_connector {        /* one that the cluster supplies, or a file for it; borrowed during the call */
    struct text name;
    struct text kind;
    const struct program_param *params;
    uint32_t params_count;
};

struct vpl_file {
    const char *name;         /* as it is shown */
    struct text source;
};

struct vpl_files {            /* those that a program imports */
    void *self;
    /* What `path` means in file number `from`; the program itself is 0, the others have the numbers that this gives them. The same file has
     * the same one always. What it returns is borrowed until the next call. NULL: it cannot be read, and *why says why. */
    const struct vpl_file *(*open)(void *self, uint32_t from, struct text path, uint32_t *number, const char **why);
};

struct vpl_options {
    enum vpl_mode mode;       /* decides E032 or W032, and E035 */
    const struct vpl_connector *connectors;   /* a connector of the program hides one of the same name */
    uint32_t connectors_count;
    const struct vpl_files *files;            /* NULL: there are none */
    uint32_t replicas;        /* 0 is 1. More of them share the events: by the value of a field, or if that is NULL in turns */
    const char *partition_key;
    bool was_accepted;        /* by a coordinator, perhaps of an older version: unknown parameters are ignored */
    bool has_clauses;         /* conditions are there in their parts, too: for who asks why an event was not taken */
    bool has_masks;           /* passwords may be "***" (secrets.h): it is only looked at, or tried */
    bool has_all_connectors;  /* there are no others. If not, W033 takes the place of E030 where no connection is opened */
};

/* Adds the diagnostics of `source`, sorted and cut to LIMIT_VPL_DIAGNOSTICS_MAX, to `why` (empty before). Without error the caller
 * owns *out (program_free). ERR_INVALID: `why` holds at least one error. */
MUST_CHECK int vpl_compile(struct program **out, struct text source, const struct vpl_options *options, struct diag_list *why);
void program_free(struct program *program);                   /* NULL allowed */
const struct program_stream *program_stream_find(const struct program *program, struct text name);        /* NULL: it has none */
bool program_remembers(const struct program_stream *stream);  /* it has operators that remember events */

struct program_subscription {                                 /* what a broker is asked for; borrows from the program */
    uint32_t connector;
    struct text filter;                                       /* without "$share/<share>/", which the subscriber adds if share is not empty */
    struct text share;
    uint8_t qos;                                              /* the highest of the sources that it brings */
};
/* Brokers may send a message once for each subscription that matches it, so what one brings no other asks for. The caller frees the result. */
struct program_subscription *program_subscriptions(const struct program *program, uint32_t *count);
bool program_subscription_brings(const struct program_subscription *subscription, const struct program_from *from);

/* Appends advice on how to make the source of `stream` accept messages of `type`. */
void program_append_type_fix(struct text_builder *out, struct text stream, struct text type);

const char *opcode_name(enum opcode opcode);
const char *builtin_name(enum builtin builtin);

/* The text form of section 10: a line per diagnostic, the source line and a caret under it, and how many were left out. */
void vpl_diag_text(struct text_builder *out, const struct vpl_file *files, const struct diag_list *list);      /* files[diag.file] */
