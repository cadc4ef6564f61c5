/* Detects and counts mistyped values. */
#include "worker/engine/mistyped.h"

#include "common/json/number.h"

#define TYPE(kind) (1u << (kind))
#define NUMBERS (TYPE(VALUE_INT) | TYPE(VALUE_FLOAT))
#define INTS TYPE(VALUE_INT)
#define STRINGS TYPE(VALUE_STRING)
#define DURATIONS TYPE(VALUE_DURATION)
#define TIMESTAMPS TYPE(VALUE_TIMESTAMP)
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
    [OP_ADD] = {{NUMBERS, NUMBERS}, {STRINGS, STRINGS}, {DURATIONS, DURATIONS | TIMESTAMPS}, {TIMESTAMPS, DURATIONS}},
    [OP_SUBTRACT] = {{NUMBERS, NUMBERS}, {DURATIONS, DURATIONS}, {TIMESTAMPS, DURATIONS | TIMESTAMPS}},
    [OP_MULTIPLY] = {{NUMBERS, NUMBERS | DURATIONS}, {DURATIONS, NUMBERS}},
    [OP_DIVIDE] = {{NUMBERS, NUMBERS}, {DURATIONS, NUMBERS | DURATIONS}},
    [OP_REMAINDER] = {{NUMBERS, NUMBERS}, {DURATIONS, DURATIONS}},
    [OP_POWER] = {{NUMBERS, NUMBERS}},
    [OP_NEGATE] = {{NUMBERS, NUMBERS}, {DURATIONS, DURATIONS}},
    [OP_BIT_OR] = {{INTS, INTS}},
    [OP_BIT_XOR] = {{INTS, INTS}},
    [OP_BIT_AND] = {{INTS, INTS}},
    [OP_BIT_NOT] = {{INTS, INTS}},
    [OP_SHIFT_LEFT] = {{INTS, INTS}},
    [OP_SHIFT_RIGHT] = {{INTS, INTS}},
};

void mistyped_count_arithmetic(struct work *work, uint16_t opcode, struct value a, struct value b)
{
    if (value_is_null(a) || value_is_null(b) || work_is_exhausted(work)) return;
    for (size_t i = 0; i < ARRAY_COUNT(operand_types[opcode]); i++)
        if ((operand_types[opcode][i].left & TYPE(a.kind)) && (operand_types[opcode][i].right & TYPE(b.kind))) return;
    if (operand_types[opcode][0].left == INTS)
        mistyped_count(work, "a bitwise operator requires integers, so convert the value with to_int()");
    else if (is_quoted_number(a) || is_quoted_number(b))
        mistyped_count(work, QUOTED_FIX);
    else if (opcode == OP_ADD && (a.kind == VALUE_STRING || b.kind == VALUE_STRING))
        mistyped_count(work, "only one operand of + is a string, so use concat() to join them");
    else
        mistyped_count(work, "an arithmetic operator does not support the type, so convert or filter the value");
}

