/* Models the recovery of pipeline state from the workers' journals (ADR 13). All workers may crash and restart in any
 * order.
 *
 * The model only counts how many inputs are processed, journaled and acknowledged. standby.pml covers replication and
 * output ordering. The corresponding code is in worker/replication/journal.c, and in apply_worker.c, standby.c and plan.c in
 * coordinator/control. */
#ifndef WORKERS
#define WORKERS 2 /* Must be 2 or 3. */
#endif
c_decl { \#include <stdlib.h>
         static unsigned char option(const char *name) { const char *value = getenv(name); return value == NULL ? 0 : atoi(value); } }
byte inputs; /* Number of inputs. */
byte crashes; /* Remaining worker crashes. A crashed worker restarts as a new process. */
byte disconnects; /* Remaining failures of the replication link. */
byte outages; /* Remaining outages of all coordinators. */
byte wait_timeouts; /* How many more times the coordinators may stop waiting for the worker that has the state. */
byte without; /* Number of the rule that is disabled in this run, or 0. */
inline read_options() {
    c_code { now.inputs = option("INPUTS"); now.crashes = option("CRASHES"); now.disconnects = option("DISCONNECTS"); now.outages = option("OUTAGES");
             now.wait_timeouts = option("WAIT_TIMEOUTS"); now.without = option("WITHOUT"); }
}
/* The primary journals an input before acknowledging it. */
#define RULE_JOURNAL (without != 1)
/* The standby journals a record before confirming it. */
#define RULE_STANDBY_JOURNAL (without != 2)
/* A pipeline waits for the last owner recorded in the Raft log (awaits_state_holder). */
#define RULE_LAST_OWNER (without != 3)
/* An earlier owner that restarts does not get the pipeline back (restart_instances). */
#define RULE_RESTART (without != 4)
/* RULE_RESTART also applies if the last owner has already rejoined. */
#define RULE_REJOINED (without != 5)
/* A journal older than the last owner's epoch is ignored. */
#define RULE_EPOCH (without != 6)
/* The journal of a standby that was never promoted is ignored. */
#define RULE_STANDBY (without != 7)
/* ---- Assumptions that the implementation relies on but cannot enforce ---- */
/* A primary that continues without its standby reports this to the coordinators before it crashes. */
#define ASSUMED_LOSS_REPORTED (without != 20)
/* A worker that starts after a state reset reports this to the coordinators before it crashes. */
#define ASSUMED_RESET_REPORTED (without != 21)

#define NO_WORKER WORKERS
#define REPLICATION_NONE 0 /* The values of enum replication_phase that affect this model. */
#define REPLICATION_WAITING 1
#define REPLICATION_COPYING 2
#define REPLICATION_IN_SYNC 3
#define REPLICATION_LOST 4
#define STOPPED 0
#define STANDBY 1
#define PRIMARY 2

byte acknowledged; /* Number of acknowledged inputs. The broker does not redeliver these. */
/* If both flags are set, the state loss has been reported and the model stops checking for lost inputs. */
bit is_state_lost, has_wait_expired;

/* ---- Workers ---- */
bit is_dead[WORKERS], has_joined[WORKERS], reports_in_sync[WORKERS], reports_lost[WORKERS];
byte role[WORKERS], worker_epoch[WORKERS], processed[WORKERS], phase[WORKERS], replication_epoch[WORKERS];
/* The journals survive crashes. Epoch 0 means that the worker has no journal. */
byte journal_epoch[WORKERS], journal_inputs[WORKERS]; bit journal_is_standby[WORKERS];

/* ---- Replicated control state ---- */
byte current = 0, target = NO_WORKER, standby = NO_WORKER, ran_on = 0;
/* `epoch` belongs to the target worker if there is one, and otherwise to the current worker. */
byte epoch = 1, standby_epoch, ran_epoch, last_epoch = 1;
/* `is_superseded` is set when a standby has taken over from the current worker. */
bit is_in_sync, is_superseded, is_lost[WORKERS], is_outage;
byte i; /* Scratch variable, reset to zero after each step. */

