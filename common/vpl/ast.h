/* The syntax tree. Chains of operators and of members are flat lists, so depth is bounded by brackets alone and every pass may
 * recurse. Everything lives in the front's arena; texts borrow from tokens. What stands under "resolved" is filled by the checker. */
#pragma once

#include "common/vpl/report.h"

/* ---- operators: spelling, arguments, and whether they are built ----------------------------------------------------- */

enum op_args {                /* how the parser reads what stands between the parentheses */
    OP_ARGS_EXPRS,            /* [NAME ":"] expr, ... */
    OP_ARGS_ITEMS,            /* NAME [":" expr], ... */
    OP_ARGS_STEP,             /* X where p */
    OP_ARGS_TABLE,            /* X, NAME [":" expr], ... */
    OP_ARGS_SKIP              /* balanced, not looked into */
};

enum op_id {
#define X(id, name, args, is_built, signature) id,
#include "common/vpl/operator_names.def"
#undef X
    OP_ID_COUNT
};

struct operator_info {
    enum op_id id;
    const char *name;
    enum op_args args;
    bool is_built;
    const char *signature;
};

const struct operator_info *operator_info_find(struct text name);     /* NULL: unknown */
const struct operator_info *operator_info_at(unsigned index);         /* NULL behind the last one */

/* ---- expressions ---------------------------------------------------------------------------------------------------- */

enum expr_kind {
    EXPR_ERROR,               /* already reported: checks stay silent about it */
    EXPR_LITERAL,
    EXPR_NAME,
    EXPR_CALL,
    EXPR_CHAIN,               /* operands joined by binary operators of one level; comparisons have exactly two */
    EXPR_UNARY,               /* not, -, ~ */
    EXPR_IS_NULL,
    EXPR_ACCESS,              /* operand and its suffixes */
    EXPR_ARRAY,
    EXPR_MAP,
    EXPR_IF,
    EXPR_RANGE
};

enum resolved {               /* what a bare name is (3.3) */
    RESOLVED_FIELD,
    RESOLVED_LOCAL,
    RESOLVED_GLOBAL,
    RESOLVED_EVENT_TYPE,
    RESOLVED_TIMESTAMP,
    RESOLVED_ITEM,            /* in prev(name): what item `index` of the same list gave */
    RESOLVED_PART,            /* an event that the sequence has taken before; `is_field` too: if the current event has no such field */
    RESOLVED_LOOKED_UP,       /* a table of .lookup: its event that was found */
    RESOLVED_QUALIFIER        /* first name of an access: the source, an alias or the root type; its first member is the field */
};

struct expr_list {
    struct expr **items;
    uint32_t count;
};

struct name {
    struct text text;
    struct position at;
};

enum suffix_kind { SUFFIX_MEMBER, SUFFIX_INDEX, SUFFIX_SLICE };

struct suffix {
    enum suffix_kind kind;
    struct name name;         /* member */
    struct expr *from;        /* index; slice: NULL if left out */
    struct expr *to;          /* slice: NULL if left out */
};

struct chain_link {           /* behind operand i stands operator i */
    enum opcode opcode;
    struct position at;
};

struct map_entry_expr {
    struct name key;
    struct expr *value;
};

struct expr {
    enum expr_kind kind;
    struct position at;
    uint32_t from, to;        /* where it stands in the source, if it is an operand of `and`, an atom, an access, or all there is; else 0 */
    enum opcode opcode;       /* unary: OP_NOT OP_NEGATE OP_BIT_NOT; is null: OP_IS_NULL OP_IS_NOT_NULL */
    bool is_inclusive;        /* range */
    struct expr_list operands;                /* call, chain, unary, is null, access: 1, array, if: condition then else, range: 2 */
    union {
        struct constant literal;
        struct text name;                         /* name, call */
        LIST_OF(struct chain_link) links;         /* chain: one less than operands */
        LIST_OF(struct suffix) suffixes;          /* access */
        LIST_OF(struct map_entry_expr) entries;   /* map */
    };
    /* resolved */
    enum resolved resolved;   /* name */
    uint32_t index;           /* local slot, global, item, function (call) */
    uint32_t builtin;         /* call: enum builtin, BUILTIN_COUNT if it is a function of the program */
    bool is_field;            /* part */
    bool is_loop;             /* field: it is a loop of a match */
    bool is_given;            /* call of an aggregate, whose enum `index` is, or of prev: emit replaces `index` by the number of what OP_GIVEN reads */
};

bool expr_equal(const struct expr *a, const struct expr *b);                   /* the same words, wherever they stand */
/* The expression and all inside it, the outer ones first; `visit` says whether to look inside. NULL: there is none. */
void expr_visit(struct expr *expr, bool (*visit)(void *self, struct expr *expr), void *self);

