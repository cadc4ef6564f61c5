/* Benchmarks the Raft log by itself, using three processes with on-disk storage and loopback TCP.
 *
 *   bench_raft [--rounds 60] [--heartbeat 30] [--election 300] [--port 21900] [--hang] [--rate 200]
 *              [--pipelined 1024] [--json FILE]
 *
 * The default mode measures failover. Each round waits for a stable leader and sends it SIGKILL, or SIGSTOP with
 * --hang. The measurement ends when a new leader has committed its barrier entry. The old leader is then restarted.
 *
 * --pipelined N measures throughput instead, by keeping N commands of 256 bytes in flight. No process is killed. */
#include <ftw.h>
#include <getopt.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/wait.h>
#include <unistd.h>

#include "common/base/clock.h"
#include "common/base/log.h"
#include "common/base/rng.h"
#include "raft/replog.h"

#define NODES 3
#define ROUNDS_MAX 2000
#define WAIT_MS_MAX 15000

struct settings {
    unsigned rounds, heartbeat_ms, election_ms, port, rate, pipelined;
    bool is_hang;
    const char *json;
};

/* Status that a node sends to the parent process when its role or leader changes. With --pipelined, it is also sent
 * every 10 ms. */
struct report {
    uint32_t id;
    uint32_t leader_id;
    enum replog_role role;
    uint64_t term;
    uint64_t at_ns;
    uint64_t applied; /* Number of applied commands. */
};

struct node {
    pid_t pid;
    struct report last;
    bool is_up;
};

struct bench {
    struct settings settings;
    struct node nodes[NODES];
    struct rng rng;
    char root[64];
    int pipe[2];
    double values[ROUNDS_MAX]; /* Result of each round, in ms or commands per second. */
    unsigned spurious_changes; /* Leader changes that the benchmark did not cause. */
};

/* ---- Raft node (child process) ---- */

static struct {
    const struct settings *settings;
    struct replog *log;
    uv_loop_t loop;
    uv_timer_t load;
    uv_check_t refill;
    int fd;
    unsigned in_flight;
    uint64_t applied;
} self;

static int apply(void *arg, uint64_t index, struct bytes command)
{
    (void)arg, (void)index, (void)command;
    self.applied++;
    return 0;
}

static int snapshot(void *arg, struct bytes_buffer *out)
{
    (void)arg;
    bytes_buffer_append(out, "nothing", 8);
    return 0;
}

static int restore(void *arg, struct bytes content)
{
    (void)arg, (void)content;
    return 0;
}

static void on_change(void *arg)
{
    (void)arg;
    struct replog_status status;
    replog_status(self.log, &status);
    struct report report = {.id = status.id,
                            .leader_id = status.leader_id,
                            .role = status.role,
                            .term = status.term,
                            .at_ns = clock_monotonic_ns(),
                            .applied = self.applied};
    if (write(self.fd, &report, sizeof report) != sizeof report) _exit(3);
}

static void on_fatal(void *arg, const char *message)
{
    (void)arg;
    fprintf(stderr, "fatal: %s\n", message);
    _exit(2);
}

static void on_done(void *arg, int status, uint64_t index, int result)
{
    (void)arg, (void)status, (void)index, (void)result;
    self.in_flight--;
}

static void propose(unsigned count)
{
    static const uint8_t command[256] = {1};
    for (unsigned i = 0; i < count; i++) {
        if (replog_propose(self.log, bytes_of(command, sizeof command), 5000, on_done, NULL) != 0) return;
        self.in_flight++;
    }
}

static void on_load(uv_timer_t *timer)
{
    propose((self.settings->rate + 99) / 100);
    if (self.settings->pipelined > 0) on_change(timer);
}

/* After each loop iteration, proposes new commands to replace the completed ones. */
static void on_refill(uv_check_t *check)
{
    (void)check;
    if (self.settings->pipelined > 0) propose(self.settings->pipelined - self.in_flight);
}