/* The supported types of each parameter. Parameters without types are not checked. */
static const uint32_t parameter_types[BUILTIN_COUNT][3] = {
    [BUILTIN_ABS] = {NUMBERS | DURATIONS},
    [BUILTIN_DIV] = {NUMBERS | DURATIONS, NUMBERS | DURATIONS},
    [BUILTIN_POW] = {NUMBERS, NUMBERS},
    [BUILTIN_ATAN2] = {NUMBERS, NUMBERS},
    [BUILTIN_SQRT] = {NUMBERS},
    [BUILTIN_EXP] = {NUMBERS},
    [BUILTIN_LOG] = {NUMBERS},
    [BUILTIN_LOG10] = {NUMBERS},
    [BUILTIN_SIN] = {NUMBERS},
    [BUILTIN_COS] = {NUMBERS},
    [BUILTIN_TAN] = {NUMBERS},
    [BUILTIN_ASIN] = {NUMBERS},
    [BUILTIN_ACOS] = {NUMBERS},
    [BUILTIN_ATAN] = {NUMBERS},
    [BUILTIN_FLOOR] = {NUMBERS},
    [BUILTIN_CEIL] = {NUMBERS},
    [BUILTIN_ROUND] = {NUMBERS, INTS},
    [BUILTIN_LOWER] = {STRINGS},
    [BUILTIN_UPPER] = {STRINGS},
    [BUILTIN_TRIM] = {STRINGS},
    [BUILTIN_STARTS_WITH] = {STRINGS, STRINGS},
    [BUILTIN_ENDS_WITH] = {STRINGS, STRINGS},
    [BUILTIN_FROM_HEX] = {STRINGS},
    [BUILTIN_FROM_BASE64] = {STRINGS},
    [BUILTIN_UNPACK] = {TYPE(VALUE_ARRAY), INTS, STRINGS},
    [BUILTIN_SPLIT] = {STRINGS, STRINGS},
    [BUILTIN_REPLACE] = {STRINGS, STRINGS, STRINGS},
    [BUILTIN_SUBSTRING] = {STRINGS, INTS, INTS},
};

void mistyped_count_call(struct work *work, enum builtin builtin, const struct value *args, uint32_t args_count)
{
    for (uint32_t i = 0; i < args_count && i < ARRAY_COUNT(parameter_types[builtin]); i++) {
        uint32_t usable = parameter_types[builtin][i];
        if (usable == 0 || value_is_null(args[i]) || (usable & TYPE(args[i].kind)) != 0) continue;
        if (usable == STRINGS)
            mistyped_count(work, "a function requires a string, so convert the value with to_string()");
        else if (usable == TYPE(VALUE_ARRAY))
            mistyped_count(work, "unpack() requires bytes, so convert the value with from_hex() or from_base64()");
        else
            mistyped_count(work, "a function requires a number, so convert the value with to_float() or to_int()");
    }
}

/* ---- Aggregates ---- */
static uint32_t usable_types(enum aggregate kind)
{
    switch (kind) {
    case AGGREGATE_SUM:
    case AGGREGATE_AVG:
    case AGGREGATE_MEDIAN:
    case AGGREGATE_PERCENTILE: return NUMBERS | TYPE(VALUE_DURATION);
    case AGGREGATE_MIN:
    case AGGREGATE_MAX:
    case AGGREGATE_TOP: return NUMBERS | TYPE(VALUE_DURATION) | TYPE(VALUE_TIMESTAMP) | TYPE(VALUE_STRING);
    case AGGREGATE_STDDEV:
    case AGGREGATE_VARIANCE:
    case AGGREGATE_EMA:
    case AGGREGATE_TIME_AVG:
    case AGGREGATE_INTEGRAL:
    case AGGREGATE_INCREASE: return NUMBERS;
    case AGGREGATE_DURATION_WHERE: return TYPE(VALUE_BOOL);
    default: return ALL_TYPES;
    }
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
        types->usable = types->verified = NUMBERS | TYPE(VALUE_NULL);
    } else {
        types->uncounted++;
    }
}

/* ---- Stateless operators ---- */
static bool has_zone_argument(const struct instruction *call)
{
    bool is_date = call->a == BUILTIN_TIMESTAMP || call->a == BUILTIN_HOUR || call->a == BUILTIN_WEEKDAY ||
                   call->a == BUILTIN_DATE;
    return is_date ? call->b == 2 : call->b == 3 && (call->a == BUILTIN_FORMAT_TIME || call->a == BUILTIN_PARSE_TIME);
}

static bool can_count_call(const struct instruction *call)
{
    bool compares = call->a == BUILTIN_MIN || call->a == BUILTIN_MAX || call->a == BUILTIN_CLAMP;
    return compares || parameter_types[call->a][0] != 0 || builtin_takes_regex(call->a) || has_zone_argument(call);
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
