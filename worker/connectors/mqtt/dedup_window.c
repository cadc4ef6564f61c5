/* Implements the dedup window as a ring buffer of input fingerprints. */
#include "worker/connectors/mqtt/dedup_window.h"

#include "common/base/mem.h"
#include "common/base/fold_hash.h"

#define SIZE_FIRST 256u
#define SIZE_KEPT 4096u /* A larger ring shrinks again after a burst. */
#define RECENT_INPUTS 60000u /* The packet id of an older input may have been assigned again after 65,535. */

static uint64_t fingerprint_of(uint16_t id, struct text topic, struct bytes payload)
{
    return fold_hash(text_slice((const char *)payload.data, payload.length), 0, fold_hash(topic, 0, id)) << 16 | id;
}
static uint64_t *at(const struct dedup_window *dedup, uint32_t position)
{
    return &dedup->inputs[position & (dedup->size - 1)];
}
/* Returns the age of the input that a redelivery would repeat, where the newest input has the age 1, or else 0. Packet
 * ids are reused after acknowledgement, so the search stops at the newest input with the same id. */
static uint32_t find_age(const struct dedup_window *dedup, uint64_t fingerprint)
{
    uint32_t expected_age = dedup->next - dedup->expected;
    if (expected_age >= 1 && expected_age <= dedup->count && *at(dedup, dedup->expected) == fingerprint)
        return expected_age;
    for (uint32_t age = 1; age <= dedup->count; age++)
        if ((uint16_t)*at(dedup, dedup->next - age) == (uint16_t)fingerprint) return age;
    return 0;
}
static bool contains(struct dedup_window *dedup, uint64_t fingerprint)
{
    uint32_t age = find_age(dedup, fingerprint);
    if (age == 0) return false;
    dedup->expected = dedup->next - age + 1;
    return *at(dedup, dedup->next - age) == fingerprint;
}
static void resize(struct dedup_window *dedup, uint32_t size)
{
    uint64_t *inputs = mem_zalloc_array(size, sizeof *inputs);
    for (uint32_t i = 1; i <= dedup->count; i++) inputs[(dedup->next - i) & (size - 1)] = *at(dedup, dedup->next - i);
    free(dedup->inputs);
    dedup->inputs = inputs;
    dedup->size = size;
}
static void append(struct dedup_window *dedup, uint64_t fingerprint)
{
    if (dedup->count == dedup->size && dedup->size < DEDUP_WINDOW_INPUTS_MAX)
        resize(dedup, dedup->size == 0 ? SIZE_FIRST : dedup->size * 2);
    *at(dedup, dedup->next++) = fingerprint;
    if (dedup->count < dedup->size) dedup->count++;
}

bool dedup_window_check_and_add(struct dedup_window *dedup, uint16_t id, struct text topic, struct bytes payload,
                                bool is_duplicate)
{
    uint64_t fingerprint = fingerprint_of(id, topic, payload);
    if (is_duplicate && contains(dedup, fingerprint)) return true;
    append(dedup, fingerprint);
    return false;
}
bool dedup_window_has_recent(const struct dedup_window *dedup, uint16_t id, struct text topic, struct bytes payload)
{
    uint64_t fingerprint = fingerprint_of(id, topic, payload);
    uint32_t age = find_age(dedup, fingerprint);
    return age > 0 && age <= RECENT_INPUTS && *at(dedup, dedup->next - age) == fingerprint;
}
void dedup_window_on_connected(struct dedup_window *dedup)
{
    dedup->connection_start = dedup->next;
    dedup->has_order = false;
}
bool dedup_window_match_content(struct dedup_window *dedup, struct text topic, struct bytes payload)
{
    uint32_t found = 0, last = 0;
    for (uint32_t i = dedup->next - dedup->connection_start + 1; i <= dedup->count; i++) {
        uint32_t position = dedup->next - i;
        if (dedup->has_order && position + 1 == dedup->expected) break;
        uint64_t stored = *at(dedup, position);
        if (fingerprint_of((uint16_t)stored, topic, payload) != stored) continue;
        found = dedup->has_order && position == dedup->expected ? 1 : found + 1;
        last = position;
    }
    if (found != 1) return false;
    dedup->expected = last + 1;
    dedup->has_order = true;
    return true;
}
void dedup_window_trim(struct dedup_window *dedup, uint64_t kept)
{
    if (kept < dedup->count) dedup->count = (uint32_t)kept;
    if (dedup->size > SIZE_KEPT && dedup->count <= dedup->size / 8) resize(dedup, dedup->size / 4);
}

/* Serializes the window, oldest input first. */
void dedup_window_write(const struct dedup_window *dedup, struct bytes_buffer *out)
{
    bytes_buffer_append(out, &dedup->count, sizeof dedup->count);
    for (uint32_t i = dedup->count; i >= 1; i--)
        bytes_buffer_append(out, at(dedup, dedup->next - i), sizeof *dedup->inputs);
}
bool dedup_window_read(struct dedup_window *dedup, struct bytes *in)
{
    uint32_t count;
    uint64_t fingerprint;
    dedup_window_free(dedup);
    if (!bytes_take(in, &count, sizeof count) || count > DEDUP_WINDOW_INPUTS_MAX ||
        in->length / sizeof fingerprint < count)
        return false;
    for (uint32_t i = 0; i < count && bytes_take(in, &fingerprint, sizeof fingerprint); i++) append(dedup, fingerprint);
    return true;
}

void dedup_window_free(struct dedup_window *dedup)
{
    free(dedup->inputs);
    *dedup = (struct dedup_window){0};
}
