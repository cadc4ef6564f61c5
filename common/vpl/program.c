/* Runs the compiler passes and implements queries on a compiled program. */
#include "common/vpl/program.h"

#include <ctype.h>

#include "common/base/mem.h"
#include "common/vpl/check.h"
#include "common/vpl/emit.h"
#include "common/vpl/expand.h"
#include "common/vpl/feedback.h"
#include "common/vpl/lexer.h"
#include "common/vpl/parser.h"
#include "common/vpl/program_time.h"

#define FRONT_BLOCK_BYTES (64u << 10)

/* Returns the full position of the .to for `sink`. The compiled sink stores only the line and column. */
static struct position sink_position(const struct stream_decl *stream, const struct program_sink *sink)
{
    uint32_t i = 0;
    while (stream->ops.items[i].name.at.line != sink->line || stream->ops.items[i].name.at.column != sink->column) i++;
    return stream->ops.items[i].name.at;
}

static void warn_of_feedback(struct front *front, const struct ast *ast, const struct program *program)
{
    struct feedback found[LIMIT_VPL_DIAGNOSTICS_MAX];
    uint32_t count = feedback_find(&program, 1, 1, found, ARRAY_COUNT(found));
    for (uint32_t i = 0; i < count; i++) {
        struct position at = sink_position(ast->streams.items[found[i].stream - program->streams], found[i].sink);
        struct text name = found[i].stream->name, receiver = found[i].receiver->name;
        if (found[i].receiver == found[i].stream)
            report(front, W040, at, NULL, "feedback loop: `%.*s` receives its own output", TEXT_ARGS(name));
        else
            report(front, W040, at, NULL, "feedback loop: `%.*s` receives its own output through `%.*s`",
                   TEXT_ARGS(name), TEXT_ARGS(receiver));
    }
}

static void warn_of_mismatches(struct front *front, const struct ast *ast, const struct program *program)
{
    struct feedback_mismatch found[LIMIT_VPL_DIAGNOSTICS_MAX];
    uint32_t count = feedback_find_mismatches(&program, 1, 1, found, ARRAY_COUNT(found));
    for (uint32_t i = 0; i < count; i++) {
        OWNED(text_builder) message = {0}, hint = {0};
        struct position at = ast->streams.items[found[i].link.receiver - program->streams]->step.source.at;
        feedback_describe_mismatch(&found[i], "", "", &message, &hint);
        report(front, W042, at, front_format(front, "%s", text_builder_cstr(&hint)), "%s", text_builder_cstr(&message));
    }
}

/* With event time, only events move the watermark unless a source sets `idle:`. */
static void warn_of_silence(struct front *front, const struct ast *ast, const struct program *program)
{
    bool has_time = false;
    for (uint32_t s = 0; s < ast->streams.count; s++) {
        if (ast->streams.items[s]->from.idle_ms > 0) return;
        has_time |= ast->streams.items[s]->time != NULL;
    }
    for (uint32_t s = 0; has_time && s < program->streams_count; s++) {
        const struct program_operator *op = program->streams[s].operators,
                                      *end = op + program->streams[s].operators_count;
        while (op < end && !program_measures_silence(op)) op++;
        if (op == end) continue;
        report(front, W035, ast->streams.items[s]->name.at, "add `idle: 30s` to `.from`",
               "%s cannot time out while no events arrive, because with `time:` only events advance the watermark",
               op->kind == OPERATOR_DEBOUNCE ? "`debounce`"
               : op->kind == OPERATOR_WINDOW ? "the session window"
                                             : "the absence pattern");
    }
}

static bool measures_time(const struct program_operator *op)
{
    for (uint32_t i = 0; op->kind == OPERATOR_MATCH && i < op->match->steps_count; i++)
        if (op->match->steps[i].within_ms > 0) return true;
    if (op->kind == OPERATOR_WINDOW && (program_window_has_bounds(op->window) || op->window->is_time_weighted))
        return true;
    return op->kind == OPERATOR_JOIN || op->kind == OPERATOR_THROTTLE || program_measures_silence(op);
}

/* Returns a stream at or downstream of the feeds that measures time, or NULL. `seen` is indexed by stream. */
static const struct program_stream *find_timed(const struct program *program, const struct program_feed *feeds,
                                               uint32_t count, bool *seen)
{
    for (uint32_t f = 0; f < count; f++) {
        const struct program_stream *stream = &program->streams[feeds[f].stream];
        if (seen[feeds[f].stream] || program_is_table_input(stream, feeds[f].input)) continue;
        seen[feeds[f].stream] = true;
        for (uint32_t i = 0; i < stream->operators_count; i++)
            if (measures_time(&stream->operators[i])) return stream;
        stream = find_timed(program, stream->consumers, stream->consumers_count, seen);
        if (stream != NULL) return stream;
    }
    return NULL;
}

