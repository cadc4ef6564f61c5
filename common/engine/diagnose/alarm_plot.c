/* Collects one series per term of an alarm. A series that grows too long keeps only the extremes and the last point of
 * each interval, so that spikes survive. */
#include "common/engine/diagnose/alarm_plot.h"

#include "common/base/mem.h"
#include "common/engine/operators/alarm.h"
#include "common/engine/value/sort.h"

#define POINTS_MAX 2000u /* For each series in the result. */
#define STATES_MAX 12u /* Distinct strings of a series. The last state stands for all further ones. */
#define STATE_BYTES_MAX 40u
#define TRANSITIONS_MAX 500u
/* A silence lasts more than SILENCE_MS_MIN, and more than SILENCE_FACTOR times the median of the SPANS_MAX longest
 * spans between tests. The median of all spans would be too short for a device that reports in bursts. */
#define SPANS_MAX 64u
#define SILENCE_FACTOR 5
#define SILENCE_MS_MIN 30000

struct span {
    int64_t from_ms, length_ms;
};

struct point {
    int64_t time_ms;
    double value; /* A number, or the index of a state. */
};

struct trend {
    struct point points[2 * POINTS_MAX];
    uint32_t count;
    uint64_t added;
    int64_t interval_ms; /* 0 until points have been dropped. */
    bool has_states;
};

struct series { /* A term can have values of several types. The more frequent kind is plotted. */
    struct trend numbers, states;
    char *names[STATES_MAX];
    uint32_t names_count;
    uint64_t others; /* Timestamps, arrays and maps. */
    bool is_duration;
};

struct alarm_plot {
    struct pipeline *p;
    struct stage *stage;
    struct bytes_buffer key_memory, listed_memory;
    struct key key;
    /* Indexed like the terms. An alarm without a condition has the silence of the key and its limit instead. */
    struct series *series;
    uint64_t events;
    int64_t event_ms; /* The time of the latest event, or of the latest test of a condition. */
    struct span spans[SPANS_MAX + 1]; /* Longest first. The last entry is scratch space. */
    uint32_t spans_count;
    struct text_builder transitions[TRANSITIONS_MAX]; /* A ring of JSON objects. */
    uint64_t transitions_count;
};
enum { SERIES_SILENCE, SERIES_LIMIT, SERIES_WITHOUT_TERMS };

/* ---- Downsampling ---- */
static bool is_point_before(const void *a, const void *b)
{
    return ((const struct point *)a)->time_ms < ((const struct point *)b)->time_ms;
}

/* Appends the points of one interval that are worth keeping. A state counts as an extreme when it first appears. */
static void keep_extremes(struct trend *trend, uint32_t from, uint32_t to)
{
    uint32_t low = from, high = from, seen = 0;
    for (uint32_t i = from; i < to; i++) {
        if (trend->points[i].value < trend->points[low].value) low = i;
        if (trend->points[i].value > trend->points[high].value) high = i;
    }
    for (uint32_t i = from; i < to; i++) {
        uint32_t state = trend->has_states ? 1u << (uint32_t)trend->points[i].value : 0;
        if (i == low || i == high || i == to - 1 || (state & ~seen) != 0)
            trend->points[trend->count++] = trend->points[i];
        seen |= state;
    }
}

static void downsample(struct trend *trend)
{
    struct point *scratch = mem_alloc(sizeof trend->points);
    sort_stable(trend->points, scratch, trend->count, sizeof *scratch, is_point_before);
    free(scratch);
    for (bool is_first = true; trend->count > POINTS_MAX; is_first = false) {
        uint32_t count = trend->count;
        if (!is_first || trend->interval_ms == 0) trend->interval_ms = clock_later(1, 2 * trend->interval_ms);
        trend->count = 0;
        for (uint32_t from = 0, to = 0; from < count; from = to) {
            int64_t interval = trend->points[from].time_ms / trend->interval_ms;
            while (to < count && trend->points[to].time_ms / trend->interval_ms == interval) to++;
            keep_extremes(trend, from, to);
        }
    }
}

/* A run of equal values keeps only its ends. */
static void add_point(struct trend *trend, int64_t time_ms, double value)
{
    const struct point *end = trend->points + trend->count;
    if (trend->count >= 2 && end[-1].value == value && end[-2].value == value && end[-1].time_ms <= time_ms)
        trend->count--;
    trend->points[trend->count++] = (struct point){time_ms, value};
    trend->added++;
    if (trend->count == ARRAY_COUNT(trend->points)) downsample(trend);
}

/* ---- Recording ---- */
static uint32_t state_of(struct series *series, struct text name)
{
    name = text_prefix(name, STATE_BYTES_MAX);
    for (uint32_t i = 0; i < series->names_count; i++)
        if (text_is(name, series->names[i])) return i;
    if (series->names_count == STATES_MAX) return STATES_MAX - 1;
    if (series->names_count == STATES_MAX - 1) name = TEXT("(other)");
    series->names[series->names_count] = mem_strndup(name.data, name.length);
    return series->names_count++;
}

