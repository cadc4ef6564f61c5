/* Models the primary and the standby of a feed, the broker and the coordinators (ADR 13).
 *
 * Input n produces output n at QoS 2. The output's content depends on the input's arrival time, which is modeled as a
 * random bit. An input that is processed twice can therefore produce two different outputs.
 *
 * The model omits the input queue and the members of a shared feed (ADR 19).
 *
 * The corresponding code is in feed/takeover.c and output/deferred.c in worker/runtime, worker/connectors/mqtt/client.c
 * and coordinator/control/apply/standby.c. */
#ifndef INPUTS
#define INPUTS 2
#endif
#ifndef WORKERS
#define WORKERS 2 /* Must be 2 or 3. */
#endif
/* Environment variables limit how often each fault can occur. WITHOUT gives the number of a rule to disable. */
c_decl { \#include <stdlib.h>
         static unsigned char option(const char *name) { const char *value = getenv(name); return value == NULL ? 0 : atoi(value); } }
byte inputs; /* Number of inputs, at most INPUTS. */
byte crashes; /* Remaining worker crashes. */
byte suspicions; /* How many more times the coordinators may wrongly declare a worker failed. */
byte disconnects; /* Remaining failures of a connection to the broker or the standby. */
byte outages; /* Remaining outages of all coordinators. */
byte updates; /* Remaining program updates. The existing standby does not replicate the new version. */
byte without;
inline read_options() {
    c_code { now.inputs = option("INPUTS"); now.crashes = option("CRASHES"); now.suspicions = option("SUSPICIONS"); now.disconnects = option("DISCONNECTS"); 
             now.outages = option("OUTAGES"); now.updates = option("UPDATES"); now.without = option("WITHOUT"); }
}
/* An output is deferred until the standby has confirmed its input. */
#define RULE_DEFER_OUTPUT (without != 1)
/* PUBACK is deferred until the standby has confirmed the input. */
#define RULE_DEFER_ACK (without != 2)
/* PUBREL is deferred until the standby has recorded that the broker received the output. */
#define RULE_DEFER_RELEASE (without != 3)
/* A standby is in sync only after it has confirmed all records sent before the primary began to defer outputs. */
#define RULE_JOINING (without != 4)
/* A primary that loses its standby pauses until the loss is committed to the Raft log. */
#define RULE_LOST (without != 5)
/* The coordinators promote a standby only if it is in sync. */
#define RULE_IN_SYNC (without != 6)
/* The standby uses the arrival times recorded by the primary. */
#define RULE_TIME (without != 7)
/* A promoted standby skips PUBREL only for outputs that the broker has completed. */
#define RULE_COMPLETED (without != 8)
/* A duplicate input is acknowledged immediately if the standby has confirmed all records. */
#define RULE_DUPLICATE_ACK (without != 9)
/* The primary continues without its standby only after a commit. */
#define RULE_ALONE (without != 10)
/* An update takes effect only after the removal of the old standby is committed. */
#define RULE_UPDATE (without != 12)
/* After reconnecting to the broker, the primary publishes nothing until the standby has responded again. */
#define RULE_PING (without != 13)

#define NO_WORKER WORKERS
#define at(x, n) ((x) * INPUTS + (n))

mtype = { PUBLISH, PUBREL, PUBACK, INPUT_STATE, INPUT_MESSAGE, INPUT_SETTLED, INPUT_PING, DEFERRED_CONNECTION, DEFERRED_OUTPUT, DEFERRED_RELEASE, DEFERRED_ACK, DEFERRED_DUPLICATE_ACK };
#define REPLICATION_NONE 0 /* The values of enum replication_phase. Connecting takes no time in this model. */
#define REPLICATION_WAITING 1
#define REPLICATION_COPYING 2
#define REPLICATION_JOINING 3
#define REPLICATION_IN_SYNC 4
#define REPLICATION_LOST 5
#define STOPPED 0 /* Worker roles. */
#define STANDBY 1
#define PRIMARY 2

