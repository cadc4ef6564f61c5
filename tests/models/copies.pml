/* Models which copy of a pipeline's state may run, and which may be deleted (ADR 16). See README.md. */
c_decl { \#include <stdlib.h>
         static int option(const char *name) { return getenv(name) ? atoi(getenv(name)) : 0; } }
byte inputs, faults, epochs;     /* bounds */
byte disks;                      /* bit w: worker w has a disk */
bit has_fence, may_expire;
byte without;                    /* the rule that this run removes */
/* Each comment describes the behavior with that rule or assumption disabled. */
#define RULE_ONE_PRIMARY (without != 1) /* The old primary stays in sync after a promotion. */
#define RULE_FENCE_CHECK (without != 2) /* A standby does not look for the fence. */
#define RULE_ALONE (without != 3) /* A primary goes on alone without fence or commit. */
#define RULE_FENCE_CONNECTION (without != 4) /* The fence is set on a new connection. */
#define RULE_DECLINE_EPOCH (without != 5) /* A decline of an old epoch counts. */
#define RULE_BOOT_ID (without != 6) /* A lazy journal is trusted after a power cut. */
#define RULE_UNSEAL (without != 7) /* The seal stays while the journal grows. */
#define RULE_WRITE_ERROR (without != 8) /* A journal is trusted after a failed write. */
#define RULE_NEW_EPOCH (without != 9) /* A new process obeys the order of the old one. */
#define RULE_SYNC_EPOCH (without != 10) /* An in-sync report of an old epoch counts. */
#define RULE_GENERATION (without != 11) /* A reset keeps the generation. */
#define RULE_WAIT (without != 12) /* Nobody is awaited. */
#define RULE_WAIT_FOR_SPARES (without != 13) /* Spares are not awaited. */
#define RULE_VERSION (without != 14) /* A standby's copy is ranked by its own epoch. */
#define RULE_STOP_KEEPS (without != 15) /* Stopping deletes. */
#define RULE_SYNC_COPY (without != 16) /* A new copy is not synced. */
#define RULE_REPLACE_LAST (without != 17) /* A new standby drops its old copy first. */
#define RULE_DISK_RELEASE (without != 18) /* Copies in memory release one on disk. */
#define RULE_RELEASE_EPOCH (without != 19) /* A deletion names no epoch. */
#define RULE_PREVIOUS (without != 20) /* A decline does not return to the previous primary. */
#define ASSUMED_MARKS_KEPT (without != 21) /* The broker forgets the marks. */
#define ASSUMED_FALSE_LOSS_OK (without != 22) /* A spare may be complete, and a loss is still reported. */
#define ASSUMED_OLD_OWNER_OK (without != 23) /* An owner of the old generation wakes after a reset. */
#define NOBODY 3
#define BIT(w) (1 << (w))
#define HAS_DISK(w) (disks & BIT(w))
#define ANY(f) (f(0) || f(1) || f(2))

/* ---- workers ---- */
typedef Copy {
    byte gen, epoch;             /* epoch: of the primary that wrote it; 0: there is no copy */
    byte data;                   /* one bit per input; an input taken again has another time, so another bit */
    byte held;                   /* epoch of the assignment under which this worker got it */
    bit intact, must_look
}
Copy copy[4];                    /* memory and page cache; copy[NOBODY] stays empty */
Copy disk[3];                    /* what a power cut leaves; intact only if sealed */
#define SET(a, b) a.gen = b.gen; a.epoch = b.epoch; a.data = b.data; a.held = b.held; \
                  a.intact = b.intact; a.must_look = b.must_look
#define INDEX(c) ((c.data & 1) + (c.data >> 1 & 1) + (c.data >> 2 & 1))
#define VERSION(c) (c.epoch * 4 + INDEX(c))
mtype = { IDLE, FOLLOWS, LOOKS, RUNS,  START, RESET, STOP, FOLLOW, LEAD };
mtype role[3] = IDLE;
byte assigned[3], link[3];       /* its own epoch, and that of its standby */
bit waits[3], armed[3];          /* for its standby's answers; it has held the session since it cleared the marks */
bit disk_failed[3];
chan orders[3] = [14] of { mtype, byte };      /* two per assignment, and one more */
byte delete_below[3];            /* a deletion under way; any other order may overtake it */
byte says_synced, says_declined; /* reports under way, by epoch; they outlive their sender */

/* ---- the log, the broker ---- */
byte primary = 0, standby = 1, previous = NOBODY, holders = 3;
byte gen = 1, primary_epoch = 1, standby_epoch = 2, last_epoch = 2;
bit in_sync = 1;
bit marks;                       /* in the session; of its owner only `armed` matters */