/* ---- types ---------------------------------------------------------------------------------------------------------- */

enum texpr_kind { TEXPR_NAME, TEXPR_ARRAY, TEXPR_MAP, TEXPR_TUPLE, TEXPR_STREAM };

struct texpr {
    enum texpr_kind kind;
    struct name name;
};

/* ---- statements ----------------------------------------------------------------------------------------------------- */

enum stmt_kind {
    STMT_LET,                 /* let, const, var */
    STMT_ASSIGN,
    STMT_IF,
    STMT_WHILE,
    STMT_FOR,
    STMT_RETURN,
    STMT_BREAK,
    STMT_CONTINUE,
    STMT_EMIT,
    STMT_EXPR
};

struct block {
    struct stmt **items;
    uint32_t count;
};

struct branch {               /* if, elif: condition; else: NULL */
    struct expr *condition;
    struct block block;
};

struct arg {                  /* of operators, .from, connectors: [NAME ":"] expr */
    struct name name;         /* empty: positional */
    struct expr *value;       /* NULL: name alone (items) */
    /* resolved */
    bool is_key;              /* of .aggregate: the partition key */
};

struct arg_list {
    struct arg *items;
    uint32_t count;
};

struct stmt {
    enum stmt_kind kind;
    struct position at;
    struct name name;         /* let, assign, for; emit: the event's type */
    struct arg_list items;    /* emit */
    struct texpr *type;       /* let: NULL if left out */
    bool is_var;              /* let */
    struct expr *expr;        /* let, assign, while, for, return (NULL: none), expr */
    LIST_OF(struct branch) branches;          /* if */
    struct block block;       /* while, for */
    /* resolved */
    uint32_t slot;            /* let, assign, for: the variable; while: loop slots */
    uint32_t loop_slot;       /* for, while */
};

/* ---- declarations --------------------------------------------------------------------------------------------------- */

struct connector_decl {
    struct name name;
    struct name kind;
    struct arg_list params;
    bool is_broken;           /* did not parse to its end: declared, but not looked into */
};

struct field_decl {
    struct name name;
    struct texpr *type;
};

struct event_decl {
    struct name name;
    struct name parent;       /* empty: none */
    LIST_OF(struct field_decl) fields;
    bool is_broken;
};

struct type_decl {
    struct name name;
    struct texpr *type;       /* NULL if broken */
};

struct fn_decl {
    struct name name;
    LIST_OF(struct field_decl) params;        /* type NULL if left out */
    struct texpr *result;
    struct block block;
    bool is_broken;
    bool has_emit;
    /* resolved */
    uint32_t index;
    uint32_t locals_count;
    const char *reads;        /* what it reads from the event, for E041; NULL: nothing */
    const struct name *other_share;           /* what it emits by the name that replicas share events out by; NULL: nothing, or that field */
    uint32_t other_share_param;               /* ... is this parameter, and so may be that field after all; or PROGRAM_NONE */
    LIST_OF(struct fn_decl *) calls;          /* each function once */
    const struct fn_decl *last_caller;        /* in whose calls this function was put last */
};

struct global_decl {          /* let, const, var; also the assignment of a global */
    struct name name;
    struct texpr *type;
    struct expr *value;       /* NULL if broken */
    bool is_var;
    bool is_assignment;
    /* resolved */
    uint32_t index;           /* of the global */
};

enum source_kind { SOURCE_STEP, SOURCE_FROM, SOURCE_MERGE, SOURCE_JOIN, SOURCE_SEQUENCE, SOURCE_TIMER };

struct step {                 /* [all] X where p as a; also a branch of merge and a side of join */
    struct name source;
    struct name alias;        /* empty: none */
    struct expr *where;       /* NULL: none */
    enum program_loop loop;
    bool is_negated;          /* -> not X */
    struct expr *within;      /* in sequence(...): since the step before; NULL: no limit */
    bool is_table;            /* of .lookup */
    /* resolved */
    uint32_t stream;          /* index, or PROGRAM_NONE: an event type */
};

/* ---- patterns: what a named one, a chain of `->` and sequence(...) have in common ------------------------------------- */

enum pattern_kind { PATTERN_SEQ, PATTERN_AND, PATTERN_OR };

struct pattern {
    enum pattern_kind kind;
    struct position at;
    LIST_OF(struct step) steps;               /* SEQ: negated ones too */
    LIST_OF(struct pattern *) operands;       /* AND, OR */
};

