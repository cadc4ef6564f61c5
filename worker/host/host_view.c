/* Status views for heartbeats and the API, and the pipeline and operator metrics. */

#include "common/base/limits.h"
#include "common/base/mem.h"
#include "common/vpl/program/program.h"
#include "common/engine/operators/rule_metrics.h"
#include "worker/host/host_internal.h"

static const char *const error_reasons[] = {"eval", "publish", "state"};

/* ---- Status views ---- */
static uint64_t stat_read(const _Atomic uint64_t *value)
{
    return atomic_load_explicit(value, memory_order_relaxed);
}
static void channel_add_to(const struct channel *channel, struct host_connection_view *out)
{
    uint64_t last_ms = stat_read(&channel->shared.last_message_wall_ms);
    out->is_source |= channel->has_inputs;
    out->is_connected &= channel->status.is_connected;
    if (out->last_error == NULL) out->last_error = channel->status.last_error;
    if (last_ms > out->last_message_wall_ms) out->last_message_wall_ms = last_ms;
    out->messages_received += stat_read(&channel->shared.stats.messages_received);
    out->inflight_messages += stat_read(&channel->shared.stats.inflight_messages);
    out->reconnects += stat_read(&channel->shared.reconnects);
    out->session_takeovers += stat_read(&channel->shared.takeovers);
    out->sessions_lost += stat_read(&channel->shared.sessions_lost);
    out->window_exceeded += stat_read(&channel->shared.stats.window_exceeded);
}
/* A connector is shown once, even if its filters need several connections. */
static bool channel_is_shown(const struct runner *runner, uint32_t index)
{
    for (uint32_t i = 0; i < index; i++)
        if (strcmp(runner->channels[i]->name, runner->channels[index]->name) == 0) return false;
    return !runner->channels[index]->is_retired;
}
static struct host_connection_view channel_view(const struct runner *runner, uint32_t index)
{
    const struct channel *first = runner->channels[index];
    struct host_connection_view view = {
        .connector_name = first->name, .connector_type = first->class->type, .is_connected = true};
    for (uint32_t i = index; i < runner->channels_count; i++)
        if (!runner->channels[i]->is_retired && strcmp(runner->channels[i]->name, first->name) == 0)
            channel_add_to(runner->channels[i], &view);
    return view;
}
static void add_client_ids(const struct pipeline_slot *slot, struct host_view *out)
{
    if (slot == NULL || slot->runner == NULL) return;
    const struct runner *runner = slot->runner;
    const char **ids = slot->host->client_ids = mem_realloc_array(
        (void *)slot->host->client_ids, out->client_ids_count + runner->channels_count + 1, sizeof *ids);
    for (uint32_t i = 0; i < runner->channels_count; i++)
        if (channel_client_id(runner->channels[i]) != NULL)
            ids[out->client_ids_count++] = channel_client_id(runner->channels[i]);
    out->client_ids = ids;
}
static enum run_state shown_state(const struct pipeline_slot *slot)
{
    return slot_is_sink_down(slot) ? RUN_RUNNING : slot->state;
}
static void slot_view(struct pipeline_slot *slot, struct host_view *out)
{
    struct host *host = slot->host;
    struct runner *runner = slot->runner;
    *out = (struct host_view){.pipeline_id = slot->pipeline_id,
                              .group = slot->group,
                              .name = slot->name,
                              .is_carrier = slot->members != NULL,
                              .replica = slot->replica,
                              .epoch = slot->epoch,
                              .state = slot->state,
                              .error = slot->error,
                              .source = text_slice(slot->source, slot->source_bytes),
                              .started_wall_ms = slot->started_wall_ms};
    if (runner == NULL) return;
    if (runner->channels_count + runner->program->connectors_count > host->views_capacity) {
        host->views_capacity = runner->channels_count + runner->program->connectors_count;
        host->views = mem_realloc_array(host->views, host->views_capacity, sizeof *host->views);
    }
    for (uint32_t i = 0; i < runner->channels_count; i++)
        if (channel_is_shown(runner, i)) host->views[out->connections_count++] = channel_view(runner, i);
    /* Connectors with equal settings share a channel, which has the name of the first. */
    for (uint32_t i = 0; i < runner->program->connectors_count; i++) {
        struct host_connection_view shared = channel_view(runner, runner->channel_of_connector[i]);
        if (text_is(runner->program->connectors[i].name, shared.connector_name)) continue;
        shared.connector_name = runner->program->connectors[i].name.data;
        host->views[out->connections_count++] = shared;
    }
    add_client_ids(slot_carrier(slot), out);
    add_client_ids(slot, out);
    out->pipeline = runner->pipeline;
    out->streams_count = runner->program->streams_count;
    out->sessions_lost = runner_sessions_lost(runner);
    out->connections = host->views;
    out->backlogs = runner->status.backlogs.items;
    out->backlogs_count = runner->status.backlogs.count;
    runner_counts(runner, &out->counts);
}
/* A stopped or stopping slot is hidden, because it exists only to record its epoch. */
static bool slot_is_shown(const struct pipeline_slot *slot)
{
    return !slot_is_stopped(slot);
}
void host_each(struct host *host, void (*fn)(void *arg, const struct host_view *view), void *arg)
{
    MAP_EACH (at, &host->slots) {
        struct host_view view;
        if (!slot_is_shown(at->value)) continue;
        slot_view(at->value, &view);
        fn(arg, &view);
    }
}
bool host_get(struct host *host, const char *pipeline_id, struct host_view *out)
{
    struct pipeline_slot *slot = host_slot(host, pipeline_id);
    if (slot == NULL || !slot_is_shown(slot)) return false;
    slot_view(slot, out);
    return true;
}
uint32_t host_running_count(const struct host *host)
{
    uint32_t count = 0;
    MAP_EACH (at, &host->slots) {
        const struct pipeline_slot *slot = at->value;
        if (!slot_is_stopped(slot) && shown_state(slot) == RUN_RUNNING) count++;
    }
    return count;
}
void host_counts_add(struct host_counts *sum, const struct host_counts *counts)
{
    uint64_t to[SHARED_WORDS], from[SHARED_WORDS], last = sum->last_event_wall_ms;
    memcpy(to, sum, sizeof to);
    memcpy(from, counts, sizeof from);
    for (size_t i = 0; i < SHARED_WORDS; i++) to[i] += from[i];
    memcpy(sum, to, sizeof to);
    sum->last_event_wall_ms = counts->last_event_wall_ms > last ? counts->last_event_wall_ms : last;
}
struct host_counts host_totals(struct host *host)
{
    struct host_counts sum = host->ended, counts;
    MAP_EACH (at, &host->slots) {
        struct pipeline_slot *slot = at->value;
        if (slot->runner == NULL) continue;
        runner_counts(slot->runner, &counts);
        host_counts_add(&sum, &counts);
    }
    return sum;
}

