/* Assigns and tracks the packet ids of QoS 2 outputs. qos2.h describes the protocol. */
#include "worker/mqtt/once.h"

#include <string.h>

#include "common/base/mem.h"

/* Returns the packet id for a row and slot. Row 0 is for outputs without an input. */
static uint16_t id_at(uint32_t row, uint32_t slot)
{
    return (uint16_t)(ONCE_FIRST_ID + row * ONCE_SLOTS + slot);
}
static void make_ids(struct once *once, uint32_t rows)
{
    once->rows = rows;
    once->ids = (rows > 0 ? rows + 1 : 3) * ONCE_SLOTS;
    once->outputs = mem_zalloc_array(once->ids, sizeof *once->outputs);
}
void once_open(struct once *once, uint32_t outputs)
{
    *once = (struct once){ 0 };
    make_ids(once, outputs < ONCE_ROWS_MAX ? outputs : ONCE_ROWS_MAX);
}
void once_free(struct once *once)
{
    free(once->outputs);
    *once = (struct once){ 0 };
}
/* The state of released outputs survives a reconnect only if the broker still has the session. */
bool once_on_up(struct once *once, bool has_session, uint32_t quota)
{
    once->quota = quota;
    once->is_recovering = has_session && once->outputs != NULL;
    for (uint32_t i = 0; once->outputs != NULL && !has_session && i < once->ids; i++) once->outputs[i] = (struct once_output){ 0 };
    if (!has_session) once->under_way = 0;
    return once->is_recovering;
}
void once_on_down(struct once *once)
{
    once->under_way = once->leftovers = 0;
    once->is_recovering = once->has_all_come = false;
    memset(once->inputs, 0, sizeof once->inputs);
    for (uint32_t i = 0; once->outputs != NULL && i < once->ids; i++) {
        struct once_output *output = &once->outputs[i];
        bool is_to_be_released = output->phase == ONCE_RECEIVED && once_is_numbered(once, (uint16_t)(ONCE_FIRST_ID + i));
        if (is_to_be_released || (output->phase == ONCE_RELEASED && output->position != UINT64_MAX)) once->under_way++;
        else *output = (struct once_output){ 0 };
    }
}
uint64_t once_keep(struct once *once, uint16_t id)
{
    uint64_t superseded = once_on_complete(once, id);
    once_output(once, id)->phase = ONCE_KEPT;
    return superseded;
}
static void recover_id(const struct once *once, uint16_t id, void (*release)(void *self, uint16_t id), void *self)
{
    struct once_output *output = once_output(once, id);
    if (output->phase == ONCE_KEPT) output->phase = ONCE_FREE;
    else if (output->phase != ONCE_RECEIVED) release(self, id);
}
void once_recover(struct once *once, uint64_t next_number, uint64_t unreleased_from, void (*release)(void *self, uint16_t id), void *self)
{
    for (uint16_t id = ONCE_FIRST_ID; unreleased_from == 0 && !once_is_numbered(once, id); id++) recover_id(once, id, release, self);
    /* Skip the ids of the next QOS2_SLOTS outputs, which may have been sent already and must stay unreleased. */
    for (uint64_t at = next_number + ONCE_SLOTS; once->rows == 0 && at < next_number + 2 * ONCE_SLOTS; at++)
        if (unreleased_from == 0 || at >= unreleased_from + 2 * ONCE_SLOTS) recover_id(once, once_claim_number(once, at), release, self);
    once->is_recovering = false;
}

/* ---- Inputs ---- */
static struct once_input *input_find(const struct once *once, uint16_t id)
{
    const struct once_input *input = &once->inputs[id % ONCE_SLOTS];
    return id != 0 && input->id == id ? (struct once_input *)(uintptr_t)input : NULL;
}
void once_end_input(struct once *once, uint16_t id, bool is_acknowledged)
{
    struct once_input *input = input_find(once, id);
    if (input != NULL && !is_acknowledged) input->is_loose = true;
}
bool once_is_awaited(const struct once *once, uint16_t id)
{
    const struct once_input *input = input_find(once, id);
    return input != NULL && !input->is_loose && input->awaited > 0;
}
void once_end(struct once *once, uint16_t id, void (*release)(void *self, uint16_t id), void *self)
{
    struct once_input *input = input_find(once, id);
    if (input == NULL) return;
    for (uint32_t i = 0; i < input->outputs; i++) {
        uint16_t output = id_at(1 + i, id % ONCE_SLOTS);
        if (once_output(once, output)->phase == ONCE_RECEIVED) release(self, output);
        once_output(once, output)->input = 0; /* The broker may reuse the input's packet id. */
    }
    *input = (struct once_input){ 0 };
}
void once_end_former(struct once *once, uint16_t id, void (*release)(void *self, uint16_t id), void *self)
{
    for (uint32_t row = 1; row <= once->rows; row++) release(self, id_at(row, id % ONCE_SLOTS));
}

