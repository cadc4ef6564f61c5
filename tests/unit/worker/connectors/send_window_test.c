/* Tests how connections divide a send window. All of them run on one loop, without a broker. */
#include "worker/connectors/api/send_window.h"

#include "tests/unit/test.h"

#define WRITERS 40u

struct writer {
    struct connection connection;
    struct send_share share;
    uint32_t in_flight;
    bool is_resumed;
};
struct scene {
    struct data_thread thread;
    struct writer writers[WRITERS];
};

static const struct outbox_item read_output = {.delivery = DELIVERY_AT_LEAST_ONCE, .has_reader = true},
                                other_output = {.delivery = DELIVERY_AT_LEAST_ONCE};

static void resume(struct connection *connection)
{
    container_of(connection, struct writer, connection)->is_resumed = true;
}

static struct writer *scene_open(struct scene *scene, uint32_t window, uint32_t receive_max)
{
    static const struct source_ops source = {.resume = resume};
    static const struct connection_class class = {.source = &source};
    *scene = (struct scene){.thread.send_windows = send_windows_create()};
    INVARIANT(uv_loop_init(&scene->thread.loop) == 0);
    for (struct writer *w = scene->writers; w < scene->writers + WRITERS; w++) {
        w->connection = (struct connection){.class = &class, .address = "broker", .options.thread = &scene->thread};
        send_share_on_up(&w->share, &w->connection, window, receive_max);
    }
    return scene->writers;
}

static void scene_close(struct scene *scene)
{
    for (uint32_t i = 0; i < WRITERS; i++) send_share_close(&scene->writers[i].share);
    (void)uv_run(&scene->thread.loop, UV_RUN_DEFAULT);
    CHECK_INT(uv_loop_close(&scene->thread.loop), 0);
    send_windows_free(scene->thread.send_windows);
}

/* Sends as many of `waiting` outputs as the window admits, and returns their number. */
static uint32_t send_up_to(struct writer *w, uint32_t waiting)
{
    uint32_t sent = 0;
    for (; sent < waiting && send_share_admits(&w->share, w->in_flight); sent++, w->in_flight++)
        send_share_on_sent(&w->share, &read_output);
    send_share_update(&w->share, w->in_flight);
    return sent;
}

/* Completes all outputs, and sends the next ones. */
static uint32_t round_trip(struct writer *w, uint32_t waiting)
{
    w->in_flight = 0;
    return send_up_to(w, waiting);
}

static void wait_resumed(struct scene *scene, const struct writer *w)
{
    while (!w->is_resumed && uv_run(&scene->thread.loop, UV_RUN_ONCE) != 0) continue;
    CHECK(w->is_resumed);
}

TEST(send_window_follows_the_limits_of_the_broker_and_the_connector)
{
    static const uint32_t rows[][3] = {{256, 32, 16}, {256, 20, 16},      {256, 10, 10}, {256, 100, 50},
                                       {8, 32, 8},    {1000, 65535, 256}, {256, 1, 2}};
    for (size_t i = 0; i < ARRAY_COUNT(rows); i++) {
        struct scene scene;
        CHECK_INT(send_up_to(scene_open(&scene, rows[i][0], rows[i][1]), 1000), rows[i][2]);
        scene_close(&scene);
    }
}

TEST(send_window_is_divided_equally_among_the_busy_writers_of_one_broker)
{
    struct scene scene;
    struct writer *w = scene_open(&scene, 256, 32);
    for (uint32_t i = 0; i < 4; i++) (void)send_up_to(&w[i], 100);
    for (uint32_t i = 0; i < 4; i++) CHECK_INT(round_trip(&w[i], 100), 4);
    w[4].connection.address = "other";
    CHECK_INT(send_up_to(&w[4], 100), 16);
    (void)round_trip(&w[1], 0);
    send_share_update(&w[2].share, 0); /* A disconnect. */
    send_share_close(&w[3].share);
    CHECK_INT(round_trip(&w[0], 100), 16);
    scene_close(&scene);
}

TEST(send_window_does_not_count_outputs_without_a_reader)
{
    struct scene scene;
    struct writer *w = scene_open(&scene, 256, 32);
    CHECK_INT(send_up_to(w, 10), 10);
    for (uint32_t i = 0; i < 100; i++, w->in_flight++) send_share_on_sent(&w->share, &other_output);
    CHECK_INT(send_up_to(w, 100), 6);
    w->in_flight -= 50;
    CHECK_INT(send_up_to(w, 100), 10);
    scene_close(&scene);
}

TEST(send_window_gives_turns_in_order_to_more_writers_than_it_has_room_for)
{
    struct scene scene;
    struct writer *w = scene_open(&scene, 256, 32);
    for (uint32_t i = 0; i < WRITERS; i++) CHECK_INT(send_up_to(&w[i], 1), i < 16);
    for (uint32_t i = 0; i < 3 * WRITERS; i++) {
        struct writer *next = &w[(i + 16) % WRITERS];
        CHECK_INT(send_up_to(next, 100), 0);
        CHECK_INT(round_trip(&w[i % WRITERS], 100), 0);
        CHECK_INT(send_up_to(next, 100), 1);
    }
    for (uint32_t i = 0; i < WRITERS; i++) (void)round_trip(&w[i], 0);
    CHECK_INT(send_up_to(w, 100), 16);
    scene_close(&scene);
}

TEST(send_window_is_not_kept_by_writers_that_get_no_acknowledgements)
{
    struct scene scene;
    struct writer *w = scene_open(&scene, 2, 32);
    CHECK_INT(send_up_to(&w[0], 2), 2);
    CHECK_INT(send_up_to(&w[1], 2), 1);
    CHECK_INT(send_up_to(&w[2], 2), 0);
    wait_resumed(&scene, &w[1]);
    wait_resumed(&scene, &w[2]);
    CHECK_INT(send_up_to(&w[2], 2), 2);
    scene_close(&scene);
}
