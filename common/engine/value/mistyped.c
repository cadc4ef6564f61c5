/* Detects and counts mistyped values. */
#include "common/engine/value/mistyped.h"

#include "common/json/number.h"

#define TYPE(kind) (1u << (kind))
#define SAME_TYPE(name) (ARG_##name == TYPE(VALUE_##name))
_Static_assert(SAME_TYPE(BOOL) && SAME_TYPE(INT) && SAME_TYPE(FLOAT) && SAME_TYPE(STRING) && SAME_TYPE(TIMESTAMP) &&
                   SAME_TYPE(DURATION) && SAME_TYPE(ARRAY) && SAME_TYPE(MAP),
               "enum argument_type must follow enum value_kind");
#define ALL_TYPES UINT32_MAX
/* Longer strings are not examined, because the check is not charged to the step budget. */
#define QUOTED_BYTES_MAX 64u
#define TYPE_FIX "an aggregate does not support the type, so convert or filter the value"
#define QUOTED_FIX "a number is in quotes, so convert it with to_float()"

static void count_values(struct work *work, uint64_t count, const char *fix)
{
    struct mistyped *mistyped = work->mistyped;
    if (mistyped == NULL || count == 0) return;
    work->mistyped_total += count;
    atomic_store_explicit(&mistyped->fix, fix, memory_order_relaxed);
    atomic_store_explicit(&mistyped->count, mistyped->count + count, memory_order_release);
}

void mistyped_count(struct work *work, const char *fix)
{
    count_values(work, 1, fix);
}

static bool is_quoted_number(struct value v)
{
    return v.kind == VALUE_STRING && v.count > 0 && v.count <= QUOTED_BYTES_MAX &&
           number_length(v.string, v.string + v.count) == v.count;
}

void mistyped_count_comparison(struct work *work, struct value a, struct value b)
{
    if (value_is_null(a) || value_is_null(b) || work_is_exhausted(work)) return;
    mistyped_count(work, is_quoted_number(a) || is_quoted_number(b)
                             ? QUOTED_FIX
                             : "the operands of a comparison have no order, so convert them to the same type");
}

/* ---- Arithmetic and functions ---- */
/* The pairs of operand types that value_math.c supports. Other instructions have no pairs. */
static const struct {
    uint32_t left, right;
} operand_types[OP_COUNT][4] = {
    [OP_ADD] = {{ARG_NUMBER, ARG_NUMBER},
                {ARG_STRING, ARG_STRING},
                {ARG_DURATION, ARG_DURATION | ARG_TIMESTAMP},
                {ARG_TIMESTAMP, ARG_DURATION}},
    [OP_SUBTRACT] = {{ARG_NUMBER, ARG_NUMBER},
                     {ARG_DURATION, ARG_DURATION},
                     {ARG_TIMESTAMP, ARG_DURATION | ARG_TIMESTAMP}},
    [OP_MULTIPLY] = {{ARG_NUMBER, ARG_NUMBER | ARG_DURATION}, {ARG_DURATION, ARG_NUMBER}},
    [OP_DIVIDE] = {{ARG_NUMBER, ARG_NUMBER}, {ARG_DURATION, ARG_NUMBER | ARG_DURATION}},
    [OP_REMAINDER] = {{ARG_NUMBER, ARG_NUMBER}, {ARG_DURATION, ARG_DURATION}},
    [OP_POWER] = {{ARG_NUMBER, ARG_NUMBER}},
    [OP_NEGATE] = {{ARG_NUMBER, ARG_NUMBER}, {ARG_DURATION, ARG_DURATION}},
    [OP_BIT_OR] = {{ARG_INT, ARG_INT}},
    [OP_BIT_XOR] = {{ARG_INT, ARG_INT}},
    [OP_BIT_AND] = {{ARG_INT, ARG_INT}},
    [OP_BIT_NOT] = {{ARG_INT, ARG_INT}},
    [OP_SHIFT_LEFT] = {{ARG_INT, ARG_INT}},
    [OP_SHIFT_RIGHT] = {{ARG_INT, ARG_INT}},
};

