/* Opens a TCP or TLS connection to the server of an HTTP connector. */
#include "worker/connectors/http/probe.h"

#include "common/base/mem.h"
#include "common/base/url.h"
#include "worker/connector/tcp_link.h"

#define RESPONSE_MS 5000u

struct http_probe {
    struct probe base;
    struct probe_request request;
    struct tcp_link *link; /* NULL if the TLS setup failed. */
    uv_timer_t timer;
};

static bool address(const struct connector_params *params, struct text_builder *out)
{
    struct url url;
    if (url_parse(&url, connector_param(params, "url", ""), URL_HTTP, NULL) != 0) return false;
    text_append_format(out, "%s://%s", url.is_tls ? "https" : "http", url.authority);
    return true;
}

static void on_open(void *self)
{
    const struct http_probe *probe = self;
    probe->request.on_result(probe->request.self, NULL);
}

static void on_bytes(void *self, struct bytes bytes UNUSED)
{
    on_open(self);
}

static void on_end(void *self, const char *reason)
{
    const struct http_probe *probe = self;
    OWNED(text_builder) why = {0};
    (void)address(probe->request.params, &why);
    text_append_format(&why, ": %s", reason);
    probe->request.on_result(probe->request.self, text_builder_cstr(&why));
}

static void on_timer(uv_timer_t *timer)
{
    struct http_probe *probe = container_of(timer, struct http_probe, timer);
    on_end(probe, probe->link == NULL ? "cannot load the TLS certificate or key files" : "no response");
}

static void on_timer_closed(uv_handle_t *handle)
{
    free(container_of((uv_timer_t *)(void *)handle, struct http_probe, timer));
}

static void drop(struct probe *base)
{
    struct http_probe *probe = container_of(base, struct http_probe, base);
    tcp_link_drop(probe->link);
    uv_close((uv_handle_t *)&probe->timer, on_timer_closed);
}

static struct probe *probe_open(const struct probe_request *request)
{
    static const struct tcp_link_events events = {.on_open = on_open, .on_bytes = on_bytes, .on_end = on_end};
    struct url url;
    if (url_parse(&url, connector_param(request->params, "url", ""), URL_HTTP, NULL) != 0) return NULL;
    struct http_probe *probe = mem_zalloc(sizeof *probe);
    *probe = (struct http_probe){.base.drop = drop, .request = *request};
    struct tcp_link_target target = {.host = url.host, .port = url.port};
    struct tls_files files = {connector_param(request->params, "ca_file", NULL), NULL, NULL};
    if (!url.is_tls || tls_context_open(&target.tls, TLS_CLIENT, &files) == 0)
        probe->link = tcp_link_open(request->loop, &target, &events, probe);
    tls_context_close(target.tls);
    uint32_t timeout_ms = request->timeout_ms == 0 ? RESPONSE_MS : request->timeout_ms;
    (void)uv_timer_init(request->loop, &probe->timer);
    (void)uv_timer_start(&probe->timer, on_timer, probe->link == NULL ? 0 : timeout_ms, 0);
    return &probe->base;
}

const struct probe_ops http_probe_ops = {.address = address, .open = probe_open};