/* ---- Pipeline metrics ---- */
/* Builds the labels of a pipeline's series. The first base_bytes of `labels` are common to all series. */
struct series {
    struct metrics *metrics;
    struct text_builder labels;
    size_t base_bytes;
    /* metric_retain or metric_release, so that the same code registers and removes the series. */
    void (*visit)(struct metric *metric);
};
static struct metric *visit_metric(const struct series *s, struct metric *metric)
{
    s->visit(metric);
    return metric;
}
static const char *labels_with(struct series *s, const char *key, const char *value)
{
    s->labels.length = s->base_bytes;
    s->labels.data[s->base_bytes] = '\0';
    if (key != NULL) metric_labels(&s->labels, key, value);
    return text_builder_cstr(&s->labels);
}
static void add_owner_labels(struct text_builder *labels, const struct runner *runner)
{
    metric_labels(labels, "group", runner->group);
    metric_labels(labels, runner->is_carrier ? "feed_id" : "pipeline",
                  runner->is_carrier ? runner->pipeline_id : runner->name);
}
static void series_init(struct series *s, struct metrics *metrics, const struct runner *runner,
                        void (*visit)(struct metric *metric))
{
    *s = (struct series){.metrics = metrics, .visit = visit};
    add_owner_labels(&s->labels, runner);
    s->base_bytes = s->labels.length;
}
static struct metric *gauge(struct series *s, const char *name, const char *help)
{
    return visit_metric(s, metrics_gauge(s->metrics, name, help, labels_with(s, NULL, NULL)));
}
static struct metric *counter(struct series *s, const char *name, const char *help)
{
    return visit_metric(s, metrics_counter(s->metrics, name, help, labels_with(s, NULL, NULL)));
}
static void pipeline_series(struct series *s, struct slot_metrics *m)
{
    m->up = gauge(s, "perun_pipeline_up", "1 if the pipeline is running");
    m->epoch = gauge(s, "perun_pipeline_epoch", "Epoch of the assignment");
    m->in = counter(s, "perun_pipeline_events_in_total", "Inputs received and injected");
    m->out = counter(s, "perun_pipeline_events_out_total", "Outputs passed to sinks");
    m->expired = counter(s, "perun_pipeline_outputs_expired_total", "Outputs that expired before they were sent");
    m->refused = counter(s, "perun_pipeline_outputs_refused_total", "Outputs that their sinks refused");
    m->tables_incomplete = counter(s, "perun_pipeline_tables_incomplete_total", "Lookup tables that failed to load");
    m->lost = counter(s, "perun_pipeline_lost_total",
                      "Dropped inputs, plus outputs and dead letters that were undeliverable or lost");
    m->filtered = counter(s, "perun_pipeline_events_filtered_total", "Inputs that caused no output");
    m->late = counter(s, "perun_pipeline_events_late_total", "Inputs that were late for at least one operator");
    m->in_flight = gauge(s, "perun_pipeline_events_in_flight", "Inputs received and not processed yet");
    m->unaccounted = gauge(s, "perun_pipeline_events_unaccounted",
                           "Inputs minus matched, filtered, dead-lettered, failed and in flight; must be 0");
    m->gaps =
        counter(s, "perun_pipeline_input_gap_total", "Missing sequence numbers in streams with a sequence option");
    m->restarts = counter(s, "perun_pipeline_input_restarts_total",
                          "Restarts of the sequence numbers in streams with a sequence option");
    m->unnumbered = counter(s, "perun_pipeline_input_unnumbered_total",
                            "Inputs without a valid sequence number in streams with a sequence option");
    m->invalid_times =
        counter(s, "perun_pipeline_invalid_times_total", "Events with a missing, unreadable or implausible time");
    m->clock_steps = counter(s, "perun_pipeline_clock_steps_total", "Jumps of the wall clock by more than 1 s");
    m->listening_pauses = counter(s, "perun_pipeline_listening_pauses_total", "Times that a source stopped listening");
    m->not_listening = gauge(s, "perun_pipeline_sources_not_listening",
                             "Source connections that are pausing silence timers and the watermark");
    m->watermark_forced = counter(s, "perun_pipeline_watermark_forced_total",
                                  "Times that the watermark was moved forward to stay within the state budget");
    m->events_reduced = counter(s, "perun_pipeline_events_reduced_total",
                                "Large stored events that lost the fields that the program does not name");
    m->periods_skipped = counter(s, "perun_pipeline_timer_periods_skipped_total",
                                 "Timer periods that did not fire because too many were due at once");
    m->backpressure =
        gauge(s, "perun_pipeline_backpressure_ratio", "Share of the last 9 s in which inputs had to wait");
    m->lag = gauge(s, "perun_pipeline_lag_records", "Records in log sources that the pipeline has not processed");
    m->output_age = gauge(s, "perun_pipeline_output_age_seconds", "Estimated age of the oldest undelivered output");
    m->last_event = gauge(s, "perun_pipeline_last_event_timestamp_seconds", "Time of the last input");
    for (size_t i = 0; i < ARRAY_COUNT(error_reasons); i++)
        m->errors[i] = visit_metric(s, metrics_counter(s->metrics, "perun_pipeline_errors_total", "Errors by reason",
                                                       labels_with(s, "reason", error_reasons[i])));
    for (size_t i = 0; i < HOST_DEAD_LETTERS; i++)
        m->dead_letters[i] = visit_metric(s, metrics_counter(s->metrics, "perun_pipeline_dead_lettered_total",
                                                             "Inputs that could not be decoded",
                                                             labels_with(s, "reason", pipeline_reject_reasons[i])));
    m->processing = visit_metric(s, metrics_histogram(s->metrics, "perun_pipeline_processing_duration_seconds",
                                                      "Time from receiving an input to passing its outputs to the sink",
                                                      labels_with(s, NULL, NULL), METRIC_BUCKETS_SHORT));
}
static void state_series(struct series *s, struct slot_metrics *m, struct runner *runner)
{
    struct state_series *own = &runner->series;
    if (!runner->has_feed) return;
    m->in_sync = gauge(s, "perun_pipeline_standby_in_sync", "1 if a standby has the complete state of the pipeline");
    m->state_bytes = gauge(s, "perun_pipeline_state_bytes", "Size of the pipeline's operator state in bytes");
    m->state_budget = gauge(s, "perun_pipeline_state_budget_bytes", "State budget of the pipeline in bytes");
    m->state_lost =
        counter(s, "perun_pipeline_state_lost_total", "1 if the pipeline lost state when it started on this worker");
    own->diverged = counter(s, "perun_pipeline_state_diverged_total",
                            "Standbys dropped because of diverging outputs or invalid acknowledgements");
    own->log_bytes =
        counter(s, "perun_pipeline_log_bytes_total", "Bytes replicated to standbys, excluding initial snapshots");
    own->outputs_repeated = counter(s, "perun_pipeline_outputs_repeated_total",
                                    "Outputs resent after a takeover because their delivery was unconfirmed");
    own->ack_seconds =
        visit_metric(s, metrics_histogram(s->metrics, "perun_pipeline_standby_ack_seconds",
                                          "Time from sending records to the standby until it acknowledges them",
                                          labels_with(s, NULL, NULL), METRIC_BUCKETS_SHORT));
}
static void channel_series(struct series *s, const struct runner *runner, uint32_t index, struct channel_metrics *m)
{
    const struct channel *channel = runner->channels[index];
    const struct connection_metrics *names = channel->class->metrics;
    if (names == NULL || !channel_is_shown(runner, index)) return;
    const char *labels = labels_with(s, "connector", channel->name);
    m->connected = visit_metric(s, metrics_gauge(s->metrics, names->connected.name, names->connected.help, labels));
    m->inflight = visit_metric(s, metrics_gauge(s->metrics, names->inflight.name, names->inflight.help, labels));
    m->reconnects =
        visit_metric(s, metrics_counter(s->metrics, names->reconnects.name, names->reconnects.help, labels));
    m->takeovers = visit_metric(s, metrics_counter(s->metrics, names->takeovers.name, names->takeovers.help, labels));
    m->sessions_lost =
        visit_metric(s, metrics_counter(s->metrics, names->sessions_lost.name, names->sessions_lost.help, labels));
    m->window_exceeded =
        visit_metric(s, metrics_counter(s->metrics, names->window_exceeded.name, names->window_exceeded.help, labels));
}
void slot_metrics_create(struct metrics *registry, struct slot_metrics *m, struct runner *runner)
{
    struct series series;
    if (registry == NULL) return;
    series_init(&series, registry, runner, metric_retain);
    pipeline_series(&series, m);
    state_series(&series, m, runner);
    runner->processing_seconds = m->processing;
    m->channels_count = runner->channels_count;
    m->channels = mem_zalloc_array(runner->channels_count + 1, sizeof *m->channels);
    for (uint32_t i = 0; i < runner->channels_count; i++) channel_series(&series, runner, i, &m->channels[i]);
    text_builder_free(&series.labels);
}
void slot_metrics_drop(struct metrics *registry, struct slot_metrics *m, struct runner *runner)
{
    struct series series;
    if (m->up == NULL) return;
    series_init(&series, registry, runner, metric_release);
    pipeline_series(&series, m);
    state_series(&series, m, runner);
    for (uint32_t i = 0; i < m->channels_count; i++) channel_series(&series, runner, i, &m->channels[i]);
    text_builder_free(&series.labels);
    free(m->channels);
    *m = (struct slot_metrics){0};
}
static void export_counts(const struct slot_metrics *m, const struct host_counts *c)
{
    uint64_t errors[] = {c->errors_eval, c->errors_publish, c->errors_state + c->state_rejected};
    metric_set(m->in, (double)c->events_in);
    metric_set(m->out, (double)c->events_out);
    metric_set(m->expired, (double)c->outputs_expired);
    metric_set(m->refused, (double)c->outputs_refused);
    metric_set(m->tables_incomplete, (double)c->tables_incomplete);
    metric_set(m->lost, (double)c->lost);
    metric_set(m->filtered, (double)c->events_filtered);
    metric_set(m->in_flight, (double)c->events_in_flight);
    metric_set(m->unaccounted, (double)host_unaccounted(c));
    metric_set(m->late, (double)c->events_late);
    metric_set(m->gaps, (double)c->input_gaps);
    metric_set(m->restarts, (double)c->input_restarts);
    metric_set(m->unnumbered, (double)c->input_unnumbered);
    metric_set(m->invalid_times, (double)c->invalid_times);
    metric_set(m->clock_steps, (double)c->clock_steps);
    metric_set(m->listening_pauses, (double)c->listening_pauses);
    metric_set(m->not_listening, (double)c->sources_not_listening);
    metric_set(m->watermark_forced, (double)c->watermark_forced);
    metric_set(m->events_reduced, (double)c->events_reduced);
    metric_set(m->periods_skipped, (double)c->timer_periods_skipped);
    metric_set(m->last_event, (double)c->last_event_wall_ms / 1e3);
    for (size_t i = 0; i < ARRAY_COUNT(errors); i++) metric_set(m->errors[i], (double)errors[i]);
    for (size_t i = 0; i < HOST_DEAD_LETTERS; i++) metric_set(m->dead_letters[i], (double)c->dead_letters[i]);
}
static void export_state(const struct pipeline_slot *slot)
{
    const struct slot_metrics *m = &slot->metrics;
    const struct pipeline *pipeline = slot->runner->pipeline;
    uint64_t bytes = pipeline_runtime_bytes(pipeline);
    for (uint32_t i = 0; i < pipeline_operators_count(pipeline); i++) bytes += pipeline_operator(pipeline, i).bytes;
    metric_set(m->state_bytes, (double)bytes);
    metric_set(m->state_budget, (double)pipeline_budget_bytes(pipeline));
    const struct pipeline_slot *carrier = slot_carrier(slot);
    metric_set(m->in_sync, (carrier != NULL ? carrier : slot)->standby != 0 ? 1 : 0);
    metric_set(m->state_lost, slot->state_lost != NULL ? 1 : 0);
}
/* ---- Operator metrics, which are recreated on each scrape and limited in number ---- */
static const struct {
    const char *name, *help;
} operator_series[] = {
    {"perun_operator_events_in_total", "Events received by the operator"},
    {"perun_operator_events_out_total", "Events emitted by the operator"},
    {"perun_operator_partitions", "Partitions for which the operator has state"},
    {"perun_operator_state_bytes", "Size of the operator's state in bytes"},
    {"perun_operator_rejected_total", "Events that the operator rejected at the state budget"},
    {"perun_operator_late_total", "Late events received from the source"},
    {"perun_operator_mistyped_total", "Values that the operator could not use because of their type"},
    {"perun_operator_unknown_total", "Events that were skipped because an alarm condition or a payload was null"},
    {"perun_operator_counter_drops_total", "Counter readings that were below the highest accepted reading"},
    {"perun_operator_expired_total", "Held values other than zero that expired because their key was silent"},
    {"perun_operator_impossible_rises_total", "Counter readings that were spikes or exceeded max_per_hour"},
};
static void export_operator(struct host *host, const struct runner *runner, const struct pipeline_operator *operator)
{
    OWNED(text_builder) labels = {0}, name = {0};
    text_append_format(&name, "%.*s", TEXT_ARGS(operator->stream));
    add_owner_labels(&labels, runner);
    metric_labels(&labels, "stream", text_builder_cstr(&name));
    text_builder_clear(&name);
    text_append_format(&name, "%u %s", operator->position, operator->name);
    metric_labels(&labels, "operator", text_builder_cstr(&name));
    for (size_t i = 0; i < ARRAY_COUNT(operator_series); i++) {
        bool is_gauge = &operator->numbers[i] == & operator->partitions || & operator->numbers[i] == & operator->bytes;
        struct metric *(*make)(struct metrics *, const char *, const char *, const char *) =
            is_gauge ? metrics_gauge : metrics_counter;
        metric_set(make(host->metrics, operator_series[i].name, operator_series[i].help, text_builder_cstr(&labels)),
                   (double)operator->numbers[i]);
    }
}
static void export_operators(struct host *host)
{
    uint32_t count = 0;
    if (host->metrics == NULL) return;
    for (size_t i = 0; i < ARRAY_COUNT(operator_series); i++)
        metrics_remove_named(host->metrics, operator_series[i].name);
    MAP_EACH (at, &host->slots) {
        struct pipeline_slot *slot = at->value;
        for (uint32_t i = 0; slot->runner != NULL && i < pipeline_operators_count(slot->runner->pipeline); i++) {
            if (count++ >= LIMIT_OPERATORS_SHOWN_MAX) continue;
            struct pipeline_operator operator= pipeline_operator(slot->runner->pipeline, i);
            export_operator(host, slot->runner, &operator);
        }
    }
    metric_set(
        metrics_gauge(host->metrics, "perun_worker_operators",
                      "Operators that can filter or buffer events; only the first 1000 have per-operator metrics", ""),
        count);
}

