/* Tests the agent over real sockets: registration, assignments, coordinator failover, REST fallback and shutdown. */
#include <stdlib.h>

#include "common/base/mem.h"
#include "tests/unit/worker/agent/peer.h"

#define ONE \
    "{\"index\":5,\"assignments\":[{\"pipeline_id\":\"p\",\"group\":\"g\",\"name\":\"p\",\"replica\":0,\"epoch\":1," \
    "\"source\":\"s\",\"connectors\":[]}]}"
#define BROKEN \
    "{\"index\":5,\"assignments\":[{\"pipeline_id\":\"p\",\"group\":\"g\",\"name\":\"p\",\"replica\":0,\"epoch\":1," \
    "\"source\":\"broken\",\"connectors\":[]}]}"

struct scene {
    struct net_loop *loop;
    struct peer *peers[2];
    struct pipelines pipelines;
    struct metrics *metrics;
    const char *bind;
};

static struct scene *scene_new(void)
{
    struct scene *scene = mem_zalloc(sizeof *scene);
    INVARIANT(net_loop_open(&scene->loop, &(struct net_loop_options){0}) == 0);
    scene->peers[0] = peer_new(scene->loop);
    scene->peers[1] = peer_new(scene->loop);
    scene->pipelines.loop = scene->loop;
    scene->metrics = metrics_new();
    scene->bind = "127.0.0.1";
    return scene;
}

static void scene_start(struct scene *scene)
{
    const char *urls[] = {scene->peers[0]->url, scene->peers[1]->url};
    static const struct named_text labels[] = {{"zone", "a"}};
    struct agent_options options = {
        .loop = scene->loop,
        .session = {.worker_id = "w-7",
                    .incarnation = 100,
                    .urls = urls,
                    .urls_count = 2,
                    .ping_interval_ms = 250,
                    .ping_misses = TEST_TIMEOUT_MS / 250,
                    .seed = 1},
        .api_key = "secret",
        .bind = scene->bind,
        .port = 9000,
        .labels = labels,
        .labels_count = 1,
        .cpu_cores = 3,
        .max_pipelines = 10,
        .version = "1.0.0",
        .metrics = scene->metrics,
        .work = pipelines_work(&scene->pipelines),
    };
    scene->pipelines.agent = agent_open(&options);
}

static void scene_free(struct scene *scene)
{
    agent_close(scene->pipelines.agent, pipelines_on_closed, &scene->pipelines);
    if (net_loop_run_until(scene->loop, &scene->pipelines.is_closed, TEST_TIMEOUT_MS) != 0)
        test_fail(__FILE__, __LINE__, "timed out waiting for the agent to close");
    net_loop_stop(scene->loop);
    net_loop_run(scene->loop);
    net_loop_close(scene->loop);
    peer_free(scene->peers[0]);
    peer_free(scene->peers[1]);
    text_builder_free(&scene->pipelines.calls);
    metrics_free(scene->metrics);
    free(scene);
}

static bool has_metric(struct scene *scene, const char *line)
{
    struct text_builder out = {0};
    agent_collect_metrics(scene->pipelines.agent);
    metrics_render(scene->metrics, &out);
    bool has_line = strstr(text_builder_cstr(&out), line) != NULL;
    text_builder_free(&out);
    return has_line;
}

/* Returns how many times the fake coordinator received `line`. */
static unsigned received_count(struct peer *peer, const char *line)
{
    unsigned count = 0;
    for (const char *at = text_builder_cstr(&peer->received); (at = strstr(at, line)) != NULL; at += strlen(line))
        count++;
    return count;
}

TEST(agent_identifies_starts_assignments_and_reports_status)
{
    struct scene *scene = scene_new();
    struct peer *home = scene->peers[0];
    char heartbeats[80];
    home->desired = ONE;
    scene_start(scene);
    CHECK(peer_wait(home, "Report p 1 running"));
    CHECK(peer_wait(home, "Heartbeat"));
    CHECK_STR(text_builder_cstr(&scene->pipelines.calls), "up\nrun p 1\n");
    CHECK(strstr(text_builder_cstr(&home->received), "Identify w-7 running=0 cores=3\n") != NULL);
    CHECK_STR(home->key, "secret");
    CHECK_STR(home->address, "http://127.0.0.1:9000");
    CHECK(has_metric(scene, "perun_worker_connected{transport=\"ws\"} 1\n"));
    CHECK(has_metric(scene, "perun_worker_desired_index 5\n"));
    CHECK(has_metric(scene, "perun_worker_assignments{state=\"running\"} 1\n"));
    CHECK(has_metric(scene, "perun_worker_reports_total{state=\"running\"} 1\n"));
    agent_stop(scene->pipelines.agent);
    /* After the close, the coordinator has received every heartbeat that was sent. */
    CHECK(peer_wait(home, "closed"));
    (void)snprintf(heartbeats, sizeof heartbeats, "perun_worker_heartbeats_total{transport=\"ws\",result=\"ok\"} %u\n",
                   received_count(home, "Heartbeat\n"));
    CHECK(has_metric(scene, heartbeats));
    scene_free(scene);
}

