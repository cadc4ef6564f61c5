/* Replays a history through one or two programs, and writes the report. */
#include "coordinator/backtest.h"

#include <inttypes.h>
#include <unistd.h>

#include "common/base/clock.h"
#include "common/base/mem.h"
#include "common/base/rng.h"
#include "common/engine/diagnose/alarm_plot.h"
#include "common/engine/diagnose/comparison.h"
#include "common/history/replay.h"
#include "coordinator/api/compile/compile.h"

#define READ_BYTES (64u << 10)
#define STEP_MS 60000u /* The longest time by which one program runs ahead of the other. */
#define ADVANCE_RECORDS 64u
#define GAPS_SHOWN 20u

struct run { /* The run of one program. */
    struct backtest *backtest;
    enum comparison_side side;
    struct program *program;
    struct pipeline *pipeline;
    struct history_replay replay;
};

struct backtest {
    const struct backend_backtest *request;
    struct run runs[COMPARISON_SIDES];
    struct comparison *comparison; /* NULL if the request is for a plot. Only the old program runs then. */
    struct alarm_plot *plot;
    bool has_all_inputs; /* The history starts with the pipeline's first input. */
    struct history_parser parser;
    uint64_t records, inputs, gaps_count;
    struct json_writer gaps;
    struct arena arena;
    struct text_builder error;
};

/* ---- Running ---- */
static void on_output(void *self, const struct pipeline_output *output)
{
    const struct run *run = self;
    if (run->backtest->comparison == NULL) return;
    comparison_add_output(run->backtest->comparison, run->side, run->backtest->records, output);
}

static void on_alarm(void *self, const struct alarm_change *alarm)
{
    const struct run *run = self;
    comparison_add_alarm(run->backtest->comparison, run->side, run->backtest->records, alarm);
}

static bool start_run(struct backtest *b, const struct control *control, enum comparison_side side)
{
    OWNED(diag_list) why = {0};
    const struct backend_programs *programs = &b->request->programs;
    struct run *run = &b->runs[side];
    struct vpl_options vpl = compile_options(control, &b->arena);
    struct pipeline_options options = {.on_output = on_output,
                                       .self = run,
                                       .has_virtual_clock = true,
                                       .omits_replies = true,
                                       .state_budget_bytes = b->request->state_budget_bytes,
                                       .seed = rng_seed_from_system()};
    bool is_old = side == COMPARISON_OLD;
    *run = (struct run){.backtest = b, .side = side};
    vpl.has_masks = true;
    vpl.was_accepted = is_old;
    vpl.bundle = is_old ? programs->previous_files : programs->files;
    if (vpl_compile(&run->program, is_old ? programs->previous : programs->source, &vpl, &why) == 0 &&
        pipeline_create(&run->pipeline, run->program, &options, &why) == 0) {
        if (b->comparison != NULL) alarms_observe(run->pipeline, on_alarm, run);
        history_replay_init(&run->replay, run->pipeline, run->program, NULL, NULL);
        return true;
    }
    const struct diag *first = why.items;
    while (first->severity != DIAG_ERROR && first < why.items + why.count - 1) first++;
    text_append_format(&b->error, "The %s rule has an error in line %u: %s", is_old ? "deployed" : "new", first->line,
                       first->message);
    return false;
}

static bool start_plot(struct backtest *b)
{
    b->plot = alarm_plot_create(b->runs[COMPARISON_OLD].pipeline, b->request->alarm, b->request->key);
    if (b->plot == NULL) text_append_format(&b->error, "The rule has no alarm '%.*s'", TEXT_ARGS(b->request->alarm));
    return b->plot != NULL;
}

static void add_gap(struct backtest *b, const struct history_record *gap)
{
    OWNED(text_builder) text = {0};
    if (b->gaps_count++ >= GAPS_SHOWN) return;
    history_describe_gap(&text, gap);
    json_begin_object(&b->gaps);
    json_field_time(&b->gaps, "from", gap->time_ms);
    json_field_time(&b->gaps, "to", gap->number);
    json_field_bool(&b->gaps, "downtime", gap->detail == HISTORY_GAP_DOWNTIME);
    json_field_text(&b->gaps, "text", text_builder_view(&text));
    json_end_object(&b->gaps);
}

