/* Checks what only the compiled program shows: the routes between its sinks and sources, and the owners of alarms. */
#include "common/catalog/connector_type.h"
#include "common/vpl/check/check_intent.h"
#include "common/vpl/program/feedback.h"
#include "common/vpl/program/program_alarm.h"
#include "common/vpl/program/program_key.h"
#include "common/vpl/program/program_time.h"

/* Returns the .to for `sink`. The compiled sink stores only the line and column. */
static const struct op *sink_op(const struct stream_decl *stream, const struct program_sink *sink)
{
    uint32_t i = 0;
    while (stream->ops.items[i].name.at.line != sink->line || stream->ops.items[i].name.at.column != sink->column) i++;
    return &stream->ops.items[i];
}

/* True if a stream passes every message from its source to a fixed topic of that source. A computed payload can
 * be null for the echo, and is then not published. */
static bool is_endless(const struct feedback *loop, const struct expr *payload)
{
    if (payload != NULL && payload->kind != EXPR_LITERAL && payload->kind != EXPR_MAP) return false;
    const struct program_stream *stream = loop->stream;
    for (const struct program_operator *op = stream->operators; &op->sink != loop->sink; op++)
        if (op->kind != OPERATOR_TO && op->kind != OPERATOR_EMIT && op->kind != OPERATOR_SELECT) return false;
    return stream->inputs_count == 1 && loop->sink->pieces_count == 1;
}

static void warn_of_feedback(struct front *front, const struct ast *ast, const struct program *program)
{
    struct feedback found[LIMIT_VPL_DIAGNOSTICS_MAX];
    uint32_t count = feedback_find(&program, 1, 1, found, ARRAY_COUNT(found));
    for (uint32_t i = 0; i < count; i++) {
        const struct op *to = sink_op(ast->streams.items[found[i].stream - program->streams], found[i].sink);
        struct text name = found[i].stream->name, receiver = found[i].receiver->name;
        if (found[i].receiver == found[i].stream)
            report(front, is_endless(&found[i], to->sink.payload) ? E136 : W040, to->name.at,
                   "publish to a topic that the stream's sources do not subscribe to",
                   "feedback loop: `%.*s` receives its own output", TEXT_ARGS(name));
        else
            report(front, W040, to->name.at, NULL, "feedback loop: `%.*s` receives its own output through `%.*s`",
                   TEXT_ARGS(name), TEXT_ARGS(receiver));
    }
}

static void warn_of_mismatches(struct front *front, const struct ast *ast, const struct program *program)
{
    struct feedback_mismatch found[LIMIT_VPL_DIAGNOSTICS_MAX];
    uint32_t count = feedback_find_mismatches(&program, 1, 1, found, ARRAY_COUNT(found));
    for (uint32_t i = 0; i < count; i++) {
        OWNED(text_builder) message = {0}, hint = {0};
        const struct stream_decl *reader = ast->streams.items[found[i].link.receiver - program->streams];
        feedback_describe_mismatch(&found[i], "", "", &message, &hint);
        /* A wildcard is usually meant for devices, and only happens to match the output. */
        struct text filter = found[i].link.receiver->inputs->from.topic;
        bool is_exact = strpbrk(front_format(front, "%.*s", TEXT_ARGS(filter)), "+#*>") == NULL;
        if (is_exact) text_append_cstr(&hint, "; to read only other messages, set `type: \"event_type\"`");
        report(front, is_exact ? E136 : W042, reader->step.source.at,
               front_format(front, "%s", text_builder_cstr(&hint)), "%s", text_builder_cstr(&message));
        uint32_t end =
            reader->args.count > 1 ? reader->args.items[reader->args.count - 1].value->to : reader->source_to - 1;
        if (is_exact) intent_keep_argument(front, (struct insertion){.offset = end}, "from", "type: \"event_type\"");
    }
}

/* An expected key may never send an event, so the key alone must determine the instance that watches it. */
static bool has_owner(const struct vpl_options *options, const struct program_stream *stream, uint32_t at)
{
    struct program_topic_position positions[PROGRAM_TOPIC_POSITIONS_MAX];
    if (options->replicas > 1 && !program_key_position(stream, at, &positions->position)) return false;
    return options->shards_count <= 1 || program_topic_positions(stream, at, positions) > 0;
}

static void check_expected_keys(struct front *front, const struct ast *ast, const struct program *program)
{
    for (uint32_t s = 0; s < program->streams_count; s++) {
        const struct program_stream *stream = &program->streams[s];
        const struct program_operator *op = program_stream_alarm(stream);
        if (op == NULL || !op->alarm->has_expect ||
            has_owner(front->options, stream, (uint32_t)(op - stream->operators)))
            continue;
        report(front, E101, ast->streams.items[s]->name.at, "move this alarm to a pipeline without shards or replicas",
               "`expect` cannot be divided, because the alarm's key does not determine its shard or replica");
    }
}

/* An alert is identified by the fields of an alarm's output, and resends are computed from the alarm alone. */
static void check_alarm_sinks(struct front *front, const struct program *program)
{
    for (uint32_t s = 0; s < program->streams_count; s++) {
        for (uint32_t at = 0; at < program->streams[s].operators_count; at++) {
            const struct program_operator *op = &program->streams[s].operators[at];
            const struct program_connector *to =
                op->kind == OPERATOR_TO ? &program->connectors[op->sink.connector] : NULL;
            if (to == NULL || !connector_has_capability(to->kind, NULL, CONNECTOR_ALARMS) ||
                program_alarms_before(program, s, at, (bool[LIMIT_VPL_STREAMS_MAX]){0}))
                continue;
            report(front, E032, (struct position){.line = op->span.line, .column = op->span.column},
                   "put `.alarm` directly before `.to`; only `merge` and other `.to` operators may come between them",
                   "connector `%.*s` accepts only the unchanged outputs of an alarm", TEXT_ARGS(to->name));
        }
    }
}

void check_program(struct front *front, const struct ast *ast, struct program *program)
{
    check_expected_keys(front, ast, program);
    check_alarm_sinks(front, program);
    if (front->errors > 0) return;
    program_pair_windows(program);
    check_timing(front, ast, program);
    warn_of_feedback(front, ast, program);
    warn_of_mismatches(front, ast, program);
}
