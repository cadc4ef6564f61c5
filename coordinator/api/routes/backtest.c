/* The handler for backtests. It passes a pipeline's history to a sandbox that runs the programs
 * (coordinator/backtest.h), and streams the progress and the report as server-sent events. The next part of the history
 * is requested only after the sandbox has taken the previous one. */
#include <inttypes.h>

#include "common/base/clock.h"
#include "common/model/state_budget.h"
#include "common/history/stream.h"
#include "coordinator/api/handler.h"
#include "coordinator/api/routes/events.h"
#include "coordinator/api/routes/trial.h"
#include "coordinator/api/worker_calls/input_history.h"

#define RUN_S_MAX 3600u /* Ends a backtest whose program is too slow for the period. */
#define SLOT_WAIT_MS 2000u /* The disconnect of a canceled backtest can arrive after the next request. */
#define PROGRESS_INTERVAL_MS 250u
#define OTHER_MEMORY_BYTES (2 * BACKTEST_WAITING_BYTES) /* For the comparison, the compiler and all buffers. */

struct position { /* The end of a part of the history. */
    uint64_t time_ms, inputs;
};

struct backtest_request {
    struct request *req;
    struct backend_backtest backtest;
    struct input_history *history; /* Not NULL while the request has the slot. */
    struct backend_job job;
    struct net_timer *timer; /* Not NULL once the stream and the sandbox have started. */
    uint64_t since_ms, until_ms; /* The covered period. */
    struct position fetched, taken; /* From the workers, and by the sandbox. */
    bool has_read_all;
    const char *problem; /* Why the sandbox was canceled, or NULL. */
};

static void free_slot(struct backtest_request *b)
{
    if (b->history == NULL) return;
    input_history_close(b->history);
    b->history = NULL;
    b->req->api->jobs.is_backtesting = false;
    b->req->backend->wake(b->req->backend->self);
}

static void backtest_free(void *state)
{
    struct backtest_request *b = state;
    b->req->api->streams_count -= b->req->is_stream;
    net_timer_stop(&b->timer);
    free_slot(b);
}

/* On a busy machine, the killed sandbox can take seconds to end because of its low priority. */
static void cancel(struct backtest_request *b, const char *problem)
{
    if (b->problem == NULL) b->problem = request_copy(b->req, problem);
    b->req->backend->sandbox_cancel(&b->job);
    free_slot(b);
}

static void on_gone(struct request *req)
{
    struct backtest_request *b = req->state;
    if (b->timer == NULL)
        request_free(req);
    else
        cancel(b, "The client has disconnected");
}

static void on_timer(void *arg)
{
    struct backtest_request *b = arg;
    struct request *req = b->req;
    if (req->http == NULL) return;
    if (req->api->is_stopping || req->must_end_stream) {
        cancel(b, "The coordinator is shutting down or has reloaded its keys. Try again");
    } else if (http_stream_unsent_bytes(req->http) == 0) {
        OWNED(text_builder) event = {0};
        int64_t done_ms = clock_later(0, (int64_t)(b->taken.time_ms - b->since_ms));
        int64_t percent = clock_earlier(99, 100 * done_ms / clock_later(1, (int64_t)(b->until_ms - b->since_ms)));
        text_append_format(&event, "event: progress\ndata: {\"inputs\":%" PRIu64 ",\"percent\":%" PRId64 "}\n\n",
                           b->taken.inputs, percent);
        request_send_chunk(req, text_builder_view(&event));
    }
}

/* ---- The sandbox ---- */
static void run_in_sandbox(void *arg, struct bytes_buffer *result)
{
    const struct backtest_request *b = arg;
    OWNED(text_builder) event = {0};
    b->req->backend->backtest(b->req->backend->self, &b->backtest, &event);
    bytes_buffer_append(result, event.data, event.length);
}

static void on_written(void *arg)
{
    struct backtest_request *b = arg;
    b->taken = b->fetched;
    if (!b->has_read_all) input_history_next(b->history);
}

static void on_done(void *arg, struct bytes result)
{
    const struct backtest_request *b = arg;
    OWNED(text_builder) event = {0};
    text_append(&event, text_slice((const char *)result.data, result.length));
    if (result.length == 0) {
        text_append_cstr(&event, "event: error\ndata: {\"error\":");
        const char *cause = b->job.has_crashed
                                ? JOB_CRASHED
                                : "The backtest exceeded its limit of time or memory. Try a shorter period";
        json_append_text(&event, text_of(b->problem != NULL ? b->problem : cause));
        text_append_cstr(&event, "}\n\n");
    }
    if (b->req->http != NULL) request_send_chunk(b->req, text_builder_view(&event));
    api_stream_end(b->req);
}

