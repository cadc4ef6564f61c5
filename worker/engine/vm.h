/* The stack machine that runs the code of a program (common/vpl/opcodes.def). It never fails: what has no meaning is null, and
 * what exceeds a limit is null, ends the loop, and is counted in work.faults. */
#pragma once

#include <stdint.h>

#include "common/vpl/program.h"
#include "worker/engine/event.h"
#include "worker/engine/value.h"
#include "worker/engine/work.h"

struct vm {
    const struct program *program;            /* borrowed */
    struct work work;
    struct value *constants;  /* of the program, in `kept` */
    struct value *globals;
    struct arena kept;        /* lives as long as the machine */
    struct value *stack;
    uint32_t stack_size;
    uint32_t calls_size;      /* of it, for functions: as deep as they may call */
    uint32_t stack_used;
    uint32_t stack_end;       /* of what the current expression may use: no more than if it were the first one */
    uint32_t call_depth;
    const struct event *event;                /* the current one; NULL while globals are evaluated */
    const struct value *given;                /* by the operator that evaluates; for OP_GIVEN */
    const struct text_builder *topic;         /* of the current input, borrowed; empty: it has none */
    int64_t now_ms;           /* the program clock */
    void (*on_print)(void *self, const struct value *args, uint32_t args_count);
    void (*on_emit)(void *self, uint32_t emit, const struct value *values);      /* program.emits[emit] with its items' values */
    void *self;
};

/* Borrows `program` until vm_free. Globals are null until set. */
void vm_init(struct vm *vm, const struct program *program);
void vm_free(struct vm *vm);
struct value vm_evaluate(struct vm *vm, const struct program_code *code);
/* The same of code that only reads program.paths[path]; PROGRAM_NONE: of any code. */
static inline struct value vm_read(struct vm *vm, const struct program_code *code, uint32_t path)
{
    if (path == PROGRAM_NONE) return vm_evaluate(vm, code);
    return UNLIKELY(work_is_spent(&vm->work)) ? value_null() : event_path(&vm->work, vm->event, vm->program, path);
}
/* A copy that lives as long as the machine: globals. */
struct value vm_keep(struct vm *vm, struct value v);

/* One of builtins.def; implemented in builtins.c. */
struct value builtin_call(struct vm *vm, enum builtin builtin, const struct value *args, uint32_t args_count);
