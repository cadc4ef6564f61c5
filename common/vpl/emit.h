/* Checked syntax tree -> struct program. Nothing is asked again here: what the checker resolved is taken as it is. */
#pragma once

#include "common/base/map.h"
#include "common/vpl/ast.h"

struct program *emit_run(struct front *front, const struct ast *ast);

/* ---- between the emitter's files ------------------------------------------------------------------------------------ */

struct path_set {             /* what one stream or function reads: bit i is path i; grows */
    uint64_t *words;
    uint32_t words_count;
    bool is_all;
};

struct loop {                 /* innermost last */
    uint32_t next;            /* where `continue` jumps */
    LIST_OF(uint32_t) breaks; /* jumps to patch */
};

struct kept {                 /* of the events that a joined event or a match is made of */
    LIST_OF(struct program_capture) captures;
    LIST_OF(struct program_part_read) reads;
};
struct matching {             /* the sequence that is being emitted */
    const struct match *match;
    uint32_t group, steps_from, steps_to;     /* whose steps a name may mean */
    struct kept kept;
};

struct table {                /* what expressions read of its rows */
    struct program_table *out;                /* complete at the end */
    LIST_OF(struct program_capture) columns;
    LIST_OF(uint32_t) ids;    /* of these, among those of all tables */
};
struct lookup {               /* that was emitted: its columns are known when all that can read them is */
    struct program_lookup *out;
    uint32_t stream;
};

struct emitter {
    struct front *front;      /* growing lists live in its arena and are copied at the end */
    const struct ast *ast;
    struct program *program;
    LIST_OF(struct instruction) instructions;
    LIST_OF(struct constant) constants;
    LIST_OF(struct text) fields;
    LIST_OF(struct program_path) paths;
    LIST_OF(struct predicate) predicates;
    LIST_OF(struct program_operator) emits;
    LIST_OF(struct program_type) types;
    LIST_OF(struct loop) loops;
    LIST_OF(struct program_clause) clauses;   /* of the condition being emitted */
    struct map constant_ids;  /* bytes of the constant -> index + 1 */
    struct map field_ids;
    struct map path_ids;      /* segments joined by "." -> index + 1 */
    struct map type_ids;
    LIST_OF(struct program_part) parts;       /* of the global being emitted */
    struct path_set *reads;   /* of the stream or function being emitted; NULL in globals */
    struct path_set *own_reads;               /* of the stream: `reads` may be those of its matches */
    struct path_set *function_reads;          /* index as in ast.functions */
    struct matching *matching;                /* NULL: none */
    LIST_OF(struct table) tables;             /* of .lookup */
    LIST_OF(struct lookup) lookups;
    uint32_t columns_count;
    struct path_set *found;   /* ids of columns that the stream being emitted reads; NULL: it is none */
    uint32_t stream;          /* its index */
    uint32_t code_start;
    uint32_t depth;           /* values on the stack here */
    uint32_t depth_max;
};

/* emit.c */
uint32_t emit_op(struct emitter *e, enum opcode opcode, uint32_t a, uint32_t b, int32_t depth_change);
uint32_t emit_here(const struct emitter *e);
void emit_patch(struct emitter *e, uint32_t jump);            /* the jump goes to here */
void emit_begin(struct emitter *e);
struct program_code emit_end(struct emitter *e);              /* adds OP_RETURN unless it is already the last */
uint32_t emit_constant(struct emitter *e, struct constant constant);
uint32_t emit_path(struct emitter *e, const struct text *segments, uint32_t count);
void *emit_keep(struct emitter *e, const void *items, uint32_t count, size_t size_bytes);      /* a copy in the program */
struct text emit_text(struct emitter *e, struct text text);
void path_set_put(struct emitter *e, struct path_set *set, uint32_t at);
static inline bool path_set_has(const struct path_set *set, uint32_t at) { return at / 64 < set->words_count && (set->words[at / 64] >> (at % 64) & 1) != 0; }
void emit_read_path(struct emitter *e, uint32_t path);
void emit_read_function(struct emitter *e, uint32_t function);
bool path_set_add(struct emitter *e, struct path_set *set, const struct path_set *more);      /* true if it grew */
struct program_reads emit_reads(struct emitter *e, const struct path_set *set);

static inline bool is_looked_up(const struct expr *name) { return name->kind == EXPR_NAME && name->resolved == RESOLVED_LOOKED_UP; }

/* emit_expr.c */
struct program_code emit_expr_code(struct emitter *e, const struct expr *expr);      /* NULL: no code */
/* The path that the expression is as a whole, or NONE. */
uint32_t emit_path_of(struct emitter *e, const struct expr *expr);
struct program_argument emit_argument(struct emitter *e, const struct expr *expr);
/* Calls whose results the operator hands in, in order: of aggregates, or prev(). */
struct given_calls {
    struct emitter *e;
    struct expr **items;
    uint32_t count;
};
void emit_find_given(struct given_calls *calls, struct expr *expr);
uint32_t emit_predicate(struct emitter *e, const struct expr *expr);
/* What `opcode` is as a comparison, perhaps with the sides exchanged; false: it is none. */
bool emit_comparison_kind(enum opcode opcode, bool is_mirrored, enum predicate_kind *out);
void emit_functions(struct emitter *e);
void emit_loads(struct emitter *e);

/* emit_match.c */
struct program_operator emit_join(struct emitter *e, const struct stream_decl *stream, const struct path_set *reads);
struct program_operator emit_lookup(struct emitter *e, const struct op *op, uint32_t input);
/* `found`: by stream, what it and all that its events can reach read of tables. */
void emit_tables(struct emitter *e, const struct path_set *found);
/* Pushes `table`, `table.a.b`: what .lookup found there. `is_asked`: it is enough to know whether there is something. */
void emit_looked_up(struct emitter *e, const struct text *segments, uint32_t count, bool is_asked);
/* `reads` is what the rest of the chain reads of a match. */
struct program_operator emit_match(struct emitter *e, const struct stream_decl *decl, const struct program_stream *stream, const struct match *match,
                                   const struct path_set *reads);
uint32_t emit_captured(struct emitter *e, struct text name, const struct text *member);       /* member NULL: the whole event */
uint32_t emit_captured_count(struct emitter *e, struct text name);   /* of events of a loop; NONE: it is none */

/* emit_stream.c */
void emit_streams(struct emitter *e);
struct program_code emit_condition(struct emitter *e, const struct expr *condition, uint32_t *predicate);
struct expr *emit_joined(struct emitter *e, enum opcode opcode, const struct expr_list *operands);    /* by `and` or `or` */
uint32_t emit_input_of(struct emitter *e, const struct program_stream *stream, const struct step *step);      /* index into its inputs */
