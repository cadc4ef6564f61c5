/* Assembles a real worker inside the simulation, in the same way as worker/node.c. The data thread shares the control
 * loop, and messages between the two take up to 1 ms. */
#include <stdio.h>

#include "common/base/clock.h"
#include "common/base/mem.h"
#include "tests/sim/sim_wire.h"
#include "tests/sim/system.h"
#include "worker/host/host_internal.h"
#include "worker/node_internal.h"
#include "worker/runtime/feed/feed_data.h"
#include "worker/runtime/output/output_queue.h"
#include "worker/runtime/runner.h"
#include "worker/runtime/sessions/channel.h"

/* ---- Link-time replacements for threads ---- */
int __wrap_data_thread_start(struct data_thread **out);
void __wrap_data_thread_join(struct data_thread *thread);
struct watchdog *__wrap_watchdog_open(const struct watchdog_options *options);
int __wrap_mailbox_open(struct mailbox **out, uv_loop_t *loop, void (*on_item)(void *self, struct mailbox_item *item),
                        void *self);
void __wrap_mailbox_post(struct mailbox *mailbox, struct mailbox_item *item);
void __wrap_mailbox_close(struct mailbox *mailbox, void (*done)(void *arg), void *arg);

struct mailbox {
    struct virtual_loop *loop;
    void (*on_item)(void *self, struct mailbox_item *item);
    void *self;
    struct mailbox_item *first, *last;
    struct wire_call *call;
};
static void on_mail(void *arg)
{
    struct mailbox *mailbox = arg;
    struct mailbox_item *item = mailbox->first;
    mailbox->first = item->next;
    mailbox->call = mailbox->first == NULL ? NULL : wire_call(mailbox->loop, 0, false, on_mail, mailbox);
    mailbox->on_item(mailbox->self, item);
}
int __wrap_mailbox_open(struct mailbox **out, uv_loop_t *loop, void (*on_item)(void *self, struct mailbox_item *item),
                        void *self)
{
    *out = mem_zalloc(sizeof **out);
    **out = (struct mailbox){.loop = wire_loop_of(loop), .on_item = on_item, .self = self};
    return 0;
}
void __wrap_mailbox_post(struct mailbox *mailbox, struct mailbox_item *item)
{
    item->next = NULL;
    *(mailbox->first == NULL ? &mailbox->first : &mailbox->last->next) = item;
    mailbox->last = item;
    if (mailbox->call == NULL)
        mailbox->call = wire_call(mailbox->loop, rng_below(sim_rng(wire_sim()), 2), false, on_mail, mailbox);
}
void __wrap_mailbox_close(struct mailbox *mailbox, void (*done)(void *arg), void *arg)
{
    while (mailbox->first != NULL) {
        wire_cancel_call(&mailbox->call);
        on_mail(mailbox);
    }
    if (done != NULL) (void)wire_call(mailbox->loop, 0, false, done, arg);
    free(mailbox);
}

int __wrap_data_thread_start(struct data_thread **out)
{
    struct data_thread *thread = *out = mem_zalloc(sizeof *thread);
    list_init(&thread->connect_queue);
    list_init(&thread->breakers);
    list_init(&thread->loaders);
    list_init(&thread->syncs.tasks);
    list_init(&thread->syncs.sources);
    thread->syncs.idle.loop = &thread->loop;
    rng_init(&thread->rng, rng_next(sim_rng(wire_sim())));
    thread->loop.data = wire_newest_loop();
    return __wrap_mailbox_open(&thread->mailbox, &thread->loop, thread_task_run, thread);
}
/* Simulated workers share one thread and its signal handlers, so they have no watchdog. */
struct watchdog *__wrap_watchdog_open(const struct watchdog_options *options UNUSED)
{
    return NULL;
}
/* Runs pending calls before freeing the thread, because closing handles still point to its loop. */
void __wrap_data_thread_join(struct data_thread *thread)
{
    __wrap_mailbox_close(thread->mailbox, NULL, NULL);
    while (wire_flush_one(thread->loop.data)) continue;
    free(thread);
}

