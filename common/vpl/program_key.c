/* Locates the partition key within the state keys of operators. */
#include "common/vpl/program_key.h"

static bool find_name(const struct program_key_names *names, const char *field, uint32_t *at)
{
    for (*at = 0; *at < names->count; ++*at)
        if (names->items[*at].length > 0 && text_is(names->items[*at], field)) return true;
    return false;
}

const struct program_key_names *program_key_names(const struct program_stream *stream, uint32_t at)
{
    static const struct program_key_names unknown;
    if (stream->operators[at].kind == OPERATOR_JOIN) return &stream->operators[at].key_names;
    for (uint32_t i = at + 1; i > 0; i--) {
        const struct program_operator *op = &stream->operators[i - 1];
        if (op->kind == OPERATOR_WINDOW && op->window->group.code.count > 0) break;
        if (op->kind == OPERATOR_PARTITION_BY || op->kind == OPERATOR_MATCH) return &op->key_names;
    }
    return &unknown;
}

bool program_key_position(const struct program_stream *stream, uint32_t at, const char *field,
                          struct program_key_position *out)
{
    const struct program_operator *op = &stream->operators[at];
    *out = (struct program_key_position){.is_last = op->kind == OPERATOR_TIMER, .is_array = op->key_names.is_array};
    switch (op->kind) {
    /* A timer has no key. Like events without a key, it belongs to the first replica. */
    case OPERATOR_TIMER: return true;
    case OPERATOR_JOIN: return find_name(&op->key_names, field, &out->index);
    case OPERATOR_LOOKUP:
        return op->lookup->kind == PROGRAM_TABLE_LOADED || find_name(&op->key_names, field, &out->index);
    case OPERATOR_DISTINCT: /* The state key is the distinct value followed by the partition key. */
        if (find_name(&op->key_names, field, &out->index)) return true;
        out->values_before = 1;
        break;
    default: break;
    }
    const struct program_key_names *names = program_key_names(stream, at);
    out->is_array = names->is_array;
    out->is_last = !names->is_array;
    return find_name(names, field, &out->index);
}

bool program_is_keyed_by(const struct program_stream *stream, const char *field)
{
    struct program_key_position position;
    for (uint32_t i = 0; i < stream->operators_count; i++) {
        bool is_stateful = program_stream_is_stateful(
            &(struct program_stream){.operators = &stream->operators[i], .operators_count = 1});
        if (is_stateful && !program_key_position(stream, i, field, &position)) return false;
    }
    return true;
}

const struct program_from *program_first_event_source(const struct program *program)
{
    for (uint32_t s = 0; s < program->streams_count; s++)
        for (uint32_t i = 0; i < program->streams[s].inputs_count; i++) {
            const struct program_input *input = &program->streams[s].inputs[i];
            if (input->kind == PROGRAM_INPUT_FROM && !input->from.is_table_only) return &input->from;
        }
    return NULL;
}