static void add_value(struct series *series, int64_t time_ms, struct value v)
{
    v = operand_number(v);
    series->is_duration |= v.kind == VALUE_DURATION;
    series->states.has_states = true;
    if (v.kind == VALUE_BOOL) {
        uint32_t off = state_of(series, TEXT("false")), on = state_of(series, TEXT("true"));
        add_point(&series->states, time_ms, v.boolean ? on : off);
    } else if (v.kind == VALUE_STRING) {
        add_point(&series->states, time_ms, state_of(series, value_text(v)));
    } else if (v.kind == VALUE_DURATION || value_is_number(v)) {
        add_point(&series->numbers, time_ms, v.kind == VALUE_DURATION ? (double)v.integer / 1000 : value_as_double(v));
    } else {
        series->others += !value_is_null(v);
    }
}

static void add_silence(struct alarm_plot *plot, int64_t time_ms)
{
    if (plot->events == 0 || time_ms < plot->event_ms) return;
    add_value(&plot->series[SERIES_SILENCE], time_ms, value_duration(time_ms - plot->event_ms));
}

/* The points cannot reveal a silence, because a run of equal values has no points between its ends either. */
static void add_span(struct alarm_plot *plot, int64_t time_ms)
{
    if (plot->events == 0 || time_ms <= plot->event_ms) return;
    struct span span = {plot->event_ms, time_ms - plot->event_ms};
    uint32_t at = plot->spans_count;
    for (; at > 0 && plot->spans[at - 1].length_ms < span.length_ms; at--) plot->spans[at] = plot->spans[at - 1];
    plot->spans[at] = span;
    plot->spans_count += plot->spans_count < SPANS_MAX;
}

/* Uses a budget of its own, so that the alarm's results do not change. `event` is NULL for the stored event. */
static const struct vm_held *read_terms(const struct alarm_plot *plot, struct cell *cell, const struct event *event)
{
    struct work *work = &plot->p->vm.work;
    struct vm_held *values = ((struct alarm_context *)plot->stage->context)->terms;
    bool was_interrupted = work->is_interrupted;
    uint64_t steps_left = work->steps_left;
    work_grant(work, LIMIT_EVALUATION_STEPS_MAX);
    if (event == NULL)
        (void)alarm_terms_read(plot->p, plot->stage, cell);
    else
        alarm_terms_evaluate(plot->p, plot->stage, NULL, event, values);
    work_grant(work, steps_left);
    work->is_interrupted = was_interrupted;
    return values;
}

/* `text` is JSON, or else a string without its quotes. */
static struct key parse_key(struct work *work, struct bytes_buffer *memory, struct text text)
{
    struct scan_value parsed;
    bool is_json = scan_document(text, &parsed) == SCAN_OK;
    return key_of(work, memory, is_json ? value_of_scan(work, &parsed) : value_string(text));
}

/* JSON has no timestamps or durations, so a key is compared in the form in which it is listed. */
static bool is_plotted(struct alarm_plot *plot, struct key key)
{
    if (!key_is_set(key) || key_equal(key, plot->key)) return true;
    if (key.data[0] == VALUE_STRING || key.data[0] == VALUE_INT) return false;
    OWNED(work) work = {.stream = WORK_NO_STREAM, .steps_left = UINT64_MAX};
    OWNED(text_builder) json = {0};
    (void)value_append_json(&json, key_value(&work, key),
                            (struct value_text_limits){.depth = VALUE_DEPTH_MAX, .length = SIZE_MAX});
    return key_equal(parse_key(&work, &plot->listed_memory, text_builder_view(&json)), plot->key);
}

void alarm_plot_add_test(struct alarm_plot *plot, struct key key, struct cell *cell, const struct event *event)
{
    const struct program_alarm *alarm = plot->stage->op->alarm;
    int64_t time_ms = plot->stage->now_ms;
    if (!is_plotted(plot, key)) return;
    if (alarm->form != PROGRAM_ALARM_CONDITION) {
        add_silence(plot, time_ms);
        add_value(&plot->series[SERIES_SILENCE], time_ms, value_duration(0));
        plot->event_ms = time_ms;
    } else {
        const struct vm_held *values = read_terms(plot, cell, alarm->is_retested ? NULL : event);
        for (uint32_t i = 0; i < alarm->terms_count; i++)
            if (alarm_term_is_shown(&alarm->terms[i], values[i].value))
                add_value(&plot->series[i], time_ms, values[i].value);
        add_span(plot, time_ms);
        plot->event_ms = clock_later(plot->event_ms, time_ms);
    }
    plot->events += event != NULL;
}