/* A source feeds its own stream, and the streams that read its event type by name. */
static void warn_of_replay(struct front *front, const struct ast *ast, const struct program *program)
{
    for (uint32_t s = 0; s < ast->streams.count; s++) {
        const struct stream_decl *source = ast->streams.items[s];
        if (source->from.start_ms == 0 || source->time != NULL) continue;
        bool *seen = mem_zalloc_array(program->streams_count, sizeof *seen);
        for (uint32_t other = 0; other < ast->streams.count; other++)
            seen[other] = other != s && ast->streams.items[other]->source == SOURCE_FROM;
        const struct program_type *type = &program->types[program->streams[s].inputs[0].type];
        const struct program_stream *timed = find_timed(program, type->feeds, type->feeds_count, seen);
        free(seen);
        if (timed != NULL)
            report(front, W035, source->name.at,
                   "name the field that holds the event time, as in `.from(..., time: ts)`",
                   "`start` replays stored records without `time:`, so stream `%.*s` treats them all as happening now",
                   TEXT_ARGS(timed->name));
    }
}

static struct program *compile(struct front *front)
{
    if (front->source.length > LIMIT_VPL_SOURCE_BYTES_MAX) {
        report(front, E019, (struct position){.line = 1, .column = 1}, NULL,
               "program is larger than the limit of %u KiB", LIMIT_VPL_SOURCE_BYTES_MAX >> 10);
        return NULL;
    }
    if (!expand_source(front)) return NULL;
    struct ast *ast = parser_run(front, lexer_run(front));
    check_run(front, ast);
    if (front->errors > 0) return NULL;
    struct program *program = emit_run(front, ast);
    program_pair_windows(program);
    warn_of_feedback(front, ast, program);
    warn_of_mismatches(front, ast, program);
    warn_of_silence(front, ast, program);
    warn_of_replay(front, ast, program);
    return program;
}

int vpl_compile(struct program **out, struct text source, const struct vpl_options *options, struct diag_list *why)
{
    static const struct vpl_options defaults = {.mode = VPL_CHECK};
    struct front front = {.arena = {.block_bytes = FRONT_BLOCK_BYTES},
                          .source = source.data == NULL ? TEXT("") : source,
                          .options = options == NULL ? &defaults : options};
    struct program *program = compile(&front);
    report_finish(&front, source, why);
    arena_free(&front.arena);
    if (program == NULL) return ERR_INVALID;
    *out = program;
    return 0;
}

void program_free(struct program *program)
{
    if (program == NULL) return;
    struct arena arena = program->arena; /* Copy the arena first, because `program` itself is allocated in it. */
    arena_free(&arena);
}

bool program_stream_is_stateful(const struct program_stream *stream)
{
    for (uint32_t i = 0; i < stream->operators_count; i++) {
        switch (stream->operators[i].kind) {
        case OPERATOR_WHERE:
        case OPERATOR_SELECT:
        case OPERATOR_EMIT:
        case OPERATOR_PROCESS:
        case OPERATOR_UNNEST:
        case OPERATOR_TO:
        case OPERATOR_PRINT:
        case OPERATOR_LOG:
        case OPERATOR_TAP:
        case OPERATOR_PARTITION_BY: break;
        case OPERATOR_LOOKUP:
            if (stream->operators[i].lookup->input != PROGRAM_NONE) return true;
            break;
        default: return true;
        }
    }
    return false;
}

void program_append_type_fix(struct text_builder *out, struct text stream, struct text type)
{
    bool is_name = type.length > 0 && !isdigit((unsigned char)type.data[0]);
    for (size_t i = 0; i < type.length; i++) is_name &= isalnum((unsigned char)type.data[i]) || type.data[i] == '_';
    text_append_format(out, "in `%.*s`, ", TEXT_ARGS(stream));
    if (is_name) text_append_format(out, "write `%.*s.from(...)`, or ", TEXT_ARGS(type));
    text_append_cstr(out, "set `type: null` in `.from` to accept every type");
}

const char *opcode_name(enum opcode opcode)
{
    static const char *const names[OP_COUNT] = {
#define X(name, text, operand, pops, pushes) text,
#include "common/vpl/opcodes.def"
#undef X
    };
    return names[opcode];
}

const struct zone *program_zone_find(const struct program *program, struct text name)
{
    for (uint32_t i = 0; i < program->zones_count; i++)
        if (text_equal(program->zones[i]->name, name)) return program->zones[i];
    return NULL;
}

const struct program_stream *program_stream_find(const struct program *program, struct text name)
{
    for (uint32_t i = 0; i < program->streams_count; i++)
        if (text_equal(program->streams[i].name, name)) return &program->streams[i];
    return NULL;
}

static bool get_connector_param(const void *self, const char *name, struct text *value)
{
    const struct program_connector *connector = self;
    const struct program_param *param = connector->params;
    for (uint32_t left = connector->params_count; left > 0; left--, param++) {
        *value = param->value;
        if (text_is(param->name, name)) return true;
    }
    return false;
}

struct text program_connector_param(const struct program_connector *connector, struct text name)
{
    for (uint32_t i = 0; i < connector->params_count; i++)
        if (text_equal(connector->params[i].name, name)) return connector->params[i].value;
    return TEXT("");
}