/* ---- Metrics that rules define with .tap, which are also recreated on each scrape ---- */
#define TAP_OVERFLOW_METRIC "perun_tap_overflow_total"
/* Exports at most `series_max` series. Returns the number of series that the runner has. */
static uint32_t export_taps_of(struct host *host, const struct runner *runner, uint32_t series_max)
{
    OWNED(text_builder) labels = {0};
    add_owner_labels(&labels, runner);
    for (uint32_t i = 0; i < runner->program->metrics_count; i++) {
        OWNED(text_builder) named = {0};
        const char *name = runner->program->metrics[i].name;
        map_put_cstr(&host->rule_metric_names, name, host);
        text_append(&named, text_builder_view(&labels));
        metric_labels(&named, "metric", name);
        metric_set(metrics_counter(host->metrics, TAP_OVERFLOW_METRIC, "Events whose labels exceeded a limit of .tap",
                                   text_builder_cstr(&named)),
                   (double)rule_metrics_overflows(runner->pipeline, i));
    }
    return rule_metrics_export(runner->pipeline, host->metrics, text_builder_cstr(&labels), series_max);
}
static void export_taps(struct host *host)
{
    uint32_t capacity = LIMIT_TAP_WORKER_SERIES_MAX, omitted = 0;
    if (host->metrics == NULL) return;
    metrics_remove_named(host->metrics, TAP_OVERFLOW_METRIC);
    MAP_EACH (name, &host->rule_metric_names) {
        metrics_remove_named(host->metrics, name->key);
        (void)map_remove_cstr(&host->rule_metric_names, name->key);
    }
    MAP_EACH (at, &host->slots) {
        const struct pipeline_slot *slot = at->value;
        if (slot->runner == NULL || slot->runner->program->metrics_count == 0) continue;
        uint32_t count = export_taps_of(host, slot->runner, capacity), exported = count < capacity ? count : capacity;
        capacity -= exported;
        omitted += count - exported;
    }
    metric_set(metrics_gauge(host->metrics, "perun_worker_tap_series_omitted",
                             "Series of .tap metrics that exceed the limit of the worker", ""),
               omitted);
}