void mistyped_count_arithmetic(struct work *work, uint16_t opcode, struct value a, struct value b)
{
    if (value_is_null(a) || value_is_null(b) || work_is_exhausted(work)) return;
    for (size_t i = 0; i < ARRAY_COUNT(operand_types[opcode]); i++)
        if ((operand_types[opcode][i].left & TYPE(a.kind)) && (operand_types[opcode][i].right & TYPE(b.kind))) return;
    if (operand_types[opcode][0].left == ARG_INT)
        mistyped_count(work, "a bitwise operator requires integers, so convert the value with to_int()");
    else if (is_quoted_number(a) || is_quoted_number(b))
        mistyped_count(work, QUOTED_FIX);
    else if (opcode == OP_ADD && (a.kind == VALUE_STRING || b.kind == VALUE_STRING))
        mistyped_count(work, "only one operand of + is a string, so use concat() to join them");
    else
        mistyped_count(work, "an arithmetic operator does not support the type, so convert or filter the value");
}

void mistyped_count_call(struct work *work, enum builtin builtin, const struct value *args, uint32_t args_count)
{
    if (!builtin_has(builtin, FN_STRICT)) return;
    for (uint32_t i = 0; i < args_count && i < BUILTIN_TYPED_PARAMS_MAX; i++) {
        uint32_t usable = builtin_infos[builtin].params[i];
        if (usable == ARG_ANY || value_is_null(args[i]) || (usable & TYPE(args[i].kind)) != 0) continue;
        if (usable == ARG_STRING)
            mistyped_count(work, "a function requires a string, so convert the value with to_string()");
        else if (usable == ARG_BYTES)
            mistyped_count(work, "unpack() requires bytes, so convert the value with from_hex() or from_base64()");
        else
            mistyped_count(work, "a function requires a number, so convert the value with to_float() or to_int()");
    }
}

/* ---- Aggregates ---- */
static uint32_t usable_types(enum aggregate kind)
{
    return aggregate_infos[kind].value_types == ARG_ANY ? ALL_TYPES : aggregate_infos[kind].value_types;
}

struct argument_types argument_types_of(const struct program_window *window, uint32_t argument)
{
    uint32_t usable = ALL_TYPES;
    for (uint32_t i = 0; i < window->aggregates_count; i++)
        if (window->aggregates[i].argument == argument) usable &= usable_types(window->aggregates[i].kind);
    return (struct argument_types){.usable = usable, .verified = usable == ALL_TYPES ? usable : TYPE(VALUE_NULL)};
}

/* Aggregates prefer numbers, so other types are unusable once the argument has been a number. Quoted numbers are always
 * counted, because min, max and top would order them alphabetically. */
void mistyped_check_slow(struct work *work, struct argument_types *types, struct value v)
{
    if (is_quoted_number(v)) {
        mistyped_count(work, QUOTED_FIX);
    } else if ((types->usable & TYPE(v.kind)) == 0) {
        mistyped_count(work, TYPE_FIX);
    } else if (value_is_number(v)) {
        count_values(work, types->uncounted, TYPE_FIX);
        types->usable = types->verified = ARG_NUMBER | TYPE(VALUE_NULL);
    } else {
        types->uncounted++;
    }
}

/* ---- Stateless operators ---- */
static bool can_count_call(const struct instruction *call)
{
    return builtin_has(call->a, FN_STRICT | FN_COMPARES) || builtin_find_param(call->a, ARG_REGEX) < call->b ||
           builtin_find_param(call->a, ARG_ZONE) < call->b;
}

static bool can_count(const struct program *program, struct program_code code)
{
    for (uint32_t i = 0; i < code.count; i++) {
        const struct instruction *instruction = &program->instructions[code.start + i];
        uint16_t opcode = instruction->opcode;
        if (opcode == OP_LESS || opcode == OP_LESS_EQUAL || opcode == OP_GREATER || opcode == OP_GREATER_EQUAL)
            return true;
        if (opcode == OP_CALL || operand_types[opcode][0].left != 0) return true;
        if (opcode == OP_BUILTIN && can_count_call(instruction)) return true;
    }
    return false;
}

bool mistyped_is_possible(const struct program *program, const struct program_operator *op)
{
    if (op->kind == OPERATOR_TAP && op->code.count > 0) return true;
    for (uint32_t i = 0; i < op->items_count; i++)
        if (can_count(program, op->items[i].code)) return true;
    for (uint32_t i = 0; i < op->sink.pieces_count; i++)
        if (can_count(program, op->sink.pieces[i].code)) return true;
    return can_count(program, op->code) || can_count(program, op->sink.payload.code) ||
           can_count(program, op->sink.key.code) || can_count(program, op->sink.headers.code) ||
           can_count(program, op->sink.measurement.code) || can_count(program, op->sink.time.code) ||
           can_count(program, op->log.message) || can_count(program, op->log.data);
}
