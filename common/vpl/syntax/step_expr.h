/* Analyzes checked expressions that read the steps of a sequence. Used by the checker and the emitter. New expressions
 * are allocated in front.arena. */
#pragma once

#include "common/vpl/syntax/ast.h"

/* Appends the `and` operands of `expr`, which may be NULL, to `out`. */
void step_expr_split(struct front *front, struct expr *expr, struct expr_list *out);
/* True if a step condition reads the step `name`, or any step if `name` is empty. */
bool step_expr_reads_step(struct expr *expr, struct text name);
/* True if a step condition depends on the incoming event or the clock, or prints. */
bool step_expr_reads_event(const struct ast *ast, struct expr *expr);
/* True if `expr` reads at least one field of the step `name`, as in `name.x`, and otherwise only constants. */
bool step_expr_reads_only_fields(const struct ast *ast, struct expr *expr, struct text name);
/* Returns a copy of `expr` that reads the fields of the step `name` from the current event instead. All spellings of a
 * field, such as `x`, `R.x` and `name.x`, are equal under expr_equal() in the copy. */
struct expr *step_expr_on_event(struct front *front, const struct expr *expr, struct text name);
/* Returns the aggregate or element of a repeated step that the pseudo-field `member` stands for, or NULL. */
const struct loop_read *step_expr_find_loop_read(const struct ast *ast, struct text member);
/* True if a condition of the repeated step `name` handles the case that the step has no events yet. Only such a
 * condition applies to the step's first event. */
bool step_expr_handles_empty_loop(const struct ast *ast, struct expr *expr, struct text name);