/* ---- the truth, which only the checks read ---- */
byte out[10];                    /* per generation: inputs whose acknowledgements and results may have left */
byte destroyed, destroyed_disk;  /* the newest version that a fault took */
bit harmed;                      /* a fault damaged a copy, or the wait ran out */
hidden byte i, best, was, was_disk, kind, e;
hidden byte no_stale_run, no_needless_reset, best_copy_taken, no_last_copy_deleted;
#define CHECK(name, holds) name = (holds); assert(name)
#define IF(c, s) if :: (c) -> s :: else fi
#define COMPLETE(w, g) ((out[g] & ~copy[w].data) == 0)
#define KEPT(v) (VERSION(copy[v]) >= was)
#define KEPT_DISK(v) (VERSION(disk[v]) >= was_disk)

/* ---- steps of a worker ---- */
inline sync(w) { IF(HAS_DISK(w) && !disk_failed[w], SET(disk[w], copy[w]); disk[w].intact = 0) }
inline take_session() { IF(RULE_FENCE_CONNECTION, armed[0] = 0; armed[1] = 0; armed[2] = 0) }
inline halt(w) { role[w] = IDLE; assigned[w] = 0; link[w] = 0; waits[w] = 0; armed[w] = 0 }
inline replace(w, from) {
    was = VERSION(copy[w]); was_disk = VERSION(disk[w]);
    SET(copy[w], copy[from]); SET(disk[w], copy[NOBODY]);
    IF(from != NOBODY, copy[w].held = assigned[w]; IF(RULE_SYNC_COPY, sync(w)));
    CHECK(no_last_copy_deleted, (ANY(KEPT) || destroyed >= was) && (ANY(KEPT_DISK) || destroyed_disk >= was_disk))
}
/* Also the sink's condition: within a generation, a count never names two different rows.
 * With a fence it does not hold for a generation whose loss has been reported. */
