/* Models which copy of a pipeline's state may run, and which may be deleted (docs/internals/state-copies.md).
 * See README.md. */
c_decl { \#include <stdlib.h>
         static int option(const char *name) { return getenv(name) ? atoi(getenv(name)) : 0; } }
byte inputs, faults, epochs; /* Bounds of the search. */
byte disks; /* Bit w is set if worker w has a disk. */
bit may_expire;
byte without; /* The number of the rule that this run disables. */
/* Each comment describes the behavior with that rule or assumption disabled. */
#define RULE_ONE_PRIMARY (without != 1) /* The old primary stays in sync after a promotion. */
#define RULE_ALONE (without != 3) /* A primary drops its standby without a commit. */
#define RULE_DECLINE_EPOCH (without != 5) /* A decline from an old epoch is accepted. */
#define RULE_BOOT_ID (without != 6) /* An unsynced journal is trusted after a power failure. */
#define RULE_UNSEAL (without != 7) /* The seal stays while the journal grows. */
#define RULE_WRITE_ERROR (without != 8) /* A journal is trusted after a failed write. */
#define RULE_NEW_EPOCH (without != 9) /* A restarted worker executes a command from before its restart. */
#define RULE_SYNC_EPOCH (without != 10) /* An in-sync report from an old epoch is accepted. */
#define RULE_GENERATION (without != 11) /* A reset keeps the generation. */
#define RULE_WAIT (without != 12) /* A reset does not wait for missing workers. */
#define RULE_WAIT_FOR_SPARES (without != 13) /* Spares are not awaited. */
#define RULE_VERSION (without != 14) /* A standby's copy is ranked by its own epoch. */
#define RULE_STOP_KEEPS (without != 15) /* Stopping a pipeline deletes its copy. */
#define RULE_SYNC_COPY (without != 16) /* A new copy is not synced. */
#define RULE_REPLACE_LAST (without != 17) /* A new standby drops its old copy first. */
#define RULE_DISK_RELEASE (without != 18) /* Copies in memory release one on disk. */
#define RULE_RELEASE_EPOCH (without != 19) /* A deletion names no epoch. */
#define RULE_PREVIOUS (without != 20) /* A decline does not return to the previous primary. */
#define ASSUMED_FALSE_LOSS_OK (without != 22) /* A spare may be complete, and a loss is still reported. */
#define NONE 3
#define BIT(w) (1 << (w))
#define HAS_DISK(w) (disks & BIT(w))
#define ANY(f) (f(0) || f(1) || f(2))

/* ---- Workers ---- */
typedef Copy {
    byte gen, epoch; /* `epoch` is that of the primary that wrote the copy, or 0 if there is no copy. */
    byte data; /* One bit per input. A reprocessed input has a different arrival time, so it gets a new bit. */
    byte held; /* The epoch of the assignment under which this worker received the copy. */
    bit intact, may_decline /* Only a standby's copy that has never run may be declined. */
}
Copy copy[4]; /* The copies in memory or in the page cache. copy[NONE] stays empty. */
Copy disk[3]; /* The copies that survive a power failure. Only a sealed copy is intact. */
#define SET(a, b) a.gen = b.gen; a.epoch = b.epoch; a.data = b.data; a.held = b.held; \
                  a.intact = b.intact; a.may_decline = b.may_decline
#define INDEX(c) ((c.data & 1) + (c.data >> 1 & 1) + (c.data >> 2 & 1))
#define VERSION(c) (c.epoch * 4 + INDEX(c))
mtype = { IDLE, STANDING_BY, OPENING, RUNS,  START, RESET, STOP, STAND_BY, LEAD };
mtype role[3] = IDLE;
byte assigned[3], link[3]; /* The epochs of each worker's assignment and of its standby. */
bit waits[3]; /* Outputs wait for the standby's acks. */
bit disk_failed[3];
chan orders[3] = [14] of { mtype, byte }; /* Holds two commands per assignment, plus one. */
byte delete_below[3]; /* A deletion in flight. Any other command may overtake it. */
/* The epochs of reports in flight. A report can arrive after its sender has failed. */
byte reported_synced, reported_declined;

