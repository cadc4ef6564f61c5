/* Watches the Kubernetes API for terminated pods. */
#include "coordinator/sessions/pod_watch.h"

#include <stdlib.h>

#include "common/base/bytes.h"
#include "common/base/file.h"
#include "common/base/log.h"
#include "common/base/map.h"
#include "common/base/mem.h"
#include "common/base/url.h"
#include "common/json/value.h"
#include "common/net/http_client.h"
#include "common/net/tls.h"

#define WATCH_S 240u /* The API server is asked to end each watch after this time. */
#define WATCH_MS_MAX ((WATCH_S + 30u) * 1000u) /* A watch that lasts longer than this has a dead connection. */
#define PAUSE_MS 1000u
#define HEADERS_MS 10000u
#define EVENT_BYTES_MAX (4u << 20) /* A pod object can be as large as 1.5 MiB. */
#define ACCOUNT_BYTES_MAX 65536u

struct pod_watch {
    struct net_loop *loop;
    struct tls_context *tls; /* A separate context, because Kubernetes uses a different CA than the coordinators. */
    char *account;
    char *url;
    void (*on_gone)(void *self, const char *host);
    void *self;
    struct http_client_request *call;
    struct net_timer *timer; /* The delay before the next watch, or the timeout of the current watch. */
    struct bytes_buffer line;
    struct map running; /* Maps the uid of each running pod to its IP address. */
    bool is_failing; /* The watch is failing, and the failure has been logged. */
    bool is_stopped;
};

static void start(void *arg);

/* ---- Parsing watch events, one per line ---- */
static void clear_running(struct pod_watch *watch)
{
    MAP_EACH (entry, &watch->running) free(entry->value);
    map_free(&watch->running);
}

static void handle_pod(struct pod_watch *watch, bool is_deleted, const struct json *pod)
{
    const struct json *status = json_get(pod, "status");
    const char *uid = json_text_or(json_get(pod, "metadata"), "uid", ""), *phase = json_text_or(status, "phase", ""),
               *host = json_text_or(status, "podIP", "");
    bool is_terminated = is_deleted || strcmp(phase, "Succeeded") == 0 || strcmp(phase, "Failed") == 0;
    /* A hostNetwork pod shares its address with other pods. */
    bool has_own_address = !json_bool_or(json_get(pod, "spec"), "hostNetwork", false);
    char *known = map_remove_cstr(&watch->running, uid);
    if (known != NULL && is_terminated) watch->on_gone(watch->self, known);
    free(known);
    if (!is_terminated && has_own_address && host[0] != '\0')
        (void)map_put_cstr(&watch->running, uid, mem_strdup(host));
}

/* Handles one line of the response. Error bodies also arrive here and are ignored, because on_done logs the failure. */
static void handle_event(struct pod_watch *watch, struct text line)
{
    struct json *event = NULL;
    if (json_parse(&event, line, NULL) != 0) return;
    const char *type = json_text_or(event, "type", "");
    bool is_deleted = strcmp(type, "DELETED") == 0;
    if (is_deleted || strcmp(type, "ADDED") == 0 || strcmp(type, "MODIFIED") == 0) {
        if (watch->is_failing) log_event(EVENT_POD_WATCH_RECOVERED, "%s", "");
        watch->is_failing = false;
        handle_pod(watch, is_deleted, json_get(event, "object"));
    }
    json_free(event);
}

static void on_piece(void *arg, struct text chunk)
{
    struct pod_watch *watch = arg;
    bytes_buffer_append(&watch->line, chunk.data, chunk.length);
    struct text rest = text_slice((const char *)watch->line.data, watch->line.length), line, remainder;
    while (text_cut(rest, '\n', &line, &remainder)) {
        handle_event(watch, line);
        rest = remainder;
    }
    bytes_buffer_consume(&watch->line, watch->line.length - rest.length);
    if (watch->line.length > EVENT_BYTES_MAX) http_client_cancel(watch->call);
}

/* ---- Starting and restarting the watch ---- */
static void log_failure(struct pod_watch *watch, unsigned status, const char *cause)
{
    if (watch->is_failing) return;
    watch->is_failing = true;
    bool is_refused = status == 401 || status == 403;
    log_event(EVENT_POD_WATCH_FAILED, "url=%s status=%u cause=%s fix=%s", log_quote(watch->url), status,
              log_quote(is_refused ? "refused" : cause),
              log_quote(is_refused ? "grant the service account a Role that allows it to watch pods"
                                   : "allow this pod to reach the Kubernetes API server"));
}

static void on_done(void *arg, const struct http_response *response)
{
    struct pod_watch *watch = arg;
    watch->call = NULL;
    net_timer_stop(&watch->timer);
    if (watch->is_stopped) return;
    if (response->status != 200)
        log_failure(watch, response->status,
                    response->error_detail != NULL ? response->error_detail : err_text(response->error));
    watch->timer = net_timer_start(watch->loop, PAUSE_MS, 0, start, watch);
}