/* ---- Broker state for the pipeline's single MQTT session ---- */
byte session = NO_WORKER; /* The worker that connected most recently. */
bit is_up; /* Whether the session's connection is open. */
byte inputs_acked, inputs_sent; /* Inputs acknowledged so far, and the next input to send on this connection. */
/* Outputs confirmed by PUBREC on this connection, and outputs delivered to subscribers. */
byte outputs_received, outputs_delivered;
bit stored[INPUTS], output_value[INPUTS], was_published[INPUTS];
chan wire = [4 * INPUTS + 5] of { mtype, byte, bit };

/* ---- Worker state ---- */
bit is_dead[WORKERS], may_connect[WORKERS], is_muted[WORKERS];
byte role[WORKERS], phase[WORKERS];
/* Numbers of processed inputs, and of outputs that have reached PUBLISH, PUBREC and PUBREL. */
byte processed[WORKERS], published[WORKERS], settled[WORKERS], released[WORKERS];
/* The first output that may still need PUBREL, according to the primary. This is the recovery hint. */
bit unreleased_from[WORKERS];
bit value[WORKERS * INPUTS];
byte replication_epoch[WORKERS]; /* On a primary, the epoch of its standby. On a standby, its own epoch. */
bit reports_in_sync[WORKERS], reports_lost[WORKERS];
byte sent[WORKERS], acked[WORKERS], joined_at[WORKERS]; /* Replication record counters, as in struct primary. */
/* Each entry holds a kind, a message number and the number of records that the standby must confirm first. */
chan deferred[WORKERS] = [4 * INPUTS + 3] of { mtype, byte, byte };
/* Replication stream from the primary to its standby. */
chan records[WORKERS] = [2 * INPUTS + 5] of { mtype, byte, bit };
byte standby_ack[WORKERS]; /* Number of records confirmed by the standby, indexed by primary. */
byte primary_of[WORKERS] = NO_WORKER, applied[WORKERS];

/* ---- Control state (a single copy, because all coordinators apply the same Raft log) ---- */
byte current = 0, standby = NO_WORKER, epoch;
bit is_in_sync, is_outage;

byte i, k, after, w; bit v; mtype kind; /* Scratch variables, reset to zero after each step. */
#define CLEAR_SCRATCH i = 0; k = 0; after = 0; v = 0; w = 0; kind = 0

#define IS_CONNECTED(x) (session == (x) && is_up && !is_dead[x])
#define IS_DEFERRING(x)   (phase[x] >= REPLICATION_JOINING)
#define IS_REPLICATING(x)      (phase[x] >= REPLICATION_COPYING && phase[x] <= REPLICATION_IN_SYNC)

inline drain(channel) { do :: nempty(channel) -> channel?kind, i, v :: empty(channel) -> break od }

/* ---- Outgoing packets ---- */
inline write(x, message_type, n, content) { if :: IS_CONNECTED(x) && (message_type == PUBACK || !is_muted[x]) -> wire!message_type, n, content :: else fi }
inline publish(x, n) { published[x] = n + 1; write(x, PUBLISH, n, value[at(x, n)]) }
inline release_output(x, n) { released[x] = n + 1; write(x, PUBREL, n, 0) }
inline resend(x) {
    is_muted[x] = 0;
    w = unreleased_from[x]; unreleased_from[x] = 0;
    do :: w < released[x] -> write(x, PUBREL, w, 0); w++ :: else -> break od; /* Models qos2_recover(). */
    w = settled[x];
    do :: w < published[x] -> write(x, PUBLISH, w, value[at(x, w)]); w++ :: else -> break od
}
/* Sends the deferred packets that depend only on the first `until` records. */
inline release_deferred(x, until) {
    do
    :: nempty(deferred[x]) ->
        deferred[x]?<kind, k, after>;
        if
        :: after > until -> break
        :: else ->
            deferred[x]?kind, k, after;
            if
            :: kind == DEFERRED_OUTPUT -> publish(x, k)
            :: kind == DEFERRED_RELEASE -> release_output(x, k)
            :: kind == DEFERRED_CONNECTION -> resend(x)
            :: else -> write(x, PUBACK, k, 0)
            fi
        fi
    :: empty(deferred[x]) -> break
    od
}
inline replicate(x, message_type, n, content) { sent[x]++; if :: IS_REPLICATING(x) -> records[x]!message_type, n, content :: else fi }

