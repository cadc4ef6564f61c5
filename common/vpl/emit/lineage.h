/* Hashes expressions by their lineage, which is how their value derives from the input messages.
 *
 * Upstream items, constants and functions are substituted. For example, `kwh` after `.select(kwh: wh / scale)` has the
 * same id as `wh / 1000` if `scale` is 1000. This is value numbering (Cocke and Schwartz, 1970) with hashes as numbers,
 * so ids are comparable between programs. */
#pragma once

#include "common/vpl/syntax/ast.h"

struct lineage_fields { /* The definitions of the fields at one point of a stream. Zeroed for an input message. */
    struct state_member *items; /* Sorted by key, except between lineage_add() and lineage_sort(). */
    uint32_t count;
    uint64_t rest; /* Identifies the origin of all other fields. 0 for an input message. */
    bool is_closed; /* There are no other fields. */
};
struct lineage_scope {
    struct lineage_fields fields;
    uint64_t time; /* Identifies the event's time. */
    uint64_t state; /* Identifies the operator that evaluates stateful calls. */
    uint64_t key; /* Identifies the partition key, within .aggregate. */
    const uint64_t *items; /* The ids of the items that prev() can refer to, or NULL. */
};
struct lineage { /* Everything is allocated in front->arena. */
    struct front *front;
    const struct ast *ast;
    uint64_t *globals;
    /* Bounds the compile time. Once the budget is used up, ids depend on the whole source, so that any edit resets the
     * remaining operators. */
    uint64_t work_left, source_id;
};

void lineage_init(struct lineage *lineage, struct front *front, const struct ast *ast);
/* Combines two hashes. The result depends on their order. */
uint64_t lineage_mix(uint64_t a, uint64_t b);
uint64_t lineage_name(struct text name);
/* Returns the id of `expr`, which may be NULL. Also sets expr.id in the expression and its subexpressions. */
uint64_t lineage_of(struct lineage *lineage, const struct lineage_scope *scope, struct expr *expr);
/* Returns the id of the field whose name has the hash `key`. */
uint64_t lineage_of_field(const struct lineage_fields *fields, uint64_t key);
/* Returns an id that depends on all fields. */
uint64_t lineage_of_event(const struct lineage_fields *fields);

/* Appends a definition. Call lineage_sort() before using the fields. Definitions with equal keys must be equal. */
void lineage_add(struct lineage *lineage, struct lineage_fields *fields, struct state_member field);
void lineage_sort(struct lineage_fields *fields);
/* Appends the fields of a sequence step, join side or table row, so that they can be read as `name.field`. `origin`
 * identifies the part independently of its name. */
void lineage_add_part(struct lineage *lineage, struct lineage_fields *fields, struct text name, uint64_t origin,
                      const struct lineage_fields *part);
/* Returns `top`, completed with the fields of `base` that it does not define. */
struct lineage_fields lineage_overlay(struct lineage *lineage, struct lineage_fields top,
                                      const struct lineage_fields *base);
/* Returns the scope of events that come from any of `count` inputs. Their order and repetitions do not matter. */
struct lineage_scope lineage_merge(struct lineage *lineage, const struct lineage_scope *inputs, uint32_t count);
