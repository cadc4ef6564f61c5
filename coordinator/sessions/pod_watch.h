/* Watches the Kubernetes API for terminated pods. This detects worker failures that no closed connection reveals, such
 * as the failure of a REST worker or of a worker together with its coordinator. Pods that terminated before the watch
 * started are ignored, because a running pod may have reused their address. */
#pragma once

#include "common/base/text.h"
#include "common/net/loop.h"

struct pod_watch;

/* Starts the watch. `account` is the directory of a service account that may watch pods, with the files token, ca.crt
 * and namespace. on_gone runs on the event loop and receives the pod's IP address. The caller owns *out. Returns
 * ERR_INVALID with a reason in `why` outside Kubernetes, or if the directory is unusable. */
MUST_CHECK int pod_watch_open(struct pod_watch **out, struct net_loop *loop, const char *account,
                              void (*on_gone)(void *self, const char *host), void *self, struct text_builder *why);
void pod_watch_stop(struct pod_watch *watch); /* Accepts NULL. */
void pod_watch_free(struct pod_watch *watch); /* Call after the event loop is closed. Accepts NULL. */