/* ---- Data path of the primary ---- */
inline process_input(x) {
    i = inputs_sent;
    inputs_sent++;
    printf("%d receives input %d\n", x, i);
    assert(i <= processed[x]); /* No acknowledged input may be missing from the state. */
    if
    :: i < processed[x] -> /* The deduplication window recognizes a redelivered input. */
        if :: IS_DEFERRING(x) && (acked[x] < sent[x] || !RULE_DUPLICATE_ACK) -> deferred[x]!DEFERRED_DUPLICATE_ACK, i, sent[x] :: else -> write(x, PUBACK, i, 0) fi
    :: else ->
        if :: v = 0 :: v = 1 fi;
        replicate(x, INPUT_MESSAGE, i, v);
        value[at(x, i)] = v;
        processed[x]++;
        if :: IS_DEFERRING(x) && RULE_DEFER_OUTPUT -> deferred[x]!DEFERRED_OUTPUT, i, sent[x] :: else -> publish(x, i) fi;
        if :: IS_DEFERRING(x) && RULE_DEFER_ACK -> deferred[x]!DEFERRED_ACK, i, sent[x] :: else -> write(x, PUBACK, i, 0) fi
    fi
}
inline settle_output(x) { /* Handles PUBREC. The broker has stored the output and delivers it after PUBREL. */
    i = settled[x];
    settled[x]++;
    printf("%d receives PUBREC for output %d\n", x, i);
    replicate(x, INPUT_SETTLED, i, released[x] > 0 && (outputs_delivered > 0 || !RULE_COMPLETED));
    if :: IS_DEFERRING(x) && RULE_DEFER_RELEASE -> deferred[x]!DEFERRED_RELEASE, i, sent[x] :: else -> release_output(x, i) fi
}
inline connect(x) {
    printf("%d connects\n", x);
    drain(wire); /* The broker disconnects the session's previous client. */
    session = x;
    is_up = 1;
    may_connect[x] = 0;
    inputs_sent = inputs_acked;
    outputs_received = 0;
    w = len(deferred[x]); /* Drop deferred acknowledgements, which are valid only on the old connection. */
    do
    :: w > 0 -> deferred[x]?kind, k, after; w--; if :: kind == DEFERRED_OUTPUT || kind == DEFERRED_RELEASE -> deferred[x]!kind, k, after :: else fi
    :: else -> break
    od;
    if
    :: IS_DEFERRING(x) && RULE_PING -> is_muted[x] = 1; replicate(x, INPUT_PING, 0, 0); deferred[x]!DEFERRED_CONNECTION, 0, sent[x]
    :: else -> resend(x)
    fi
}