static void node_run(const struct bench *bench, uint32_t id)
{
    const struct settings *s = &bench->settings;
    char addresses[NODES][32], directory[96];
    struct replog_peer peers[NODES];
    struct text_builder why = {0};
    for (uint32_t i = 0; i < NODES; i++) {
        (void)snprintf(addresses[i], sizeof addresses[i], "127.0.0.1:%u", s->port + i);
        peers[i] = (struct replog_peer){.id = i + 1, .address = addresses[i]};
    }
    (void)snprintf(directory, sizeof directory, "%s/n%u", bench->root, id);
    struct replog_options options = {
        .id = id,
        .peers = peers,
        .peers_count = NODES,
        .bind = addresses[id - 1],
        .keys = &(struct tls_keys){{{.name = "bench"}}, 1},
        .directory = directory,
        .heartbeat_ms = s->heartbeat_ms,
        .election_ms = s->election_ms,
        .seed = rng_seed_from_system(),
        .machine = {.apply = apply, .snapshot = snapshot, .restore = restore},
        .on_change = on_change,
        .on_fatal = on_fatal,
    };
    self.fd = bench->pipe[1];
    self.settings = s;
    uv_loop_init(&self.loop);
    if (replog_open(&self.log, &self.loop, &options, &why) != 0) {
        fprintf(stderr, "node %u: %s\n", id, text_builder_cstr(&why));
        _exit(1);
    }
    uv_timer_init(&self.loop, &self.load);
    uv_check_init(&self.loop, &self.refill);
    uv_timer_start(&self.load, on_load, 10, 10);
    uv_check_start(&self.refill, on_refill);
    uv_run(&self.loop, UV_RUN_DEFAULT);
    _exit(0);
}

/* ---- Benchmark driver (parent process) ---- */

static void node_start(struct bench *bench, uint32_t id)
{
    struct node *node = &bench->nodes[id - 1];
    node->last = (struct report){0};
    node->is_up = true;
    node->pid = fork();
    if (node->pid == 0) {
        prctl(PR_SET_PDEATHSIG, SIGKILL);
        node_run(bench, id);
    }
}

static bool read_report(struct bench *bench, int timeout_ms, struct report *out)
{
    struct pollfd fd = {.fd = bench->pipe[0], .events = POLLIN};
    if (poll(&fd, 1, timeout_ms) <= 0 || read(bench->pipe[0], out, sizeof *out) != sizeof *out) return false;
    bench->nodes[out->id - 1].last = *out;
    return true;
}

/* Returns the leader's id if all running nodes agree on it and the leader has reported its role. Otherwise returns
 * 0. */
static uint32_t stable_leader(const struct bench *bench)
{
    uint32_t leader = 0;
    for (unsigned i = 0; i < NODES; i++) {
        const struct node *node = &bench->nodes[i];
        if (!node->is_up) continue;
        if (node->last.leader_id == 0 || (leader != 0 && node->last.leader_id != leader)) return 0;
        leader = node->last.leader_id;
    }
    return leader != 0 && bench->nodes[leader - 1].last.role == REPLOG_LEADER ? leader : 0;
}

static uint32_t wait_stable_leader(struct bench *bench)
{
    uint64_t deadline_ms = clock_monotonic_ms() + WAIT_MS_MAX;
    struct report report;
    while (stable_leader(bench) == 0 && clock_monotonic_ms() < deadline_ms) (void)read_report(bench, 50, &report);
    uint32_t leader = stable_leader(bench);
    if (leader == 0) {
        fprintf(stderr, "timed out waiting for a stable leader\n");
        exit(1);
    }
    return leader;
}

/* Waits for a random time, so that kills occur at all points of the heartbeat and tick cycles. Returns the leader's
 * id. */
static uint32_t pause_randomly(struct bench *bench)
{
    uint32_t leader = wait_stable_leader(bench);
    uint64_t until_ms = clock_monotonic_ms() + 300 + rng_below(&bench->rng, 300);
    struct report report;
    while (clock_monotonic_ms() < until_ms) {
        if (read_report(bench, 10, &report) && stable_leader(bench) != leader) bench->spurious_changes++;
    }
    return wait_stable_leader(bench);
}

static double wait_new_leader(struct bench *bench, uint64_t since_ns)
{
    uint64_t deadline_ms = clock_monotonic_ms() + WAIT_MS_MAX;
    struct report report;
    while (clock_monotonic_ms() < deadline_ms) {
        if (read_report(bench, 50, &report) && report.role == REPLOG_LEADER && report.at_ns > since_ns)
            return (double)(report.at_ns - since_ns) / 1e6;
    }
    fprintf(stderr, "timed out waiting for a new leader\n");
    exit(1);
}

static double measure_failover(struct bench *bench)
{
    uint32_t leader = pause_randomly(bench);
    struct node *node = &bench->nodes[leader - 1];
    node->is_up = false;
    node->last = (struct report){0};
    uint64_t at_ns = clock_monotonic_ns();
    kill(node->pid, bench->settings.is_hang ? SIGSTOP : SIGKILL);
    double ms = wait_new_leader(bench, at_ns);
    kill(node->pid, SIGKILL);
    waitpid(node->pid, NULL, 0);
    node_start(bench, leader);
    return ms;
}

/* Measures how many commands the leader applies in one second. */
static double measure_throughput(struct bench *bench)
{
    const struct report *last = &bench->nodes[wait_stable_leader(bench) - 1].last;
    struct report first = *last, any;
    while (last->at_ns < first.at_ns + 1000000000u) {
        if (!read_report(bench, WAIT_MS_MAX, &any) || last->role != REPLOG_LEADER || last->term != first.term) {
            fprintf(stderr, "the leader changed during the measurement\n");
            exit(1);
        }
    }
    return (double)(last->applied - first.applied) * 1e9 / (double)(last->at_ns - first.at_ns);
}

