/* Implements the multi-node fixture for the Raft tests. */
#include "tests/unit/raft/cluster.h"

#include <dirent.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "common/base/log.h"
#include "common/base/mem.h"
#include "tests/unit/loop_until.h"
#include "tests/unit/test.h"

/* ---- State machine ---- */

static int machine_apply(void *self, uint64_t index, struct bytes command)
{
    struct node *node = self;
    node->commands++;
    node->last_index = index;
    node->hash = bytes_hash(node->hash ^ index, command.data, command.length);
    return command.length > 0 && command.data[0] == '!' ? ERR_CONFLICT : 0;
}

static int machine_snapshot(void *self, struct bytes_buffer *out)
{
    struct node *node = self;
    uint64_t words[3] = {node->commands, node->hash, node->last_index};
    if (node->gate != NULL) INVARIANT(sem_wait(node->gate) == 0);
    if (node->child_fails && getpid() != node->process) _exit(1);
    node->snapshots++;
    bytes_buffer_append(out, words, sizeof words);
    return 0;
}

static int machine_restore(void *self, struct bytes snapshot)
{
    struct node *node = self;
    uint64_t words[3];
    if (snapshot.length != sizeof words) return ERR_CORRUPT;
    memcpy(words, snapshot.data, sizeof words);
    node->commands = words[0];
    node->hash = words[1];
    node->last_index = words[2];
    node->restores++;
    return 0;
}

static void on_change(void *self)
{
    ((struct node *)self)->changes++;
}

static void on_applied(void *self)
{
    ((struct node *)self)->applied_calls++;
}

static void on_fatal(void *self, const char *reason)
{
    mem_replace(&((struct node *)self)->fatal, reason);
}

/* ---- Nodes ---- */

const struct tls_keys cluster_key = {{{.name = "test key", .key = "the same for all nodes"}}, 1};

void cluster_init(struct cluster *cluster, unsigned count)
{
    char root[] = "/tmp/perun-raft-test-XXXXXX";
    log_configure(&(struct log_options){.level = LOG_ERROR, .node = "test", .fd = 2});
    /* The long election timeout avoids spurious elections on a busy machine. */
    *cluster = (struct cluster){.count = count, .heartbeat_ms = 50, .election_ms = 1000};
    INVARIANT(uv_loop_init(&cluster->loop) == 0 && mkdtemp(root) != NULL);
    cluster->root = mem_strdup(root);
    for (unsigned i = 0; i < count; i++) {
        struct node *node = &cluster->nodes[i];
        struct text_builder directory = {0};
        text_append_format(&directory, "%s/n%u", root, i + 1);
        *node = (struct node){
            .cluster = cluster, .id = i + 1, .directory = text_builder_take(&directory), .process = getpid()};
        unsigned port = test_port();
        (void)snprintf(node->address, sizeof node->address, "127.0.0.1:%u", port);
        (void)snprintf(node->name, sizeof node->name, "%s:%u", i % 2 == 0 ? "127.0.0.1" : "localhost", port);
    }
}

int node_open(struct node *node, struct text_builder *why)
{
    struct cluster *cluster = node->cluster;
    struct text_builder ignored = {0};
    struct replog_peer peers[NODES_MAX];
    unsigned peers_count = cluster->initial_members == 0 ? cluster->count : cluster->initial_members;
    for (unsigned i = 0; i < peers_count; i++)
        peers[i] = (struct replog_peer){.id = i + 1, .address = cluster->nodes[i].name};
    if (node->id > peers_count) peers[peers_count++] = (struct replog_peer){.id = node->id, .address = node->name};
    struct replog_options options = {
        .id = node->id,
        .peers = peers,
        .peers_count = peers_count,
        .is_joining = cluster->initial_members != 0 && node->id > cluster->initial_members,
        .bind = node->address,
        .keys = &cluster_key,
        .directory = node->directory,
        .heartbeat_ms = cluster->heartbeat_ms,
        .election_ms = cluster->election_ms,
        .snapshot_threshold = cluster->snapshot_threshold,
        .check_ms = cluster->check_ms,
        .seed = node->id,
        .machine = {.self = node, .apply = machine_apply, .snapshot = machine_snapshot, .restore = machine_restore},
        .on_change = on_change,
        .on_applied = on_applied,
        .on_fatal = on_fatal,
    };
    node->commands = node->hash = node->last_index = node->restores = node->snapshots = 0;
    node->is_closed = false;
    int rc = replog_open(&node->log, &cluster->loop, &options, why == NULL ? &ignored : why);
    if (rc != 0 && why == NULL) fprintf(stderr, "node %u: %s\n", node->id, text_builder_cstr(&ignored));
    text_builder_free(&ignored);
    return rc;
}

