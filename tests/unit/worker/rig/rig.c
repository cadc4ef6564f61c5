/* Implements the host test fixture. See rig.h. */
#include "tests/unit/worker/rig/rig.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "common/base/limits.h"
#include "common/catalog/session_list.h"
#include "common/base/macros.h"
#include "tests/unit/loop_until.h"
#include "tests/unit/test.h"

const char *rig_client = "native";

static void record_sessions(struct rig *rig, const struct run_report *report)
{
    (void)session_list_add(&rig->sessions, report->sessions, LIMIT_SESSION_RECORDS_MAX);
    if (report->state == RUN_RUNNING)
        session_list_set_running(&rig->sessions, report->sessions,
                                 report->has_retired_sessions ? SESSION_LIST_RETIRE : SESSION_LIST_REMOVE);
}
static void on_state(void *self, const struct run_report *report, bool needs_confirm)
{
    struct rig *rig = self;
    INVARIANT(rig->is_loop_running); /* The host must never report from inside a host_* call. */
    rig->reports++;
    rig->state = report->state;
    rig->epoch = report->epoch;
    rig->sessions_lost = report->sessions_lost;
    (void)snprintf(rig->error, sizeof rig->error, "%s", report->error == NULL ? "" : report->error);
    if (report->state_lost != NULL) (void)snprintf(rig->state_lost, sizeof rig->state_lost, "%s", report->state_lost);
    if (report->sessions != NULL && strcmp(report->pipeline_id, "p1") == 0) record_sessions(rig, report);
    bool is_first_state = report->has_feed && rig->origin.epoch == 0;
    if (rig->grants_claims && (is_first_state || report->claim == RUN_CLAIM_READY)) {
        struct run_origin origin = {.epoch = report->epoch, .generation = report->epoch, .is_local = true};
        if (strcmp(report->pipeline_id, "p1") == 0) rig->origin = origin;
        host_set_origin(rig->host, report->pipeline_id, report->epoch, &origin);
    }
    if (!needs_confirm) return;
    rig->confirm_requests++;
    if (rig->confirms) host_confirm(rig->host, report->pipeline_id, report->epoch);
}
void rig_open(struct rig *rig, enum host_link link)
{
    *rig = (struct rig){.metrics = metrics_new(), .state = RUN_STOPPED};
    INVARIANT(uv_loop_init(&rig->loop) == 0);
    struct host_options options = {
        .worker_id = "w-1", .link = link, .metrics = rig->metrics, .events = {.self = rig, .on_state = on_state}};
    INVARIANT(host_open(&rig->host, &rig->loop, &options) == 0);
}
void rig_open_owner(struct rig *rig)
{
    rig_open(rig, HOST_LINK_UP);
    rig->confirms = rig->grants_claims = true;
}
void rig_run_loop(struct rig *rig, uv_run_mode mode)
{
    rig->is_loop_running = true;
    (void)uv_run(&rig->loop, mode);
    rig->is_loop_running = false;
}
struct rig_wait {
    struct rig *rig;
    bool (*is_done)(struct rig *rig, void *arg);
    void *arg;
};
static bool check_condition(void *arg)
{
    struct rig_wait *wait = arg;
    wait->rig->is_loop_running = false;
    bool result = wait->is_done(wait->rig, wait->arg);
    wait->rig->is_loop_running = true;
    return result;
}
static bool rig_until_within(struct rig *rig, bool (*is_done)(struct rig *rig, void *arg), void *arg,
                             uint64_t timeout_ms)
{
    bool is_in_time = loop_until(&rig->loop, check_condition, &(struct rig_wait){rig, is_done, arg}, timeout_ms);
    rig->is_loop_running = false;
    return is_in_time;
}
bool rig_until(struct rig *rig, bool (*is_done)(struct rig *rig, void *arg), void *arg)
{
    bool is_in_time = rig_until_within(rig, is_done, arg, TEST_TIMEOUT_MS);
    if (!is_in_time)
        fprintf(stderr,
                "timed out after %u ms; last report: %s, epoch %" PRIu64
                ", error \"%s\"; %u reports, %u confirmation requests\n",
                TEST_TIMEOUT_MS, run_state_name(rig->state), rig->epoch, rig->error, rig->reports,
                rig->confirm_requests);
    return is_in_time;
}
static bool is_in_state(struct rig *rig, void *arg)
{
    return rig->state == *(enum run_state *)arg;
}
bool rig_until_state(struct rig *rig, enum run_state state)
{
    return rig_until(rig, is_in_state, &state);
}
static bool has_error(struct rig *rig, void *arg)
{
    return strstr(rig->error, arg) != NULL;
}
bool rig_until_error(struct rig *rig, const char *text)
{
    return rig_until(rig, has_error, (char *)text);
}
static bool is_never(struct rig *rig, void *arg)
{
    (void)rig;
    (void)arg;
    return false;
}
void rig_run_ms(struct rig *rig, uint64_t ms)
{
    (void)rig_until_within(rig, is_never, NULL, ms);
}
static void on_closed(void *arg)
{
    ((struct rig *)arg)->is_closed = true;
}
static bool is_closed(struct rig *rig, void *arg)
{
    (void)arg;
    return rig->is_closed;
}
void rig_close(struct rig *rig)
{
    host_close(rig->host, on_closed, rig);
    INVARIANT(rig_until(rig, is_closed, NULL));
    rig_run_loop(rig, UV_RUN_DEFAULT);
    INVARIANT(uv_loop_close(&rig->loop) == 0);
    metrics_free(rig->metrics);
    text_builder_free(&rig->outputs);
    rig->host = NULL;
    free(rig->sessions);
}
static unsigned connector_port(const struct broker *broker)
{
    if (broker == NULL) return 1;
    return broker->emulator_port != 0 ? broker->emulator_port : broker->port;
}
int rig_start(struct rig *rig, const struct rig_start *start)
{
    char port[8], sink_port[8];
    struct named_text params[15] = {{"host", "127.0.0.1"}, {"port", port}, {"client", rig_client}};
    uint32_t count = 3;
    (void)snprintf(port, sizeof port, "%u", connector_port(start->broker));
    if (broker_uses_websocket) params[count++] = (struct named_text){"websocket", "/mqtt"};
    if (start->username != NULL) params[count++] = (struct named_text){"username", start->username};
    if (start->password != NULL) params[count++] = (struct named_text){"password", start->password};
    if (start->version != NULL) params[count++] = (struct named_text){"version", start->version};
    if (start->response_timeout_ms != NULL)
        params[count++] = (struct named_text){"response_timeout_ms", start->response_timeout_ms};
    if (start->keepalive != NULL) params[count++] = (struct named_text){"keepalive", start->keepalive};
    if (start->window != NULL) params[count++] = (struct named_text){"window", start->window};
    if (start->inflight != NULL) params[count++] = (struct named_text){"inflight", start->inflight};
    if (start->ca_file != NULL) {
        params[count++] = (struct named_text){"tls", "true"};
        params[count++] = (struct named_text){"ca_file", start->ca_file};
    }
    (void)snprintf(sink_port, sizeof sink_port, "%u", connector_port(start->sink));
    struct named_text sink_params[8] = {{"host", "127.0.0.1"}, {"port", sink_port}, {"client", rig_client}};
    uint32_t sink_count = 3;
    if (broker_uses_websocket) sink_params[sink_count++] = (struct named_text){"websocket", "/mqtt"};
    if (start->version != NULL) sink_params[sink_count++] = (struct named_text){"version", start->version};
    if (start->response_timeout_ms != NULL)
        sink_params[sink_count++] = (struct named_text){"response_timeout_ms", start->response_timeout_ms};
    if (start->sink_ca_file != NULL) {
        sink_params[sink_count++] = (struct named_text){"tls", "true"};
        sink_params[sink_count++] = (struct named_text){"ca_file", start->sink_ca_file};
    }
    struct connector_def connectors[] = {
        {.name = "mq", .type = "mqtt", .params = params, .params_count = count},
        {.name = "sink", .type = "mqtt", .params = sink_params, .params_count = sink_count}};
    struct run_assignment spec = {
        .pipeline_id = start->id == NULL ? "p1" : start->id,
        .group = "grp",
        .name = "px",
        .epoch = start->epoch,
        .replica = start->replica,
        .replicas = start->replicas,
        .partition_key = start->partition_key,
        .declines_feed = true, /* Stateless programs test the direct path, whatever their sinks are. */
        .is_paused = start->is_paused,
        .must_reach_brokers = start->must_reach,
        .source = start->source,
        .connectors = connectors,
        .connectors_count = start->sink == NULL ? 1 : 2,
        .cluster_id = start->cluster_id,
        .has_run = start->has_run,
        .sessions = start->id == NULL ? rig->sessions : NULL,
        .origin = start->id == NULL ? rig->origin : (struct run_origin){0},
        .dead_letter = {start->dead_letter_topic == NULL ? NULL : "mq", start->dead_letter_topic}};
    host_set_sessions(rig->host, &spec);
    return host_start(rig->host, &spec);
}

