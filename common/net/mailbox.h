/* A multi-producer queue that delivers items to one event loop. Posting wakes the loop and never waits for it. Items
 * from the same thread arrive in order. */
#pragma once

#include <uv.h>

#include "common/base/err.h"

struct mailbox;
struct mailbox_item { /* Embed this as the first field of the posted struct. */
    struct mailbox_item *next;
};

/* Creates a mailbox, or returns ERR_IO. on_item runs on the loop's thread and takes ownership of each item. It also
 * receives the items that are still queued at close. */
MUST_CHECK int mailbox_open(struct mailbox **out, uv_loop_t *loop,
                            void (*on_item)(void *self, struct mailbox_item *item), void *self);
void mailbox_post(struct mailbox *mailbox, struct mailbox_item *item); /* Takes ownership of `item`. Thread-safe. */
/* Closes and frees the mailbox. No thread may post afterwards. `done`, if not NULL, runs on the loop once the mailbox
 * is closed. */
void mailbox_close(struct mailbox *mailbox, void (*done)(void *arg), void *arg);