struct match_step {
    struct step step;         /* its alias is also the name that it has without one */
    int64_t within;           /* ms since the first event; 0: no limit */
    int64_t since_previous;   /* the same since the step before */
};

struct match_negation {
    struct step step;
    uint32_t active;          /* a bit for each step that may have been the last one so far */
};

/* One way to match: its steps in order; those of an AND in groups that need not be in order among each other. */
struct match {
    LIST_OF(struct match_step) steps;
    LIST_OF(struct match_negation) negations;
    LIST_OF(uint32_t) groups; /* the first step of each */
    const struct name *absence;               /* it waits whether something comes; NULL: no */
};

struct match_list {           /* alternatives */
    struct match **items;
    uint32_t count;
};

enum op_kind {
    OP_KIND_ARROW,            /* -> step */
    OP_KIND_CALL              /* .name(...) */
};

struct topic_piece {          /* literal, or an expression if not NULL */
    struct text literal;
    struct expr *expr;
};

struct sink {                 /* what .to publishes */
    uint32_t connector;       /* index into ast.uses */
    LIST_OF(struct topic_piece) pieces;
    struct expr *payload;     /* NULL: publish the event */
    uint8_t qos;
    bool is_retained;
};

struct op {
    enum op_kind kind;
    struct name name;         /* call; arrow: its position */
    struct program_span span;
    struct name as;           /* call */
    struct arg_list args;
    bool has_all;             /* select, emit: of `*`, all fields of the event, then args */
    struct step step;         /* arrow, .not; lookup: its table */
    const struct operator_info *info;         /* NULL: unknown */
    /* resolved */
    bool is_of_match;         /* it says something about the sequence or join at the start of the chain, and is no operator of its own */
    struct sink sink;         /* to */
    enum program_log_level level;             /* log */
    struct program_window window;             /* window: without code */
    int64_t number;           /* limit, first: events; debounce, throttle: ms; changed: `every` in ms, 0: none */
    const struct expr *by;    /* changed, NULL: none */
    struct expr *group;       /* aggregate: of the partition_by behind the window; NULL: none */
    bool has_partition;       /* aggregate: the key is the first item, `_partition` */
    struct expr *message;     /* log, NULL: none */
    struct expr *data;
};

struct join_key {             /* a field of a side that has to equal fields of the others */
    uint32_t number;          /* fields of one number are equal */
    uint32_t side;            /* index into branches */
    const struct expr *field;
};

struct stream_decl {
    struct name name;
    enum source_kind source;
    struct position source_at;
    struct program_span source_span;
    struct step step;         /* step, from */
    struct arg_list args;     /* from, timer */
    LIST_OF(struct step) branches;            /* merge, join, sequence */
    LIST_OF(struct op) ops;
    uint64_t fingerprint;     /* see fingerprint.h */
    bool is_broken;
    /* resolved */
    struct match_list matches;                /* none: the stream is no sequence */
    struct expr *match_key;   /* NULL: none */
    LIST_OF(struct step *) steps;             /* all that name a source */
    struct {
        int64_t length_ms;
        LIST_OF(struct join_key) keys;        /* in order of their numbers */
        uint32_t keys_count;                  /* numbers */
        struct expr_list rest;                /* what else .on demands */
    } join;
    struct program_from from; /* from; connector is an index into ast.uses */
    struct expr *time;        /* from; or NULL */
    int64_t timer_ms;         /* timer */
    uint32_t visit;           /* of the order of checking: 0 new, 1 being checked, 2 done */
};

struct pattern_decl {
    struct name name;
    struct pattern *root;     /* NULL if broken */
    struct expr *within;      /* NULL: none */
    struct expr *key;         /* NULL: none */
    /* resolved */
    struct match_list matches;
};

struct connector_use {        /* a connector that some .from or .to names */
    struct text name;
    struct text kind;
    LIST_OF(struct program_param) params;
    bool is_external;
    bool has_loss_warning;    /* W036 is reported once per connector. */
};

struct named_arg {            /* of a call; see check_named_arguments */
    const struct expr *call;
    uint32_t place;
    struct name name;
};
struct ast {
    LIST_OF(struct connector_decl *) connectors;
    LIST_OF(struct event_decl *) events;
    LIST_OF(struct type_decl *) types;
    LIST_OF(struct fn_decl *) functions;
    LIST_OF(struct global_decl *) globals;    /* assignments too, in source order */
    LIST_OF(struct stream_decl *) streams;
    LIST_OF(struct pattern_decl *) patterns;
    LIST_OF(struct named_arg) named_args;
    uint32_t statements_count;
    /* resolved */
    LIST_OF(struct connector_use) uses;       /* in order of first use */
    uint32_t globals_count;                   /* assignments not counted */
};
