/* Assigns and tracks the packet ids of QoS 2 outputs. qos2.h describes the protocol. */
#include "worker/connectors/mqtt/qos2.h"

#include <string.h>

#include "common/base/mem.h"

/* The ids form rows of QOS2_SLOTS. Row 0 is for unnumbered outputs. Broker sessions contain these ids, so the layout
 * must not change. */
#define NARROW_ROW 1u
#define WIDE_ROW 3u

static uint16_t id_at(uint32_t row, uint32_t slot)
{
    return (uint16_t)(QOS2_FIRST_ID + row * QOS2_SLOTS + slot);
}
void qos2_open(struct qos2 *qos2)
{
    if (qos2->outputs != NULL) return;
    qos2->received_from = UINT64_MAX;
    qos2->ids = WIDE_ROW * QOS2_SLOTS;
    qos2->outputs = mem_zalloc_array(qos2->ids, sizeof *qos2->outputs);
}
static void make_wide_ids(struct qos2 *qos2)
{
    uint32_t ids = WIDE_ROW * QOS2_SLOTS + 2 * QOS2_WIDE_SLOTS;
    qos2_open(qos2);
    qos2->outputs = mem_realloc_array(qos2->outputs, ids, sizeof *qos2->outputs);
    memset(qos2->outputs + qos2->ids, 0, (ids - qos2->ids) * sizeof *qos2->outputs);
    qos2->ids = ids;
}
/* Returns the id of a number within the given window. A number below 0 wraps around to the matching id. */
static uint16_t id_of_number(uint32_t window, uint64_t number)
{
    return id_at(window == QOS2_SLOTS ? NARROW_ROW : WIDE_ROW, (uint32_t)(number & (2 * window - 1)));
}
void qos2_free(struct qos2 *qos2)
{
    free(qos2->outputs);
    *qos2 = (struct qos2){0};
}
/* The state of released outputs survives a reconnect only if the broker still has the session. */
bool qos2_on_up(struct qos2 *qos2, bool has_session, uint32_t quota)
{
    qos2->quota = quota;
    qos2->is_recovering = has_session && qos2->outputs != NULL;
    for (uint32_t i = 0; qos2->outputs != NULL && !has_session && i < qos2->ids; i++)
        qos2->outputs[i] = (struct qos2_output){0};
    if (!has_session) qos2->in_flight = 0;
    return qos2->is_recovering;
}
/* Received outputs keep their ids, because they must not be released before their commit. */
void qos2_on_up_in_doubt(struct qos2 *qos2, uint32_t quota)
{
    qos2->quota = quota;
    qos2->is_recovering = true;
    qos2->in_flight = 0;
    for (uint32_t i = 0; i < qos2->ids; i++)
        if (qos2->outputs[i].phase == QOS2_RECEIVED)
            qos2->in_flight++;
        else
            qos2->outputs[i] = (struct qos2_output){0};
}
void qos2_on_down(struct qos2 *qos2)
{
    qos2->in_flight = qos2->leftovers = 0;
    qos2->is_recovering = qos2->is_redelivery_done = false;
    for (uint32_t i = 0; qos2->outputs != NULL && i < qos2->ids; i++) {
        struct qos2_output *output = &qos2->outputs[i];
        if (output->phase == QOS2_RECEIVED || (output->phase == QOS2_RELEASED && output->position != UINT64_MAX))
            qos2->in_flight++;
        else
            *output = (struct qos2_output){0};
    }
}
void qos2_reserve(struct qos2 *qos2, uint16_t id)
{
    qos2_output(qos2, id)->phase = QOS2_RESERVED;
}
static void recover_id(const struct qos2 *qos2, uint16_t id, void (*release)(void *self, uint16_t id), void *self)
{
    struct qos2_output *output = qos2_output(qos2, id);
    if (output->phase == QOS2_RESERVED)
        output->phase = QOS2_FREE;
    else if (output->phase != QOS2_RECEIVED && output->phase != QOS2_PUBLISHED)
        release(self, id);
}
/* Recovers the ids of one window before the number `end`. The other half of the ids belongs to the next outputs, which
 * may have been sent already and must stay unreleased. */
static void recover_window(const struct qos2 *qos2, uint32_t window, uint64_t end, uint64_t unreleased_from,
                           void (*release)(void *self, uint16_t id), void *self)
{
    for (uint32_t age = window; age > 0; age--)
        if (unreleased_from == 0 || end >= unreleased_from + age)
            recover_id(qos2, id_of_number(window, end - age), release, self);
}
void qos2_recover(struct qos2 *qos2, uint64_t next_number, uint64_t unreleased_from,
                  void (*release)(void *self, uint16_t id), void *self)
{
    for (uint16_t id = QOS2_FIRST_ID; unreleased_from == 0 && !qos2_is_numbered(id); id++)
        recover_id(qos2, id, release, self);
    bool is_wide = qos2_window(qos2, next_number) == QOS2_WIDE_SLOTS;
    recover_window(qos2, QOS2_SLOTS, is_wide ? qos2->wide_from : next_number, unreleased_from, release, self);
    if (is_wide) recover_window(qos2, QOS2_WIDE_SLOTS, next_number, unreleased_from, release, self);
    qos2->is_recovering = false;
}