bool program_connector_has(const struct program_connector *connector, enum connector_capability capability)
{
    struct connector_param_source params = {connector, get_connector_param};
    return connector_has_capability(connector->kind, &params, capability);
}

/* True if a .to uses a connector with `capability`, or has a `qos` of at least `delivery`. */
static bool has_sink(const struct program *program, enum connector_capability capability, uint8_t delivery)
{
    for (uint32_t s = 0; s < program->streams_count; s++)
        for (uint32_t i = 0; i < program->streams[s].operators_count; i++) {
            const struct program_operator *op = &program->streams[s].operators[i];
            if (op->kind != OPERATOR_TO) continue;
            const struct program_connector *connector = &program->connectors[op->sink.connector];
            if (op->sink.delivery >= delivery || program_connector_has(connector, capability)) return true;
        }
    return false;
}

bool program_has_sink_with(const struct program *program, enum connector_capability capability)
{
    return has_sink(program, capability, UINT8_MAX);
}

bool program_numbers_outputs(const struct program *program)
{
    return has_sink(program, CONNECTOR_NEEDS_IDS, 2);
}

/* ---- Subscriptions ---- */
static struct program_subscription subscription_of(const struct program_from *from, const struct topic_syntax *topics)
{
    return (struct program_subscription){.connector = from->connector,
                                         .topics = topics,
                                         .filter = from->topic,
                                         .share = from->share,
                                         .query = from->query.length > 0 ? from : NULL,
                                         .delivery = from->delivery,
                                         .start_ms = from->start_ms,
                                         .is_table_only = from->is_table_only};
}

/* True if `wide` makes `narrow` redundant. Shared subscriptions need identical filters, because the broker distributes
 * messages separately for each filter. */
static bool covers(const struct program_subscription *wide, const struct program_subscription *narrow)
{
    if (wide->connector != narrow->connector || !text_equal(wide->share, narrow->share)) return false;
    return text_equal(wide->filter, narrow->filter) ||
           (wide->share.length == 0 && wide->topics->covers(wide->filter, narrow->filter));
}

bool program_subscription_covers(const struct program_subscription *subscription, const struct program_from *from)
{
    struct program_subscription own = subscription_of(from, subscription->topics);
    return covers(subscription, &own);
}

static void merge_subscription(struct program_subscription *wide, const struct program_subscription *covered)
{
    if (wide->delivery < covered->delivery) wide->delivery = covered->delivery;
    if (wide->start_ms == 0 || (covered->start_ms != 0 && covered->start_ms < wide->start_ms))
        wide->start_ms = covered->start_ms;
    wide->is_table_only &= covered->is_table_only;
}

/* Adds a subscription, or raises the QoS of an identical one. Returns the new count. */
static uint32_t add_subscription(struct program_subscription *all, uint32_t count, struct program_subscription added)
{
    uint32_t at = 0;
    while (at < count && !(covers(&all[at], &added) && text_equal(all[at].filter, added.filter))) at++;
    if (at == count) all[at] = added;
    merge_subscription(&all[at], &added);
    return count + (at == count);
}

static bool remove_if_covered(struct program_subscription *all, uint32_t count, uint32_t index)
{
    for (uint32_t i = 0; i < count; i++) {
        if (i == index || !covers(&all[i], &all[index])) continue;
        merge_subscription(&all[i], &all[index]);
        memmove(&all[index], &all[index + 1], (count - index - 1) * sizeof *all);
        return true;
    }
    return false;
}

static uint32_t add_sources(const struct program *program, struct program_subscription *all, uint32_t count,
                            bool are_queries)
{
    for (uint32_t s = 0; s < program->streams_count; s++)
        for (uint32_t i = 0; i < program->streams[s].inputs_count; i++) {
            const struct program_input *input = &program->streams[s].inputs[i];
            if (input->kind == PROGRAM_INPUT_FROM && (input->from.query.length > 0) == are_queries)
                count = add_subscription(
                    all, count, subscription_of(&input->from, program->connectors[input->from.connector].topics));
        }
    return count;
}

struct program_subscription *program_subscriptions(const struct program *program, uint32_t *count)
{
    uint32_t inputs = 0;
    for (uint32_t s = 0; s < program->streams_count; s++) inputs += program->streams[s].inputs_count;
    struct program_subscription *all = mem_zalloc_array(inputs + 1, sizeof *all);
    uint32_t found = add_sources(program, all, 0, false);
    for (uint32_t i = 0; i < found;)
        if (remove_if_covered(all, found, i))
            found--;
        else
            i++;
    *count = add_sources(program, all, found, true);
    return all;
}

const char *const program_time_units[PROGRAM_TIME_UNITS] = {
    [PROGRAM_TIME_MS] = "ms", [PROGRAM_TIME_S] = "s", [PROGRAM_TIME_US] = "us", [PROGRAM_TIME_NS] = "ns"};

enum program_time_unit program_find_time_unit(struct text name)
{
    enum program_time_unit unit = 0;
    while (unit < PROGRAM_TIME_UNITS && !text_is(name, program_time_units[unit])) unit++;
    return unit;
}