/* ---- Backlog metrics, whose series exist only as long as their backlog ---- */
static const struct {
    const char *name, *help;
    size_t offset; /* Of a uint64_t in struct backlog. */
    double scale;
    bool is_estimate; /* 0 means that there is no estimate. */
} backlog_series[] = {
    {"perun_pipeline_backlog_records", "Records in the backlog", offsetof(struct backlog, records), 1, false},
    {"perun_pipeline_backlog_bytes", "Size of the backlog in bytes", offsetof(struct backlog, bytes), 1, false},
    {"perun_pipeline_backlog_age_seconds", "Age of the backlog's oldest record", offsetof(struct backlog, age_ms), 1e-3,
     false},
    {"perun_pipeline_backlog_buffer_ratio", "Share of the pipeline's buffer that is in use",
     offsetof(struct backlog, buffer_percent), 1e-2, false},
    {"perun_pipeline_backlog_full_in_seconds", "Estimated time until the buffer is full",
     offsetof(struct backlog, full_in_ms), 1e-3, true},
    {"perun_pipeline_backlog_caught_up_in_seconds", "Estimated time until the backlog is gone",
     offsetof(struct backlog, caught_up_in_ms), 1e-3, true},
};
static void export_backlog(struct host *host, const struct runner *runner, const struct backlog *backlog)
{
    OWNED(text_builder) labels = {0};
    add_owner_labels(&labels, runner);
    metric_labels(&labels, "connector", backlog->connector == NULL ? "" : backlog->connector);
    for (size_t i = 0; i < ARRAY_COUNT(backlog_series); i++) {
        uint64_t value;
        memcpy(&value, (const char *)backlog + backlog_series[i].offset, sizeof value);
        if (value == 0 && backlog_series[i].is_estimate) continue;
        metric_set(
            metrics_gauge(host->metrics, backlog_series[i].name, backlog_series[i].help, text_builder_cstr(&labels)),
            (double)value * backlog_series[i].scale);
    }
}
static void export_backlogs(struct host *host)
{
    if (host->metrics == NULL) return;
    for (size_t i = 0; i < ARRAY_COUNT(backlog_series); i++)
        metrics_remove_named(host->metrics, backlog_series[i].name);
    MAP_EACH (at, &host->slots) {
        const struct runner *runner = ((const struct pipeline_slot *)at->value)->runner;
        for (uint32_t i = 0; runner != NULL && i < runner->status.backlogs.count; i++)
            export_backlog(host, runner, &runner->status.backlogs.items[i]);
    }
}

