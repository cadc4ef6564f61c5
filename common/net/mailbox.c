/* A mailbox is a mutex-protected list plus a uv_async_t. libuv may coalesce wake-ups, which is safe because the reader
 * always takes the whole list. */
#include "common/net/mailbox.h"

#include <stdbool.h>

#include "common/base/mem.h"

struct mailbox {
    uv_async_t async;
    uv_mutex_t mutex;
    struct mailbox_item *first;
    struct mailbox_item **last;
    void (*on_item)(void *self, struct mailbox_item *item);
    void *self;
    void (*done)(void *arg);
    void *done_arg;
};

static void deliver(struct mailbox *mailbox)
{
    uv_mutex_lock(&mailbox->mutex);
    struct mailbox_item *item = mailbox->first;
    mailbox->first = NULL;
    mailbox->last = &mailbox->first;
    uv_mutex_unlock(&mailbox->mutex);
    while (item != NULL) {
        struct mailbox_item *next = item->next; /* on_item may free the item. */
        mailbox->on_item(mailbox->self, item);
        item = next;
    }
}

static void on_wake(uv_async_t *async)
{
    deliver(container_of(async, struct mailbox, async));
}

int mailbox_open(struct mailbox **out, uv_loop_t *loop, void (*on_item)(void *self, struct mailbox_item *item),
                 void *self)
{
    struct mailbox *mailbox = mem_zalloc(sizeof *mailbox);
    mailbox->last = &mailbox->first;
    mailbox->on_item = on_item;
    mailbox->self = self;
    if (uv_mutex_init(&mailbox->mutex) != 0) {
        free(mailbox);
        return ERR_IO;
    }
    if (uv_async_init(loop, &mailbox->async, on_wake) != 0) {
        uv_mutex_destroy(&mailbox->mutex);
        free(mailbox);
        return ERR_IO;
    }
    *out = mailbox;
    return 0;
}

void mailbox_post(struct mailbox *mailbox, struct mailbox_item *item)
{
    item->next = NULL;
    uv_mutex_lock(&mailbox->mutex);
    bool was_empty = mailbox->first == NULL;
    *mailbox->last = item;
    mailbox->last = &item->next;
    /* Signal while holding the lock, so that mailbox_close cannot close the handle during this call. */
    if (was_empty) uv_async_send(&mailbox->async);
    uv_mutex_unlock(&mailbox->mutex);
}

static void on_handle_closed(uv_handle_t *handle)
{
    struct mailbox *mailbox = container_of((uv_async_t *)(void *)handle, struct mailbox, async);
    void (*done)(void *) = mailbox->done;
    void *arg = mailbox->done_arg;
    uv_mutex_destroy(&mailbox->mutex);
    free(mailbox);
    if (done != NULL) done(arg);
}

void mailbox_close(struct mailbox *mailbox, void (*done)(void *arg), void *arg)
{
    mailbox->done = done;
    mailbox->done_arg = arg;
    deliver(mailbox);
    uv_close((uv_handle_t *)&mailbox->async, on_handle_closed);
}
