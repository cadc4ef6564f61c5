/* Pieces of memory that are used again. */
#include "worker/engine/pool.h"

#include "tests/unit/test.h"

TEST(a_piece_has_room_for_what_was_asked_and_little_more)
{
    for (size_t size = 1; size < 70000; size++) {
        size_t room = pool_room(size);
        CHECK(room >= size && room <= size + size / 8 + 16 && pool_room(room) == room);
    }
}

TEST(sizes_that_nobody_wants_any_more_make_room_for_those_that_come_and_go)
{
    static void *old[40000];
    struct pool pool = { 0 };
    for (size_t i = 0; i < sizeof old / sizeof *old; i++) old[i] = pool_alloc(&pool, 40);
    for (size_t i = 0; i < sizeof old / sizeof *old; i++) pool_free(&pool, old[i], 40);
    CHECK(pool.free_bytes <= 1u << 20 && pool.free_bytes > (1u << 20) - 100);
    for (unsigned i = 0; i < 1000; i++) pool_free(&pool, pool_alloc(&pool, 100), 100);
    size_t free_bytes = pool.free_bytes;
    void *piece = pool_alloc(&pool, 100);
    CHECK_INT((int64_t)(free_bytes - pool.free_bytes), (int64_t)pool_room(100));
    pool_free(&pool, piece, 100);
    pool_close(&pool);
}

#define BURST_BYTES (4u << 20)

static void come_and_go(struct pool *pool, size_t size)
{
    static void *pieces[BURST_BYTES / 64];
    size_t count = BURST_BYTES / pool_room(size);
    for (size_t i = 0; i < count; i++) pieces[i] = pool_alloc(pool, size);
    for (size_t i = 0; i < count; i++) pool_free(pool, pieces[i], size);
}

TEST(bursts_of_ever_other_sizes_do_not_pile_up_spare_memory)
{
    struct pool pool = { 0 };
    for (size_t size = 64; size < 1024; size += 16) come_and_go(&pool, size);
    CHECK(pool.free_bytes <= 3 * BURST_BYTES);
    pool_close(&pool);
}

TEST(spare_memory_goes_back_while_a_state_of_other_sizes_grows_slowly)
{
    struct pool pool = { 0 };
    void *pieces[2];
    come_and_go(&pool, 64);
    come_and_go(&pool, 64);
    CHECK(pool_has_spare(&pool));
    for (size_t i = 0; i < 2; i++) {
        pieces[i] = pool_alloc(&pool, 100);
        pool_review(&pool);
    }
    CHECK_INT(pool.free_bytes, 0);
    for (size_t i = 0; i < 2; i++) pool_free(&pool, pieces[i], 100);
    pool_close(&pool);
}