#define IS_ASSIGNED(x)    (target == (x) || (target == NO_WORKER && current == (x) && !is_superseded))
#define MAY_ACK(x)   (phase[x] < REPLICATION_IN_SYNC || (phase[x] == REPLICATION_IN_SYNC && IS_REPLICATED(x)))
#define STANDBY_OF(x)  (role[0] == STANDBY && worker_epoch[0] == replication_epoch[x] -> 0 : (role[1] == STANDBY && worker_epoch[1] == replication_epoch[x] -> 1 : WORKERS - 1))
#define HAS_STANDBY(x) (role[STANDBY_OF(x)] == STANDBY && worker_epoch[STANDBY_OF(x)] == replication_epoch[x])
#define IS_REPLICATED(x) (HAS_STANDBY(x) && processed[STANDBY_OF(x)] == processed[x])

inline write_journal(x) { journal_epoch[x] = worker_epoch[x]; journal_inputs[x] = processed[x]; journal_is_standby[x] = (role[x] == STANDBY) }
inline discard_state(x) { role[x] = STOPPED; worker_epoch[x] = 0; processed[x] = 0; phase[x] = REPLICATION_NONE; replication_epoch[x] = 0; reports_in_sync[x] = 0; reports_lost[x] = 0 }
inline read_journal(x) { /* Restores the state if the journal is valid for ran_epoch, the last owner's epoch. */
    if
    :: journal_epoch[x] == 0 || (journal_epoch[x] < ran_epoch && RULE_EPOCH) ||
       (journal_is_standby[x] && journal_epoch[x] != ran_epoch && RULE_STANDBY) -> is_state_lost = (is_state_lost || acknowledged > 0)
    :: else -> processed[x] = journal_inputs[x]
    fi
}
inline start_primary(x) {
    if :: role[x] == STANDBY && worker_epoch[x] == epoch :: else -> discard_state(x); read_journal(x) fi;
    printf("%d runs epoch %d with %d inputs in its state (%d acknowledged)\n", x, epoch, processed[x], acknowledged);
    /* Acknowledged inputs may be missing only after a reported state loss. */
    assert(processed[x] >= acknowledged || (is_state_lost && has_wait_expired));
    role[x] = PRIMARY; worker_epoch[x] = epoch; replication_epoch[x] = 0;
    write_journal(x)
}
inline set_standby(x) {
    replication_epoch[x] = (standby == NO_WORKER -> 0 : standby_epoch);
    phase[x] = (standby == NO_WORKER -> REPLICATION_NONE : REPLICATION_WAITING); reports_in_sync[x] = 0; reports_lost[x] = 0
}

