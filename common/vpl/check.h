/* The checker: gives every name a meaning and reports what is known to be wrong before the first event (section 10). It fills the
 * "resolved" parts of the tree; what it accepts without error, emit lowers without asking again. */
#pragma once

#include "common/base/map.h"
#include "common/vpl/ast.h"

void check_run(struct front *front, struct ast *ast);

/* ---- between the checker's files ------------------------------------------------------------------------------------ */

/* Static kinds: what the checker knows about a value before the first event. int and float are one kind. Unknown never warns. */
enum vpl_kind {
    KIND_UNKNOWN,
    KIND_NULL,
    KIND_BOOL,
    KIND_NUMBER,
    KIND_STRING,
    KIND_TIMESTAMP,
    KIND_DURATION,
    KIND_ARRAY,
    KIND_MAP
};

const char *kind_name(enum vpl_kind kind);
enum vpl_kind kind_of_constant(enum constant_kind kind);
enum vpl_kind kind_of_builtin(enum builtin builtin);
/* The kind of `a opcode b`, an arithmetic operator; *is_possible false: it is null whatever the values. */
enum vpl_kind kind_of_arithmetic(enum opcode opcode, enum vpl_kind a, enum vpl_kind b, bool *is_possible);
/* Whether `<` and its like can ever be true. */
bool kind_can_order(enum vpl_kind a, enum vpl_kind b);
/* The kind that both values have; unknown if they differ. */
enum vpl_kind kind_join(enum vpl_kind a, enum vpl_kind b);

/* The fields an event is known to have: exactly these. Kinds are stored as pointers, see shape_put. */
struct shape {
    struct text event;        /* for messages: the declared event, or the stream that built it */
    struct map fields;
    struct shape *next;       /* all shapes of a checker, to free them */
};

struct text_list {
    struct text *items;
    uint32_t count;
};

struct global_info {
    struct global_decl *decl;
    uint32_t index;
    enum vpl_kind kind;
    bool is_loaded;           /* its initialiser stands before what is being checked */
    bool is_reassigned;
};

/* An event that belongs to the current one: of a join, a match, or found by .lookup. Its fields are read as name.field. */
struct part_list;
struct part {
    struct text name;
    struct text source;       /* join: the name of the stream or type means it, too, */
    const uint64_t *roots;    /* and its root type if no other part has that; NULL: none */
    const struct shape *shape;                /* of its events; NULL: unknown */
    bool is_loop;             /* an array of events */
    bool is_looked_up;        /* the current event is not made of it, but stands beside it */
    const struct part_list *found;            /* what was looked up for it: that stays behind; NULL: nothing */
};
struct part_list {
    struct part *items;
    uint32_t count;
};

struct stream_info {          /* index as in ast.streams */
    const struct shape *shape;                /* of what reaches the end; NULL: anything */
    uint64_t *roots;          /* root types (3.3) as a set of type ids; NULL if the stream builds events */
    struct part_list parts;   /* those that were looked up: consumers see them, too */
    uint32_t chain_operators; /* operators on the longest path from a source to the end of this stream */
};

struct local {
    struct name name;
    uint32_t slot;
    enum vpl_kind kind;
    bool is_assignable;
};

enum scope_kind { SCOPE_STREAM, SCOPE_FUNCTION, SCOPE_GLOBAL };

/* Where an expression stands: which names it sees. */
struct scope {
    enum scope_kind kind;
    const struct shape *shape;                /* of the current event; NULL: unknown */
    struct text_list qualifiers;              /* sources and aliases */
    uint64_t *roots;          /* set of type ids, NULL: none */
    struct part_list parts;
    LIST_OF(struct local) locals;             /* innermost last */
    uint32_t slots_count;                     /* given out so far in this function */
    struct fn_decl *function;
    bool is_step;             /* the condition of a step: names are fields of the event that is offered, before they are parts */
    bool is_aggregate;        /* inside .aggregate: calls are aggregates */
    bool has_window;          /* ... of a window */
    const struct stream_decl *merged;         /* the merge whose sources the qualifiers are; NULL: there is one source */
    const struct expr *process;               /* the call that .process makes: it may emit events; NULL: none */
    bool may_recall;          /* prev() may be called */
};

