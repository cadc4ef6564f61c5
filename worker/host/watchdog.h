/* Detects stuck data threads and attributes crashes to pipelines. A process has at most one watchdog, which runs on the
 * control loop. */
#pragma once

#include "common/net/loop.h"
#include "worker/connectors/api/activity.h"
#include "worker/host/host.h"

struct watchdog;
struct watchdog_options {
    struct net_loop *loop;
    const struct host *host;
    uint64_t timeout_s; /* Abort the process if a thread makes no progress for this long. 0 means never. */
    void *self;
    /* Called at most once, when a pipeline has crashed or blocked its thread. The process dies shortly afterwards. */
    void (*on_crash)(void *self, const struct activity_owner *owner, const char *cause);
};

struct watchdog *watchdog_open(const struct watchdog_options *options);
/* True if a data thread has made no progress for several seconds. Accepts NULL. */
bool watchdog_is_stuck(const struct watchdog *watchdog);
/* Call from the callback of host_close. */
void watchdog_close(struct watchdog *watchdog);
