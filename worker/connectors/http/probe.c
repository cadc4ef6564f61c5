/* Opens a TCP or TLS connection to the server of an HTTP connector, through its proxy if it has one. */
#include "worker/connectors/http/probe.h"

#include "common/base/mem.h"
#include "worker/connectors/http/settings.h"

struct http_probe {
    struct probe base;
    struct probe_request request;
    struct http_settings settings;
    struct transfers transfers;
    struct transfer transfer;
};

static void on_done(struct transfers *set, struct transfer *transfer, CURLcode result)
{
    struct http_probe *probe = container_of(set, struct http_probe, transfers);
    const struct probe_request *request = &probe->request;
    OWNED(text_builder) why = {0};
    probe->base.is_rejected = result == CURLE_PEER_FAILED_VERIFICATION || result == CURLE_SSL_CERTPROBLEM ||
                              result == CURLE_SSL_CACERT_BADFILE || probe->settings.files_error.length > 0;
    if (result != CURLE_OK) {
        http_append_peer(request->params, &why);
        text_append_cstr(&why, ": ");
        http_settings_append_error(&probe->settings, transfer, result, &why);
    }
    request->on_result(request->self, why.data);
}

static void on_closed(struct transfers *set)
{
    struct http_probe *probe = container_of(set, struct http_probe, transfers);
    http_settings_free(&probe->settings);
    free(probe);
}

static void drop(struct probe *base)
{
    struct http_probe *probe = container_of(base, struct http_probe, base);
    transfer_free(&probe->transfers, &probe->transfer);
    transfers_close(&probe->transfers);
}

static struct probe *probe_open(const struct probe_request *request)
{
    struct http_settings settings;
    OWNED(text_builder) why = {0};
    if (http_settings_init(&settings, request->params, &why) != 0) return NULL;
    if (request->timeout_ms != 0) settings.timeout_ms = request->timeout_ms;
    struct http_probe *probe = mem_alloc(sizeof *probe);
    *probe = (struct http_probe){.base.drop = drop,
                                 .request = *request,
                                 .settings = settings,
                                 .transfers = {.on_done = on_done, .on_closed = on_closed}};
    transfers_open(&probe->transfers, request->loop, 1);
    transfer_init(&probe->transfer);
    http_settings_apply(&probe->settings, &probe->transfer);
    libcurl.curl_easy_setopt(probe->transfer.handle, CURLOPT_CONNECT_ONLY, 1L);
    transfers_start(&probe->transfers, &probe->transfer);
    return &probe->base;
}

const struct probe_ops http_probe_ops = {.address = http_append_peer, .open = probe_open};