static int64_t clock_of(const struct run *run)
{
    int64_t watermark_ms = pipeline_time_progress(run->pipeline).watermark_ms;
    return watermark_ms == 0 ? (int64_t)run->replay.now_ms : watermark_ms;
}

static bool apply(struct backtest *b, const struct history_record *record)
{
    if (b->comparison != NULL && b->records++ % ADVANCE_RECORDS == 0)
        comparison_advance(b->comparison, clock_earlier(clock_of(&b->runs[0]), clock_of(&b->runs[1])));
    for (struct run *run = b->runs; run < b->runs + COMPARISON_SIDES && run->pipeline != NULL; run++) {
        if (history_replay_apply(&run->replay, record) != 0) {
            text_append_cstr(&b->error, "The lookup tables in the history cannot be read. Try a later start");
            return false;
        }
        /* Without this, the program that allows more lateness would lack the last results. */
        if (record->kind == HISTORY_END && b->comparison != NULL) pipeline_drain_reorder_buffer(run->pipeline);
    }
    return true;
}

static bool on_record(void *self, const struct history_record *record)
{
    struct backtest *b = self;
    const uint64_t *now_ms = &b->runs[0].replay.now_ms;
    bool is_input = record->kind == HISTORY_MESSAGE || record->kind == HISTORY_EVENT;
    b->inputs += is_input;
    if (record->kind == HISTORY_BEGIN) b->has_all_inputs = record->detail != 0;
    if (record->kind == HISTORY_GAP) add_gap(b, record);
    /* Otherwise all results of timers during a long silence would wait for their counterparts at once. */
    while ((is_input || record->kind == HISTORY_END) && *now_ms + STEP_MS < record->time_ms)
        (void)apply(b, &(struct history_record){.kind = HISTORY_CLOCK, .time_ms = *now_ms + STEP_MS});
    return apply(b, record);
}

/* Signals are blocked in a sandbox, so no read is interrupted. */
static bool read_history(struct backtest *b)
{
    uint8_t *piece = arena_alloc(&b->arena, READ_BYTES);
    for (ssize_t length; !b->parser.is_complete && (length = read(STDIN_FILENO, piece, READ_BYTES)) > 0;)
        if (history_parser_feed(&b->parser, bytes_of(piece, (size_t)length)) != 0) break;
    if (b->error.length == 0 && !b->parser.is_complete)
        text_append_format(&b->error, "The history is incomplete: %s", text_builder_cstr(&b->parser.error));
    return b->error.length == 0;
}

/* ---- The report ---- */
static PRINTF_LIKE(2, 3) void put_note(struct json_writer *w, const char *format, ...)
{
    OWNED(text_builder) note = {0};
    va_list args;
    va_start(args, format);
    text_append_format_list(&note, format, args);
    va_end(args);
    json_put_text(w, text_builder_view(&note));
}

/* Lists the sources of the new program that the deployed one does not read. */
static void put_missing_sources(const struct backtest *b, struct json_writer *w)
{
    const struct program *new = b->runs[COMPARISON_NEW].program;
    uint32_t count;
    struct program_subscription *read = program_subscriptions(new, &count);
    json_field_array(w, "missing_sources");
    for (const struct program_subscription *s = read; s < read + count; s++) {
        if (history_has_source(b->runs[COMPARISON_OLD].program, new, s)) continue;
        json_begin_object(w);
        json_field_text(w, "connector", new->connectors[s->connector].name);
        json_field_text(w, "reads", s->query == NULL ? s->filter : s->query->query);
        json_end_object(w);
    }
    json_end_array(w);
    free(read);
}

static void put_counter_note(struct json_writer *w, const char *what, uint64_t old, uint64_t new)
{
    if (old + new > 0) put_note(w, "%s: %" PRIu64 " in the old rule, %" PRIu64 " in the new rule.", what, old, new);
}

static uint64_t outputs_dropped(const struct pipeline_counters *c)
{
    return c->outputs_dropped_format + c->outputs_dropped_topic + c->outputs_dropped_size +
           c->outputs_dropped_incomplete;
}

