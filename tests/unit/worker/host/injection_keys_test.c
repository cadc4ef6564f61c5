/* Tests the bounds of a pipeline's idempotency keys, and their snapshots. */
#include <stdio.h>

#include "common/base/limits.h"
#include "tests/unit/test.h"
#include "worker/runtime/input/injection_keys.h"

static uint64_t part = 1;

static struct text tag_of(struct text_builder *out, uint32_t number)
{
    char key[16];
    (void)snprintf(key, sizeof key, "k%u", number);
    injection_tag_write(out, &(struct host_request){.key = text_of(key), .caller = 1, .hash = 2, .part = part});
    return text_builder_view(out);
}

static void add(struct injection_keys *keys, uint32_t number, uint64_t index, uint64_t now_ms, size_t outputs_bytes)
{
    static const char outputs[LIMIT_IDEMPOTENCY_BODY_BYTES_MAX];
    OWNED(text_builder) tag = {0};
    injection_keys_add(keys, tag_of(&tag, number), index, now_ms, (struct injection_counts){.accepted = 1},
                       text_slice(outputs, outputs_bytes));
}

static const struct injection_key *find(const struct injection_keys *keys, uint32_t number, uint64_t now_ms)
{
    OWNED(text_builder) tag = {0};
    return injection_keys_find(keys, tag_of(&tag, number), now_ms);
}

TEST(injection_keys_are_bounded_by_count_age_and_size)
{
    struct injection_keys keys;
    uint32_t count = 3 * LIMIT_IDEMPOTENCY_KEYS_MAX, oldest = count - LIMIT_IDEMPOTENCY_KEYS_MAX;
    uint64_t expired_ms = 1000 + LIMIT_IDEMPOTENCY_RETENTION_MS;
    injection_keys_init(&keys);
    for (uint32_t i = 0; i < count; i++) add(&keys, i, 0, 1000, 1024);
    CHECK_INT(keys.by_id.count, LIMIT_IDEMPOTENCY_KEYS_MAX);
    CHECK_INT(keys.outputs_bytes, LIMIT_INJECTION_OUTPUTS_BYTES_MAX);
    CHECK(find(&keys, oldest - 1, 1000) == NULL);
    CHECK_INT(find(&keys, oldest, 0)->outputs.length, 0);
    CHECK_INT(find(&keys, count - 1, expired_ms - 1)->outputs.length, 1024);
    CHECK(find(&keys, count - 1, expired_ms) == NULL);

    add(&keys, count - 1, 0, expired_ms, LIMIT_IDEMPOTENCY_BODY_BYTES_MAX);
    CHECK_INT(keys.by_id.count, 1);
    for (uint64_t index = 1; index <= 2; index++) add(&keys, count - 1, index, expired_ms, 1);
    CHECK_INT(find(&keys, count - 1, expired_ms)->counts.accepted, 3);
    CHECK_INT(keys.outputs_bytes, 0);
    injection_keys_clear(&keys);
}

TEST(merged_shards_keep_the_newest_injection_keys_and_add_up_their_parts)
{
    struct injection_keys shard, merged;
    uint32_t count = 2 * LIMIT_IDEMPOTENCY_KEYS_MAX;
    injection_keys_init(&shard);
    injection_keys_init(&merged);
    for (uint32_t first = 0; first < 2; first++) {
        OWNED(bytes_buffer) saved = {0};
        part = first + 1;
        for (uint32_t i = first; i < count; i += 2) add(&shard, i, 0, i, 0);
        add(&shard, count, 0, count, 5);
        injection_keys_write(&shard, &saved);
        CHECK(injection_keys_read(&merged, bytes_buffer_view(&saved)));
        injection_keys_clear(&shard);
        CHECK(!injection_keys_read(&shard, bytes_of(saved.data, saved.length - 1)));
        injection_keys_clear(&shard);
    }
    for (uint32_t i = 0; i <= count; i++) CHECK((find(&merged, i, count) != NULL) == (i > LIMIT_IDEMPOTENCY_KEYS_MAX));
    CHECK_INT(find(&merged, count, count)->counts.accepted, 2);
    CHECK_INT(find(&merged, count, count)->outputs.length, 10);
    injection_keys_clear(&merged);
}