/* ---- Raft log ---- */
byte primary = 0, standby = 1, previous = NONE, holders = 3;
byte gen = 1, primary_epoch = 1, standby_epoch = 2, last_epoch = 2;
bit in_sync = 1;

/* ---- Ghost variables, read only by assertions ---- */
byte out[10]; /* Per generation, the inputs whose acknowledgements and results may have been sent. */
byte destroyed, destroyed_disk; /* The newest version that a fault destroyed. */
bit harmed; /* A fault damaged a copy, or the wait expired. */
hidden byte i, best, was, was_disk, kind, e;
hidden byte no_stale_run, no_needless_reset, best_copy_taken, no_last_copy_deleted;
#define CHECK(name, holds) name = (holds); assert(name)
#define IF(c, s) if :: (c) -> s :: else fi
#define COMPLETE(w, g) ((out[g] & ~copy[w].data) == 0)
#define KEPT(v) (VERSION(copy[v]) >= was)
#define KEPT_DISK(v) (VERSION(disk[v]) >= was_disk)

/* ---- Worker steps ---- */
inline sync(w) { IF(HAS_DISK(w) && !disk_failed[w], SET(disk[w], copy[w]); disk[w].intact = 0) }
inline halt(w) { role[w] = IDLE; assigned[w] = 0; link[w] = 0; waits[w] = 0 }
inline replace(w, from) {
    was = VERSION(copy[w]); was_disk = VERSION(disk[w]);
    SET(copy[w], copy[from]); SET(disk[w], copy[NONE]);
    IF(from != NONE, copy[w].held = assigned[w]; IF(RULE_SYNC_COPY, sync(w)));
    CHECK(no_last_copy_deleted, (ANY(KEPT) || destroyed >= was) && (ANY(KEPT_DISK) || destroyed_disk >= was_disk))
}
/* Publishes outputs and asserts that the copy contains every earlier acknowledged input of its generation. */
inline publish(w) {
    CHECK(no_stale_run, COMPLETE(w, copy[w].gen));
    out[copy[w].gen] = copy[w].data
}
inline start_running(w) { role[w] = RUNS; copy[w].epoch = assigned[w]; copy[w].may_decline = 0; publish(w) }
inline execute(w) {
    orders[w] ? kind, e;
    if
    :: kind == START -> /* A hot standby starts without a sync or a second commit. */
        IF(disk[w].intact && RULE_UNSEAL, sync(w));
        halt(w); assigned[w] = e; copy[w].held = e;
        if :: copy[w].may_decline -> role[w] = OPENING :: else -> start_running(w) fi
    :: kind == RESET ->
        halt(w); assigned[w] = e; copy[w].held = e; copy[w].gen = (RULE_GENERATION -> e : 1); copy[w].intact = 1;
        start_running(w); sync(w)
    :: kind == STOP -> halt(w); IF(!RULE_STOP_KEEPS, replace(w, NONE))
    :: kind == STAND_BY -> halt(w); role[w] = STANDING_BY; assigned[w] = e; IF(!RULE_REPLACE_LAST, replace(w, NONE))
    /* Epoch 0 removes the standby. */
    :: kind == LEAD -> link[w] = e; waits[w] = 0; IF(role[w] == RUNS, publish(w))
    fi
}
inline restart(w) {
    faults--; halt(w); disk_failed[w] = 0;
    do :: nempty(orders[w]) -> orders[w] ? _, _ :: empty(orders[w]) -> break od;
    IF(!RULE_NEW_EPOCH && primary == w && primary_epoch == gen, orders[w] ! RESET(gen))
}
inline back_to_disk(w) {
    harmed = 1; IF(VERSION(copy[w]) > destroyed, destroyed = VERSION(copy[w])); SET(copy[w], disk[w])
}
#define INVOLVED(w) (copy[w].epoch || (holders & BIT(w)))
#define JOURNALS(w) (INVOLVED(w) && HAS_DISK(w) && !disk_failed[w])
#define LINKED(w, s) (role[w] == RUNS && role[s] == STANDING_BY && link[w] == assigned[s])