struct global_call {          /* a function called while a global is computed */
    struct fn_decl *function;
    struct position at;
};

struct checker {
    struct front *front;
    uint32_t prevs;           /* calls of prev() so far */
    struct ast *ast;
    struct map connectors;    /* name -> connector_decl */
    struct map events;        /* name -> event_decl */
    struct map types;         /* name -> type_decl */
    struct map functions;     /* name -> fn_decl */
    struct map globals;       /* name -> global_info */
    struct map streams;       /* name -> stream_decl */
    struct map patterns;      /* name -> pattern_decl */
    struct map stream_indexes;                /* name -> index + 1 */
    struct map event_shapes;  /* name -> shape */
    struct map type_ids;      /* event types named as sources -> id + 1 */
    struct map sourced;       /* event types that some .from names -> anything */
    struct map reported_types;                /* W030, W031 once per type */
    struct shape *shapes;
    struct stream_info *infos;
    uint32_t merge_work;      /* fields copied for merges, see check_stream.c */
    LIST_OF(struct global_call) global_calls;
    bool has_event_time;      /* the sources have `time:` */
    bool remembers;           /* some operator does: then nothing else may be called as the field that replicas share events out by */
    const struct name *other_share;           /* what is; NULL: nothing */
    LIST_OF(struct name) unknown;             /* connectors that only the cluster can have */
};

/* check.c */
uint32_t check_stream_index(const struct checker *c, struct text name);        /* PROGRAM_NONE: no stream */
bool check_text_in(const struct text_list *list, struct text text);
bool check_is_qualifier(const struct checker *c, const struct scope *scope, struct text name);
void check_listed(struct checker *c, struct map *seen, struct name *name);     /* E009 if it is in the list already */
void check_suggest_keys(struct suggest *suggest, const struct map *map);

struct shape *shape_new(struct checker *c, struct text event);
void shape_put(struct shape *shape, struct text field, enum vpl_kind kind);
bool shape_get(const struct shape *shape, struct text field, enum vpl_kind *kind);
struct shape *shape_of_event(struct checker *c, struct text event);            /* NULL: not declared or not fully known */
enum vpl_kind check_kind_of_type(struct checker *c, const struct texpr *type);

/* check_expr.c */
enum vpl_kind check_expr(struct checker *c, struct scope *scope, struct expr *expr);
enum vpl_kind check_field(struct checker *c, const struct scope *scope, struct name name);    /* of the event that has the scope's shape */
void check_condition(struct checker *c, struct scope *scope, struct expr *expr);
bool check_is_function(const struct checker *c, struct text name);             /* of the program, or built in */
/* The value of a literal, or of a global that is one and is never assigned. */
bool check_constant(const struct checker *c, const struct expr *expr, struct constant *out);
bool check_fold(const struct checker *c, struct expr *expr, struct constant *out);       /* from now on the expression is the literal */

void check_globals(struct checker *c);
void check_functions(struct checker *c);

/* check_connector.c */
void check_connectors(struct checker *c);
void check_unknown_connectors(struct checker *c);   /* W033, once for all of them */

void check_unknown_param(struct checker *c, struct text of, struct name name, const struct suggest *suggest);       /* E037 */
bool check_has_field(struct text text, const char *opening);       /* `opening` is followed by a field or a call */