/* ---- Replication ---- */
inline send_snapshot(x, s) { /* Models feed_write_state(). */
    printf("%d sends a snapshot to %d\n", x, s);
    do :: w < WORKERS -> if :: primary_of[w] == x -> primary_of[w] = NO_WORKER :: else fi; w++ :: else -> break od;
    drain(records[x]);
    primary_of[s] = x;
    applied[s] = 0;
    processed[s] = processed[x];
    settled[s] = settled[x];
    unreleased_from[s] = 0;
    w = 0;
    do :: w < INPUTS -> value[at(s, w)] = value[at(x, w)]; w++ :: else -> break od;
    phase[x] = REPLICATION_COPYING;
    sent[x] = 1;
    acked[x] = 0;
    standby_ack[x] = 0;
    records[x]!INPUT_STATE, 0, 0
}
inline apply_record(s) {
    records[primary_of[s]]?kind, i, v;
    if
    :: kind == INPUT_MESSAGE ->
        assert(i == processed[s]);
        if :: true :: !RULE_TIME -> v = 1 - v fi;
        value[at(s, i)] = v;
        processed[s]++
    :: kind == INPUT_SETTLED -> settled[s] = i + 1; unreleased_from[s] = v
    :: else
    fi;
    printf("%d applies ", s); printm(kind); printf(" %d\n", i);
    applied[s]++;
    standby_ack[primary_of[s]] = applied[s]
}
inline on_standby_ack(x) {
    acked[x] = standby_ack[x];
    printf("%d receives confirmation of %d of %d records\n", x, acked[x], sent[x]);
    release_deferred(x, acked[x]);
    if :: phase[x] == REPLICATION_COPYING -> phase[x] = REPLICATION_JOINING; joined_at[x] = sent[x] :: else fi;
    if :: phase[x] == REPLICATION_JOINING && (acked[x] >= joined_at[x] || !RULE_JOINING) -> phase[x] = REPLICATION_IN_SYNC; reports_in_sync[x] = 1 :: else fi
}
inline fail_link(x) {
    printf("%d loses the link to its standby\n", x);
    if
    :: phase[x] == REPLICATION_IN_SYNC && RULE_LOST -> phase[x] = REPLICATION_LOST; reports_in_sync[x] = 0; reports_lost[x] = 1
    :: else -> phase[x] = REPLICATION_WAITING; release_deferred(x, 255)
    fi
}

/* ---- Assignments (workers receive the latest control state after an arbitrary delay) ---- */
inline close(x) {
    phase[x] = REPLICATION_NONE; primary_of[x] = NO_WORKER; may_connect[x] = 0; is_muted[x] = 0; replication_epoch[x] = 0; reports_in_sync[x] = 0; reports_lost[x] = 0;
    published[x] = 0; released[x] = 0; sent[x] = 0; acked[x] = 0; joined_at[x] = 0; standby_ack[x] = 0; applied[x] = 0;
    do :: nempty(deferred[x]) -> deferred[x]?kind, k, after :: empty(deferred[x]) -> break od
}
inline discard_state(x) {
    close(x);
    role[x] = STOPPED; processed[x] = 0; settled[x] = 0; unreleased_from[x] = 0;
    do :: w < INPUTS -> value[at(x, w)] = 0; w++ :: else -> break od
}
inline set_standby(x) { /* Models runner_set_standby(). */
    printf("%d receives standby epoch %d\n", x, epoch);
    replication_epoch[x] = epoch;
    reports_in_sync[x] = 0;
    reports_lost[x] = 0;
    phase[x] = (epoch == 0 -> REPLICATION_NONE : REPLICATION_WAITING);
    release_deferred(x, 255)
}
inline resume_alone(x) { /* The primary stops waiting for the coordinators. */
    printf("%d continues without its standby\n", x);
    phase[x] = REPLICATION_NONE;
    release_deferred(x, 255)
}
inline start_primary(x) { /* Makes worker x the primary. It publishes its pending outputs after connecting. */
    printf("%d takes over\n", x);
    role[x] = PRIMARY; replication_epoch[x] = 0; primary_of[x] = NO_WORKER; published[x] = processed[x]; released[x] = settled[x]; may_connect[x] = 1
}
inline stop(x) { printf("%d discards its state\n", x); discard_state(x); if :: session == x -> is_up = 0 :: else fi }

