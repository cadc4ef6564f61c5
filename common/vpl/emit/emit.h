/* The emitter generates a struct program from the AST. The AST must have passed the checker without errors. */
#pragma once

#include "common/base/map.h"
#include "common/vpl/syntax/ast.h"

/* The caller owns the result and frees it with program_free(). */
struct program *emit_run(struct front *front, const struct ast *ast);

/* ---- Internal to the emitter ---- */

struct path_set { /* A growable bit set of the field paths that a stream or function reads. */
    uint64_t *words;
    uint32_t words_count;
    bool is_all;
};

struct loop { /* A loop whose body is being emitted. */
    uint32_t next; /* The jump target of `continue`. */
    bool is_independent; /* No iteration can affect another one, or the code after the loop. */
    LIST_OF(uint32_t) breaks; /* Jumps that must be patched to the end of the loop. */
};

struct capture_set { /* The values that a join or sequence stores from its input events. */
    LIST_OF(struct program_capture) captures;
    LIST_OF(struct program_part_read) reads;
};
struct matching { /* the sequence that is being emitted */
    const struct match_pattern *match;
    uint32_t group, steps_from, steps_to; /* The current AND group and its step range, in which names are resolved. */
    struct capture_set capture_set;
};

struct emitted_table { /* A lookup table and the columns that expressions read from it. */
    struct program_table *out; /* Completed by emit_tables(). */
    LIST_OF(uint32_t) columns;
    LIST_OF(uint64_t) ids; /* The distinct values of program_lookup.id so far. */
};

struct inlined_call { /* A call that is replaced by the only expression of its function. */
    const struct expr *expr;
    const struct inlined_call *outer; /* The call whose function contains `expr`, or NULL. */
};
/* Returns the argument if `expr` is a parameter of the called function, and otherwise NULL. */
static inline struct expr *inlined_argument(const struct inlined_call *call, const struct expr *expr)
{
    bool is_parameter = expr->kind == EXPR_NAME && expr->resolved == RESOLVED_LOCAL;
    return is_parameter ? call->expr->operands.items[expr->index] : NULL;
}

struct emitter {
    struct front *front; /* The lists below grow in front->arena and are copied into the program at the end. */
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
    LIST_OF(struct program_clause) clauses; /* Clauses of the condition being emitted. */
    struct map constant_ids; /* bytes of the constant -> index + 1 */
    struct map field_ids;
    struct map path_ids; /* Maps the length-prefixed segments of a path to its index + 1. */
    struct map type_ids;
    LIST_OF(struct program_subexpr) subexprs; /* Subexpressions of the global initializer being emitted. */
    struct path_set *reads; /* Paths read by the current stream or function. NULL while emitting globals. */
    const struct inlined_call *inlined; /* Supplies the parameters in the current expression, or is NULL. */
    /* Paths read by the current stream. Differs from `reads` while that collects the reads of a match or joined
     * event. */
    struct path_set *own_reads;
    struct path_set *function_reads; /* Paths read by each function, indexed like ast.functions. */
    struct matching *matching; /* NULL unless a sequence is being emitted. */
    LIST_OF(struct emitted_table) tables;
    uint32_t code_start;
    uint32_t depth; /* Operand stack depth at the current instruction. */
    uint32_t depth_max;
};

/* ---- Instructions and tables (emit.c) ---- */
uint32_t emit_op(struct emitter *e, enum opcode opcode, uint32_t a, uint32_t b, int32_t depth_change);
uint32_t emit_here(const struct emitter *e);
void emit_patch(struct emitter *e, uint32_t jump); /* Sets the target of `jump` to the next instruction. */
void emit_begin(struct emitter *e);
/* Ends a code range. Adds OP_RETURN if a value is left on the stack. */
struct program_code emit_end(struct emitter *e);
uint32_t emit_constant(struct emitter *e, struct constant constant);
uint32_t emit_path(struct emitter *e, const struct text *segments, uint32_t count);
/* Copies an array into the program's arena. Returns NULL if `count` is 0. */
void *emit_copy(struct emitter *e, const void *items, uint32_t count, size_t size_bytes);
struct text emit_text(struct emitter *e, struct text text);
void path_set_put(struct emitter *e, struct path_set *set, uint32_t at);
static inline bool path_set_has(const struct path_set *set, uint32_t at)
{
    return at / 64 < set->words_count && (set->words[at / 64] >> (at % 64) & 1) != 0;
}
void emit_read_path(struct emitter *e, uint32_t path);
void emit_read_function(struct emitter *e, uint32_t function);
/* Adds the paths of `more` to `set`. Returns true if `set` changed. */
bool path_set_add(struct emitter *e, struct path_set *set, const struct path_set *more);
struct program_reads emit_reads(struct emitter *e, const struct path_set *set);

static inline bool is_looked_up(const struct expr *name)
{
    return name->kind == EXPR_NAME && name->resolved == RESOLVED_LOOKED_UP;
}

