/* The end of the link that a standby has (docs/adr/0013): records come in, its engine takes them (follower.h), and it answers how many it has.
 * All on the data thread, so an answer costs one wake, one read and one write. Only a large state is read by another thread. */
#pragma once

#include "common/net/http_tunnel.h"
#include "worker/host/instance.h"

struct follower_link;

/* The caller owns it. `instance` is borrowed until follower_link_close is done. Any thread. */
struct follower_link *follower_link_new(struct instance *instance);
/* Takes the tunnel, in place of the one that it had: all begins anew, with a state. */
void follower_link_accept(struct follower_link *link, struct http_tunnel tunnel);
/* Nothing is answered from now on. When done runs, now or later, the link is no longer the caller's and nobody uses the instance.
 * takes_over: the other end, if it lives, would set its fence when the link ends, and be faster. So the link stays, deaf, until follower_link_drop_deaf. */
void follower_link_close(struct follower_link *link, bool takes_over, void (*done)(void *arg), void *arg);
void follower_link_drop_deaf(struct instance *instance);             /* no effect if it has none */