TEST(agent_fails_over_and_reports_its_running_pipelines)
{
    struct scene *scene = scene_new();
    scene->peers[0]->desired = scene->peers[1]->desired = ONE;
    scene_start(scene);
    CHECK(peer_wait(scene->peers[0], "Report p 1 running"));
    websocket_abort(scene->peers[0]->socket);
    CHECK(peer_wait(scene->peers[1], "Report p 1 running"));
    CHECK(strstr(text_builder_cstr(&scene->peers[1]->received), "Identify w-7 running=1 cores=3\n") != NULL);
    CHECK(peer_wait(scene->peers[1], "Heartbeat"));
    CHECK_STR(text_builder_cstr(&scene->pipelines.calls), "up\nrun p 1\nconfirm p 1\n");
    CHECK(has_metric(scene, "perun_worker_coordinator_switches_total 1\n"));
    scene_free(scene);
}

TEST(wildcard_bind_advertises_the_local_socket_address)
{
    struct scene *scene = scene_new();
    scene->bind = "0.0.0.0";
    scene_start(scene);
    CHECK(peer_wait(scene->peers[0], "Identify"));
    CHECK_STR(scene->peers[0]->address, "http://127.0.0.1:9000");
    scene_free(scene);
}

TEST(start_error_is_reported_as_failed)
{
    struct scene *scene = scene_new();
    scene->peers[0]->desired = BROKEN;
    scene_start(scene);
    CHECK(peer_wait(scene->peers[0], "Report p 1 failed"));
    scene_free(scene);
}

TEST(agent_runs_assignments_over_rest_if_the_upgrade_is_refused)
{
    struct scene *scene = scene_new();
    scene->peers[0]->refuses_upgrade = scene->peers[1]->refuses_upgrade = true;
    scene->peers[0]->desired = ONE;
    scene_start(scene);
    CHECK(peer_wait(scene->peers[0], "POST /api/v1/cluster/workers/register\n"));
    for (int i = 0; i < 2; i++) { /* The agent may retry the WebSocket upgrade between the two heartbeats. */
        CHECK(peer_wait(scene->peers[0], "POST /api/v1/cluster/workers/w-7/heartbeat\n"));
        CHECK(received_count(scene->peers[0], "/register\n") == (i == 0));
        text_builder_clear(&scene->peers[0]->received);
    }
    CHECK(strstr(text_builder_cstr(&scene->pipelines.calls), "up\nrun p 1\n") != NULL);
    CHECK_INT(agent_get_view(scene->pipelines.agent).transport, SESSION_TRANSPORT_REST);
    CHECK(has_metric(scene, "perun_worker_connected{transport=\"rest\"} 1\n"));
    scene_free(scene);
}

TEST(invalid_messages_are_ignored)
{
    struct scene *scene = scene_new();
    scene->peers[0]->desired = ONE;
    scene_start(scene);
    CHECK(peer_wait(scene->peers[0], "Report p 1 running"));
    peer_send(scene->peers[0], "{\"type\":\"Revoke\",\"index\":6}");
    peer_send(scene->peers[0], "nonsense");
    peer_send(scene->peers[0], "{\"type\":\"Revoke\",\"index\":6,\"pipeline_id\":\"p\",\"epoch\":1}");
    CHECK(peer_wait(scene->peers[0], "Report p 1 stopped"));
    CHECK(strstr(text_builder_cstr(&scene->peers[0]->received), "closed") == NULL);
    scene_free(scene);
}

TEST(agent_shuts_down_gracefully)
{
    struct scene *scene = scene_new();
    scene->peers[0]->desired = ONE;
    scene_start(scene);
    CHECK(peer_wait(scene->peers[0], "Report p 1 running"));
    agent_stop(scene->pipelines.agent);
    CHECK_INT(net_loop_run_until(scene->loop, &scene->pipelines.is_exited, TEST_TIMEOUT_MS), 0);
    CHECK_INT(scene->pipelines.exit_code, 0);
    CHECK(peer_wait(scene->peers[0], "Report p 1 stopped\nBye\nclosed\n"));
    CHECK_INT(scene->peers[0]->close_code, 1001);
    scene_free(scene);
}