#define IS_ALONE(x)   (reports_lost[x] && phase[x] != REPLICATION_LOST)
#define IS_RESET_UNREPORTED(x) (has_wait_expired && role[x] == PRIMARY && worker_epoch[x] != ran_epoch)
#define me _pid
active [WORKERS] proctype worker() {
end:
    do
    :: atomic { !is_dead[me] && has_joined[me] && !is_outage && IS_ASSIGNED(me) && (role[me] != PRIMARY || worker_epoch[me] != epoch) -> start_primary(me) }
    :: atomic { !is_dead[me] && !is_outage && IS_ASSIGNED(me) && role[me] == PRIMARY && replication_epoch[me] != (standby == NO_WORKER -> 0 : standby_epoch) -> set_standby(me) }
    :: atomic { !is_dead[me] && has_joined[me] && !is_outage && standby == me && (role[me] != STANDBY || worker_epoch[me] != standby_epoch) ->
        discard_state(me); role[me] = STANDBY; worker_epoch[me] = standby_epoch }
    /* A worker that is no longer assigned deletes its journal (journal_remove). */
    :: atomic { !is_dead[me] && !is_outage && !IS_ASSIGNED(me) && standby != me && role[me] != STOPPED -> discard_state(me); journal_epoch[me] = 0 }
    /* Process inputs, and acknowledge them once they are journaled and replicated. */
    :: atomic { !is_dead[me] && role[me] == PRIMARY && processed[me] < inputs -> processed[me]++; if :: RULE_JOURNAL -> write_journal(me) :: else fi }
    :: atomic { !is_dead[me] && role[me] == PRIMARY && acknowledged < processed[me] && MAY_ACK(me) -> acknowledged = processed[me] }
    /* Replicate to the standby. */
    :: atomic { !is_dead[me] && phase[me] == REPLICATION_WAITING && HAS_STANDBY(me) -> phase[me] = REPLICATION_COPYING }
    :: atomic { !is_dead[me] && (phase[me] == REPLICATION_COPYING || phase[me] == REPLICATION_IN_SYNC) && HAS_STANDBY(me) && processed[STANDBY_OF(me)] < processed[me] ->
        i = STANDBY_OF(me); processed[i] = processed[me]; if :: RULE_STANDBY_JOURNAL -> write_journal(i) :: else fi; i = 0 }
    :: atomic { !is_dead[me] && phase[me] == REPLICATION_COPYING && IS_REPLICATED(me) ->
        i = STANDBY_OF(me); write_journal(i); i = 0; phase[me] = REPLICATION_IN_SYNC; reports_in_sync[me] = 1 }
    :: atomic { !is_dead[me] && (phase[me] == REPLICATION_COPYING || phase[me] == REPLICATION_IN_SYNC) && (!HAS_STANDBY(me) || disconnects > 0) ->
        if :: HAS_STANDBY(me) -> disconnects-- :: else fi;
        if :: phase[me] == REPLICATION_IN_SYNC -> phase[me] = REPLICATION_LOST; reports_in_sync[me] = 0; reports_lost[me] = 1 :: else -> phase[me] = REPLICATION_WAITING fi }
    :: atomic { !is_dead[me] && phase[me] == REPLICATION_LOST && is_outage -> printf("%d continues without its standby\n", me); phase[me] = REPLICATION_NONE }
    /* Crash and restart. */
    :: atomic { !is_dead[me] && crashes > 0 && (!IS_ALONE(me) || !ASSUMED_LOSS_REPORTED) && (!IS_RESET_UNREPORTED(me) || !ASSUMED_RESET_REPORTED) ->
        printf("%d crashes\n", me); crashes--; discard_state(me); is_dead[me] = 1 }
    :: atomic { is_dead[me] -> is_dead[me] = 0; has_joined[me] = 0 }
    od
}

/* ---- Coordinators ---- */
inline end_standby() { standby = NO_WORKER; is_in_sync = 0 }
inline take_over() { /* Models standby_take_over(). */
    printf("log: %d takes over\n", standby);
    target = standby; epoch = standby_epoch; ran_on = standby; ran_epoch = standby_epoch; is_superseded = 1; end_standby()
}
inline assign(x) { last_epoch++; epoch = last_epoch; end_standby(); printf("log: %d is assigned epoch %d\n", x, epoch) }
inline mark_lost(x) { /* Models apply_worker_lost(). */
    printf("log: %d is lost\n", x);
    is_lost[x] = 1;
    if :: standby == x -> end_standby() :: else fi;
    if :: target == x -> target = NO_WORKER :: else fi;
    if :: current == x && target == NO_WORKER && is_in_sync -> take_over() :: else fi
}
inline join(x) { /* Models rejoin() and restart_instances(). */
    printf("log: %d has joined\n", x);
    has_joined[x] = 1;
    is_lost[x] = 0;
    if :: standby == x -> end_standby() :: else fi;
    if
    :: target == x -> assign(x)
    :: current == x && target == NO_WORKER ->
        if
        :: is_in_sync -> take_over()
        :: !is_in_sync && ran_on != x && RULE_RESTART && (is_lost[ran_on] || RULE_REJOINED) -> current = NO_WORKER
        :: else -> is_superseded = 0; assign(x)
        fi
    :: else
    fi
}
inline expire_state_wait() { if :: wait_timeouts > 0 -> wait_timeouts--; has_wait_expired = 1 :: else fi }
inline place(x) { target = x; assign(x) }

