/* Runs libcurl transfers on a libuv loop. The transfers of one set share a connection pool. A set may be used only on
 * the thread of its loop. */
#pragma once

#define CURL_DISABLE_TYPECHECK /* The type-checking macros cannot call through a pointer. */
#include <curl/curl.h>
#include <uv.h>

#include "common/base/shared_library.h"

/* clang-format off */
#define LIBCURL_FUNCTIONS(X) \
    X(curl_global_init) X(curl_easy_init) X(curl_easy_setopt) X(curl_easy_getinfo) X(curl_easy_strerror) \
    X(curl_easy_cleanup) X(curl_multi_init) X(curl_multi_setopt) X(curl_multi_assign) X(curl_multi_add_handle) \
    X(curl_multi_remove_handle) X(curl_multi_socket_action) X(curl_multi_info_read) X(curl_multi_cleanup)
/* clang-format on */
extern struct libcurl {
    LIBCURL_FUNCTIONS(SHARED_LIBRARY_FIELD)
} libcurl;

/* Loads and initializes libcurl. Must succeed before any other function is used. Thread-safe. */
MUST_CHECK int transfers_load(struct text_builder *why);

struct transfer { /* A reusable request. A zeroed struct needs no transfer_free. */
    CURL *handle;
    bool is_running;
    char error[CURL_ERROR_SIZE];
};
void transfer_init(struct transfer *transfer);
/* Describes a failure. The string never contains the URL's path, and is valid until the transfer starts again. */
const char *transfer_error(const struct transfer *transfer, CURLcode result);

struct transfers {
    /* Set by the owner. on_done never runs inside a function of this header, and may call any of them. */
    void (*on_done)(struct transfers *set, struct transfer *transfer, CURLcode result);
    void (*on_closed)(struct transfers *set);
    CURLM *multi;
    uv_timer_t timer;
    uint32_t running;
};
void transfers_open(struct transfers *set, uv_loop_t *loop, uint32_t connections_max);
void transfers_start(struct transfers *set, struct transfer *transfer);
void transfer_free(struct transfers *set, struct transfer *transfer); /* Cancels it without on_done, and zeroes it. */
void transfers_close(struct transfers *set); /* Free the transfers first. Completes with on_closed. */
