/* Test helper that runs a libuv loop until a condition is true. */
#pragma once

#include <poll.h>
#include <stdbool.h>
#include <uv.h>

#define LOOP_POLL_MS 5

/* Runs the loop until is_true(arg) holds. Returns false after timeout_ms. If is_true is NULL, the loop runs until the
 * timeout.
 *
 * The loop stops in the iteration in which the condition becomes true, so the caller does not see the effects of later
 * events. A timer is not used because closing it would take another iteration. The condition is also polled every few
 * milliseconds, because another thread or process can change it without waking the loop. */
static inline bool loop_until(uv_loop_t *loop, bool (*is_true)(void *arg), void *arg, uint64_t timeout_ms)
{
    uv_update_time(loop);
    uint64_t deadline_ms = uv_now(loop) + timeout_ms;
    for (unsigned iterations = 0; is_true == NULL || !is_true(arg); iterations++) {
        if (iterations > 0 && uv_now(loop) >= deadline_ms) return false;
        int due_ms = uv_loop_alive(loop) ? uv_backend_timeout(loop) : -1;
        struct pollfd events = {.fd = uv_backend_fd(loop), .events = POLLIN};
        if (iterations > 0) (void)poll(&events, 1, due_ms >= 0 && due_ms < LOOP_POLL_MS ? due_ms : LOOP_POLL_MS);
        (void)uv_run(loop, UV_RUN_NOWAIT);
    }
    return true;
}
