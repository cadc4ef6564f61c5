/* A seeded simulation on virtual time: coordinators with the product's own replicated log - the core of libraft, raft/ with its store, its
 * transport and its TLS - over disks, networks and clocks that are one sorted list of events. Same seed, same trace.
 *
 * A coordinator "c1".."cN" is an application (`struct sim_app`) that opens a replog; a worker "w1".."wM" is a model (`struct sim_model`). They
 * talk over what sim_wire.h gives them. Killed actors lose all but their disk, and of that what was not synced; hung ones (SIGSTOP) lose nothing
 * and later get everything at once.
 *
 * After every event it is checked that a term has one leader, that the same index holds the same command on every node, and that
 * the same applied index means the same hash. A violation ends the test program with the seed and the trace. */
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "common/base/bytes.h"
#include "common/base/macros.h"
#include "common/base/rng.h"
#include "common/base/text.h"
#include "raft/replog.h"

struct sim;

#define SIM_WALL_MS 1000000u             /* wall time at virtual time 0 */

struct sim_app {                         /* of a coordinator; members from on_change on may be NULL */
    /* Opens the replog of this node, by options that name no directory; before that it calls sim_is_app. Also after a restart. */
    void *(*create)(struct sim *sim, uint32_t node, void *arg);
    void (*destroy)(void *app);          /* its process is gone already: nobody hears of it any more */
    uint64_t (*hash)(const void *app);
    void (*on_change)(void *app, const struct replog_status *status);  /* before the product hears of it */
    void (*on_apply)(void *app, uint64_t index);                       /* after the product has applied it */
};

struct sim_model {                       /* of a worker; on_tick may be NULL */
    void *(*create)(struct sim *sim, const char *name, void *arg);
    void (*destroy)(void *model);
    void (*on_tick)(void *model);                                      /* every tick_ms */
};

struct sim_options {                     /* 0 or NULL: the default in brackets */
    uint32_t coordinators;               /* [1], at most 7 */
    uint32_t spares;                     /* further ones, that do not run until sim_restart */
    uint32_t workers;                    /* at most 32 */
    uint64_t seed;
    const struct sim_app *app;           /* [a counter: see sim_counter.h] */
    const struct sim_model *model;
    void *arg;                           /* to both create functions */
    uint32_t heartbeat_ms;               /* [30] */
    uint32_t election_ms;                /* [300] */
    uint32_t snapshot_threshold;         /* [1000] */
    uint32_t network_ms_max;             /* [2] from 1 */
    uint32_t disk_ms_max;                /* [3] from 1 */
    uint32_t tick_ms;                    /* [100] */
};

struct sim *sim_new(const struct sim_options *options);
void sim_free(struct sim *sim);
void sim_run_ms(struct sim *sim, uint64_t ms);
/* Runs until `is_true(arg)` holds after an event, or `ms_max` are over: then false. */
bool sim_run_until(struct sim *sim, bool (*is_true)(void *arg), void *arg, uint64_t ms_max);
/* Runs until a leader is announced; its node id, 0 after ms_max. */
uint32_t sim_run_until_leader(struct sim *sim, uint64_t ms_max);

/* ---- faults; names are "c1", "w1" ... ---- */
void sim_kill(struct sim *sim, const char *name);         /* what its disk had not finished may or may not be there later */
void sim_wipe(struct sim *sim, const char *name);         /* the disk of a killed coordinator is empty */
void sim_restart(struct sim *sim, const char *name);
void sim_hang(struct sim *sim, const char *name);
void sim_set_clock(struct sim *sim, const char *name, int64_t ms);    /* its wall clock is so far ahead */
void sim_resume(struct sim *sim, const char *name);
void sim_cut(struct sim *sim, const char *a, const char *b);          /* nothing arrives, both ways */
void sim_cut_one_way(struct sim *sim, const char *from, const char *to);
void sim_reset(struct sim *sim, const char *a, const char *b);        /* their connections end, as by a firewall: both hear that */
void sim_isolate(struct sim *sim, const char *name);                  /* cut from everybody */
void sim_heal_all(struct sim *sim);
static inline void sim_kill_worker(struct sim *sim, const char *name) { sim_kill(sim, name); }
bool sim_is_alive(const struct sim *sim, const char *name);           /* hung counts as alive */
bool sim_are_in_touch(const struct sim *sim, const char *a, const char *b);       /* both work, and nothing is cut between them */

/* ---- for applications and models ---- */
uint64_t sim_now_ms(const struct sim *sim);
const struct sim_options *sim_options_of(const struct sim *sim);
struct rng *sim_rng(struct sim *sim);                     /* the one source of chance */
/* Between the creation of an application and its first command. */
void sim_is_app(struct sim *sim, uint32_t node, void *app);
/* The next loop that is opened is of this actor, whose address is its name. */
void sim_enter(struct sim *sim, const char *actor);
/* As replog_propose; `done` may be NULL. */
MUST_CHECK int sim_propose(struct sim *sim, uint32_t node, struct bytes command, replog_done_fn done, void *arg);
/* The leader hands over to this one. */
void sim_hand_over(struct sim *sim, uint32_t node);
void sim_status(const struct sim *sim, uint32_t node, struct replog_status *out);
uint32_t sim_leader(const struct sim *sim);               /* announced, of the highest term; 0: none */
void *sim_app(const struct sim *sim, uint32_t node);      /* NULL: killed */
void *sim_model(const struct sim *sim, const char *name); /* NULL: killed */
/* All living coordinators have applied the same index. */
bool sim_is_level(const struct sim *sim);

/* ---- the trace ---- */
/* Appends "[<now>] <who> <text>\n". */
void sim_trace(struct sim *sim, const char *who, const char *format, ...) PRINTF_LIKE(3, 4);
struct text sim_trace_text(const struct sim *sim);
void sim_trace_clear(struct sim *sim);
#define CHECK_TRACE(sim, expected) CHECK_TEXT(sim_trace_text(sim), (expected))