static void put_history_notes(const struct backtest *b, enum comparison_side side, struct json_writer *w)
{
    if (b->gaps_count > GAPS_SHOWN) put_note(w, "The history has %" PRIu64 " more gaps.", b->gaps_count - GAPS_SHOWN);
    struct text table = history_replay_missing_table(&b->runs[side].replay);
    if (table.length > 0) put_note(w, "The history has no rows for the lookup table %.*s.", TEXT_ARGS(table));
}

static void put_plot_notes(const struct backtest *b, struct json_writer *w)
{
    struct pipeline *run = b->runs[COMPARISON_OLD].pipeline;
    uint64_t errors = pipeline_counters(run)->errors_eval, rejected = pipeline_measure(run);
    json_field_array(w, "notes");
    if (!b->has_all_inputs)
        put_note(w, "The replay starts without the earlier state. Its first windows are incomplete, and an alarm that "
                    "was already active is raised again or is missing.");
    put_history_notes(b, COMPARISON_OLD, w);
    if (errors > 0) put_note(w, "Evaluations that exceeded a limit: %" PRIu64 ".", errors);
    if (rejected > 0) put_note(w, "Events that exceeded the state budget: %" PRIu64 ".", rejected);
    json_end_array(w);
}

static void put_notes(const struct backtest *b, struct json_writer *w)
{
    struct pipeline *old_run = b->runs[COMPARISON_OLD].pipeline, *new_run = b->runs[COMPARISON_NEW].pipeline;
    const struct pipeline_counters *old = pipeline_counters(old_run), *new = pipeline_counters(new_run);
    json_field_array(w, "notes");
    put_note(w, "Both rules start with empty state, so early results can differ from those that were published.");
    if (b->parser.since_ms > b->request->since_ms) put_note(w, "The history starts later than the requested period.");
    put_history_notes(b, COMPARISON_NEW, w);
    if (!comparison_is_exact(b->comparison))
        put_note(w, "One rule emits its results much later, so some pairs may count as only old and only new.");
    put_counter_note(w, "Rejected inputs", old->events_rejected, new->events_rejected);
    put_counter_note(w, "Late inputs", old->events_late, new->events_late);
    put_counter_note(w, "Outputs with an invalid topic, format or size", outputs_dropped(old), outputs_dropped(new));
    put_counter_note(w, "Evaluations that exceeded a limit", old->errors_eval, new->errors_eval);
    put_counter_note(w, "Events that exceeded the state budget", pipeline_measure(old_run), pipeline_measure(new_run));
    json_end_array(w);
}

static void put_report(const struct backtest *b, struct json_writer *w)
{
    json_field_cstr(w, "pipeline", b->request->pipeline);
    json_field_time(w, "from", b->parser.since_ms);
    json_field_time(w, "to", b->parser.until_ms);
    json_field_u64(w, "inputs", b->inputs);
    json_field_array(w, "gaps");
    text_append(w->out, text_builder_view(b->gaps.out));
    json_end_array(w);
    if (b->plot != NULL) {
        alarm_plot_write(b->plot, w);
        put_plot_notes(b, w);
        return;
    }
    comparison_finish(b->comparison);
    comparison_write(b->comparison, w);
    put_missing_sources(b, w);
    put_notes(b, w);
}

void backtest_run(const struct control *control, const struct backend_backtest *request, struct text_builder *out)
{
    OWNED(text_builder) gaps = {0};
    struct json_writer w = json_writer_of(out);
    struct backtest b = {
        .request = request, .parser = {.on_record = on_record, .self = &b}, .gaps = json_writer_of(&gaps)};
    if (request->alarm.length == 0)
        b.comparison = comparison_create((struct comparison_options){.waiting_bytes_max = BACKTEST_WAITING_BYTES});
    bool is_started = b.comparison == NULL
                          ? start_run(&b, control, COMPARISON_OLD) && start_plot(&b)
                          : start_run(&b, control, COMPARISON_NEW) && start_run(&b, control, COMPARISON_OLD);
    bool is_done = is_started && read_history(&b);
    text_append_format(out, "event: %s\ndata: ", is_done ? "report" : "error");
    json_begin_object(&w);
    if (is_done)
        put_report(&b, &w);
    else
        json_field_text(&w, "error", text_builder_view(&b.error));
    json_end_object(&w);
    text_append_cstr(out, "\n\n");
}
