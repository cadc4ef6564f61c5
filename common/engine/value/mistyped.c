/* Detects and counts mistyped values. */
#include "common/engine/value/mistyped.h"

#define TYPE(kind) (1u << ((kind) == VALUE_UINT ? VALUE_INT : (kind)))
#define SAME_TYPE(name) (ARG_##name == TYPE(VALUE_##name))
_Static_assert(SAME_TYPE(BOOL) && SAME_TYPE(INT) && SAME_TYPE(FLOAT) && SAME_TYPE(STRING) && SAME_TYPE(TIMESTAMP) &&
                   SAME_TYPE(DURATION) && SAME_TYPE(ARRAY) && SAME_TYPE(MAP),
               "enum argument_type must follow enum value_kind");
#define ALL_TYPES UINT32_MAX
#define TYPE_FIX "an aggregate does not support the type, so convert or filter the value"
#define NUMBER_FIX "a string is not a number, so convert it with to_float() or filter it out"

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

/* ---- Comparisons and conditions ---- */
enum value_order mistyped_compare_slow(struct work *work, struct value a, struct value b)
{
    if (value_is_null(a) || value_is_null(b)) return VALUE_UNORDERED;
    enum value_order order = value_compare_charged(work, operand_number(a), operand_number(b));
    if (order == VALUE_UNORDERED && !work_is_exhausted(work))
        mistyped_count(work, "the operands of a comparison have no order, so convert them to the same type");
    return order;
}

struct value mistyped_read_bool_slow(struct work *work, struct value v)
{
    struct value flag = operand_bool(v);
    if (value_is_null(flag) && !value_is_null(v))
        mistyped_count(work, "a condition is not true, false, 1 or 0, so compare it with the expected value");
    return flag;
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
    else if (opcode == OP_ADD && (a.kind == VALUE_STRING || b.kind == VALUE_STRING))
        mistyped_count(work, "an operand of + is a string that is not a number, so filter it out or use concat()");
    else if (a.kind == VALUE_STRING || b.kind == VALUE_STRING)
        mistyped_count(work, NUMBER_FIX);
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
            mistyped_count(work,
                           "a function requires bytes, so convert the value with from_hex(), from_base64() or pack()");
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
    struct argument_types types = {.usable = ALL_TYPES};
    for (uint32_t i = 0; i < window->aggregates_count; i++) {
        if (window->aggregates[i].argument != argument) continue;
        uint32_t usable = usable_types(window->aggregates[i].kind);
        types.is_condition |= usable == ARG_BOOL;
        if (usable != ARG_BOOL) types.usable &= usable;
    }
    bool is_unchecked = types.usable == ALL_TYPES && !types.is_condition;
    types.verified = is_unchecked ? ALL_TYPES : TYPE(VALUE_NULL) | (types.usable & ARG_BOOL);
    return types;
}

/* Aggregates prefer numbers, so durations, timestamps and strings are unusable once the argument has been a number. */
void mistyped_check_slow(struct work *work, struct argument_types *types, struct value v)
{
    if (types->is_condition && value_is_null(mistyped_read_bool(work, v))) return;
    if (types->usable == ALL_TYPES) return;
    v = operand_number(v);
    if ((types->usable & TYPE(v.kind)) == 0) {
        mistyped_count(work, v.kind == VALUE_STRING ? NUMBER_FIX : TYPE_FIX);
    } else if (value_is_number(v)) {
        count_values(work, types->uncounted, TYPE_FIX);
        types->uncounted = 0;
        types->usable &= ARG_NUMBER | ARG_BOOL;
        if (!types->is_condition) types->verified |= ARG_NUMBER;
    } else {
        types->uncounted++;
    }
}

/* ---- Stateless operators ---- */
static bool can_count_call(const struct instruction *call)
{
    return builtin_has(call->a, FN_STRICT | FN_COMPARES) || builtin_find_param(call->a, ARG_REGEX) < call->b ||
           builtin_find_param(call->a, ARG_ZONE) != UINT32_MAX;
}

static bool can_count(const struct program *program, struct program_code code)
{
    for (uint32_t i = 0; i < code.count; i++) {
        const struct instruction *instruction = &program->instructions[code.start + i];
        uint16_t opcode = instruction->opcode;
        if (opcode >= OP_EQUAL && opcode <= OP_NOT_IN && instruction->a != CONSTANT_OPERAND_NULL) return true;
        if (opcode == OP_NOT || opcode == OP_TRUTH) return true;
        if (opcode == OP_CALL || operand_types[opcode][0].left != 0) return true;
        if (opcode == OP_BUILTIN && can_count_call(instruction)) return true;
    }
    return false;
}

bool mistyped_is_possible(const struct program *program, const struct program_operator *op)
{
    if ((op->kind == OPERATOR_TAP && op->code.count > 0) || op->sink.payload.code.count > 0) return true;
    for (uint32_t i = 0; i < op->items_count; i++)
        if (can_count(program, op->items[i].code)) return true;
    for (uint32_t i = 0; i < op->sink.pieces_count; i++)
        if (can_count(program, op->sink.pieces[i].code)) return true;
    return can_count(program, op->code) || can_count(program, op->sink.key.code) ||
           can_count(program, op->sink.headers.code) || can_count(program, op->sink.measurement.code) ||
           can_count(program, op->sink.time.code) || can_count(program, op->log.message) ||
           can_count(program, op->log.data);
}
