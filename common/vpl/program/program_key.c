/* Locates the partition key and the levels of the topic within the state keys of operators. */
#include "common/vpl/program/program_key.h"

#include "common/model/partition.h"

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

bool program_has_key_prefix(const struct program_operator *op)
{
    return op->kind == OPERATOR_DISTINCT || op->kind == OPERATOR_DELAY ||
           (op->kind == OPERATOR_WINDOW && op->window->kind == PROGRAM_WINDOW_LATEST);
}

struct program_key_position program_key_component(const struct program_stream *stream, uint32_t at, uint32_t index)
{
    enum operator_kind kind = stream->operators[at].kind;
    if (kind == OPERATOR_JOIN) return (struct program_key_position){.index = index};
    bool is_array = program_key_names(stream, at)->is_array;
    return (struct program_key_position){.values_before = program_has_key_prefix(&stream->operators[at]),
                                         .is_array = is_array,
                                         .index = index,
                                         .is_last = !is_array};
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

uint32_t program_topic_positions(const struct program_stream *stream, uint32_t at,
                                 struct program_topic_position out[PROGRAM_TOPIC_POSITIONS_MAX])
{
    const struct program_operator *op = &stream->operators[at];
    struct program_topic_parts own = {0}, shared = {0};
    if (op->kind == OPERATOR_LOOKUP || op->kind == OPERATOR_DISTINCT) own = op->key_names.topic_parts;
    if (op->kind != OPERATOR_LOOKUP) shared = program_key_names(stream, at)->topic_parts;
    uint32_t count = 0;
    for (; count < own.count + shared.count && count < PROGRAM_TOPIC_POSITIONS_MAX; count++) {
        bool is_own = count < own.count;
        struct program_topic_part part = is_own ? own.items[count] : shared.items[count - own.count];
        struct program_key_position position = {.is_array = op->key_names.is_array, .index = part.index};
        out[count].level = part.level;
        out[count].position = is_own ? position : program_key_component(stream, at, part.index);
        if (part.level != PARTITION_WHOLE_TOPIC) continue;
        out[0] = out[count];
        return 1;
    }
    return own.is_incomplete || shared.is_incomplete ? 0 : count;
}

static bool is_operator_divisible(const struct program_stream *stream, uint32_t at, enum shard_kind kind)
{
    const struct program_operator *op = &stream->operators[at];
    struct program_topic_position positions[PROGRAM_TOPIC_POSITIONS_MAX];
    if (!program_stream_is_stateful(&(struct program_stream){.operators = op, .operators_count = 1})) return true;
    if (op->kind == OPERATOR_LOOKUP && op->lookup->kind == PROGRAM_TABLE_LOADED) return true;
    if (op->kind == OPERATOR_REORDER) return true; /* Without a key, the events themselves determine their shard. */
    if (kind == SHARD_HASH) return program_key_position(stream, at, &positions->position);
    return kind == SHARD_FILTER && program_topic_positions(stream, at, positions) > 0;
}

bool program_is_divisible(const struct program_stream *stream, enum shard_kind kind)
{
    for (uint32_t i = 0; i < stream->operators_count; i++)
        if (!is_operator_divisible(stream, i, kind)) return false;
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
