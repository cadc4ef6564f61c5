/* Waits on a plain libuv loop. */
#pragma once

#include <poll.h>
#include <stdbool.h>
#include <uv.h>

#define LOOP_LOOK_MS 5

/* Runs the loop until is_true (NULL: never), or false after timeout_ms. The turn in which it comes true is the last, so the caller sees that
 * moment and not what a thread or a socket brings next: that is why this has no timer, which would take one more turn to close. It looks every
 * few milliseconds, for what another thread or process brings about is no event of the loop. */
static inline bool loop_until(uv_loop_t *loop, bool (*is_true)(void *arg), void *arg, uint64_t timeout_ms)
{
    uv_update_time(loop);
    uint64_t late_at_ms = uv_now(loop) + timeout_ms;
    for (unsigned turns = 0; is_true == NULL || !is_true(arg); turns++) {
        if (turns > 0 && uv_now(loop) >= late_at_ms) return false;
        int due_ms = uv_loop_alive(loop) ? uv_backend_timeout(loop) : -1;
        struct pollfd events = { .fd = uv_backend_fd(loop), .events = POLLIN };
        if (turns > 0) (void)poll(&events, 1, due_ms >= 0 && due_ms < LOOP_LOOK_MS ? due_ms : LOOP_LOOK_MS);
        (void)uv_run(loop, UV_RUN_NOWAIT);
    }
    return true;
}
