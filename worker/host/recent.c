/* Implements the dedup window as a ring buffer of input fingerprints. */
#include "worker/host/recent.h"

#include "common/base/mem.h"
#include "worker/engine/key.h"

#define SIZE_FIRST 256u
#define SIZE_KEPT 4096u /* A larger ring shrinks again after a burst. */

static uint64_t mark_of(uint16_t id, struct text topic, struct bytes payload)
{
    return key_hash_bytes(text_slice((const char *)payload.data, payload.length), 0, key_hash_bytes(topic, 0, id)) << 16 | id;
}
static uint64_t *at(const struct recent *recent, uint32_t position)
{
    return &recent->inputs[position & (recent->size - 1)];
}
/* True if the window contains the input. Packet ids are reused after acknowledgement, so the search stops at the newest
 * input with the same id. */
static bool has_come(struct recent *recent, uint64_t mark)
{
    uint32_t expected_back = recent->next - recent->expected;
    if (expected_back >= 1 && expected_back <= recent->count && *at(recent, recent->expected) == mark) {
        recent->expected++;
        return true;
    }
    for (uint32_t i = 1; i <= recent->count; i++) {
        uint64_t known = *at(recent, recent->next - i);
        if ((uint16_t)known != (uint16_t)mark) continue;
        recent->expected = recent->next - i + 1;
        return known == mark;
    }
    return false;
}
static void resize(struct recent *recent, uint32_t size)
{
    uint64_t *inputs = mem_zalloc_array(size, sizeof *inputs);
    for (uint32_t i = 1; i <= recent->count; i++) inputs[(recent->next - i) & (size - 1)] = *at(recent, recent->next - i);
    free(recent->inputs);
    recent->inputs = inputs;
    recent->size = size;
}
static void append(struct recent *recent, uint64_t mark)
{
    if (recent->count == recent->size && recent->size < RECENT_INPUTS_MAX) resize(recent, recent->size == 0 ? SIZE_FIRST : recent->size * 2);
    *at(recent, recent->next++) = mark;
    if (recent->count < recent->size) recent->count++;
}

bool recent_take(struct recent *recent, uint16_t id, struct text topic, struct bytes payload, bool is_duplicate)
{
    uint64_t mark = mark_of(id, topic, payload);
    if (is_duplicate && has_come(recent, mark)) return true;
    append(recent, mark);
    return false;
}
void recent_on_connected(struct recent *recent)
{
    recent->earlier = recent->next;
    recent->has_order = false;
}
bool recent_came_before(struct recent *recent, struct text topic, struct bytes payload)
{
    uint32_t found = 0, last = 0;
    for (uint32_t i = recent->next - recent->earlier + 1; i <= recent->count; i++) {
        uint32_t position = recent->next - i;
        if (recent->has_order && position + 1 == recent->expected) break;
        uint64_t known = *at(recent, position);
        if (mark_of((uint16_t)known, topic, payload) != known) continue;
        found = recent->has_order && position == recent->expected ? 1 : found + 1;
        last = position;
    }
    if (found != 1) return false;
    recent->expected = last + 1;
    recent->has_order = true;
    return true;
}
void recent_forget(struct recent *recent, uint64_t kept)
{
    if (kept < recent->count) recent->count = (uint32_t)kept;
    if (recent->size > SIZE_KEPT && recent->count <= recent->size / 8) resize(recent, recent->size / 4);
}

/* Serializes the window, oldest input first. */
void recent_write(const struct recent *recent, struct bytes_buffer *out)
{
    bytes_buffer_append(out, &recent->count, sizeof recent->count);
    for (uint32_t i = recent->count; i >= 1; i--) bytes_buffer_append(out, at(recent, recent->next - i), sizeof *recent->inputs);
}
bool recent_read(struct recent *recent, struct bytes *in)
{
    uint32_t count;
    uint64_t mark;
    recent_free(recent);
    if (!bytes_take(in, &count, sizeof count) || count > RECENT_INPUTS_MAX || in->length / sizeof mark < count) return false;
    for (uint32_t i = 0; i < count && bytes_take(in, &mark, sizeof mark); i++) append(recent, mark);
    return true;
}

void recent_free(struct recent *recent)
{
    free(recent->inputs);
    *recent = (struct recent){ 0 };
}
