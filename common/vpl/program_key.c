/* Locates the partition key within the state keys of operators. */
#include "common/vpl/program_key.h"

static bool has_partition_key(const struct program_key_names *names)
{
    return names->partition_index < names->count;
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

struct program_key_position program_key_component(const struct program_stream *stream, uint32_t at, uint32_t index)
{
    enum operator_kind kind = stream->operators[at].kind;
    if (kind == OPERATOR_JOIN) return (struct program_key_position){.index = index};
    bool is_array = program_key_names(stream, at)->is_array;
    /* The state key of .distinct is the distinct value followed by the key of .partition_by. */
    return (struct program_key_position){
        .values_before = kind == OPERATOR_DISTINCT, .is_array = is_array, .index = index, .is_last = !is_array};
}

bool program_key_position(const struct program_stream *stream, uint32_t at, struct program_key_position *out)
{
    const struct program_operator *op = &stream->operators[at];
    const struct program_key_names *own = &op->key_names, *names = program_key_names(stream, at);
    *out = (struct program_key_position){
        .is_last = op->kind == OPERATOR_TIMER, .is_array = own->is_array, .index = own->partition_index};
    switch (op->kind) {
    /* A timer has no key. Like events without a key, it belongs to the first replica. */
    case OPERATOR_TIMER: return true;
    case OPERATOR_LOOKUP: return op->lookup->kind == PROGRAM_TABLE_LOADED || has_partition_key(own);
    case OPERATOR_DISTINCT:
        if (has_partition_key(own)) return true;
        break;
    default: break;
    }
    *out = program_key_component(stream, at, names->partition_index);
    return has_partition_key(names);
}

bool program_is_keyed(const struct program_stream *stream)
{
    struct program_key_position position;
    for (uint32_t i = 0; i < stream->operators_count; i++) {
        bool is_stateful = program_stream_is_stateful(
            &(struct program_stream){.operators = &stream->operators[i], .operators_count = 1});
        if (is_stateful && !program_key_position(stream, i, &position)) return false;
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