/* ---- Outputs ---- */
uint16_t once_claim(struct once *once, uint16_t id, bool is_repeated)
{
    struct once_input *input = &once->inputs[id % ONCE_SLOTS];
    /* The QoS 2 output may be inherited from an earlier version of the program. */
    if (once->outputs == NULL) make_ids(once, 0);
    if (id == 0 || once->rows == 0 || (input->id != 0 && input->id != id)) return 0;
    input->id = id;
    input->is_repeated = is_repeated;
    if (input->outputs < once->rows && input->outputs < once->quota) return id_at(++input->outputs, id % ONCE_SLOTS);
    input->is_loose = true;
    return 0;
}
uint16_t once_claim_number(struct once *once, uint64_t number)
{
    if (once->outputs == NULL) make_ids(once, 0);
    return id_at(once->rows + 1, (uint32_t)(number % (2 * ONCE_SLOTS)));
}
void once_on_received_number(struct once *once, uint16_t id, uint64_t number)
{
    struct once_output *output = once_output(once, id);
    output->phase = ONCE_RECEIVED;
    output->position = number;
}
void once_release(struct once *once, uint64_t number, void (*release)(void *self, uint16_t id), void *self)
{
    /* Release the oldest output first, because the broker forwards outputs in PUBREL order. */
    for (uint64_t at = number + 1; at <= number + 2 * ONCE_SLOTS && once->outputs != NULL && once->rows == 0; at++) {
        uint16_t id = once_claim_number(once, at);
        struct once_output *output = once_output(once, id);
        if (output->phase != ONCE_RECEIVED || output->position > number) continue;
        /* The output stops counting against the quota when the broker reads the PUBREL. */
        *output = (struct once_output){ 0 };
        once->under_way--;
        release(self, id);
    }
}
/* Returns the id of the output QOS2_SLOTS numbers earlier, which must complete before `id` can be used. */
static uint16_t id_before(const struct once *once, uint16_t id)
{
    return id_at(once->rows + 1, ((uint32_t)id - id_at(once->rows + 1, 0) + ONCE_SLOTS) % (2 * ONCE_SLOTS));
}
uint16_t once_sendable(const struct once *once, uint16_t id)
{
    if (once->is_recovering || once->under_way >= once->quota) return 0;
    if (id != 0 && once_is_numbered(once, id) && once_output(once, id_before(once, id))->phase != ONCE_FREE) return 0;
    if (id != 0) return once_output(once, id)->phase == ONCE_FREE ? id : 0;
    for (uint32_t slot = 0; slot < ONCE_SLOTS; slot++)
        if (once_output(once, id_at(0, slot))->phase == ONCE_FREE) return id_at(0, slot);
    return 0;
}
bool once_on_sent(struct once *once, uint16_t id, uint16_t input_id, uint64_t position)
{
    struct once_input *input = id >= id_at(1, 0) ? input_find(once, input_id) : NULL;
    *once_output(once, id) = (struct once_output){ .position = position, .input = input == NULL ? 0 : input_id, .phase = ONCE_PUBLISHED };
    once->under_way++;
    if (input != NULL) input->awaited++;
    return input != NULL && input->is_repeated;
}
static struct once_input *output_answered(struct once *once, const struct once_output *output)
{
    struct once_input *input = input_find(once, output->input);
    if (input != NULL) input->awaited--;
    return input;
}
bool once_on_received(struct once *once, uint16_t id)
{
    struct once_output *output = once_output(once, id);
    const struct once_input *input = output_answered(once, output);
    output->phase = ONCE_RECEIVED;
    return input == NULL || input->is_loose;
}
void once_on_refused(struct once *once, uint16_t id)
{
    struct once_output *output = once_output(once, id);
    (void)output_answered(once, output);
    *output = (struct once_output){ 0 };
    once->under_way--;
}
void once_on_released(struct once *once, uint16_t id)
{
    struct once_output *output = once_output(once, id);
    if (output->phase == ONCE_FREE) {
        output->position = UINT64_MAX;
        once->leftovers++;
    }
    output->phase = ONCE_RELEASED;
}
uint64_t once_on_complete(struct once *once, uint16_t id)
{
    struct once_output *output = once_output(once, id);
    if (output == NULL || output->phase != ONCE_RELEASED) return UINT64_MAX;
    uint64_t position = output->position;
    *output = (struct once_output){ 0 };
    if (position == UINT64_MAX) once->leftovers--;
    else once->under_way--;
    return position;
}
