/* Connects libcurl's multi socket interface to libuv. */
#include "worker/connectors/http/transfers.h"

#include "common/base/mem.h"
#include "common/base/url.h"

struct libcurl libcurl;

static void initialize_library(void)
{
    INVARIANT(libcurl.curl_global_init(CURL_GLOBAL_DEFAULT) == CURLE_OK);
}

int transfers_load(struct text_builder *why)
{
    static uv_once_t once = UV_ONCE_INIT;
    int rc = shared_library_load("libcurl.so.4", LIBCURL_FUNCTIONS(SHARED_LIBRARY_NAME), &libcurl, why);
    if (rc == 0) uv_once(&once, initialize_library);
    return rc;
}

/* ---- One transfer ---- */

void transfer_init(struct transfer *transfer)
{
    *transfer = (struct transfer){.handle = libcurl.curl_easy_init()};
    INVARIANT(transfer->handle != NULL);
    libcurl.curl_easy_setopt(transfer->handle, CURLOPT_PRIVATE, transfer);
    libcurl.curl_easy_setopt(transfer->handle, CURLOPT_ERRORBUFFER, transfer->error);
    libcurl.curl_easy_setopt(transfer->handle, CURLOPT_NOSIGNAL, 1L);
    /* Without this option, a cancellation blocks the loop until the name server responds. */
    libcurl.curl_easy_setopt(transfer->handle, CURLOPT_QUICK_EXIT, 1L);
}

const char *transfer_error(const struct transfer *transfer, CURLcode result)
{
    long os_error = 0;
    libcurl.curl_easy_getinfo(transfer->handle, CURLINFO_OS_ERRNO, &os_error);
    if (result == CURLE_COULDNT_CONNECT && os_error != 0) return uv_strerror(uv_translate_sys_error((int)os_error));
    if (result == CURLE_OPERATION_TIMEDOUT)
        return strstr(transfer->error, "Resolving timed out") != NULL ? err_text(ERR_LOOKUP_TIMEOUT) : "no response";
    if (result == CURLE_UNSUPPORTED_PROTOCOL || result == CURLE_OK) return "the response is not HTTP";
    return transfer->error[0] != '\0' ? transfer->error : libcurl.curl_easy_strerror(result);
}

void transfers_start(struct transfers *set, struct transfer *transfer)
{
    INVARIANT(libcurl.curl_multi_add_handle(set->multi, transfer->handle) == CURLM_OK);
    transfer->is_running = true;
    set->running++;
}

static void stop(struct transfers *set, struct transfer *transfer)
{
    libcurl.curl_multi_remove_handle(set->multi, transfer->handle);
    transfer->is_running = false;
    set->running--;
}

void transfer_free(struct transfers *set, struct transfer *transfer)
{
    if (transfer->is_running) stop(set, transfer);
    libcurl.curl_easy_cleanup(transfer->handle);
    *transfer = (struct transfer){0};
}

/* ---- The event loop ---- */

static void advance(struct transfers *set, curl_socket_t fd, int events)
{
    int count;
    libcurl.curl_multi_socket_action(set->multi, fd, events, &count);
    for (const CURLMsg *message; (message = libcurl.curl_multi_info_read(set->multi, &count)) != NULL;) {
        struct transfer *transfer;
        CURLcode result = message->data.result;
        libcurl.curl_easy_getinfo(message->easy_handle, CURLINFO_PRIVATE, &transfer);
        stop(set, transfer);
        set->on_done(set, transfer, result);
    }
}

static void on_ready(uv_poll_t *poll, int status, int events)
{
    uv_os_fd_t fd = -1;
    (void)uv_fileno((uv_handle_t *)poll, &fd);
    /* After an error, libcurl must still read, because a response may have preceded the reset. */
    if (status < 0) events = UV_READABLE | UV_WRITABLE;
    advance(poll->data, fd,
            (events & UV_READABLE ? CURL_CSELECT_IN : 0) | (events & UV_WRITABLE ? CURL_CSELECT_OUT : 0));
}

static void on_poll_closed(uv_handle_t *poll)
{
    free(poll);
}

static int on_socket_changed(CURL *handle UNUSED, curl_socket_t fd, int what, void *self, void *assigned)
{
    struct transfers *set = self;
    uv_poll_t *poll = assigned;
    if (what == CURL_POLL_REMOVE) {
        if (poll != NULL) uv_close((uv_handle_t *)poll, on_poll_closed);
        return 0;
    }
    if (poll == NULL) {
        poll = mem_zalloc(sizeof *poll);
        if (uv_poll_init_socket(set->timer.loop, poll, fd) != 0) {
            free(poll);
            return 0; /* The transfer will time out. Returning an error would disable the whole set. */
        }
        poll->data = set;
        libcurl.curl_multi_assign(set->multi, fd, poll);
    }
    (void)uv_poll_start(poll, (what & CURL_POLL_IN ? UV_READABLE : 0) | (what & CURL_POLL_OUT ? UV_WRITABLE : 0),
                        on_ready);
    return 0;
}

static void on_timer(uv_timer_t *timer)
{
    advance(timer->data, CURL_SOCKET_TIMEOUT, 0);
}

static int on_timeout_changed(CURLM *multi UNUSED, long timeout_ms, void *self)
{
    struct transfers *set = self;
    if (timeout_ms < 0)
        (void)uv_timer_stop(&set->timer);
    else
        (void)uv_timer_start(&set->timer, on_timer, (uint64_t)timeout_ms, 0);
    return 0;
}

/* ---- Lifecycle ---- */

void transfers_open(struct transfers *set, uv_loop_t *loop, uint32_t connections_max)
{
    (void)uv_timer_init(loop, &set->timer);
    set->timer.data = set;
    set->multi = libcurl.curl_multi_init();
    INVARIANT(set->multi != NULL);
    libcurl.curl_multi_setopt(set->multi, CURLMOPT_SOCKETFUNCTION, on_socket_changed);
    libcurl.curl_multi_setopt(set->multi, CURLMOPT_SOCKETDATA, set);
    libcurl.curl_multi_setopt(set->multi, CURLMOPT_TIMERFUNCTION, on_timeout_changed);
    libcurl.curl_multi_setopt(set->multi, CURLMOPT_TIMERDATA, set);
    libcurl.curl_multi_setopt(set->multi, CURLMOPT_MAXCONNECTS, (long)connections_max);
}

static void on_timer_closed(uv_handle_t *timer)
{
    struct transfers *set = timer->data;
    libcurl.curl_multi_cleanup(set->multi);
    set->on_closed(set);
}

void transfers_close(struct transfers *set)
{
    uv_close((uv_handle_t *)&set->timer, on_timer_closed);
}