#define STANDBY_EPOCH   (standby == NO_WORKER -> 0 : epoch)
#define IS_STANDBY_READY(s)   (!is_dead[s] && role[s] == STANDBY && replication_epoch[s] == replication_epoch[me])
#define IS_FREE(x)      (!is_dead[x] && current != (x))
#define HAS_STANDBY(x)  (primary_of[0] == x || primary_of[1] == x || primary_of[WORKERS - 1] == x)
#define IS_LOSS_REPORTED(x)     (!reports_lost[x])
#define CAN_PRIMARY_REPORT  (!is_outage && !is_dead[current] && role[current] == PRIMARY && standby != NO_WORKER && replication_epoch[current] == epoch)


#define me _pid /* The process id is also the worker's index. */
active [WORKERS] proctype worker() {
end:
    do
    /* Apply assignments from the coordinators. */
    :: atomic { !is_dead[me] && role[me] == STANDBY && current == me && !is_outage -> start_primary(me); CLEAR_SCRATCH }
    :: atomic { !is_dead[me] && role[me] == PRIMARY && current == me && !is_outage && replication_epoch[me] != STANDBY_EPOCH -> set_standby(me); CLEAR_SCRATCH }
    :: atomic { !is_dead[me] && standby == me && !is_outage && (role[me] != STANDBY || replication_epoch[me] != epoch) ->
        stop(me); role[me] = STANDBY; replication_epoch[me] = epoch; CLEAR_SCRATCH }
    :: atomic { !is_dead[me] && role[me] != STOPPED && !is_outage && current != me && standby != me -> stop(me); CLEAR_SCRATCH }
    /* Communicate with the broker. */
    :: atomic { !is_dead[me] && role[me] == PRIMARY && !IS_CONNECTED(me) && (may_connect[me] || (current == me && !is_outage)) -> connect(me); CLEAR_SCRATCH }
    :: atomic { !is_dead[me] && role[me] == PRIMARY && !IS_CONNECTED(me) && !may_connect[me] && current == me && !is_outage -> may_connect[me] = 1 }
    :: atomic { IS_CONNECTED(me) && inputs_sent < inputs -> process_input(me); CLEAR_SCRATCH }
    :: atomic { IS_CONNECTED(me) && settled[me] < outputs_received -> settle_output(me); CLEAR_SCRATCH }
    :: atomic { IS_CONNECTED(me) && disconnects > 0 -> printf("%d loses its broker connection\n", me); disconnects--; is_up = 0 }
    /* Replicate to the standby. */
    :: atomic { !is_dead[me] && phase[me] == REPLICATION_WAITING && (IS_STANDBY_READY(0) || IS_STANDBY_READY(1) || IS_STANDBY_READY(WORKERS - 1)) ->
        if :: IS_STANDBY_READY(0) -> k = 0 :: IS_STANDBY_READY(1) -> k = 1 :: IS_STANDBY_READY(WORKERS - 1) -> k = WORKERS - 1 fi;
        send_snapshot(me, k);
        CLEAR_SCRATCH }
    :: atomic { !is_dead[me] && IS_REPLICATING(me) && standby_ack[me] > acked[me] -> on_standby_ack(me); CLEAR_SCRATCH }
    :: atomic { !is_dead[me] && IS_REPLICATING(me) && !HAS_STANDBY(me) -> fail_link(me); CLEAR_SCRATCH }
    :: atomic { !is_dead[me] && IS_REPLICATING(me) && HAS_STANDBY(me) && disconnects > 0 -> disconnects--; fail_link(me); CLEAR_SCRATCH }
    :: atomic { !is_dead[me] && phase[me] == REPLICATION_LOST && !RULE_ALONE -> resume_alone(me); CLEAR_SCRATCH }
    /* An update is ready, so replication to the old standby must end. With RULE_UPDATE, set_standby ends it later. */
    :: atomic { !is_dead[me] && phase[me] == REPLICATION_IN_SYNC && updates > 0 ->
        printf("the update of %d is ready\n", me); updates--; reports_in_sync[me] = 0; reports_lost[me] = 1;
        if :: RULE_UPDATE :: else -> phase[me] = REPLICATION_NONE; release_deferred(me, 255) fi;
        CLEAR_SCRATCH }
    /* As a standby, apply the next record. */
    :: atomic { !is_dead[me] && role[me] == STANDBY && primary_of[me] != NO_WORKER && nempty(records[primary_of[me]]) -> apply_record(me); CLEAR_SCRATCH }
    /* Crash, provided that another worker still has the state. */
    :: atomic { !is_dead[me] && crashes > 0 &&
                (me == current -> is_in_sync && !is_dead[standby] && IS_LOSS_REPORTED(me) : me != standby || !is_dead[current]) ->
        printf("%d crashes\n", me); crashes--; discard_state(me); is_dead[me] = 1; CLEAR_SCRATCH }
    od
}