static uint64_t output_age_ms(const struct runner *runner)
{
    uint64_t age_ms = stat_read(&runner->shared.output_age_ms);
    for (uint32_t i = 0; i < runner->status.backlogs.count; i++) {
        const struct backlog *backlog = &runner->status.backlogs.items[i];
        if (backlog->connector != NULL && backlog->age_ms > age_ms) age_ms = backlog->age_ms;
    }
    return age_ms;
}

void host_collect_metrics(struct host *host)
{
    export_backlogs(host);
    export_operators(host);
    export_taps(host);
    MAP_EACH (at, &host->slots) {
        struct pipeline_slot *slot = at->value;
        const struct slot_metrics *m = &slot->metrics;
        struct host_counts counts;
        if (m->up == NULL) continue;
        metric_set(m->up, shown_state(slot) == RUN_RUNNING ? 1 : 0);
        metric_set(m->epoch, (double)slot->epoch);
        runner_counts(slot->runner, &counts);
        export_counts(m, &counts);
        metric_set(m->backpressure, (double)stat_read(&slot->runner->shared.backpressure_percent) / 100);
        metric_set(m->lag, (double)stat_read(&slot->runner->shared.lag_records));
        metric_set(m->output_age, (double)output_age_ms(slot->runner) / 1e3);
        if (m->in_sync != NULL) export_state(slot);
        for (uint32_t i = 0; i < m->channels_count; i++) {
            if (m->channels[i].connected == NULL) continue;
            struct host_connection_view view = channel_view(slot->runner, i);
            metric_set(m->channels[i].connected, view.is_connected ? 1 : 0);
            metric_set(m->channels[i].inflight, (double)view.inflight_messages);
            metric_set(m->channels[i].reconnects, (double)view.reconnects);
            metric_set(m->channels[i].takeovers, (double)view.session_takeovers);
            metric_set(m->channels[i].sessions_lost, (double)view.sessions_lost);
            metric_set(m->channels[i].window_exceeded, (double)view.window_exceeded);
        }
    }
}