void alarm_plot_add_transition(struct alarm_plot *plot, struct cell *cell, const char *transition, int64_t time_ms)
{
    if (!is_plotted(plot, cell_key(&plot->stage->store, cell))) return;
    struct json_writer w = json_writer_of(&plot->transitions[plot->transitions_count++ % TRANSITIONS_MAX]);
    text_builder_clear(w.out);
    json_begin_object(&w);
    json_field_time(&w, "time", (uint64_t)clock_later(time_ms, 0));
    json_field_cstr(&w, "transition", transition);
    json_put_key(&w, "values");
    alarm_terms_write(plot->stage->op->alarm, UINT32_MAX, read_terms(plot, cell, NULL), &w);
    json_end_object(&w);
}

/* ---- The result ---- */
static void write_series(struct series *series, const struct program_alarm_term *term, struct json_writer *w)
{
    bool has_states = series->states.added > series->numbers.added;
    struct trend *trend = has_states ? &series->states : &series->numbers;
    uint64_t omitted = series->numbers.added + series->states.added + series->others - trend->added;
    if (term->is_constant && trend->count == 0) return;
    downsample(trend);
    json_begin_object(w);
    json_field_text(w, "name", term->text);
    json_field_u64(w, "axis", term->axis);
    json_field_bool(w, "constant", term->is_constant);
    json_field_cstr(w, "unit", series->is_duration ? "s" : NULL);
    json_field_u64(w, "interval_ms", (uint64_t)trend->interval_ms);
    json_field_u64(w, "omitted", omitted);
    json_field_array(w, "states");
    for (uint32_t i = 0; has_states && i < series->names_count; i++) json_put_cstr(w, series->names[i]);
    json_end_array(w);
    json_field_array(w, "points");
    for (const struct point *point = trend->points; point < trend->points + trend->count; point++) {
        json_begin_array(w);
        json_put_u64(w, (uint64_t)clock_later(point->time_ms, 0));
        json_put_f64(w, point->value);
        json_end_array(w);
    }
    json_end_array(w);
    json_end_object(w);
}

static void write_silence(struct alarm_plot *plot, struct json_writer *w)
{
    const struct program_alarm *alarm = plot->stage->op->alarm;
    int64_t now_ms = plot->p->scheduler.clock_ms;
    add_silence(plot, now_ms);
    add_value(&plot->series[SERIES_LIMIT], now_ms,
              value_duration(alarm->form == PROGRAM_ALARM_ABSENCE ? alarm->raise_ms : alarm->clear_ms));
    write_series(&plot->series[SERIES_SILENCE], &(struct program_alarm_term){.text = TEXT("Time since the last event")},
                 w);
    write_series(&plot->series[SERIES_LIMIT],
                 &(struct program_alarm_term){.text = alarm->conditions[0].name, .is_constant = true}, w);
}

static void write_silent_spans(const struct alarm_plot *plot, struct json_writer *w)
{
    int64_t usual_ms = plot->spans[plot->spans_count / 2].length_ms;
    json_field_array(w, "silences");
    for (const struct span *span = plot->spans; span < plot->spans + plot->spans_count; span++) {
        if (span->length_ms <= SILENCE_MS_MIN || span->length_ms / SILENCE_FACTOR <= usual_ms) break;
        json_begin_array(w);
        json_put_u64(w, (uint64_t)span->from_ms);
        json_put_u64(w, (uint64_t)(span->from_ms + span->length_ms));
        json_end_array(w);
    }
    json_end_array(w);
}

void alarm_plot_write(struct alarm_plot *plot, struct json_writer *w)
{
    const struct program_alarm *alarm = plot->stage->op->alarm;
    uint64_t omitted = plot->transitions_count > TRANSITIONS_MAX ? plot->transitions_count - TRANSITIONS_MAX : 0;
    json_field_u64(w, "events", plot->events);
    json_field_array(w, "series");
    for (uint32_t i = 0; i < alarm->terms_count; i++) write_series(&plot->series[i], &alarm->terms[i], w);
    if (alarm->form != PROGRAM_ALARM_CONDITION) write_silence(plot, w);
    json_end_array(w);
    write_silent_spans(plot, w);
    json_field_array(w, "transitions");
    for (uint64_t i = omitted; i < plot->transitions_count; i++)
        json_put_raw(w, text_builder_view(&plot->transitions[i % TRANSITIONS_MAX]));
    json_end_array(w);
    json_field_u64(w, "transitions_omitted", omitted);
}

/* ---- Creating ---- */
struct alarm_plot *alarm_plot_create(struct pipeline *p, struct text stream, struct text key)
{
    OWNED(work) work = {.stream = WORK_NO_STREAM, .steps_left = UINT64_MAX};
    uint32_t at = 0;
    while (at < p->alarms.count && !text_equal(p->alarms.stages[at]->op->type, stream)) at++;
    if (at == p->alarms.count) return NULL;
    struct alarm_plot *plot = mem_zalloc(sizeof *plot);
    plot->p = p;
    plot->stage = p->alarms.stages[at];
    plot->series = mem_zalloc_array(plot->stage->op->alarm->terms_count + SERIES_WITHOUT_TERMS, sizeof *plot->series);
    plot->key = parse_key(&work, &plot->key_memory, key);
    ((struct alarm_context *)plot->stage->context)->plot = plot;
    return plot;
}
