/* The control plane in the simulation: coordinators and the agents of workers as they are, from the replicated state to the bytes of HTTP and
 * WebSocket, over simulated cores of Raft, disks, networks and clocks. Only the pipelines are models. A broker that everybody always reaches
 * hands each pipeline to whoever connected last, as MQTT does, and the inputs that nobody has acknowledged.
 *
 * Checked all the time: an epoch of a pipeline is run by one process only, and epochs never fall. Whoever runs it remembers all that was acknowledged,
 * unless it says that this is lost, which a standby never does. When it is calm a worker runs the program that the state names. */
#pragma once

#include "coordinator/control/apply.h"
#include "coordinator/control/plan.h"
#include "common/wire/assignment.h"
#include "coordinator/control/snapshot.h"
#include "tests/sim/sim.h"

#define CLUSTER_PIPELINES_MAX 64u

struct cluster_pipeline {                /* what the world knows of one pipeline, whoever believes what */
    char pipeline_id[40];
    char holder[8];                      /* the worker whose connection the broker has; "" none */
    uint64_t holder_epoch;
    uint64_t program;                    /* hash of what it runs there */
    uint64_t last_epoch;                 /* highest ever seen in a state */
    uint64_t newest_epoch;               /* that has run */
    uint64_t acknowledged;               /* inputs; they have numbers from 1 */
    uint32_t states_lost;
    uint32_t takeovers;                  /* connections that cut a running one: not in a planned move without faults */
    struct map runners;                  /* epoch as text -> "w1#incarnation" on the heap */
};

struct cluster {
    struct sim *sim;
    uint32_t coordinators;
    uint32_t workers;
    uint32_t fail_percent;               /* of starts that end with "failed" */
    bool has_state;                      /* pipelines remember what they have read */
    const char *away;                    /* programs of this source have a second broker, which is not there; NULL: none */
    struct cluster_pipeline pipelines[CLUSTER_PIPELINES_MAX];
    uint32_t pipelines_count;
};

struct cluster_options {
    uint32_t coordinators, spares, workers;
    uint64_t seed;
    uint32_t fail_percent;
    bool has_state;
    uint32_t snapshot_threshold;         /* 0: default */
    const struct sim_model *model;       /* of workers; NULL: cluster_worker */
};

struct cluster *cluster_new(const struct cluster_options *options);
void cluster_free(struct cluster *cluster);
/* Proposes a group `name` with pipelines p0.. on the leader until it is there. False after 10 s. */
bool cluster_deploy(struct cluster *cluster, const char *name, uint32_t pipelines);
/* Proposes that once, or the next version of the group, with this program. */
bool cluster_put(struct cluster *cluster, const char *name, uint32_t pipelines, const char *source);
/* A spare coordinator is to join the group, or a member to leave it. */
bool cluster_change_members(struct cluster *cluster, uint32_t node, bool is_added);
/* Starts draining a worker, on the leader. */
bool cluster_drain(struct cluster *cluster, const char *worker);
void cluster_repair(struct cluster *cluster);            /* whatever was cut, frozen or ended; disks stay as they are */
/* A leader leads, everybody has applied the same, all workers that live are ready, every instance runs where the state says and
 * nowhere else, and no migration is open. */
bool cluster_is_calm(void *cluster);
/* The same, and every instance has a standby in sync. */
bool cluster_is_safe(void *cluster);
/* What is not calm, for messages; "" if all is. */
const char *cluster_complaint(struct cluster *cluster);
/* The state of the leader, or of any living coordinator; NULL if there is none. */
struct control *cluster_state(const struct cluster *cluster);

/* ---- between its files ---- */
extern const struct sim_app cluster_app;             /* cluster_node.c; arg is struct cluster * */
extern const struct sim_model cluster_worker;        /* cluster_worker.c */
struct control *cluster_node_control(void *app);
int cluster_node_propose(void *app, struct command *cmd);                      /* frees cmd */
struct plan_input cluster_node_plan_input(void *app);
/* "running@4", "-" if it does not have it. */
const char *cluster_worker_state(const void *model, const char *pipeline_id);
uint32_t cluster_worker_instances(const void *model);
struct cluster_pipeline *cluster_pipeline(struct cluster *cluster, const char *pipeline_id);
void cluster_note_epoch(struct cluster *cluster, const char *pipeline_id, uint64_t last_epoch);
void cluster_note_runner(struct cluster *cluster, const char *pipeline_id, uint64_t epoch, const char *worker, uint64_t incarnation);
void cluster_violation(struct cluster *cluster, const char *what, const char *pipeline_id, uint64_t epoch);
/* Hash of the program that an assignment is about, with the contents of its connectors. */
uint64_t cluster_program(const struct run_assignment *assignment);
uint64_t cluster_worker_program(const void *model, const char *pipeline_id);
