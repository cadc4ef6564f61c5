/* Tests which outputs the HTTP sink puts into each request. Requests finish in random order, without a clock. */
#include "worker/connectors/http/batcher.h"

#include "common/base/rng.h"
#include "tests/unit/test.h"

#define PARALLEL 16u
#define KEYS_MAX 2000u
#define OUTPUTS 12000u

struct scene {
    struct rng rng;
    struct outbox outbox;
    struct batcher batcher;
    struct batch requests[PARALLEL];
    uint32_t count, running;
    uint16_t key_of[OUTPUTS + 1]; /* By output number. */
    uint32_t next_of[OUTPUTS + 1]; /* The number of the next output with the same key. */
    uint32_t newest[KEYS_MAX], unsent[KEYS_MAX], in_flight[KEYS_MAX]; /* By key. */
};

static void open_scene(struct scene *s, uint32_t batch)
{
    *s = (struct scene){.batcher = {.outbox = &s->outbox,
                                    .batch_max = batch,
                                    .parallel = PARALLEL,
                                    .lookahead = PARALLEL - 1,
                                    .backlog_lookahead = 2 * (PARALLEL - 1) * batch}};
    rng_init(&s->rng, batch);
}

static void close_scene(struct scene *s)
{
    for (uint32_t i = 0; i < PARALLEL; i++) batch_free(&s->requests[i]);
    batcher_free(&s->batcher);
    outbox_free(&s->outbox);
}

/* The key 0 gets `chatty_percent` of the outputs in addition to its share. */
static void publish(struct scene *s, uint32_t count, uint32_t keys, uint32_t chatty_percent)
{
    while (count-- > 0) {
        uint16_t key = rng_below(&s->rng, 100) < chatty_percent ? 0 : (uint16_t)rng_below(&s->rng, keys);
        uint32_t number = ++s->count;
        s->key_of[number] = key;
        *(s->unsent[key] == 0 ? &s->unsent[key] : &s->next_of[s->newest[key]]) = number;
        s->newest[key] = number;
        outbox_append(&s->outbox, &(struct connection_publication){.topic = TEXT(""),
                                                                   .payload = bytes_of("{}", 2),
                                                                   .traits.key_hash = (uint16_t)(key + 1),
                                                                   .number = number,
                                                                   .id = {1, number}});
    }
}

/* Checks that a batch starts with the oldest output that may be sent, and continues each of its keys in order. */
static void start(struct scene *s, struct batch *batch)
{
    if (!batcher_fill(&s->batcher, batch, 0)) return;
    const struct batch_member *members = batch->members;
    CHECK(batch->count <= s->batcher.batch_max);
    for (uint32_t key = 0; key < KEYS_MAX; key++)
        CHECK(s->in_flight[key] > 0 || s->unsent[key] == 0 || s->unsent[key] >= members[0].rank);
    for (uint32_t i = 0; i < batch->count; i++) CHECK_INT(s->in_flight[s->key_of[members[i].rank]], 0);
    for (uint32_t i = 0; i < batch->count; i++) {
        uint16_t key = s->key_of[members[i].rank];
        CHECK(i == 0 || members[i].rank > members[i - 1].rank);
        CHECK(members[i].rank == s->unsent[key]);
        s->unsent[key] = s->next_of[members[i].rank];
        s->in_flight[key]++;
    }
    s->running += batch->count;
}

static void finish(struct scene *s, struct batch *batch, bool is_accepted)
{
    s->running -= batch->count;
    for (uint32_t i = batch->count; i-- > 0;) {
        uint16_t key = s->key_of[batch->members[i].rank];
        s->in_flight[key]--;
        if (is_accepted)
            outbox_done(&s->outbox, batch->members[i].position);
        else
            s->unsent[key] = (uint32_t)batch->members[i].rank;
    }
    if (is_accepted)
        batcher_finish_part(&s->batcher, batch);
    else
        batcher_put_back(&s->batcher, batch);
}

/* `running_min` applies to the average number of outputs in flight while the backlog exceeds the lookahead. */
static void drain(uint32_t batch, uint32_t keys, uint32_t chatty_percent, uint32_t running_min)
{
    static struct scene s;
    uint32_t sum = 0, samples = 0;
    open_scene(&s, batch);
    publish(&s, OUTPUTS, keys, chatty_percent);
    while (!outbox_is_empty(&s.outbox)) {
        for (uint32_t i = 0; i < PARALLEL; i++)
            if (s.requests[i].count == 0) start(&s, &s.requests[i]);
        CHECK(s.running > 0);
        if (s.outbox.waiting > 0 || samples == 0) {
            sum += s.running;
            samples++;
        }
        if (keys == 1) CHECK(s.outbox.sent <= 4 * batch + PARALLEL);
        struct batch *request;
        do request = &s.requests[rng_below(&s.rng, PARALLEL)];
        while (request->count == 0);
        finish(&s, request, rng_below(&s.rng, 20) > 0);
    }
    for (uint32_t key = 0; key < keys; key++) CHECK_INT(s.unsent[key], 0);
    close_scene(&s);
    CHECK(sum >= running_min * samples);
}

TEST(a_backlog_fills_parallel_batches_and_keeps_each_key_in_order)
{
    drain(100, 1, 0, 100);
    drain(100, 5, 0, 300);
    drain(100, 100, 0, 1440);
    drain(100, KEYS_MAX, 0, 1440);
    drain(10, 100, 0, 144);
    drain(100, 100, 50, 100);
    drain(5000, 100, 0, 5000);
}

TEST(outputs_that_fit_into_one_batch_are_not_divided)
{
    static struct scene s;
    open_scene(&s, 100);
    for (uint32_t count = 1; count <= 100; count++) {
        publish(&s, count, 30, 0);
        start(&s, s.requests);
        CHECK_INT(s.requests->count, count);
        finish(&s, s.requests, true);
    }
    close_scene(&s);
}