/* Returns false if the request has ended. */
static bool start_sandbox(struct backtest_request *b)
{
    struct request *req = b->req;
    if (!api_stream_begin(req)) return false;
    /* The allocator of each engine caches up to a quarter of its state. */
    b->job = (struct backend_job){.run = run_in_sandbox,
                                  .on_written = on_written,
                                  .done = on_done,
                                  .arg = b,
                                  .cpu_s = RUN_S_MAX,
                                  .timeout_ms = RUN_S_MAX * 1000,
                                  .memory_bytes = 3 * b->backtest.state_budget_bytes + OTHER_MEMORY_BYTES,
                                  .priority = FORKED_CHILD_BACKGROUND};
    if (req->backend->sandbox(req->backend->self, &b->job) != 0) {
        b->problem = "The coordinator cannot start a process. Check its limits on memory, processes and open files";
        on_done(b, (struct bytes){0});
        return false;
    }
    b->timer = net_timer_start(req->backend->loop, 0, PROGRESS_INTERVAL_MS, on_timer, b);
    return true;
}

/* ---- The history ---- */
static void note_progress(struct backtest_request *b, struct bytes records)
{
    for (struct history_record record; history_record_read(&records, &record) == 0;) {
        if (record.kind == HISTORY_BEGIN) {
            b->since_ms = record.time_ms;
            b->until_ms = record.number;
        }
        b->fetched.time_ms = record.time_ms;
        b->fetched.inputs += record.kind == HISTORY_MESSAGE || record.kind == HISTORY_EVENT;
    }
}

static void on_records(void *self, struct bytes records, bool is_last)
{
    struct backtest_request *b = self;
    if (b->timer == NULL && !start_sandbox(b)) return;
    b->has_read_all = is_last;
    note_progress(b, records);
    b->req->backend->sandbox_write(&b->job, records);
}

static void on_error(void *self, unsigned status, const char *code, const char *message)
{
    struct backtest_request *b = self;
    if (b->timer == NULL)
        request_fail(b->req, status, code, "%s", message);
    else
        cancel(b, message);
}

static bool poll_slot(struct request *req, bool is_late)
{
    struct backtest_request *b = req->state;
    if (!req->api->jobs.is_backtesting) {
        req->api->jobs.is_backtesting = true;
        b->history = input_history_open(req, b->backtest.since_ms, clock_wall_ms(), false,
                                        &(struct input_history_events){b, on_records, on_error});
        return true;
    }
    if (is_late) request_fail(req, 503, "overloaded", "The coordinator is busy with another backtest. Try again later");
    return is_late;
}

/* Reads either the program to compare, or the alarm to plot. */
static bool read_subject(struct request *req, const struct spec_pipeline *deployed, struct backend_backtest *out)
{
    if (json_get(req->body, "alarm") == NULL)
        return api_body_fields(req, "source files since") && api_read_programs(req, deployed, &out->programs);
    if (!api_body_fields(req, "alarm key since") || !api_body_text(req, "alarm", &out->alarm) ||
        !api_body_text(req, "key", &out->key))
        return false;
    if (out->alarm.length == 0) {
        request_fail(req, 400, "invalid_request", "alarm must be the name of a stream with an alarm");
        return false;
    }
    out->alarm = arena_text(&req->arena, out->alarm);
    out->key = arena_text(&req->arena, out->key);
    api_copy_deployed(req, deployed, &out->programs);
    return true;
}

void api_pipeline_backtest(struct request *req)
{
    OWNED(text_builder) name = {0};
    struct backtest_request *b = request_state(req, sizeof *b);
    struct text since;
    const struct group *group = api_group(req);
    if (group == NULL) return;
    const struct spec_pipeline *deployed = spec_pipeline_find(group->spec, text_of(req->args[1]));
    if (deployed == NULL) {
        request_fail(req, 404, "pipeline_not_found", "There is no pipeline '%s/%s'", req->args[0], req->args[1]);
        return;
    }
    if (!read_subject(req, deployed, &b->backtest) || !api_body_text(req, "since", &since)) return;
    if (!history_parse_time(since, clock_wall_ms(), &b->backtest.since_ms)) {
        request_fail(req, 400, "invalid_request", "since " HISTORY_TIME_SYNTAX);
        return;
    }
    /* One engine runs the inputs of all shards. */
    uint64_t budget_bytes = state_budget_parse(deployed->state_budget) * spec_pipeline_instances(deployed);
    b->backtest.state_budget_bytes = budget_bytes < LIMIT_STATE_BYTES_MAX ? budget_bytes : LIMIT_STATE_BYTES_MAX;
    text_append_format(&name, "%s/%s", req->args[0], req->args[1]);
    b->backtest.pipeline = request_copy(req, text_builder_cstr(&name));
    b->req = req;
    req->free_state = backtest_free;
    req->on_gone = on_gone;
    if (req->http == NULL) { /* The client left while the request was throttled. */
        request_free(req);
        return;
    }
    request_wait(req, clock_monotonic_ms() + SLOT_WAIT_MS, poll_slot);
}
