/* Names the fields of alarm outputs, and follows the outputs to their sinks. */
#include "common/vpl/program/program_alarm.h"

#include "common/base/limits.h"

/* ---- Output fields ---- */
#define NAME(literal) \
    { \
        .data = literal, .length = sizeof literal - 1 \
    }
const struct text program_alarm_fields[PROGRAM_ALARM_FIELDS] = {
    [PROGRAM_ALARM_NAME] = NAME("alarm"),
    [PROGRAM_ALARM_KEY] = NAME("key"),
    [PROGRAM_ALARM_TRANSITION] = NAME("transition"),
    [PROGRAM_ALARM_ACTIVE] = NAME("active"),
    [PROGRAM_ALARM_SINCE] = NAME("since"),
    [PROGRAM_ALARM_LABELS] = NAME("labels"),
};

bool program_is_alarm_field(struct text name)
{
    for (uint32_t i = 0; i < PROGRAM_ALARM_FIELDS; i++)
        if (text_equal(name, program_alarm_fields[i])) return true;
    return false;
}

/* ---- Sinks ---- */
const struct program_operator *program_stream_alarm(const struct program_stream *stream)
{
    for (uint32_t i = 0; i < stream->operators_count; i++)
        if (stream->operators[i].kind == OPERATOR_ALARM) return &stream->operators[i];
    return NULL;
}

struct search {
    const struct program *program;
    bool *is_source;
    bool is_visited[LIMIT_VPL_STREAMS_MAX];
    bool is_direct;
};

/* The recursion is bounded because each stream is visited once. */
static void search_before(struct search *search, uint32_t index, uint32_t at)
{
    const struct program_stream *stream = &search->program->streams[index];
    while (at-- > 0) {
        search->is_source[index] = stream->operators[at].kind == OPERATOR_ALARM;
        if (search->is_source[index]) return;
        search->is_direct &= stream->operators[at].kind == OPERATOR_TO;
    }
    for (uint32_t i = 0; !program_is_table_input(stream, i); i++) {
        const struct program_input *input = &stream->inputs[i];
        search->is_direct &= input->kind == PROGRAM_INPUT_STREAM && input->code.count == 0;
        if (input->kind != PROGRAM_INPUT_STREAM || search->is_visited[input->stream]) continue;
        search->is_visited[input->stream] = true;
        search_before(search, input->stream, search->program->streams[input->stream].operators_count);
    }
}

bool program_alarms_before(const struct program *program, uint32_t stream, uint32_t at, bool *is_source)
{
    struct search search = {.program = program, .is_source = is_source, .is_direct = true};
    search_before(&search, stream, at);
    return search.is_direct;
}
