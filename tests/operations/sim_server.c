/* Runs three coordinators and three workers in the simulator, controlled by simulated.py. Workers use their default
 * options and store state in the current directory. Usage: sim_server SEED
 *
 * Commands on standard input, one per line:
 *   start|kill|terminate|pause|resume NODE, partition NODE NODE, heal
 *   send STREAM HEX, close STREAM    Act as a broker.
 *   GET|PUT|POST|DELETE URL [BODY]   Start an HTTP request.
 *   run MS                           Advance the time by MS, or until shortly after the first event.
 * Events on standard output:
 *   accepted STREAM HEX (the name of the broker's node), data STREAM HEX, closed STREAM, response STATUS HEX,
 *   exited NODE, and `now MS` at the end of each run. */
#include <inttypes.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>

#include "common/base/log.h"
#include "common/base/mem.h"
#include "common/net/http_client.h"
#include "tests/operations/sim_worker.h"
#include "tests/sim/cluster.h"
#include "tests/sim/sim_wire.h"

#define WORKERS 3u /* The nodes w4 and w6 are brokers. */
#define OPERATOR "w5"
#define CLOCK_OFFSET_MS INT64_C(1700000000000) /* The wall clock must stay ahead of the inputs' event times. */
#define BATCH_MS 3u /* Events are collected for this long, which saves round trips to the driver. */
#define SNAPSHOT_ENTRIES 150u /* The simulated disk of a coordinator has room for only a few small log files. */

static bool has_events;

/* ---- Link-time replacements ---- */
uint64_t __wrap_rng_seed_from_system(void);
void __wrap_log_event(enum event event, const char *format, ...) PRINTF_LIKE(2, 3);
void __real_log_event(enum event event, const char *format, ...) PRINTF_LIKE(2, 3);
int __wrap_setpriority(int which, unsigned who, int niceness);

/* The whole simulation waits for a forked snapshot, so a low priority would stall it on a busy machine. */
int __wrap_setpriority(int which UNUSED, unsigned who UNUSED, int niceness UNUSED)
{
    return 0;
}
uint64_t __wrap_rng_seed_from_system(void)
{
    return rng_next(sim_rng(wire_sim()));
}
/* Labels each line with the node that logged it. */
void __wrap_log_event(enum event event, const char *format, ...)
{
    const struct sim_actor *actor = wire_running_actor();
    if (!actor->is_alive) return;
    OWNED(text_builder) fields = {0};
    va_list args;
    va_start(args, format);
    text_append_format_list(&fields, format, args);
    va_end(args);
    log_configure(&(struct log_options){.fd = 2, .node = actor->name, .level = LOG_INFO});
    __real_log_event(event, "%s", text_builder_cstr(&fields));
}

/* ---- Events ---- */
static void print_event(const char *name, unsigned number, struct bytes data)
{
    static const char digits[] = "0123456789abcdef";
    printf("%s %u ", name, number);
    for (size_t i = 0; i < data.length; i++) {
        putchar_unlocked(digits[data.data[i] >> 4]);
        putchar_unlocked(digits[data.data[i] & 15]);
    }
    putchar_unlocked('\n');
    has_events = true;
}
static void on_data(void *stream, struct bytes data)
{
    print_event("data", ((struct wire_stream *)stream)->index, data);
}
static void on_end(void *stream)
{
    print_event("closed", ((struct wire_stream *)stream)->index, (struct bytes){0});
    wire_close(stream);
}
static bool is_reading(const void *stream UNUSED)
{
    return true;
}
static void on_accept(void *self UNUSED, struct wire_stream *stream)
{
    static const struct wire_events events = {.on_data = on_data, .on_end = on_end, .is_reading = is_reading};
    print_event("accepted", stream->index, bytes_of(stream->actor->name, strlen(stream->actor->name)));
    wire_attach(stream, &events, stream);
}
static void on_response(void *arg UNUSED, const struct http_response *response)
{
    print_event("response", response->error == 0 ? response->status : 0,
                bytes_of(response->body.data, response->body.length));
}

/* ---- Processes ---- */
struct process {
    struct sim_worker *worker; /* NULL for the brokers and the operator. */
    struct wire_port port;
};
static void *create(struct sim *sim UNUSED, const char *name, void *cluster UNUSED)
{
    struct process *process = mem_zalloc(sizeof *process);
    struct net_loop *loop;
    unsigned number = (unsigned)(name[1] - '0');
    if (number > WORKERS) {
        INVARIANT(net_loop_open(&loop, NULL) == 0);
        wire_listen(&process->port, wire_newest_loop(), 1883, on_accept, NULL);
    } else {
        process->worker = sim_worker_new(number);
    }
    return process;
}
static void destroy(void *self)
{
    struct process *process = self;
    if (process->worker == NULL) {
        list_remove(&process->port.node);
        net_loop_close(&process->port.loop->loop);
    } else {
        sim_worker_free(process->worker);
    }
    free(process);
}