/* check_stream.c; of .from, .to and .log: check_connector.c */
struct stream_state {         /* along the chain of one stream */
    struct stream_decl *stream;
    uint32_t index;
    struct scope scope;
    bool is_built;            /* select, emit, aggregate or process came */
    struct op *window;        /* NULL: none came */
    const struct expr *keep;  /* of it */
    uint32_t aggregates;
    struct expr *key;         /* of the last partition_by; NULL: none came */
    struct expr *group;       /* the same if it stands behind the window */
    bool has_chosen_by_prev;  /* a `where` came that calls prev() */
};
void check_streams(struct checker *c);
void check_add_roots(struct checker *c, uint64_t **roots, const struct step *step);
const struct shape *check_branches_shape(struct checker *c, struct stream_decl *stream);      /* any field that one of them has */
void check_bad_args(struct checker *c, const struct op *op, struct position at);
/* A number of events or milliseconds; false after E062. */
bool check_positive(struct checker *c, const struct expr *expr, const char *what, int64_t *out, bool *is_duration);
/* Items of an event's type in a function, with unique names (E009, E022); their fields as a new shape. */
struct shape *check_emit_items(struct checker *c, struct scope *scope, const struct stmt *emit);
const struct shape *check_shape_of_step(struct checker *c, const struct step *step);          /* NULL: unknown */
void check_add_step(struct checker *c, struct scope *scope, const struct step *step);         /* its names stand for the current event */
void check_from(struct checker *c, struct stream_decl *stream);
void check_time(struct checker *c, struct stream_state *state);                /* of .from, whose event the scope knows */
void check_lateness(struct checker *c, struct stream_state *state, struct op *op);
void check_to(struct checker *c, struct stream_state *state, struct op *op);
void check_log(struct checker *c, struct stream_state *state, struct op *op);
/* E062 unless it is a positive constant one. */
void check_duration(struct checker *c, const struct expr *expr, int64_t *out);
/* true: the call is an aggregate and done with */
bool check_aggregate_call(struct checker *c, struct scope *scope, struct expr *call);
/* How to write an aggregate that stands where none can; NULL: `name` is none. */
const char *check_aggregate_hint(struct checker *c, struct text name);
/* true: E073 */
bool check_aggregate_field(struct checker *c, const struct scope *scope, struct name field);

/* check_shared.c: what remembers events under `key` must fit the replicas, E101 */
void check_shared(struct checker *c, const struct expr *key, struct position at, const char *what);
void check_shared_emit(const struct checker *c, struct fn_decl *function, const struct stmt *emit);
void check_shared_process(struct checker *c, const struct fn_decl *function, const struct expr *call);
void check_shared_end(const struct checker *c);
void check_shared_join(struct checker *c, const struct stream_decl *stream);
void check_shared_op(struct checker *c, const struct stream_state *state, const struct op *op, bool has_prev);
bool check_may_recall(const struct op *op);   /* its expressions may call prev() */
void check_prev(struct checker *c, const struct scope *scope, struct expr *call);
void check_recalled_items(struct checker *c, const struct op *op);            /* which names inside of prev() are items of the list */
void check_changed(struct checker *c, struct stream_state *state, struct op *op);
void check_hold(struct checker *c, struct op *op);                             /* debounce, throttle */

/* check_expr.c: W035 */
void check_traps(struct checker *c, struct stream_state *state, const struct op *op, bool has_prev);
const struct part_list *check_found_by(const struct checker *c, const struct step *step);     /* what was looked up for its events; NULL: nothing */
void check_named_arguments(struct checker *c);
void check_loop_condition(struct checker *c, const struct scope *scope, const struct step *step);

/* check_match.c */
void check_patterns(struct checker *c);
void check_find_matches(struct checker *c, struct stream_decl *stream);        /* is it a sequence? Fills `matches` and `match_key` */
void check_collect_steps(struct checker *c, struct stream_decl *stream);       /* all that names a source */
void check_match_where(struct checker *c, const struct scope *scope, struct expr *condition);    /* W015 */
void check_begin_match(struct checker *c, struct stream_state *state);
struct part *check_find_part(const struct scope *scope, struct text name);     /* NULL: none */
const struct part *check_part_called(const struct checker *c, const struct scope *scope, struct text name);  /* also by its source; NULL: none */
void check_add_part(struct checker *c, struct scope *scope, const struct part *part);         /* in place of one of that name */
void check_join(struct checker *c, struct stream_state *state);
void check_lookup(struct checker *c, struct stream_state *state, struct op *op);

