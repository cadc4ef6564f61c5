/* The whole product in the simulation: coordinators, and workers with their host, engine, MQTT client, standbys and API, around a broker that is a
 * model. One pipeline gives a result at QoS 2 for each input, with a running total of the numbers and one of the times at which the inputs came.
 *
 * The broker looks at every packet, and ends the program with the trace if one of these is not true:
 *  - No gap: whoever may act has each input that is acknowledged, and each one whose result is published. So has a standby that the log counts
 *    on: it acknowledges nothing once it is promoted, and is let go of only by the word of the coordinators or behind a fence that the
 *    broker has.
 *  - No double, and in order: result n is passed on once, after result n - 1.
 *  - What was published is what the surviving state remembers: a result that comes again has the same bytes, and each goes on from the one before. */
#pragma once

#include "tests/sim/sim.h"

#define WHOLE_WORKERS 3u
#define WHOLE_BROKER "w4"                /* to the simulation it is one more worker */

struct cluster;
struct whole_broker;
struct whole_counts {
    uint64_t inputs, acknowledged, results;
    uint64_t inputs_repeated, results_repeated;          /* by the broker; to it, before they were passed on */
    uint64_t releases_in_vain;           /* of what the broker does not hold */
    uint64_t fences, stale;              /* set; found by a standby */
};
enum whole_marks { WHOLE_KEEPS_MARKS, WHOLE_REFUSES_MARKS, WHOLE_FINDS_ANY_MARK, WHOLE_FINDS_NO_MARK, WHOLE_HANGS_UP_ON_MARKS, WHOLE_MARKS };

/* ---- whole_worker.c; its arg is the cluster ---- */
extern const struct sim_model whole_model;
/* Of the instance of this epoch: how many results its engine has made. False: the worker has no such one. */
bool whole_worker_made(const void *worker, const char *pipeline_id, uint64_t epoch, uint64_t *made);

/* ---- whole_broker.c ---- */
struct whole_broker *whole_broker_new(struct cluster *cluster);
void whole_broker_free(struct whole_broker *broker);
void whole_broker_reuse_ids(struct whole_broker *broker);            /* from now on each input gets the lowest packet id that is free */
void whole_broker_set_marks(struct whole_broker *broker, enum whole_marks marks);      /* what it does with those of a fence */
bool whole_broker_keeps_marks(const struct whole_broker *broker);
void whole_broker_lose_answers(struct whole_broker *broker, uint32_t count);         /* to the next looks for a fence: it hangs up instead */
void whole_broker_set_load(struct whole_broker *broker, bool is_on);
void whole_broker_add_input(struct whole_broker *broker);
void whole_broker_hang_up(struct whole_broker *broker);              /* on the pipeline, without a word */
struct whole_counts whole_broker_counts(const struct whole_broker *broker);