/* ---- Commands ---- */
static void kill_node(struct sim *sim, const char *name)
{
    sim_enter(sim, name);
    sim_kill(sim, name);
}
static void on_sigterm(void *arg)
{
    struct virtual_loop *loop = arg;
    loop->on_signal(loop->signal_arg, SIGTERM);
}
static void terminate(struct sim *sim UNUSED, const char *name)
{
    struct virtual_loop *loop = wire_actor(name)->loop;
    (void)wire_call(loop, 0, false, on_sigterm, loop);
}
static void partition(struct sim *sim, const char *nodes)
{
    char one[8], other[8];
    INVARIANT(sscanf(nodes, "%7s %7s", one, other) == 2);
    sim_partition(sim, one, other);
}
static void heal(struct sim *sim, const char *arguments UNUSED)
{
    sim_heal_all(sim);
}
static unsigned hex_value(char digit)
{
    return (unsigned)(digit <= '9' ? digit - '0' : digit - 'a' + 10);
}
static void send_data(struct sim *sim UNUSED, const char *arguments)
{
    const char *hex = strchr(arguments, ' ') + 1;
    size_t length = strlen(hex) / 2;
    uint8_t *data = mem_zalloc(length + 1);
    for (size_t i = 0; i < length; i++) data[i] = (uint8_t)(hex_value(hex[2 * i]) << 4 | hex_value(hex[2 * i + 1]));
    wire_send(wire_stream_at(atoi(arguments)), data, length, false);
    free(data);
}
static void close_stream(struct sim *sim UNUSED, const char *stream)
{
    wire_close(wire_stream_at(atoi(stream)));
}
/* Removes the process that ran last if its event loop has stopped. Always returns false. */
static bool reap(void *arg)
{
    const struct sim_actor *actor = wire_running_actor();
    if (actor->is_alive && actor->loop->loop.is_stopping) {
        printf("exited %s \n", actor->name);
        kill_node(arg, actor->name);
    }
    return false;
}
static void run(struct sim *sim, const char *ms)
{
    uint64_t until_ms = sim_now_ms(sim) + (uint64_t)atoi(ms);
    for (has_events = false; !has_events && sim_now_ms(sim) < until_ms;) (void)sim_run_until(sim, reap, sim, BATCH_MS);
    sim_trace_clear(sim);
    printf("now %" PRIu64 " \n", sim_now_ms(sim));
    (void)fflush(stdout);
}
static void request(const char *method, char *arguments)
{
    struct http_call call = {.url = strsep(&arguments, " "), .timeout_ms = 2000, .on_done = on_response};
    while (call.method < HTTP_OTHER && strcmp(http_method_name(call.method), method) != 0) call.method++;
    INVARIANT(call.method != HTTP_OTHER);
    call.content_type = arguments == NULL ? NULL : "application/json";
    call.body = text_of(arguments);
    (void)http_client_start(&wire_actor(OPERATOR)->loop->loop, &call);
}
static void execute(struct sim *sim, char *line)
{
    static const struct {
        const char *name;
        void (*run)(struct sim *sim, const char *arguments);
    } commands[] = {{"run", run},           {"send", send_data},    {"close", close_stream},
                    {"start", sim_restart}, {"kill", kill_node},    {"terminate", terminate},
                    {"pause", sim_hang},    {"resume", sim_resume}, {"partition", partition},
                    {"heal", heal}};
    const char *name = strsep(&line, " ");
    for (size_t i = 0; i < ARRAY_COUNT(commands); i++) {
        if (strcmp(commands[i].name, name) != 0) continue;
        commands[i].run(sim, line);
        return;
    }
    request(name, line);
}

int main(int argc, char **argv)
{
    static const struct sim_model model = {.create = create, .destroy = destroy};
    INVARIANT(argc == 2);
    struct cluster *cluster = cluster_new(&(struct cluster_options){.coordinators = 3,
                                                                    .workers = WORKERS + 3,
                                                                    .seed = strtoull(argv[1], NULL, 10),
                                                                    .model = &model,
                                                                    .snapshot_threshold = SNAPSHOT_ENTRIES});
    static const char *const nodes[] = {"c1", "c2", "c3", "w1", "w2", "w3"};
    for (size_t i = 0; i < ARRAY_COUNT(nodes); i++) sim_set_clock(cluster->sim, nodes[i], CLOCK_OFFSET_MS);
    char *line = NULL;
    size_t capacity = 0;
    for (ssize_t length; (length = getline(&line, &capacity, stdin)) > 0;) {
        line[length - 1] = '\0';
        execute(cluster->sim, line);
    }
    free(line);
    cluster_free(cluster);
    return 0;
}