active proctype coordinators() {
    atomic { read_options(); has_joined[0] = 1; has_joined[1] = 1; has_joined[WORKERS - 1] = 1 }
end:
    do
    :: atomic { !is_outage && is_dead[0] && !is_lost[0] -> mark_lost(0) }
    :: atomic { !is_outage && is_dead[1] && !is_lost[1] -> mark_lost(1) }
    :: atomic { !is_outage && !is_dead[0] && !has_joined[0] -> join(0) }
    :: atomic { !is_outage && !is_dead[1] && !has_joined[1] -> join(1) }
#if WORKERS == 3
    :: atomic { !is_outage && is_dead[2] && !is_lost[2] -> mark_lost(2) }
    :: atomic { !is_outage && !is_dead[2] && !has_joined[2] -> join(2) }
#endif
    /* Place a pipeline that has no worker, as plan_return() does. */
#define IS_UNPLACED (!is_outage && target == NO_WORKER && (current == NO_WORKER || is_superseded || is_lost[current]))
    :: atomic { IS_UNPLACED && !is_lost[ran_on] -> place(ran_on) }
    :: atomic { IS_UNPLACED && is_lost[ran_on] && !is_lost[0] && (wait_timeouts > 0 || !RULE_LAST_OWNER) -> expire_state_wait(); place(0) }
    :: atomic { IS_UNPLACED && is_lost[ran_on] && !is_lost[1] && (wait_timeouts > 0 || !RULE_LAST_OWNER) -> expire_state_wait(); place(1) }
    /* Apply status reports from the workers. */
    :: atomic { !is_outage && target != NO_WORKER && role[target] == PRIMARY && worker_epoch[target] == epoch ->
        current = target; target = NO_WORKER; is_superseded = 0; ran_on = current; ran_epoch = epoch }
    :: atomic { !is_outage && target == NO_WORKER && current != NO_WORKER && ran_epoch != epoch && role[current] == PRIMARY && worker_epoch[current] == epoch ->
        ran_on = current; ran_epoch = epoch }
#define IS_RUNNING (!is_outage && target == NO_WORKER && current != NO_WORKER && !is_superseded && role[current] == PRIMARY && worker_epoch[current] == epoch && ran_epoch == epoch)
    :: atomic { IS_RUNNING && standby == NO_WORKER && !is_lost[0] && current != 0 -> last_epoch++; standby_epoch = last_epoch; standby = 0 }
    :: atomic { IS_RUNNING && standby == NO_WORKER && !is_lost[1] && current != 1 -> last_epoch++; standby_epoch = last_epoch; standby = 1 }
    :: atomic { IS_RUNNING && standby != NO_WORKER && replication_epoch[current] == standby_epoch && reports_in_sync[current] && !is_in_sync ->
        is_in_sync = 1; printf("log: %d is in sync\n", standby) }
    :: atomic { IS_RUNNING && standby != NO_WORKER && replication_epoch[current] == standby_epoch && reports_lost[current] -> end_standby() }
    :: atomic { !is_outage && outages > 0 -> printf("coordinators are unavailable\n"); outages--; is_outage = 1 }
    :: atomic { is_outage -> printf("coordinators are available again\n"); is_outage = 0 }
    :: is_state_lost && has_wait_expired -> break
    :: timeout -> assert(acknowledged == inputs && role[current] == PRIMARY); break
    od
}
