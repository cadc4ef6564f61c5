/* The REST fallback, used when no coordinator accepts a WebSocket. The worker registers and then posts heartbeats.
 * Heartbeats carry the status reports, and their responses carry the assignments. After a failure, the session tries
 * WebSocket again. */
#include "worker/agent/session_internal.h"

#include "common/base/mem.h"
#include "common/base/version.h"

static void post_register(struct session *s)
{
    struct session_effect *effect = session_emit(s, SESSION_EFFECT_REGISTER);
    effect->url = session_copy(s, s->rest.url);
    effect->frame = session_links_identify(s);
    s->rest.state = REST_REGISTERING;
}

/* Registers over REST. Each attempt uses the next coordinator in the list. */
void session_rest_begin(struct session *s)
{
    uint32_t at = s->rounds_failed == 0 ? 0 : (s->rounds_failed - 1) % s->urls_count;
    mem_replace(&s->rest.url, s->urls[at]);
    post_register(s);
}

void session_rest_end(struct session *s)
{
    s->rest.state = REST_OFF;
    s->rest.is_waiting = s->rest.is_dirty = false;
}

/* Schedules the next WebSocket attempt, with exponential backoff. */
void session_rest_schedule_dial(struct session *s)
{
    s->dial_at_ms = s->now_ms + s->rest.retry_ms;
    s->rest.retry_ms = s->rest.retry_ms * 2 < REST_RETRY_LAST_MS ? s->rest.retry_ms * 2 : REST_RETRY_LAST_MS;
}

static void on_rest_failed(struct session *s, const char *cause)
{
    bool was_on = s->rest.state == REST_ON;
    if (was_on) {
        struct session_effect *effect = session_emit(s, SESSION_EFFECT_LOG_DISCONNECTED);
        effect->url = session_copy(s, s->rest.url);
        effect->text = cause;
    }
    session_rest_end(s);
    if (was_on || s->dial_at_ms >= s->now_ms + BACKOFF_LAST_MS) session_links_redial(s);
}

static void on_worker_deleted(struct session *s)
{
    struct session_effect *effect = session_emit(s, SESSION_EFFECT_LOG_SUPERSEDED);
    effect->url = session_copy(s, s->rest.url);
    effect->text = "this worker was deleted from the cluster";
    session_rest_end(s);
    session_end(s, SESSION_EXIT_SUPERSEDED);
}

static void activate_rest(struct session *s, const struct wire_welcome *welcome)
{
    s->rest.state = REST_ON;
    s->rest.is_waiting = s->rest.is_dirty = false;
    s->is_registered = true;
    session_links_welcome(s, welcome);
    session_links_count_switch(s, s->rest.url);
    session_emit(s, SESSION_EFFECT_LOG_REGISTERED)->url = session_copy(s, s->rest.url);
    session_links_set_connected(s, true);
    s->rest.heartbeat_at_ms = s->now_ms;
    s->rest.retry_ms = REST_RETRY_FIRST_MS;
    session_rest_schedule_dial(s);
}

void session_rest_registered(struct session *s, const struct session_event *event)
{
    if (s->rest.state != REST_REGISTERING || s->is_stopping) return;
    if (event->http_status == 201 && event->welcome != NULL) {
        activate_rest(s, event->welcome);
    } else if (event->http_status == 410) {
        on_worker_deleted(s);
    } else if (event->http_status == 409 && event->error_code != NULL &&
               strcmp(event->error_code, "stale_incarnation") == 0) {
        session_links_stale(s, event->incarnation, s->rest.url);
        if (!s->is_stopping) post_register(s);
    } else {
        bool is_expired = event->reason != NULL && strstr(event->reason, "expired") != NULL;
        bool is_refused = event->http_status >= 400 && event->http_status < 500 && event->http_status != 421 &&
                          event->http_status != 429 && (event->http_status != s->refused_status || is_expired);
        if (is_refused && event->reason != NULL) session_links_log_refused(s, s->rest.url, event->reason);
        on_rest_failed(s, "registration failed");
    }
}

void session_rest_heartbeat_done(struct session *s, const struct session_event *event)
{
    if (s->rest.state != REST_ON || s->is_stopping) return;
    s->rest.is_waiting = false;
    if (event->http_status == 200 && event->response != NULL) {
        if (event->response->has_desired) session_work_desired(s, &event->response->desired);
        session_work_release(s, &event->response->released);
        if (s->rest.is_dirty) s->rest.heartbeat_at_ms = s->now_ms;
    } else if (event->http_status == 404) {
        post_register(s);
    } else if (event->http_status == 410) {
        on_worker_deleted(s);
    } else if (event->http_status == 409) {
        session_links_stale(s, event->incarnation, s->rest.url);
    } else {
        on_rest_failed(s, "heartbeat failed");
    }
}

void session_rest_tick(struct session *s)
{
    if (s->rest.state != REST_ON || s->rest.is_waiting || s->is_stopping) return;
    if (!s->rest.is_dirty && s->now_ms < s->rest.heartbeat_at_ms) return;
    struct session_effect *effect = session_emit(s, SESSION_EFFECT_HEARTBEAT);
    effect->url = session_copy(s, s->rest.url);
    effect->frame.kind = WS_FRAME_HEARTBEAT;
    struct wire_heartbeat *heartbeat = &effect->frame.heartbeat;
    heartbeat->has_desired_index = true;
    heartbeat->desired_index = s->waiting_confirms > 0 ? 0 : s->desired_index;
    heartbeat->incarnation = s->incarnation;
    heartbeat->format = CONTROL_FORMAT_OLDEST;
    heartbeat->has_running = true;
    heartbeat->running = session_work_running(s, true, &heartbeat->running_count);
    s->rest.is_waiting = true;
    s->rest.is_dirty = s->running_at != 0;
    s->rest.heartbeat_at_ms = s->now_ms + s->heartbeat_interval_ms;
}
