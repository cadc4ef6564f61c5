/* Several real nodes - real disk, real loopback TCP - on one loop, each with a machine that keeps a running hash of its commands. */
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
    struct replog *log;                  /* NULL: down */
    char *directory;
    char address[32];                    /* where it listens */
    char name[32];                       /* the same for its peers; every other one by a host name, so that look-ups are tested */
    uint64_t commands;                   /* the machine: applied commands, their chained hash, the last index */
    uint64_t hash;
    uint64_t last_index;
    uint64_t restores;
    uint64_t snapshots;                  /* written by this process */
    pid_t process;
    sem_t *gate;                         /* between processes; each snapshot waits for it. NULL: none does */
    bool dies_aside;                     /* a copy of this process that should write a snapshot */
    uint64_t changes;
    uint64_t applied_calls;
    bool is_closed;
    char *fatal;                         /* owned; NULL: none */
};

struct cluster {
    uv_loop_t loop;
    char *root;
    struct node nodes[NODES_MAX];
    unsigned count;
    unsigned founders;                   /* how many of them are named to each; 0: all */
    uint32_t snapshot_threshold;
    uint32_t check_ms;
    uint32_t heartbeat_ms;
    uint32_t election_ms;
};

struct outcome {                         /* of one propose, barrier or transfer */
    unsigned calls;
    int status;
    uint64_t index;
    int result;
};

extern const struct replog_key cluster_key;

void cluster_init(struct cluster *cluster, unsigned count);
void cluster_free(struct cluster *cluster);              /* closes all nodes, removes the files */
/* 0 or what replog_open said; then `why` (may be NULL) gets the sentence. */
int node_open(struct node *node, struct text_builder *why);
void node_close(struct node *node);                      /* and waits for it */
void cluster_open_all(struct cluster *cluster);
/* Runs the loop until `is_true(arg)` or patience is over: then says what was seen, and false. */
bool cluster_wait(struct cluster *cluster, bool (*is_true)(void *arg), void *arg);
/* Only to show that something does not happen; quiet. */
bool cluster_wait_within(struct cluster *cluster, bool (*is_true)(void *arg), void *arg, unsigned timeout_ms);
void cluster_run_ms(struct cluster *cluster, unsigned ms);
struct node *cluster_leader(struct cluster *cluster);    /* NULL: none announced */
struct node *cluster_wait_leader(struct cluster *cluster);
/* Opens all nodes of a new group and returns its leader when each knows that all vote: one that is slow to found it leads with a mere majority. */
struct node *cluster_found(struct cluster *cluster);
/* Any node that is up and does not lead. */
struct node *cluster_follower(struct cluster *cluster);
void outcome_done(void *arg, int status, uint64_t index, int result);
bool outcome_is_in(void *outcome);
/* Proposes and waits; the status of the call or of done. */
int node_propose(struct node *node, const void *data, size_t length, struct outcome *out);
/* All nodes that are up have applied the same number of commands as the leader, and have the same hash. */
bool cluster_wait_equal(struct cluster *cluster);
void node_wipe(struct node *node);                       /* its disk is lost; it must be closed */
void text_file_flip_bit(const char *path, long offset);
/* The file of its log that node wrote to last; caller owns. NULL: none. */
char *node_log_file(struct node *node);
