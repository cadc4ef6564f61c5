/* Detects and counts mistyped values. */
#include "worker/engine/mistyped.h"

#include "common/json/number.h"

#define TYPE(kind) (1u << (kind))
#define NUMBERS (TYPE(VALUE_INT) | TYPE(VALUE_FLOAT))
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

static bool can_count(const struct program *program, struct program_code code)
{
    for (uint32_t i = 0; i < code.count; i++) {
        const struct instruction *instruction = &program->instructions[code.start + i];
        uint16_t opcode = instruction->opcode;
        if (opcode == OP_LESS || opcode == OP_LESS_EQUAL || opcode == OP_GREATER || opcode == OP_GREATER_EQUAL)
            return true;
        if (opcode == OP_CALL || (opcode == OP_BUILTIN && has_zone_argument(instruction))) return true;
        if (opcode == OP_BUILTIN && builtin_takes_regex(instruction->a)) return true;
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
           can_count(program, op->log.message) || can_count(program, op->log.data);
}