active proctype broker() {
end:
    do
    :: atomic { nempty(wire) -> /* Read packets in order, including those sent by a worker that has since crashed. */
        wire?kind, i, v;
        printf("the broker reads "); printm(kind); printf(" %d\n", i);
        if
        :: kind == PUBLISH ->
            /* An output must have the same content, whichever worker publishes it. */
            assert(!was_published[i] || output_value[i] == v);
            was_published[i] = 1; output_value[i] = v; stored[i] = 1; outputs_received = i + 1
        /* Outputs must be delivered exactly once and in order. */
        :: kind == PUBREL && stored[i] -> stored[i] = 0; assert(i == outputs_delivered); outputs_delivered++
        :: kind == PUBACK && i == inputs_acked -> inputs_acked++
        :: else -> assert(kind != PUBACK || i < inputs_acked)
        fi;
        CLEAR_SCRATCH }
    od
}

active proctype coordinators() {
    atomic { read_options(); role[0] = PRIMARY; may_connect[0] = 1 }
end:
    do
    /* Assign a standby. */
    :: atomic { !is_outage && standby == NO_WORKER && role[current] == PRIMARY && !may_connect[current] &&
                (IS_FREE(0) || IS_FREE(1) || IS_FREE(WORKERS - 1)) ->
        if :: IS_FREE(0) -> standby = 0 :: IS_FREE(1) -> standby = 1 :: IS_FREE(WORKERS - 1) -> standby = WORKERS - 1 fi;
        epoch++;
        printf("log: %d is the standby\n", standby) }
    /* Remove a standby that the primary has reported as lost. */
    :: atomic { CAN_PRIMARY_REPORT && reports_lost[current] -> printf("log: the standby is lost\n"); standby = NO_WORKER; is_in_sync = 0 }
    :: atomic { CAN_PRIMARY_REPORT && reports_in_sync[current] && !is_in_sync -> printf("log: the standby is in sync\n"); is_in_sync = 1 }
    /* Promote the standby. */
    :: atomic { !is_outage && standby != NO_WORKER && (is_in_sync || !RULE_IN_SYNC) && !is_dead[standby] &&
                (is_dead[current] || suspicions > 0) ->
        if :: is_dead[current] :: else -> suspicions-- fi;
        printf("log: %d takes over\n", standby);
        current = standby; standby = NO_WORKER; is_in_sync = 0 }
    /* Remove a failed or suspected standby. */
    :: atomic { !is_outage && standby != NO_WORKER && !is_dead[current] && (is_dead[standby] || suspicions > 0) ->
        if :: is_dead[standby] :: else -> suspicions-- fi;
        printf("log: the standby is removed\n");
        standby = NO_WORKER; is_in_sync = 0 }
    :: atomic { !is_outage && outages > 0 -> printf("coordinators are unavailable\n"); outages--; is_outage = 1 }
    :: atomic { is_outage -> printf("coordinators are available again\n"); is_outage = 0 }
    /* When no further step is possible, all inputs must be acknowledged and all outputs delivered. */
    :: timeout -> atomic {
        assert(inputs_acked == inputs && outputs_delivered == inputs && processed[current] == inputs);
        do :: w < inputs -> assert(output_value[w] == value[at(current, w)]); w++ :: else -> break od;
        break }
    od
}
