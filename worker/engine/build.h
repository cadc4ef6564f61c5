/* Events built by select and emit: what can be known of their text is made when the program is loaded, and a field that is passed
 * on unchanged goes from one text to the other without becoming a value, if the other text would be the same. */
#pragma once

#include "worker/engine/vm.h"

struct build;
/* Of a select or emit. Borrows `program` and `op`. The caller owns the result. */
struct build *build_create(const struct program *program, const struct program_operator *op);
void build_free(struct build *build);                        /* NULL allowed */
/* The event that the operator makes of `event`, which vm is told of; it lives until the batch ends, and its text if that is
 * `event`'s as long as that. `built` is not `event`. False if the input's budget for events is spent. */
bool build_run(const struct build *build, struct vm *vm, const struct event *event, struct event *built);
/* The same with the values of the items, for one of program.emits; `event` is the one that the function was called for. */
bool build_run_values(const struct build *build, struct vm *vm, const struct value *values, struct event *built);
