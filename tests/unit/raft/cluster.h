/* Test fixture that runs several Raft nodes on one event loop, using real files and loopback TCP. Each node's state
 * machine keeps a running hash of the applied commands. */
#pragma once

#include <semaphore.h>
#include <stdbool.h>
#include <stdint.h>
#include <uv.h>

#include "raft/replog.h"

#define NODES_MAX 5

struct cluster;

struct node {
    struct cluster *cluster;
    uint32_t id;
    struct replog *log; /* NULL while the node is down. */
    char *directory;
    char address[32]; /* Listen address. */
    char name[32]; /* Address that peers connect to. Every second node uses a host name, to test name resolution. */
    /* Number of applied commands. Together with `hash` and `last_index`, this is the replicated state. */
    uint64_t commands;
    uint64_t hash;
    uint64_t last_index;
    uint64_t restores;
    uint64_t snapshots; /* Number of snapshots written in this process instead of a forked child. */
    pid_t process;
    sem_t *gate; /* Process-shared semaphore that each snapshot waits for, or NULL. */
    bool child_fails; /* If true, the forked child exits instead of writing the snapshot. */
    uint64_t changes;
    uint64_t applied_calls;
    bool is_closed;
    char *fatal; /* Fatal error message owned by the node, or NULL. */
};

struct cluster {
    uv_loop_t loop;
    char *root;
    struct node nodes[NODES_MAX];
    unsigned count;
    unsigned initial_members; /* Number of nodes in the initial configuration. 0 means all nodes. */
    uint32_t snapshot_threshold;
    uint32_t check_ms;
    uint32_t heartbeat_ms;
    uint32_t election_ms;
};

struct outcome { /* The result of one proposal, barrier or leadership transfer. */
    unsigned calls;
    int status;
    uint64_t index;
    int result;
};

extern const struct tls_keys cluster_key;

void cluster_init(struct cluster *cluster, unsigned count);
void cluster_free(struct cluster *cluster); /* Closes all nodes and removes their files. */
/* Returns the result of replog_open(). An error message is appended to `why`, or printed if `why` is NULL. */
int node_open(struct node *node, struct text_builder *why);
void node_close(struct node *node); /* Closes the node and waits until it has shut down. */
void cluster_open_all(struct cluster *cluster);
/* Runs the loop until `is_true(arg)` holds. On timeout, prints the status of all nodes and returns false. */
bool cluster_wait(struct cluster *cluster, bool (*is_true)(void *arg), void *arg);
/* Like cluster_wait(), but with a custom timeout and no output. Use it only where a timeout is an expected result. */
bool cluster_wait_within(struct cluster *cluster, bool (*is_true)(void *arg), void *arg, unsigned timeout_ms);
void cluster_run_ms(struct cluster *cluster, unsigned ms);
struct node *cluster_leader(struct cluster *cluster); /* Returns NULL if there is no leader. */
struct node *cluster_wait_leader(struct cluster *cluster);
/* Opens all nodes of a new Raft cluster and returns the leader. Waits until all nodes are voters, because a slow
 * bootstrap can elect a leader with only a majority. */
struct node *cluster_bootstrap(struct cluster *cluster);
/* Returns a running node that is not the leader, or NULL. */
struct node *cluster_follower(struct cluster *cluster);
void outcome_done(void *arg, int status, uint64_t index, int result);
bool outcome_is_done(void *outcome);
/* Proposes a command and waits for its completion. Returns 0 or the proposal's error code. */
int node_propose(struct node *node, const void *data, size_t length, struct outcome *out);
/* Waits until all running nodes have the leader's command count and hash. Returns false on timeout. */
bool cluster_wait_equal(struct cluster *cluster);
void node_wipe(struct node *node); /* Deletes the data directory of a closed node. */
void file_flip_bit(const char *path, long offset);
/* Returns the name of the node's newest written log file, or NULL. The caller frees the string. */
char *node_log_file(struct node *node);