inline let_out(w) {
    CHECK(no_stale_run, COMPLETE(w, copy[w].gen) || (has_fence && copy[w].gen < gen && ASSUMED_OLD_OWNER_OK));
    out[copy[w].gen] = copy[w].data
}
inline run_it(w) { role[w] = RUNS; copy[w].epoch = assigned[w]; copy[w].must_look = 0; take_session(); let_out(w) }
inline obey(w) {
    orders[w] ? kind, e;
    if
    :: kind == START ->          /* a hot standby needs no sync and no second commit */
        IF(disk[w].intact && RULE_UNSEAL, sync(w));
        halt(w); assigned[w] = e; copy[w].held = e;
        if :: copy[w].must_look && RULE_FENCE_CHECK -> role[w] = LOOKS :: else -> run_it(w) fi
    :: kind == RESET ->
        halt(w); assigned[w] = e; copy[w].held = e; copy[w].gen = (RULE_GENERATION -> e : 1); copy[w].intact = 1;
        run_it(w); sync(w)
    :: kind == STOP -> halt(w); IF(!RULE_STOP_KEEPS, replace(w, NOBODY))
    :: kind == FOLLOW -> halt(w); role[w] = FOLLOWS; assigned[w] = e; IF(!RULE_REPLACE_LAST, replace(w, NOBODY))
    :: kind == LEAD -> link[w] = e; waits[w] = 0; armed[w] = 0; IF(role[w] == RUNS, let_out(w))     /* 0: alone */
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
#define LINKED(w, s) (role[w] == RUNS && role[s] == FOLLOWS && link[w] == assigned[s])

/* ---- commits ---- */
#define MEMBER(w) (primary == w || (standby == w && in_sync) || (!RULE_ONE_PRIMARY && previous == w))
#define ELIGIBLE(w) (MEMBER(w) && copy[w].intact && copy[w].gen == gen)
inline forget_standby() { standby = NOBODY; standby_epoch = 0; in_sync = 0 }
inline appoint(w, order) {
    IF(primary != w, orders[primary] ! STOP(0));
    IF(standby != w && standby != NOBODY, orders[standby] ! STOP(0));
    forget_standby(); last_epoch++; primary = w; primary_epoch = last_epoch; holders = holders | BIT(w);
    orders[w] ! order(last_epoch)
}
inline release_spares() {
    for (i : 0 .. 2) {
        IF((holders & BIT(i)) && i != primary && i != standby && (HAS_DISK(standby) || !HAS_DISK(i) || !RULE_DISK_RELEASE),
           delete_below[i] = standby_epoch; holders = holders & ~BIT(i))
    }
    previous = NOBODY
}
/* `reach` is the set of workers that answer. If an awaited one does not, the wait has run out. */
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
        best = NOBODY;
        for (i : 0 .. 2) { IF(REACHED(i) && (best == NOBODY || RANK(i) > RANK(best)), best = i) }
        harmed = harmed || EXPIRED;
        CHECK(no_needless_reset, harmed && (ASSUMED_FALSE_LOSS_OK || !ANY(PERFECT)));
        CHECK(best_copy_taken, COMPLETE(best, gen) || !ANY(WOULD_DO));
        appoint(best, RESET); previous = NOBODY; IF(RULE_GENERATION, gen = last_epoch); skip }
    od
}
active proctype commits() {
end: do
    :: d_step { epochs && standby != NOBODY -> orders[standby] ! STOP(0); orders[primary] ! LEAD(0); forget_standby() }
    :: d_step { says_synced ->
        IF(says_synced == standby_epoch || (!RULE_SYNC_EPOCH && standby != NOBODY), in_sync = 1; release_spares());
        says_synced = 0 }
    :: d_step { says_declined ->
        IF(says_declined == primary_epoch || (!RULE_DECLINE_EPOCH && previous != NOBODY),
           assert(previous != NOBODY && standby == NOBODY || !RULE_DECLINE_EPOCH); primary_epoch = 0;
           if :: RULE_PREVIOUS -> primary = previous; previous = NOBODY :: else -> copy[primary].intact = 0 fi);
        says_declined = 0 }
    :: d_step { !ASSUMED_MARKS_KEPT && marks -> marks = 0 }                  /* the broker forgets */
    od
}
active [3] proctype worker() {
#define W (_pid - 8)
end: do
    /* The log starts it here, or makes it the standby: at any time, so every suspicion may be false. */
    :: d_step { last_epoch < epochs && ELIGIBLE(W) -> IF(primary != W, previous = primary); appoint(W, START) }
    :: d_step { last_epoch < epochs && standby == NOBODY && primary != W &&
                primary_epoch && copy[primary].epoch == primary_epoch ->
        last_epoch++; standby = W; standby_epoch = last_epoch; holders = holders | BIT(W);
        orders[W] ! FOLLOW(last_epoch); orders[primary] ! LEAD(last_epoch) }

    :: d_step { nempty(orders[W]) -> obey(W); skip }
    :: d_step { delete_below[W] ->
        IF(copy[W].held < delete_below[W] || !RULE_RELEASE_EPOCH, replace(W, NOBODY)); delete_below[W] = 0 }
    :: d_step { role[W] == RUNS && inputs ->
        inputs--; copy[W].data = copy[W].data | BIT(inputs); IF(!waits[W], let_out(W)); skip }

    /* The fence: set it and go on alone; look for it; get no usable answer. */
    :: d_step { waits[W] && armed[W] ->
        marks = 1; waits[W] = 0; armed[W] = 0; link[W] = 0; let_out(W) }
    :: d_step { waits[W] && !RULE_ALONE -> waits[W] = 0; link[W] = 0; let_out(W) }
    :: d_step { role[W] == LOOKS && !marks -> run_it(W) }
    :: d_step { role[W] == LOOKS -> take_session(); says_declined = assigned[W]; halt(W) }

    /* Faults: kill; graceful stop; power cut, early or late; loss of everything; a failed write, then a kill. */
    :: d_step { faults && JOURNALS(W) -> restart(W); skip }
    :: d_step { faults && JOURNALS(W) -> SET(disk[W], copy[W]); restart(W); skip }
    :: d_step { faults && JOURNALS(W) -> back_to_disk(W); IF(!RULE_BOOT_ID, copy[W].intact = 1); restart(W); skip }
    :: d_step { faults && JOURNALS(W) -> sync(W); back_to_disk(W); restart(W); skip }
    :: d_step { faults && INVOLVED(W) ->
        IF(VERSION(disk[W]) > destroyed_disk, destroyed_disk = VERSION(disk[W]));
        SET(disk[W], copy[NOBODY]); back_to_disk(W); restart(W); skip }
    :: d_step { faults > 1 && JOURNALS(W) && role[W] != IDLE ->
        faults--; sync(W); disk[W].intact = !RULE_WRITE_ERROR; disk_failed[W] = 1 }
    :: d_step { faults && disk_failed[W] -> back_to_disk(W); restart(W); skip }
    od
}
active [6] proctype pair() {     /* the link from P to S: install a copy; send inputs; clear the marks */
#define P ((_pid - 11) / 2)
#define S ((P + 1 + (_pid - 11) % 2) % 3)
end: do
    :: d_step { LINKED(P, S) && !waits[P] && !disk_failed[S] -> replace(S, P); waits[P] = 1; says_synced = link[P] }
    :: d_step { LINKED(P, S) && waits[P] && copy[S].data != copy[P].data -> copy[S].data = copy[P].data; let_out(P) }
    :: d_step { LINKED(P, S) && waits[P] && has_fence ->
        take_session(); marks = 0; copy[S].must_look = 1; armed[P] = 1 }
    od
}
init {                           /* worker 0 runs, worker 1 is its standby in sync */
    d_step {
        c_code { now.inputs = option("INPUTS"); now.faults = option("FAULTS"); now.epochs = 2 + option("ASSIGNMENTS");
                 now.disks = option("DISKS"); now.has_fence = option("FENCE"); now.may_expire = option("EXPIRE");
                 now.without = option("WITHOUT"); };
        for (i : 0 .. 1) {
            copy[i].gen = 1; copy[i].epoch = 1; copy[i].held = i + 1; copy[i].intact = 1; assigned[i] = i + 1; sync(i)
        }
        role[0] = RUNS; role[1] = FOLLOWS; link[0] = 2; waits[0] = 1
    }
end: false
}