static void on_closed(void *arg)
{
    ((struct node *)arg)->is_closed = true;
}

static bool is_closed(void *arg)
{
    return ((struct node *)arg)->is_closed;
}

void node_close(struct node *node)
{
    if (node->log == NULL) return;
    replog_close(node->log, on_closed, node);
    INVARIANT(cluster_wait(node->cluster, is_closed, node));
    node->log = NULL;
}

void cluster_open_all(struct cluster *cluster)
{
    for (unsigned i = 0; i < cluster->count; i++) INVARIANT(node_open(&cluster->nodes[i], NULL) == 0);
}

static void remove_tree(const char *path)
{
    DIR *dir = opendir(path);
    for (struct dirent *entry; dir != NULL && (entry = readdir(dir)) != NULL;) {
        if (strcmp(entry->d_name, ".") == 0 || strcmp(entry->d_name, "..") == 0) continue;
        struct text_builder child = {0};
        text_append_format(&child, "%s/%s", path, entry->d_name);
        if (unlink(text_builder_cstr(&child)) != 0) remove_tree(text_builder_cstr(&child));
        text_builder_free(&child);
    }
    if (dir != NULL) closedir(dir);
    (void)rmdir(path);
}

void node_wipe(struct node *node)
{
    INVARIANT(node->log == NULL);
    remove_tree(node->directory);
}

void cluster_free(struct cluster *cluster)
{
    for (unsigned i = 0; i < cluster->count; i++) {
        node_close(&cluster->nodes[i]);
        free(cluster->nodes[i].directory);
        free(cluster->nodes[i].fatal);
    }
    uv_run(&cluster->loop, UV_RUN_DEFAULT);
    INVARIANT(uv_loop_close(&cluster->loop) == 0); /* Fails if a handle was leaked. */
    remove_tree(cluster->root);
    free(cluster->root);
}

/* ---- Waiting for conditions ---- */

bool cluster_wait_within(struct cluster *cluster, bool (*is_true)(void *arg), void *arg, unsigned timeout_ms)
{
    return loop_until(&cluster->loop, is_true, arg, timeout_ms);
}

static void cluster_print(const struct cluster *cluster)
{
    for (unsigned i = 0; i < cluster->count; i++) {
        const struct node *node = &cluster->nodes[i];
        struct replog_status s = {0};
        if (node->log != NULL) replog_status(node->log, &s);
        fprintf(stderr,
                "  node %u: %s, role %d, leader %u, term %" PRIu64 ", applied %" PRIu64 ", %" PRIu64
                " commands, fatal \"%s\"\n",
                node->id, node->log == NULL ? "closed" : "open", (int)s.role, (unsigned)s.leader_id, s.term,
                s.applied_index, node->commands, node->fatal == NULL ? "" : node->fatal);
    }
}

bool cluster_wait(struct cluster *cluster, bool (*is_true)(void *arg), void *arg)
{
    bool is_met = cluster_wait_within(cluster, is_true, arg, TEST_TIMEOUT_MS);
    if (!is_met) {
        fprintf(stderr, "timed out after %u ms; node status:\n", TEST_TIMEOUT_MS);
        cluster_print(cluster);
    }
    return is_met;
}

void cluster_run_ms(struct cluster *cluster, unsigned ms)
{
    (void)cluster_wait_within(cluster, NULL, NULL, ms);
}

struct node *cluster_leader(struct cluster *cluster)
{
    for (unsigned i = 0; i < cluster->count; i++) {
        struct replog_status status;
        if (cluster->nodes[i].log == NULL) continue;
        replog_status(cluster->nodes[i].log, &status);
        if (status.role == REPLOG_LEADER) return &cluster->nodes[i];
    }
    return NULL;
}

