/* Finds the innermost null subexpression of a global's initializer.
 *
 * A subexpression ("part") is a range of instructions that pushes one value. It is evaluated in isolation by placing an
 * OP_RETURN after it in a copy of the code. The search starts with the whole expression and descends as long as a
 * nested part is also null. */
#include "common/engine/diagnose/blame.h"

#include "common/base/mem.h"

#define STEPS_MAX 100000u /* Step budget for one search. */

static bool is_null_part(struct vm *vm, struct instruction *code, const struct program_subexpr *part,
                         uint32_t stack_max)
{
    struct instruction saved = code[part->start + part->count];
    code[part->start + part->count] = (struct instruction){.opcode = OP_RETURN};
    struct value value =
        vm_evaluate(vm, &(struct program_code){.start = part->start, .count = part->count + 1, .stack_max = stack_max});
    code[part->start + part->count] = saved;
    return value_is_null(value);
}
/* Returns the innermost null part. Parts are stored in post-order, so nested parts precede their parent. */
static const struct program_subexpr *innermost(struct vm *vm, struct instruction *code,
                                               const struct program_initializer *load)
{
    const struct program_subexpr *found = &load->subexprs[load->subexprs_count - 1];
    uint32_t end = found->start + found->count;
    for (uint32_t i = load->subexprs_count - 1; i-- > 0;) {
        const struct program_subexpr *part = &load->subexprs[i];
        if (part->start < found->start || part->start + part->count > end) continue;
        bool is_null = is_null_part(vm, code, part, load->code.stack_max);
        if (is_null) found = part;
        end = is_null ? part->start + part->count : part->start;
    }
    return found;
}
static void append_part(const struct program *program, const struct program_subexpr *part, struct text_builder *out)
{
    const struct instruction *last = &program->instructions[part->start + part->count - 1];
    struct text name = text_of(opcode_name((enum opcode)last->opcode));
    if (last->opcode == OP_BUILTIN) name = text_of(builtin_infos[last->a].name);
    if (last->opcode == OP_CALL) name = program->functions[last->a].name;
    if (last->opcode == OP_GLOBAL) name = program->globals[last->a].name;
    text_append_format(out, "`%.*s` at %u:%u evaluates to null", TEXT_ARGS(name), part->line, part->column);
}
void blame_append(struct vm *vm, const struct program_initializer *load, struct text_builder *out)
{
    const struct program *program = vm->program;
    uint64_t steps_left = vm->work.steps_left;
    if (steps_left == 0 || load->subexprs_count == 0) {
        text_append_cstr(out, "evaluating the globals exceeded the step limit");
        return;
    }
    struct instruction *code = mem_alloc(program->instructions_count * sizeof *code);
    memcpy(code, program->instructions, program->instructions_count * sizeof *code);
    struct program copy = *program;
    copy.instructions = code;
    vm->program = &copy;
    vm->work.steps_left = STEPS_MAX;
    const struct program_subexpr *part = innermost(vm, code, load);
    append_part(program, work_is_exhausted(&vm->work) ? &load->subexprs[load->subexprs_count - 1] : part, out);
    vm->program = program;
    vm->work.steps_left = steps_left;
    free(code);
}