/* ---- Lifecycle ---- */
static void open_agent(struct worker_node *node)
{
    uint32_t coordinators = sim_options_of(wire_sim())->coordinators;
    char address[LIMIT_NAME_BYTES_MAX + 16], urls[SIM_COORDINATORS_MAX][24];
    const char *list[SIM_COORDINATORS_MAX];
    (void)snprintf(address, sizeof address, "http://%s:9000", node->worker_id);
    for (uint32_t i = 0; i < coordinators; i++) {
        (void)snprintf(urls[i], sizeof urls[i], "http://c%u:9100",
                       ((unsigned)node->worker_id[1] + i) % coordinators + 1);
        list[i] = urls[i];
    }
    node->agent = agent_open(&(struct agent_options){.loop = node->loop,
                                                     .metrics = node->metrics,
                                                     .advertise_address = address,
                                                     .bind = "0.0.0.0",
                                                     .port = 9000,
                                                     .cpu_cores = 4,
                                                     .max_pipelines = 100,
                                                     .version = "sim",
                                                     .work = node_work(node),
                                                     .session = {.worker_id = node->worker_id,
                                                                 .incarnation = clock_wall_ms(),
                                                                 .urls = list,
                                                                 .urls_count = coordinators,
                                                                 .ping_interval_ms = 100,
                                                                 .ping_misses = 10,
                                                                 .seed = rng_next(sim_rng(wire_sim()))}});
}
static struct worker_node *worker_new(const char *name)
{
    OWNED(text_builder) why = {0};
    struct worker_node *node = mem_zalloc(sizeof *node);
    (void)snprintf(node->worker_id, sizeof node->worker_id, "%s", name);
    list_init(&node->fetches);
    node->metrics = metrics_new();
    INVARIANT(net_loop_open(&node->loop, NULL) == 0);
    struct host_options host = {
        .worker_id = name,
        .link = HOST_LINK_DOWN,
        .metrics = node->metrics,
        .events = {.self = node, .on_state = node_on_state, .download_share = node_download_share}};
    INVARIANT(host_open(&node->host, net_loop_uv(node->loop), &host) == 0);
    node->backend = node_backend(node);
    struct worker_api_options api = {
        .worker_id = node->worker_id, .api_key = "", .metrics = node->metrics, .backend = &node->backend};
    INVARIANT(worker_api_open(&node->api, node->loop, &api) == 0);
    INVARIANT(http_server_open(&node->server, node->loop,
                               &(struct http_server_options){.bind = "0.0.0.0", .port = 9000},
                               worker_api_handler(node->api), &why) == 0);
    worker_api_set_server(node->api, node->server);
    open_agent(node);
    return node;
}
/* Frees a killed worker. Its pending requests can get no response, so their timeouts are fired immediately. */
static void worker_free(struct worker_node *node)
{
    struct virtual_loop *loop = wire_loop_of(net_loop_uv(node->loop));
    node_close(node, 0);
    for (net_loop_run(node->loop); node->api != NULL; net_loop_run(node->loop)) wire_fire_first_timer(loop);
    net_loop_close(node->loop);
    metrics_free(node->metrics);
    free(node);
}

static void *broker;
static void *create(struct sim *sim UNUSED, const char *name, void *cluster)
{
    if (strcmp(name, SYSTEM_BROKER) != 0) return worker_new(name);
    return broker = system_broker_new(cluster);
}
static void destroy(void *model)
{
    if (model != broker) {
        worker_free(model);
        return;
    }
    system_broker_free(model);
    broker = NULL;
}
const struct sim_model system_model = {.create = create, .destroy = destroy};

bool system_worker_results(const void *worker, const char *pipeline_id, uint64_t epoch, uint64_t *count)
{
    const struct pipeline_slot *entry = host_slot(((const struct worker_node *)worker)->host, pipeline_id);
    if (entry == NULL) return false;
    const struct standby_session *session = entry->standby_session;
    const struct runner *runner = session != NULL ? session->feed->runner : entry->runner;
    /* A promoted runner has the state only once its data thread has opened it. */
    if (runner == NULL || runner->replication->epoch < epoch) return false;
    runner = runner->feed->runner;
    *count = output_queue_last_number(channel_queue(runner->channels[0])) + runner->feed->input_queue.records.count;
    return true;
}