/* ---- Expressions and functions (emit_expr.c) ---- */
/* Compiles an expression. Returns an empty code range if `expr` is NULL. */
struct program_code emit_expr_code(struct emitter *e, const struct expr *expr);
/* Like emit_expr_code(), but converts the result to a truth value, which is true, false or null for unknown. */
struct program_code emit_truth_code(struct emitter *e, const struct expr *condition);
/* Returns the path index if `expr` is a plain field path, otherwise PROGRAM_NONE. */
uint32_t emit_path_of(struct emitter *e, const struct expr *expr);
struct program_argument emit_argument(struct emitter *e, const struct expr *expr);
/* Returns the source of an expression as one line without comments, which the program owns. See expr.from. */
struct text emit_source_text(struct emitter *e, const struct expr *expr);
/* Calls of aggregates or prev(), in source order. The operator supplies their results through OP_GIVEN. */
struct stateful_calls {
    struct emitter *e;
    struct expr **items;
    uint32_t count;
};
void emit_find_stateful_calls(struct stateful_calls *calls, struct expr *expr);
uint32_t emit_predicate(struct emitter *e, const struct expr *expr);
/* Converts a comparison opcode to a predicate kind, with the operands swapped if `is_mirrored`. Returns false for other
 * opcodes. */
bool emit_comparison_kind(enum opcode opcode, bool is_mirrored, enum predicate_kind *out);
void emit_functions(struct emitter *e);
void emit_global_initializers(struct emitter *e);

/* ---- Sequences and joins (emit_match.c) ---- */
static inline bool is_outer_join(const struct stream_decl *stream)
{
    return stream->branches.count == 2 && program_loop_is_optional(stream->branches.items[1].loop);
}
/* `reads` holds the paths that are read from a joined event. The condition of an outer join adds its own. */
struct program_operator emit_join(struct emitter *e, const struct stream_decl *stream, struct path_set *reads);
/* Emits one alternative of a sequence. `reads` holds the paths that downstream operators read from a match. */
struct program_operator emit_match(struct emitter *e, const struct stream_decl *decl,
                                   const struct program_stream *stream, const struct match_pattern *match,
                                   const struct path_set *reads);
/* Returns the capture index for a field of step `name`, or for its whole event if `member` is NULL. */
uint32_t emit_captured(struct emitter *e, struct text name, const struct text *member);
/* Returns the capture index for the event count of a repeated step, or PROGRAM_NONE if `name` is not one. */
uint32_t emit_captured_count(struct emitter *e, struct text name);

/* ---- Lookup tables (emit_table.c) ---- */
/* `input` is the index of the next stream input. The caller adds that input if the result refers to it. */
struct program_operator emit_lookup(struct emitter *e, const struct op *op, uint32_t input);
/* Emits code that pushes a .lookup row or one of its fields. segments[0] is the table name. With `is_existence_test`,
 * the code only tests whether a row was found. */
void emit_looked_up(struct emitter *e, const struct text *segments, uint32_t count, bool is_existence_test);
struct program_table *emit_table_of(struct emitter *e, struct text name);
const struct program_table *emit_file_table(struct emitter *e, const struct table_decl *file); /* With its rows. */
void emit_tables(struct emitter *e); /* Completes the tables after all streams have been emitted. */

/* ---- Alarms (emit_alarm.c, emit_alarm_causes.c and emit_alarm_terms.c) ---- */
/* Emits the conditions and durations of an alarm, and sets the members of *out that describe their held parts. */
void emit_alarm_tests(struct emitter *e, const struct alarm_decl *decl, struct program_code *when,
                      struct program_alarm *out);
/* Sets the causes in *out and in the held parts, which start with those of `when`. `test_reads` receives the fields
 * that are read outside those parts. */
void emit_alarm_causes(struct emitter *e, const struct alarm_decl *decl, struct program_held *held,
                       uint32_t when_parts_count, struct path_set *test_reads, struct program_alarm *out);
/* Sets the members of *out that explain the alarm. Call it after emit_alarm_tests(). */
void emit_alarm_terms(struct emitter *e, const struct op *op, struct program_alarm *out);

/* ---- Streams (emit_stream.c) ---- */
void emit_streams(struct emitter *e);
struct program_code emit_condition(struct emitter *e, const struct expr *condition, uint32_t *predicate);
/* Combines the operands into one `and` or `or` expression. */
struct expr *emit_logical_chain(struct emitter *e, enum opcode opcode, const struct expr_list *operands);
/* Returns the index of the stream input that feeds `step`. */
uint32_t emit_input_of(struct emitter *e, const struct program_stream *stream, const struct step *step);
/* Copies the topic parts of a key into the program. */
struct program_topic_parts emit_topic_parts(struct emitter *e, const struct key_use *use);
/* Names the components of a key expression, which may be an array. */
struct program_key_names emit_key_names(struct emitter *e, const struct expr *key, const struct key_use *use);
