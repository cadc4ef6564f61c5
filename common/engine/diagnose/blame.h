/* Finds the subexpression that made a global variable null. The result is the hint of diagnostic E042. */
#pragma once

#include "common/engine/vm/vm.h"

/* Appends a hint such as "`sqrt` at 2:9 evaluates to null". Call this right after `load` has evaluated to null. If the
 * search exceeds its step limit, the hint names the whole expression. */
void blame_append(struct vm *vm, const struct program_initializer *load, struct text_builder *out);
