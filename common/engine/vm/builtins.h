/* Declares the built-in functions of VPL. Each entry of builtins.def is implemented as BUILTIN(name) { ... } in one of
 * the builtins source files.
 *
 * A null or unsuitable argument generally yields null. The compiler has already checked the number of arguments. */
#pragma once

#include "common/engine/vm/vm.h"

#define BUILTIN(name) \
    struct value run_##name(UNUSED struct vm *vm, UNUSED const struct value *args, UNUSED uint32_t count)

#define X(name, ...) BUILTIN(name);
#include "common/vpl/program/builtins.def"
#undef X
