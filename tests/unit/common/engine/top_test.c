/* Tests the top-N aggregate. Events are split randomly into panes, which are merged and sometimes serialized. The
 * result must equal the top N of all events. */
#include "common/engine/aggregates/top.h"

#include "common/base/rng.h"
#include "tests/unit/test.h"
#include "common/engine/value/value.h"

#define EVENTS_MAX 60u

static struct work work;
static struct pool pool;

static struct value random_rank(struct rng *rng)
{
    static const char *const texts[] = {"", "a", "b", "a string too long to be kept inline"};
    switch (rng_below(rng, 12)) {
    case 0: return value_null();
    case 1:
    case 2: return value_string(text_of(texts[rng_below(rng, 4)]));
    case 3:
    case 4: return value_float((double)rng_below(rng, 20) / 2);
    default: return value_int((int64_t)rng_below(rng, 10));
    }
}
static void round_trip(struct retained *retained)
{
    struct bytes_buffer bytes = {0}, rewritten = {0};
    retained_write(retained, &bytes);
    struct bytes in = bytes_buffer_view(&bytes);
    bool is_read = retained_read(&pool, retained, &in);
    retained_write(retained, &rewritten);
    CHECK(is_read && in.length == 0 && bytes.length == rewritten.length &&
          memcmp(bytes.data, rewritten.data, bytes.length) == 0);
    bytes_buffer_free(&bytes);
    bytes_buffer_free(&rewritten);
}
static void clear_pane(struct top *top)
{
    retained_clear(&pool, &top->ranks);
    retained_clear(&pool, &top->output);
}

TEST(merged_top_n_equals_top_n_of_all_events)
{
    struct rng rng;
    rng_init(&rng, 5);
    for (int round = 0; round < TEST_MANY(20000, 1000); round++) {
        struct value ranks[EVENTS_MAX], numbers[EVENTS_MAX];
        struct top panes[EVENTS_MAX + 1] = {0}; /* Adjacent panes contain consecutive ranges of events. */
        uint32_t count = 1 + (uint32_t)rng_below(&rng, EVENTS_MAX), n = 1 + (uint32_t)rng_below(&rng, 8), last = 0;
        bool has_result_value = rng_below(&rng, 2) == 0;
        work_begin(&work);
        for (uint32_t i = 0; i < count; i++) {
            ranks[i] = random_rank(&rng);
            numbers[i] = value_int(i);
            if (rng_below(&rng, 3) == 0) last++;
            top_add(&pool, &panes[last], n, &work, ranks[i], has_result_value ? &numbers[i] : NULL);
        }
        for (; last > 0; last--) {
            uint32_t at = (uint32_t)rng_below(&rng, last);
            top_merge(&pool, &panes[at], n, &work, &panes[at + 1]);
            if (rng_below(&rng, 8) == 0) round_trip(&panes[at].ranks);
            clear_pane(&panes[at + 1]);
            memmove(&panes[at + 1], &panes[at + 2], (last - at - 1) * sizeof *panes);
        }
        struct value expected = top_of_values(&work, ranks, has_result_value ? numbers : ranks, 1, count, n);
        CHECK(value_equal(&work, top_result(&panes[0], &work), expected));
        clear_pane(&panes[0]);
        work_batch_end(&work);
    }
    pool_close(&pool);
    work_free(&work);
}