static void on_timeout(void *arg)
{
    struct pod_watch *watch = arg;
    net_timer_stop(&watch->timer);
    http_client_cancel(watch->call);
}

/* Reads a file of the service account. The content is not cached, because Kubernetes rotates the token every hour. */
static int read_account(const struct pod_watch *watch, const char *name, struct text_builder *out,
                        struct text_builder *why)
{
    OWNED(text_builder) path = {0}, cause = {0};
    text_append_format(&path, "%s/%s", watch->account, name);
    int rc = file_load(text_builder_cstr(&path), ACCOUNT_BYTES_MAX, out, &cause);
    if (rc != 0) text_append_format(why, "%s cannot be read: %s", text_builder_cstr(&path), text_builder_cstr(&cause));
    return rc;
}

static void start(void *arg)
{
    struct pod_watch *watch = arg;
    OWNED(text_builder) token = {0}, header = {0}, why = {0};
    net_timer_stop(&watch->timer);
    clear_running(watch); /* A new watch starts by listing all existing pods. */
    watch->line.length = 0;
    if (read_account(watch, "token", &token, &why) != 0) {
        log_failure(watch, 0, text_builder_cstr(&why));
        watch->timer = net_timer_start(watch->loop, PAUSE_MS, 0, start, watch);
        return;
    }
    text_append_format(&header, "Bearer %.*s", TEXT_ARGS(text_trim(text_builder_view(&token))));
    struct http_header headers[] = {{"authorization", text_builder_cstr(&header)}, {"accept", "application/json"}};
    watch->call = http_client_start(watch->loop, &(struct http_call){.method = HTTP_GET,
                                                                     .url = watch->url,
                                                                     .headers = headers,
                                                                     .headers_count = ARRAY_COUNT(headers),
                                                                     .timeout_ms = HEADERS_MS,
                                                                     .tls = watch->tls,
                                                                     .on_chunk = on_piece,
                                                                     .on_done = on_done,
                                                                     .arg = watch});
    watch->timer = net_timer_start(watch->loop, WATCH_MS_MAX, 0, on_timeout, watch);
}

/* ---- Lifecycle ---- */
static int make_url(struct pod_watch *watch, struct text_builder *why)
{
    const char *host = getenv("KUBERNETES_SERVICE_HOST"), *port_text = getenv("KUBERNETES_SERVICE_PORT");
    uint64_t port = 0;
    if (host == NULL || text_parse_u64(text_of(port_text), UINT16_MAX, &port) != 0) {
        text_append_cstr(why, "--kubernetes-account works only inside a Kubernetes pod (KUBERNETES_SERVICE_HOST or "
                              "KUBERNETES_SERVICE_PORT is not set)");
        return ERR_INVALID;
    }
    OWNED(text_builder) namespace = {0};
    if (read_account(watch, "namespace", &namespace, why) != 0) return ERR_INVALID;
    struct text_builder url = {0};
    text_append_cstr(&url, "https://");
    url_append_address(&url, host, (unsigned)port);
    text_append_format(
        &url, "/api/v1/namespaces/%.*s/pods?watch=1&timeoutSeconds=%u&labelSelector=app.kubernetes.io%%2Fname%%3Dperun",
        TEXT_ARGS(text_trim(text_builder_view(&namespace))), WATCH_S);
    watch->url = text_builder_take(&url);
    return 0;
}

int pod_watch_open(struct pod_watch **out, struct net_loop *loop, const char *account,
                   void (*on_gone)(void *self, const char *host), void *self, struct text_builder *why)
{
    struct pod_watch *watch = mem_zalloc(sizeof *watch);
    OWNED(text_builder) ca = {0};
    *watch = (struct pod_watch){.loop = loop, .account = mem_strdup(account), .on_gone = on_gone, .self = self};
    text_append_format(&ca, "%s/ca.crt", account);
    int rc = make_url(watch, why);
    if (rc == 0 && tls_context_open(&watch->tls, TLS_CLIENT, &(struct tls_files){.ca = text_builder_cstr(&ca)}) != 0) {
        text_append_format(why, "%s does not contain a CA certificate", text_builder_cstr(&ca));
        rc = ERR_INVALID;
    }
    if (rc != 0) {
        pod_watch_free(watch);
        return rc;
    }
    start(watch);
    *out = watch;
    return 0;
}

void pod_watch_stop(struct pod_watch *watch)
{
    if (watch == NULL) return;
    watch->is_stopped = true;
    net_timer_stop(&watch->timer);
    if (watch->call != NULL) http_client_cancel(watch->call);
}

void pod_watch_free(struct pod_watch *watch)
{
    if (watch == NULL) return;
    clear_running(watch);
    tls_context_close(watch->tls);
    bytes_buffer_free(&watch->line);
    free(watch->account);
    free(watch->url);
    free(watch);
}
