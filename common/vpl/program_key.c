/* Locates the partition key within the state keys of operators. */
#include "common/vpl/program_key.h"

static bool is_field(const struct program *program, uint32_t path, const char *field)
{
    return path != PROGRAM_NONE && program->paths[path].segments_count == 1 &&
           text_is(program->paths[path].segments[0], field);
}

static bool has_groups(const struct program_operator *op)
{
    return op->kind == OPERATOR_WINDOW && op->window->group.code.count > 0;
}

static bool is_partitioned_by(const struct program *program, const struct program_stream *stream, uint32_t at,
                              const char *field)
{
    for (uint32_t i = at + 1; i > 0 && !has_groups(&stream->operators[i - 1]); i--)
        if (stream->operators[i - 1].kind == OPERATOR_PARTITION_BY)
            return is_field(program, stream->operators[i - 1].path, field);
    return false;
}

static bool find_in_join(const struct program *program, const struct program_join *join, const char *field,
                         uint32_t *at)
{
    for (*at = 0; *at < join->keys_count; ++*at) {
        uint32_t side = 0;
        while (side < join->sides_count && is_field(program, join->sides[side].keys[*at].fields[0].path, field)) side++;
        if (side == join->sides_count) return true;
    }
    return false;
}

static bool find_in_lookup(const struct program *program, const struct program_lookup *lookup, const char *field,
                           uint32_t *at)
{
    for (*at = 0; *at < lookup->fields_count; ++*at)
        if (is_field(program, lookup->fields[*at].path, field) && is_field(program, lookup->values[*at].path, field))
            return true;
    return false;
}

bool program_key_position(const struct program *program, const struct program_stream *stream, uint32_t at,
                          const char *field, struct program_key_position *out)
{
    const struct program_operator *op = &stream->operators[at];
    *out = (struct program_key_position){.is_last = op->kind != OPERATOR_JOIN && op->kind != OPERATOR_LOOKUP};
    switch (op->kind) {
    /* A timer has no key. Like events without a key, it belongs to the first replica. */
    case OPERATOR_TIMER: return true;
    case OPERATOR_JOIN: return find_in_join(program, op->join, field, &out->values_before);
    case OPERATOR_LOOKUP:
        return op->lookup->kind == PROGRAM_TABLE_LOADED ||
               find_in_lookup(program, op->lookup, field, &out->values_before);
    case OPERATOR_MATCH: return op->code.count > 0 && is_field(program, op->path, field);
    case OPERATOR_DISTINCT: /* The state key is the distinct value followed by the partition key. */
        out->is_last = op->is_all || !is_field(program, op->path, field);
        out->values_before = out->is_last;
        return !out->is_last || is_partitioned_by(program, stream, at, field);
    default: return is_partitioned_by(program, stream, at, field);
    }
}

bool program_is_keyed_by(const struct program *program, const struct program_stream *stream, const char *field)
{
    struct program_key_position position;
    for (uint32_t i = 0; i < stream->operators_count; i++) {
        bool is_stateful = program_stream_is_stateful(
            &(struct program_stream){.operators = &stream->operators[i], .operators_count = 1});
        if (is_stateful && !program_key_position(program, stream, i, field, &position)) return false;
    }
    return true;
}