static bool has_leader(void *arg)
{
    return cluster_leader(arg) != NULL;
}

struct node *cluster_wait_leader(struct cluster *cluster)
{
    INVARIANT(cluster_wait(cluster, has_leader, cluster));
    return cluster_leader(cluster);
}

static bool is_bootstrapped(void *arg)
{
    struct cluster *cluster = arg;
    for (unsigned i = 0; i < cluster->count; i++) {
        struct replog_status status;
        replog_status(cluster->nodes[i].log, &status);
        if (status.voters_count != cluster->count || status.commit_index != status.last_log_index) return false;
    }
    return has_leader(cluster);
}

struct node *cluster_bootstrap(struct cluster *cluster)
{
    cluster_open_all(cluster);
    INVARIANT(cluster_wait(cluster, is_bootstrapped, cluster));
    return cluster_leader(cluster);
}

struct node *cluster_follower(struct cluster *cluster)
{
    struct node *leader = cluster_leader(cluster);
    for (unsigned i = 0; i < cluster->count; i++) {
        if (cluster->nodes[i].log != NULL && &cluster->nodes[i] != leader) return &cluster->nodes[i];
    }
    return NULL;
}

void outcome_done(void *arg, int status, uint64_t index, int result)
{
    struct outcome *outcome = arg;
    *outcome = (struct outcome){.calls = outcome->calls + 1, .status = status, .index = index, .result = result};
}

bool outcome_is_done(void *outcome)
{
    return ((struct outcome *)outcome)->calls > 0;
}

int node_propose(struct node *node, const void *data, size_t length, struct outcome *out)
{
    struct outcome local = {0}, *outcome = out == NULL ? &local : out;
    *outcome = (struct outcome){0};
    int rc = replog_propose(node->log, bytes_of(data, length), TEST_TIMEOUT_MS / 2, outcome_done, outcome);
    if (rc != 0) return rc;
    INVARIANT(outcome->calls == 0 && cluster_wait(node->cluster, outcome_is_done, outcome));
    if (outcome->status != 0) {
        fprintf(stderr, "proposal to node %u failed: %s; node status:\n", node->id, err_text(outcome->status));
        cluster_print(node->cluster);
    }
    return outcome->status;
}

static bool is_equal(void *arg)
{
    struct cluster *cluster = arg;
    struct node *leader = cluster_leader(cluster);
    if (leader == NULL) return false;
    for (unsigned i = 0; i < cluster->count; i++) {
        struct node *node = &cluster->nodes[i];
        if (node->log != NULL && (node->commands != leader->commands || node->hash != leader->hash)) return false;
    }
    return true;
}

bool cluster_wait_equal(struct cluster *cluster)
{
    return cluster_wait(cluster, is_equal, cluster);
}

/* ---- File corruption ---- */

void file_flip_bit(const char *path, long offset)
{
    FILE *file = fopen(path, "r+b");
    INVARIANT(file != NULL && fseek(file, offset, SEEK_SET) == 0);
    int byte = fgetc(file);
    INVARIANT(byte != EOF && fseek(file, offset, SEEK_SET) == 0 && fputc(byte ^ 1, file) != EOF && fclose(file) == 0);
}

static bool is_written(const char *directory, const char *name)
{
    struct text_builder path = {0};
    text_append_format(&path, "%s/%s", directory, name);
    FILE *file = fopen(text_builder_cstr(&path), "rb");
    bool has_header = file != NULL && fgetc(file) > 0;
    if (file != NULL) fclose(file);
    text_builder_free(&path);
    return has_header;
}

char *node_log_file(struct node *node)
{
    struct text_builder path = {0};
    text_append_format(&path, "%s/raft", node->directory);
    DIR *dir = opendir(text_builder_cstr(&path));
    char *found = NULL;
    for (struct dirent *entry; dir != NULL && (entry = readdir(dir)) != NULL;) {
        if (strncmp(entry->d_name, "log-", 4) != 0 || !is_written(text_builder_cstr(&path), entry->d_name)) continue;
        if (found == NULL || strcmp(entry->d_name, found) > 0) mem_replace(&found, entry->d_name);
    }
    if (dir != NULL) closedir(dir);
    text_builder_free(&path);
    return found;
}