/* ---- Commits ---- */
#define MEMBER(w) (primary == w || (standby == w && in_sync) || (!RULE_ONE_PRIMARY && previous == w))
#define ELIGIBLE(w) (MEMBER(w) && copy[w].intact && copy[w].gen == gen)
inline clear_standby() { standby = NONE; standby_epoch = 0; in_sync = 0 }
inline appoint(w, order) {
    IF(primary != w, orders[primary] ! STOP(0));
    IF(standby != w && standby != NONE, orders[standby] ! STOP(0));
    clear_standby(); last_epoch++; primary = w; primary_epoch = last_epoch; holders = holders | BIT(w);
    orders[w] ! order(last_epoch)
}
inline release_spares() {
    for (i : 0 .. 2) {
        IF((holders & BIT(i)) && i != primary && i != standby && (HAS_DISK(standby) || !HAS_DISK(i) || !RULE_DISK_RELEASE),
           delete_below[i] = standby_epoch; holders = holders & ~BIT(i))
    }
    previous = NONE
}
/* `reach` is the set of reachable workers. If an awaited worker is not in it, the wait has expired. */
#define REACHED(v) (reach & BIT(v))
#define USABLE(v) (REACHED(v) && ELIGIBLE(v))
#define AWAITED (RULE_WAIT -> (RULE_WAIT_FOR_SPARES -> holders : BIT(primary) | (in_sync -> BIT(standby) : 0)) : 0)
#define EXPIRED ((AWAITED & ~reach) != 0)
#define RANK(v) (RULE_VERSION -> VERSION(copy[v]) : copy[v].held * 4 + INDEX(copy[v]))
#define WOULD_DO(v) (copy[v].gen == gen && COMPLETE(v, gen) && \
                     (REACHED(v) || (!EXPIRED && copy[v].held >= delete_below[v])))