/* ---- Event injection ---- */
static void on_injected(void *arg, const struct host_injection *injection)
{
    struct rig *rig = arg;
    rig->is_injected = true;
    rig->accepted = injection->accepted;
    rig->failed = injection->failed;
    text_builder_clear(&rig->outputs);
    for (size_t i = 0; i < injection->outputs_count; i++)
        text_append_format(&rig->outputs, "%.*s %.*s\n", TEXT_ARGS(injection->outputs[i].type),
                           TEXT_ARGS(injection->outputs[i].fields));
}
static bool is_injected(struct rig *rig, void *arg)
{
    (void)arg;
    return rig->is_injected;
}
bool rig_inject(struct rig *rig, const char *id, const char *type, const char *fields)
{
    struct host_event event = {.type = text_of(type), .fields = text_of(fields)};
    rig->is_injected = false;
    return host_inject(rig->host, id, (struct host_request){0}, &event, 1, on_injected, rig) == 0 &&
           rig_until(rig, is_injected, NULL);
}

/* ---- Metrics and counters ---- */
double rig_metric(struct rig *rig, const char *series)
{
    struct text_builder text = {0};
    double value = -1;
    host_collect_metrics(rig->host);
    metrics_render(rig->metrics, &text);
    const char *at = strstr(text_builder_cstr(&text), series);
    if (at != NULL) value = strtod(at + strlen(series), NULL);
    text_builder_free(&text);
    return value;
}
uint64_t counts_sum(const struct host_counts *c)
{
    return c->events_matched + c->events_filtered + c->events_dead_lettered + c->events_failed + c->events_in_flight;
}
struct counts_wait {
    uint64_t processed;
    struct host_counts counts;
};
static bool are_counted(struct rig *rig, void *arg)
{
    struct counts_wait *wait = arg;
    struct host_view view;
    if (!host_get(rig->host, "p1", &view)) return false;
    wait->counts = view.counts;
    return view.counts.events_in_flight == 0 && view.counts.events_in >= wait->processed;
}
struct host_counts rig_counts(struct rig *rig, uint64_t processed)
{
    struct counts_wait wait = {.processed = processed};
    (void)rig_until(rig, are_counted, &wait);
    return wait.counts;
}
