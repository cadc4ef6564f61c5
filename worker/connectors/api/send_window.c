/* Divides a send window among connections on several threads. send_window.h describes the protocol. */
#include "worker/connectors/api/send_window.h"

#include <stdatomic.h>

#include "common/base/map.h"
#include "common/base/mem.h"

#define WINDOW_MAX 256u /* A power of 2, because the indexes of send_turn.marks wrap around. */
#define WINDOW_SMALL 16u /* The broker's limit is not halved below this size. */
#define POLL_MS 1u

struct send_window {
    _Atomic uint32_t issued, returned; /* Numbers of tickets. They wrap around. */
};
struct send_windows {
    uv_mutex_t mutex;
    struct map by_address; /* Owns a struct send_window for each address that was ever used. */
};
struct send_turn {
    struct send_window *window;
    uv_timer_t timer; /* Polls while the ticket waits, and limits the turn once it has sent an output. */
    bool has_ticket;
    bool is_refused; /* send_share_admits has returned false since the last send_share_update. */
    uint32_t ticket;
    uint32_t first, end; /* The range of `marks` that is in flight. */
    uint32_t marks[WINDOW_MAX]; /* A ring with the value of send_share.sent after each output of this turn. */
};

/* ---- Windows ---- */
struct send_windows *send_windows_create(void)
{
    struct send_windows *windows = mem_zalloc(sizeof *windows);
    INVARIANT(uv_mutex_init(&windows->mutex) == 0);
    return windows;
}

void send_windows_free(struct send_windows *windows)
{
    if (windows == NULL) return;
    MAP_EACH (entry, &windows->by_address) free(entry->value);
    map_free(&windows->by_address);
    uv_mutex_destroy(&windows->mutex);
    free(windows);
}

static struct send_window *window_of(struct send_windows *windows, const char *address)
{
    uv_mutex_lock(&windows->mutex);
    struct send_window *window = map_get_cstr(&windows->by_address, address);
    if (window == NULL) {
        window = mem_zalloc(sizeof *window);
        (void)map_put_cstr(&windows->by_address, address, window);
    }
    uv_mutex_unlock(&windows->mutex);
    return window;
}

/* ---- Turns ---- */
static struct send_turn *turn_create(struct send_share *share)
{
    struct data_thread *thread = share->connection->options.thread;
    struct send_turn *turn = mem_zalloc(sizeof *turn);
    turn->window = window_of(thread->send_windows, share->connection->address);
    (void)uv_timer_init(&thread->loop, &turn->timer);
    turn->timer.data = share;
    return turn;
}

/* A ticket that is returned while it waits admits another one early, so the order needs no list. */
static void turn_end(struct send_turn *turn)
{
    if (!turn->has_ticket) return;
    turn->has_ticket = false;
    turn->first = turn->end;
    turn->window->returned++;
    (void)uv_timer_stop(&turn->timer);
}

static void turn_drop_completed(struct send_share *share, uint32_t in_flight)
{
    struct send_turn *turn = share->turn;
    if (turn->first == turn->end) return;
    while (turn->first != turn->end && share->sent - turn->marks[turn->first % WINDOW_MAX] >= in_flight) turn->first++;
    if (turn->first == turn->end) turn_end(turn);
}

/* Returns the number of outputs that the turn may have in flight, or 0 while its ticket waits. */
static uint32_t turn_limit(const struct send_share *share)
{
    const struct send_turn *turn = share->turn;
    uint32_t returned = turn->window->returned, tickets = turn->window->issued - returned;
    if ((int32_t)(turn->ticket - returned) >= (int32_t)share->size) return 0;
    return tickets < share->size ? share->size / tickets : 1;
}

static void on_timer(uv_timer_t *timer)
{
    struct send_share *share = timer->data;
    bool has_expired = share->turn->first != share->turn->end;
    if (has_expired) turn_end(share->turn);
    if (has_expired || turn_limit(share) > 0) share->connection->class->source->resume(share->connection);
}

/* ---- Shares ---- */
static uint32_t smaller_of(uint32_t a, uint32_t b)
{
    return a < b ? a : b;
}

/* A reader is assumed to have the broker's limit too. Half of it remains for other workers and for the reader's delay
 * before it acknowledges. The size is at least 2, so that a blocked connection leaves a ticket to the others. */
void send_share_on_up(struct send_share *share, struct connection *connection, uint32_t window, uint32_t receive_max)
{
    uint32_t size = receive_max / 2 > WINDOW_SMALL ? receive_max / 2 : smaller_of(receive_max, WINDOW_SMALL);
    size = smaller_of(size, smaller_of(window, WINDOW_MAX));
    share->size = size < 2 ? 2 : size;
    share->connection = connection;
}

bool send_share_admits(struct send_share *share, uint32_t in_flight)
{
    if (share->turn == NULL) share->turn = turn_create(share);
    struct send_turn *turn = share->turn;
    turn_drop_completed(share, in_flight);
    if (!turn->has_ticket) turn->ticket = turn->window->issued++;
    turn->has_ticket = true;
    turn->is_refused = turn->end - turn->first >= turn_limit(share);
    if (turn->is_refused && !uv_is_active((uv_handle_t *)&turn->timer))
        (void)uv_timer_start(&turn->timer, on_timer, POLL_MS, POLL_MS);
    return !turn->is_refused;
}

void send_share_on_sent(struct send_share *share, const struct outbox_item *item)
{
    struct send_turn *turn = share->turn;
    share->sent++;
    if (!send_share_applies(item)) return;
    if (turn->first == turn->end) (void)uv_timer_start(&turn->timer, on_timer, SEND_TURN_MS, 0);
    turn->marks[turn->end++ % WINDOW_MAX] = share->sent;
}

void send_share_update(struct send_share *share, uint32_t in_flight)
{
    struct send_turn *turn = share->turn;
    if (turn == NULL) return;
    turn_drop_completed(share, in_flight);
    if (turn->first == turn->end && !turn->is_refused) turn_end(turn);
    turn->is_refused = false;
}

static void on_timer_closed(uv_handle_t *handle)
{
    free(container_of((uv_timer_t *)handle, struct send_turn, timer));
}

void send_share_close(struct send_share *share)
{
    if (share->turn == NULL) return;
    turn_end(share->turn);
    uv_close((uv_handle_t *)&share->turn->timer, on_timer_closed);
    share->turn = NULL;
}