static int compare(const void *a, const void *b)
{
    double x = *(const double *)a, y = *(const double *)b;
    return (x > y) - (x < y);
}

static void print_results(struct bench *bench)
{
    const struct settings *s = &bench->settings;
    unsigned n = s->rounds;
    qsort(bench->values, n, sizeof bench->values[0], compare);
    double p50 = bench->values[n / 2], p99 = bench->values[(n * 99 + 99) / 100 - 1], max = bench->values[n - 1];
    const char *name = s->pipelined > 0 ? "commands_s" : "leader_failover_ms";
    const char *title =
        s->is_hang ? "leader SIGSTOP -> new leader announced, ms" : "leader SIGKILL -> new leader announced, ms";
    if (s->pipelined > 0) title = "commands applied per second";
    printf("%s; 3 processes, heartbeat %u ms, election %u ms, %u writes/s, %u in flight\n", title, s->heartbeat_ms,
           s->election_ms, s->rate, s->pipelined);
    printf("  n %u   min %.1f   p50 %.1f   p99 %.1f   max %.1f   spurious leader changes %u\n", n, bench->values[0],
           p50, p99, max, bench->spurious_changes);
    FILE *json = s->json == NULL ? NULL : fopen(s->json, "w");
    if (json == NULL) return;
    fprintf(json, "{\"name\":\"%s\",\"n\":%u,\"p50\":%.2f,\"p99\":%.2f,\"max\":%.2f}\n", name, n, p50, p99, max);
    (void)fclose(json);
}

static unsigned parse_number(const char *text, unsigned max)
{
    uint64_t value;
    if (text_parse_u64(text_of(text), max, &value) == 0) return (unsigned)value;
    fprintf(stderr, "expected a number from 0 to %u: %s\n", max, text);
    exit(2);
}

static void parse(struct settings *s, int argc, char **argv)
{
    static const struct option options[] = {
        {"rounds", 1, NULL, 'n'}, {"heartbeat", 1, NULL, 'b'}, {"election", 1, NULL, 'e'},
        {"port", 1, NULL, 'p'},   {"rate", 1, NULL, 'r'},      {"hang", 0, NULL, 'h'},
        {"json", 1, NULL, 'j'},   {"pipelined", 1, NULL, 'c'}, {NULL, 0, NULL, 0},
    };
    *s = (struct settings){.rounds = 60, .heartbeat_ms = 30, .election_ms = 300, .port = 21900};
    for (int at; (at = getopt_long(argc, argv, "", options, NULL)) != -1;) {
        switch (at) {
        case 'n': s->rounds = parse_number(optarg, ROUNDS_MAX); break;
        case 'b': s->heartbeat_ms = parse_number(optarg, 10000); break;
        case 'e': s->election_ms = parse_number(optarg, 100000); break;
        case 'p': s->port = parse_number(optarg, 65000); break;
        case 'r': s->rate = parse_number(optarg, 100000); break;
        case 'h': s->is_hang = true; break;
        case 'c': s->pipelined = parse_number(optarg, 100000); break;
        case 'j': s->json = optarg; break;
        default: exit(2);
        }
    }
    if (s->rounds == 0) exit(2);
}

static int remove_one(const char *path, const struct stat *info, int kind, struct FTW *walk)
{
    (void)info, (void)kind, (void)walk;
    return remove(path);
}

int main(int argc, char **argv)
{
    static struct bench bench;
    parse(&bench.settings, argc, argv);
    log_configure(&(struct log_options){.level = LOG_ERROR, .node = "bench", .fd = 2});
    rng_init(&bench.rng, 7);
    (void)snprintf(bench.root, sizeof bench.root, "/tmp/perun-raft-XXXXXX");
    if (mkdtemp(bench.root) == NULL || pipe(bench.pipe) != 0) return 1;
    for (uint32_t id = 1; id <= NODES; id++) node_start(&bench, id);
    for (unsigned i = 0; i < bench.settings.rounds; i++)
        bench.values[i] = bench.settings.pipelined > 0 ? measure_throughput(&bench) : measure_failover(&bench);
    for (uint32_t id = 1; id <= NODES; id++) {
        kill(bench.nodes[id - 1].pid, SIGKILL);
        waitpid(bench.nodes[id - 1].pid, NULL, 0);
    }
    print_results(&bench);
    return nftw(bench.root, remove_one, 8, FTW_DEPTH | FTW_PHYS) == 0 ? 0 : 1;
}