/* ---- Outputs ---- */
uint16_t qos2_id_of_number(const struct qos2 *qos2, uint64_t number)
{
    return id_of_number(qos2_window(qos2, number), number);
}
bool qos2_is_in_window(const struct qos2 *qos2, uint64_t number)
{
    uint32_t window = qos2_window(qos2, number);
    return qos2_output(qos2, id_of_number(window, number - window))->phase == QOS2_FREE;
}
uint32_t qos2_unreleased_max(const struct qos2 *qos2, uint64_t now_ms)
{
    uint64_t limit = qos2->lowered_max + (now_ms - qos2->lowered_ms) / QOS2_REGAIN_MS;
    return qos2->lowered_max == 0 || limit > QOS2_UNRELEASED_MAX ? QOS2_UNRELEASED_MAX : (uint32_t)limit;
}
void qos2_on_exceeded(struct qos2 *qos2, uint64_t now_ms)
{
    uint32_t limit = qos2_unreleased_max(qos2, now_ms);
    if (qos2->quota < limit) limit = qos2->quota;
    qos2->lowered_max = limit > 1 ? limit / 2 : 1;
    qos2->lowered_ms = now_ms;
}
void qos2_widen(struct qos2 *qos2, uint64_t from)
{
    make_wide_ids(qos2);
    qos2->wide_from = from;
}
void qos2_clear_wide_ids(struct qos2 *qos2, void (*release)(void *self, uint16_t id), void *self)
{
    make_wide_ids(qos2);
    for (uint32_t slot = 0; slot < 2 * QOS2_WIDE_SLOTS; slot++)
        if (qos2_output(qos2, id_at(WIDE_ROW, slot))->phase == QOS2_FREE) release(self, id_at(WIDE_ROW, slot));
}
void qos2_clear_ids(struct qos2 *qos2, void (*release)(void *self, uint16_t id), void *self)
{
    for (uint16_t id = id_at(NARROW_ROW, 0); id < id_at(WIDE_ROW, 0); id++)
        if (qos2_output(qos2, id)->phase == QOS2_FREE) release(self, id);
    if (qos2->quota > QOS2_SLOTS || qos2->wide_from != 0) qos2_clear_wide_ids(qos2, release, self);
}
void qos2_on_received_number(struct qos2 *qos2, uint16_t id, uint64_t number)
{
    struct qos2_output *output = qos2_output(qos2, id);
    output->phase = QOS2_RECEIVED;
    output->position = number;
    if (number < qos2->received_from) qos2->received_from = number;
}
/* Releases the received outputs from `first` to `last`, visiting each id once even if the numbers have jumped. The
 * oldest goes first, because the broker forwards outputs in PUBREL order. */
static void release_range(struct qos2 *qos2, uint64_t first, uint64_t last, void (*release)(void *self, uint16_t id),
                          void *self)
{
    uint32_t window = qos2_window(qos2, last);
    if (last - first >= 2 * window) first = last - 2 * window + 1;
    for (uint64_t at = first; at <= last; at++) {
        uint16_t id = id_of_number(window, at);
        struct qos2_output *output = qos2_output(qos2, id);
        if (output->phase != QOS2_RECEIVED || output->position > last) continue;
        /* The output has left the outbox, so its id becomes a leftover. */
        *output = (struct qos2_output){0};
        qos2->in_flight--;
        release(self, id);
    }
}
void qos2_release(struct qos2 *qos2, uint64_t number, void (*release)(void *self, uint16_t id), void *self)
{
    while (qos2->outputs != NULL && qos2->received_from <= number) {
        uint64_t first = qos2->received_from;
        uint64_t last = first < qos2->wide_from && qos2->wide_from <= number ? qos2->wide_from - 1 : number;
        release_range(qos2, first, last, release, self);
        qos2->received_from = last + 1;
    }
}
uint16_t qos2_sendable(const struct qos2 *qos2, uint16_t id)
{
    if (qos2->is_recovering) return 0;
    if (id != 0) return qos2_output(qos2, id)->phase == QOS2_FREE ? id : 0;
    for (uint32_t i = 0; i < QOS2_SLOTS; i++) {
        id = id_at(0, (qos2->next_slot + i) % QOS2_SLOTS);
        if (qos2_output(qos2, id)->phase == QOS2_FREE) return id;
    }
    return 0;
}
void qos2_on_sent(struct qos2 *qos2, uint16_t id, uint64_t position)
{
    *qos2_output(qos2, id) = (struct qos2_output){.position = position, .phase = QOS2_PUBLISHED};
    if (!qos2_is_numbered(id)) qos2->next_slot = id - QOS2_FIRST_ID + 1;
    qos2->in_flight++;
}
void qos2_on_refused(struct qos2 *qos2, uint16_t id)
{
    *qos2_output(qos2, id) = (struct qos2_output){0};
    qos2->in_flight--;
}
void qos2_on_released(struct qos2 *qos2, uint16_t id)
{
    struct qos2_output *output = qos2_output(qos2, id);
    if (output->phase == QOS2_FREE) {
        output->position = UINT64_MAX;
        qos2->leftovers++;
        qos2->in_flight++;
    }
    output->phase = QOS2_RELEASED;
}
uint64_t qos2_on_complete(struct qos2 *qos2, uint16_t id)
{
    struct qos2_output *output = qos2_output(qos2, id);
    if (output == NULL || output->phase != QOS2_RELEASED) return UINT64_MAX;
    uint64_t position = output->position;
    *output = (struct qos2_output){0};
    if (position == UINT64_MAX) qos2->leftovers--;
    qos2->in_flight--;
    return position;
}