#define PERFECT(v) (REACHED(v) && copy[v].intact && copy[v].gen == gen && COMPLETE(v, gen))
active [7] proctype reset() {
#define reach (_pid + 1)
end: do :: d_step { last_epoch < epochs && !ANY(USABLE) && (may_expire || !EXPIRED) ->
        best = NONE;
        for (i : 0 .. 2) { IF(REACHED(i) && (best == NONE || RANK(i) > RANK(best)), best = i) }
        harmed = harmed || EXPIRED;
        CHECK(no_needless_reset, harmed && (ASSUMED_FALSE_LOSS_OK || !ANY(PERFECT)));
        CHECK(best_copy_taken, COMPLETE(best, gen) || !ANY(WOULD_DO));
        appoint(best, RESET); previous = NONE; IF(RULE_GENERATION, gen = last_epoch); skip }
    od
}
active proctype commits() {
end: do
    :: d_step { epochs && standby != NONE -> orders[standby] ! STOP(0); orders[primary] ! LEAD(0); clear_standby() }
    :: d_step { reported_synced ->
        IF(reported_synced == standby_epoch || (!RULE_SYNC_EPOCH && standby != NONE), in_sync = 1; release_spares());
        reported_synced = 0 }
    :: d_step { reported_declined ->
        IF(reported_declined == primary_epoch || (!RULE_DECLINE_EPOCH && previous != NONE),
           assert(previous != NONE && standby == NONE || !RULE_DECLINE_EPOCH); primary_epoch = 0;
           if :: RULE_PREVIOUS -> primary = previous; previous = NONE :: else -> copy[primary].intact = 0 fi);
        reported_declined = 0 }
    od
}
active [3] proctype worker() {
#define W (_pid - 8)
end: do
    /* The worker can become primary or standby at any time, which models false failure detection. */
    :: d_step { last_epoch < epochs && ELIGIBLE(W) -> IF(primary != W, previous = primary); appoint(W, START) }
    :: d_step { last_epoch < epochs && standby == NONE && primary != W &&
                primary_epoch && copy[primary].epoch == primary_epoch ->
        last_epoch++; standby = W; standby_epoch = last_epoch; holders = holders | BIT(W);
        orders[W] ! STAND_BY(last_epoch); orders[primary] ! LEAD(last_epoch) }

    :: d_step { nempty(orders[W]) -> execute(W); skip }
    :: d_step { delete_below[W] ->
        IF(copy[W].held < delete_below[W] || !RULE_RELEASE_EPOCH, replace(W, NONE)); delete_below[W] = 0 }
    :: d_step { role[W] == RUNS && inputs ->
        inputs--; copy[W].data = copy[W].data | BIT(inputs); IF(!waits[W], publish(W)); skip }

    :: d_step { waits[W] && !RULE_ALONE -> waits[W] = 0; link[W] = 0; publish(W) }
    /* A promoted standby runs or declines. */
    :: d_step { role[W] == OPENING -> start_running(W) }
    :: d_step { role[W] == OPENING -> reported_declined = assigned[W]; halt(W) }

    /* The faults are a kill, a graceful stop, a power failure before or after a sync, a lost disk, and a failed write
     * followed by a kill. */
    :: d_step { faults && JOURNALS(W) -> restart(W); skip }
    :: d_step { faults && JOURNALS(W) -> SET(disk[W], copy[W]); restart(W); skip }
    :: d_step { faults && JOURNALS(W) -> back_to_disk(W); IF(!RULE_BOOT_ID, copy[W].intact = 1); restart(W); skip }
    :: d_step { faults && JOURNALS(W) -> sync(W); back_to_disk(W); restart(W); skip }
    :: d_step { faults && INVOLVED(W) ->
        IF(VERSION(disk[W]) > destroyed_disk, destroyed_disk = VERSION(disk[W]));
        SET(disk[W], copy[NONE]); back_to_disk(W); restart(W); skip }
    :: d_step { faults > 1 && JOURNALS(W) && role[W] != IDLE ->
        faults--; sync(W); disk[W].intact = !RULE_WRITE_ERROR; disk_failed[W] = 1 }
    :: d_step { faults && disk_failed[W] -> back_to_disk(W); restart(W); skip }
    od
}
active [6] proctype pair() { /* Replication from P to S installs a copy and sends inputs. */
#define P ((_pid - 11) / 2)
#define S ((P + 1 + (_pid - 11) % 2) % 3)
end: do
    :: d_step { LINKED(P, S) && !waits[P] && !disk_failed[S] ->
        replace(S, P); copy[S].may_decline = 1; waits[P] = 1; reported_synced = link[P] }
    :: d_step { LINKED(P, S) && waits[P] && copy[S].data != copy[P].data -> copy[S].data = copy[P].data; publish(P) }
    od
}
init { /* Worker 0 starts as the primary, and worker 1 as its in-sync standby. */
    d_step {
        c_code { now.inputs = option("INPUTS"); now.faults = option("FAULTS"); now.epochs = 2 + option("ASSIGNMENTS");
                 now.disks = option("DISKS"); now.may_expire = option("EXPIRE");
                 now.without = option("WITHOUT"); };
        for (i : 0 .. 1) {
            copy[i].gen = 1; copy[i].epoch = 1; copy[i].held = i + 1; copy[i].intact = 1; assigned[i] = i + 1; sync(i)
        }
        role[0] = RUNS; role[1] = STANDING_BY; link[0] = 2; waits[0] = 1; copy[1].may_decline = 1
    }
end: false
}
