/* A pipeline that remembers, its standby, the broker and the log of the coordinators (docs/adr/0013), under every order of events.
 *
 * Input n causes output n at QoS 2. What it says depends on when the input came (a bit that the owner draws), so an engine that takes an input anew makes
 * another output. Each -DWITHOUT_... takes one rule away. Names are those of worker/host/standby.c, fence.c, instance_data.c, worker/mqtt/client.c
 * and coordinator/control/standby.c. */
#ifndef INPUTS
#define INPUTS 2
#endif
#ifndef WORKERS
#define WORKERS 2                        /* 2 or 3 */
#endif
/* Of the environment: how often what may happen, and the number of a rule that does not hold in this run. */
c_decl { \#include <stdlib.h>
         static unsigned char option(const char *name) { const char *value = getenv(name); return value == NULL ? 0 : atoi(value); } }
byte inputs;                             /* how many come; at most INPUTS */
byte deaths;                             /* of workers */
byte doubts;                             /* the coordinators give up a worker that lives */
byte cuts;                               /* a connection ends by itself: to the broker, or to the standby */
byte outages;                            /* there is no coordinator for a while */
byte updates;                            /* the owner gets a new version, which no standby follows */
byte fences;                             /* 1: the broker keeps marks; 2: and may cease to */
byte without;
inline read_options() {
    c_code { now.inputs = option("INPUTS"); now.deaths = option("DEATHS"); now.doubts = option("DOUBTS"); now.cuts = option("CUTS"); 
             now.outages = option("OUTAGES"); now.updates = option("UPDATES"); now.fences = option("FENCES"); now.without = option("WITHOUT"); }
}
#define RULE_HOLD_OUTPUT   (without != 1)    /* outputs wait until the standby has what caused them, */
#define RULE_HOLD_ACK      (without != 2)    /* acknowledgements, */
#define RULE_HOLD_RELEASE  (without != 3)    /* and releases, until it knows that the output has arrived */
#define RULE_JOINING       (without != 4)    /* it is in sync when it has all that caused something before that was held */
#define RULE_LOST          (without != 5)    /* without its standby the owner waits for the log, */
#define RULE_LOG           (without != 6)    /* which gives the pipeline to a standby only if that is in sync */
#define RULE_TIME          (without != 7)    /* inputs have the time of the owner */
#define RULE_COMPLETED     (without != 8)    /* a standby is spared only releases that the broker has answered */
#define RULE_ACK_AGAIN     (without != 9)    /* an input that comes again is acknowledged at once if the standby knows all */
#define RULE_ALONE         (without != 10)   /* only without any coordinator the owner goes on alone, */
#define RULE_NOTED         (without != 11)   /* and tells that standby nothing until the log has noted it */
#define RULE_UPDATE        (without != 12)   /* an update replaces what runs only when the log has ended its standby */
#define RULE_ASK           (without != 13)   /* on a new connection nothing is written before the standby has answered once more */
#define RULE_LOOK          (without != 14)   /* a standby that takes over looks for a fence first, */
#define RULE_WARNED        (without != 15)   /* which counts only if it is known to have been told so, */
#define RULE_SAME          (without != 16)   /* is set on a connection since which it has answered, */
#define RULE_ANSWERED      (without != 17)   /* and stands when the broker has answered */
#define RULE_MARKS         (without != 18)   /* each look takes another mark */
#define RULE_CLEAR         (without != 19)   /* the marks are gone before the next standby is told to look */
/* Not rules of the code, but what it counts on. */
#define ASSUMED_HEARD      (without != 20)   /* coordinators that are back hear of that before they give the owner up */
#define ASSUMED_CONNECTED  (without != 21)   /* whom the log has given the pipeline takes the session before the former owner goes on alone */

#define NOBODY WORKERS
#define at(x, n) ((x) * INPUTS + (n))

mtype = { PUBLISH, PUBREL, PUBACK, INPUT_STATE, INPUT_MESSAGE, INPUT_SETTLED, INPUT_ASK, HELD_CONNECTION, HELD_OUTPUT, HELD_RELEASE, HELD_ACK, HELD_ACK_AGAIN,
          INPUT_FENCE, FENCE_CLEARING, FENCE_SETTING, FENCE_LOOKING };
#define MARKS 2
#define STANDBY_NONE 0                   /* enum standby_phase; dialling takes no time here */
#define STANDBY_WAITING 1
#define STANDBY_COPYING 2
#define STANDBY_JOINING 3
#define STANDBY_IN_SYNC 4
#define STANDBY_LOST 5
#define STOPPED 0                        /* what a worker does */
#define FOLLOWS 1
#define RUNS 2
#define KEEPS 3                          /* its savepoint */

/* ---- the broker: one session, by client id ---- */
byte session = NOBODY;                   /* who connected last */
bit is_up;                               /* and still is */
byte inputs_acked, inputs_sent;          /* forgotten; sent by this connection */
byte outputs_received, outputs_passed;   /* answered by PUBREC on this connection; passed on */
bit stored[INPUTS], said[INPUTS], has_come[INPUTS];
bit has_mark[MARKS], is_marked, was_found;                /* the last two: its answer about marks */
chan wire = [4 * INPUTS + 5] of { mtype, byte, bit };

/* ---- workers ---- */
bit is_dead[WORKERS], is_allowed[WORKERS], is_muted[WORKERS];
byte does[WORKERS], phase[WORKERS];
byte taken[WORKERS], published[WORKERS], settled[WORKERS], released[WORKERS];        /* the engine; the outbox: how many outputs got so far */
bit unreleased_from[WORKERS];            /* as it was told; the code believes it at fewer moments */
bit value[WORKERS * INPUTS];
byte told[WORKERS];                      /* epoch of its standby, or its own as one */
bit says_in_sync[WORKERS], says_lost[WORKERS];
byte sent[WORKERS], known[WORKERS], joined_at[WORKERS];                              /* struct standby */
chan held[WORKERS] = [4 * INPUTS + 3] of { mtype, byte, byte };                      /* kind, number, after */
chan records[WORKERS] = [2 * INPUTS + 5] of { mtype, byte, bit };                    /* to who follows it, */
byte answer[WORKERS];                                                                /* and back */
mtype asked[WORKERS];                                                                /* struct fence */
byte unread[WORKERS], warned_at[WORKERS];
bit is_clear[WORKERS], is_stale[WORKERS], is_fencing[WORKERS], is_fenced[WORKERS];
byte follows[WORKERS] = NOBODY, in_engine[WORKERS];

/* ---- the log: one state, as what is committed is the same everywhere ---- */
byte current = 0, standby = NOBODY, ran_before = NOBODY, epoch;
bit is_in_sync, is_away;

byte i, k, after, w; bit v; mtype kind;  /* zero between two steps */
#define DONE i = 0; k = 0; after = 0; v = 0; w = 0; kind = 0

#define IS_CONNECTED(x) (session == (x) && is_up && !is_dead[x])
#define IS_HOLDING(x)   (phase[x] >= STANDBY_JOINING)
#define IS_TOLD(x)      (phase[x] >= STANDBY_COPYING && phase[x] <= STANDBY_IN_SYNC)

inline drain(channel) { do :: nempty(channel) -> channel?kind, i, v :: empty(channel) -> break od }

/* ---- what leaves a worker ---- */
inline write(x, what, n, content) { if :: IS_CONNECTED(x) && (what == PUBACK || !is_muted[x]) -> wire!what, n, content :: else fi }
inline publish(x, n) { published[x] = n + 1; write(x, PUBLISH, n, value[at(x, n)]) }
inline release_output(x, n) { released[x] = n + 1; write(x, PUBREL, n, 0) }
inline send_again(x) {
    is_muted[x] = 0;
    w = unreleased_from[x]; unreleased_from[x] = 0;
    do :: w < released[x] -> write(x, PUBREL, w, 0); w++ :: else -> break od;      /* once_recover */
    w = settled[x];
    do :: w < published[x] -> write(x, PUBLISH, w, value[at(x, w)]); w++ :: else -> break od
}
/* Everything that so many records caused. */
inline release(x, until) {
    do
    :: nempty(held[x]) ->
        held[x]?<kind, k, after>;
        if
        :: after > until -> break
        :: else ->
            held[x]?kind, k, after;
            if
            :: kind == HELD_OUTPUT -> publish(x, k)
            :: kind == HELD_RELEASE -> release_output(x, k)
            :: kind == HELD_CONNECTION -> send_again(x)
            :: else -> write(x, PUBACK, k, 0)
            fi
        fi
    :: empty(held[x]) -> break
    od
}
inline tell(x, what, n, content) { sent[x]++; if :: IS_TOLD(x) -> records[x]!what, n, content :: else fi }

/* ---- the fence ---- */
inline ask(x, question, n) { asked[x] = question; wire!question, n, 0 }
inline look(x) {
    printf("%d looks for a fence\n", x);
    assert(unread[x] > 1);               /* there are more marks than cuts */
    if :: RULE_MARKS -> unread[x]-- :: else -> unread[x] = MARKS fi;
    ask(x, FENCE_LOOKING, unread[x] - 1)
}
inline go_fenced(x) { printf("%d goes on behind its fence\n", x); phase[x] = STANDBY_NONE; is_fenced[x] = 1; release(x, 255) }
inline set_fence(x) {
    printf("%d sets its fence\n", x);
    is_clear[x] = 0;
    is_fencing[x] = 1;
    ask(x, FENCE_SETTING, 0);
    if :: RULE_ANSWERED :: else -> go_fenced(x) fi
}
inline take_marked(x) {                  /* fence_on_marked */
    kind = asked[x]; asked[x] = 0; is_marked = 0;
    if
    :: kind == FENCE_CLEARING -> is_clear[x] = 1
    :: kind == FENCE_SETTING && !was_found && is_fencing[x] && phase[x] == STANDBY_LOST -> go_fenced(x)
    :: kind == FENCE_LOOKING && was_found -> printf("%d is stale\n", x); is_stale[x] = 1
    :: kind == FENCE_LOOKING && !was_found -> unread[x] = 0; send_again(x)
    :: else
    fi;
    was_found = 0
}

/* ---- the data path of who runs it ---- */
inline take_input(x) {
    i = inputs_sent;
    inputs_sent++;
    printf("%d takes input %d\n", x, i);
    assert(i <= taken[x]);               /* else one that was acknowledged is missing */
    if
    :: i < taken[x] ->                   /* recent_take: it came before */
        if :: IS_HOLDING(x) && (known[x] < sent[x] || !RULE_ACK_AGAIN) -> held[x]!HELD_ACK_AGAIN, i, sent[x] :: else -> write(x, PUBACK, i, 0) fi
    :: else ->
        if :: v = 0 :: v = 1 fi;
        tell(x, INPUT_MESSAGE, i, v);
        value[at(x, i)] = v;
        taken[x]++;
        if :: IS_HOLDING(x) && RULE_HOLD_OUTPUT -> held[x]!HELD_OUTPUT, i, sent[x] :: else -> publish(x, i) fi;
        if :: IS_HOLDING(x) && RULE_HOLD_ACK -> held[x]!HELD_ACK, i, sent[x] :: else -> write(x, PUBACK, i, 0) fi
    fi
}
inline settle_output(x) {                /* PUBREC: the broker has it, and passes it on when it is released */
    i = settled[x];
    settled[x]++;
    printf("%d hears that output %d is there\n", x, i);
    tell(x, INPUT_SETTLED, i, released[x] > 0 && (outputs_passed > 0 || !RULE_COMPLETED));
    if :: IS_HOLDING(x) && RULE_HOLD_RELEASE -> held[x]!HELD_RELEASE, i, sent[x] :: else -> release_output(x, i) fi
}
inline connect(x) {
    printf("%d connects\n", x);
    drain(wire);                         /* the broker cuts who had the session */
    session = x;
    is_up = 1;
    is_allowed[x] = 0;
    inputs_sent = inputs_acked;
    outputs_received = 0;
    w = len(held[x]);                    /* acknowledgements for the last connection are none for this one */
    do
    :: w > 0 -> held[x]?kind, k, after; w--; if :: kind == HELD_OUTPUT || kind == HELD_RELEASE -> held[x]!kind, k, after :: else fi
    :: else -> break
    od;
    is_marked = 0; was_found = 0; asked[x] = 0;
    if :: RULE_SAME -> is_clear[x] = 0 :: else fi;
    if
    :: unread[x] > 0 -> is_muted[x] = 1; look(x)
    :: unread[x] == 0 && IS_HOLDING(x) && RULE_ASK -> is_muted[x] = 1; tell(x, INPUT_ASK, 0, 0); held[x]!HELD_CONNECTION, 0, sent[x]
    :: else -> send_again(x)
    fi
}

/* ---- the standby of who runs it ---- */
inline begin_copy(x, s) {                /* following_begin */
    printf("%d begins a copy on %d\n", x, s);
    do :: w < WORKERS -> if :: follows[w] == x -> follows[w] = NOBODY :: else fi; w++ :: else -> break od;
    drain(records[x]);
    follows[s] = x;
    in_engine[s] = 0;
    taken[s] = taken[x];
    settled[s] = settled[x];
    unreleased_from[s] = 0;
    w = 0;
    do :: w < INPUTS -> value[at(s, w)] = value[at(x, w)]; w++ :: else -> break od;
    phase[x] = STANDBY_COPYING;
    sent[x] = 1;
    known[x] = 0;
    answer[x] = 0;
    records[x]!INPUT_STATE, 0, 0
}
inline take_record(s) {
    records[follows[s]]?kind, i, v;
    if
    :: kind == INPUT_MESSAGE ->
        assert(i == taken[s]);
        if :: true :: !RULE_TIME -> v = 1 - v fi;
        value[at(s, i)] = v;
        taken[s]++
    :: kind == INPUT_SETTLED -> settled[s] = i + 1; unreleased_from[s] = v
    :: kind == INPUT_FENCE && RULE_LOOK -> unread[s] = MARKS + 1
    :: else
    fi;
    printf("%d takes ", s); printm(kind); printf(" %d\n", i);
    in_engine[s]++;
    answer[follows[s]] = in_engine[s]
}
inline take_answer(x) {
    known[x] = answer[x];
    printf("%d hears that %d of %d records are known\n", x, known[x], sent[x]);
    release(x, known[x]);
    if :: phase[x] == STANDBY_COPYING -> phase[x] = STANDBY_JOINING; joined_at[x] = sent[x] :: else fi;
    if :: phase[x] == STANDBY_JOINING && (known[x] >= joined_at[x] || !RULE_JOINING) -> phase[x] = STANDBY_IN_SYNC; says_in_sync[x] = 1 :: else fi
}
inline end_link(x) {
    printf("the link of %d to its standby ends\n", x);
    if
    :: phase[x] == STANDBY_IN_SYNC && RULE_LOST -> phase[x] = STANDBY_LOST; says_in_sync[x] = 0; says_lost[x] = 1
    :: else -> phase[x] = STANDBY_WAITING; release(x, 255)
    fi
}

/* ---- what a worker is told: the newest state of the log, whenever it comes ---- */
inline close(x) {
    phase[x] = STANDBY_NONE; follows[x] = NOBODY; is_allowed[x] = 0; is_muted[x] = 0; told[x] = 0; says_in_sync[x] = 0; says_lost[x] = 0;
    published[x] = 0; released[x] = 0; sent[x] = 0; known[x] = 0; joined_at[x] = 0; answer[x] = 0; in_engine[x] = 0;
    asked[x] = 0; warned_at[x] = 0; is_clear[x] = 0; is_fenced[x] = 0;
    do :: nempty(held[x]) -> held[x]?kind, k, after :: empty(held[x]) -> break od
}
inline forget(x) {
    close(x);
    does[x] = STOPPED; taken[x] = 0; settled[x] = 0; unreleased_from[x] = 0; unread[x] = 0; is_stale[x] = 0; is_fencing[x] = 0;
    do :: w < INPUTS -> value[at(x, w)] = 0; w++ :: else -> break od
}
inline set_standby(x) {                  /* instance_set_standby */
    printf("%d is told that its standby is %d\n", x, epoch);
    told[x] = epoch;
    says_in_sync[x] = 0;
    says_lost[x] = 0;
    warned_at[x] = 0; is_fencing[x] = 0; is_fenced[x] = 0;
    phase[x] = (epoch == 0 -> STANDBY_NONE : STANDBY_WAITING);
    release(x, 255)
}
inline go_alone(x) {                     /* REPORT_STANDBY_MISSED */
    printf("%d goes on alone\n", x);
    if :: warned_at[x] > 0 && asked[x] == 0 && IS_CONNECTED(x) -> is_clear[x] = 0; ask(x, FENCE_SETTING, 0) :: else fi;         /* fence_set_unasked */
    phase[x] = STANDBY_NONE;
    if :: RULE_NOTED :: else -> told[x] = 0 fi;
    release(x, 255)
}
inline open(x) {                         /* instance_stop_following: what it has kept is published */
    printf("%d takes over\n", x);
    does[x] = RUNS; is_fencing[x] = 0; told[x] = 0; follows[x] = NOBODY; published[x] = taken[x]; released[x] = settled[x]; is_allowed[x] = 1
}
inline stop(x) { printf("%d forgets what it had\n", x); forget(x); if :: session == x -> is_up = 0 :: else fi }
inline keep(x) { printf("%d stops, and keeps what it has\n", x); close(x); does[x] = KEEPS; if :: session == x -> is_up = 0 :: else fi }

#define STANDBY_EPOCH   (standby == NOBODY -> 0 : epoch)
#define CAN_FOLLOW(s)   (!is_dead[s] && does[s] == FOLLOWS && told[s] == told[me])
#define IS_FREE(x)      (!is_dead[x] && current != (x))
#define IS_FOLLOWED(x)  (follows[0] == x || follows[1] == x || follows[WORKERS - 1] == x)
#define IS_ALONE(x)     (says_lost[x] && phase[x] == STANDBY_NONE && !is_fenced[x] && RULE_UPDATE)
#define IS_HEARD(x)     (!says_lost[x] || (IS_ALONE(x) && !ASSUMED_HEARD))
#define IS_OWNER_HEARD  (!is_away && !is_dead[current] && does[current] == RUNS && standby != NOBODY && told[current] == epoch)


#define me _pid                          /* of workers: 0, 1, ... */
active [WORKERS] proctype worker() {
end:
    do
    /* what the log says */
    :: atomic { !is_dead[me] && (does[me] == FOLLOWS || does[me] == KEEPS) && current == me && !is_away -> open(me); DONE }
    :: atomic { !is_dead[me] && does[me] == RUNS && current == me && !is_away && told[me] != STANDBY_EPOCH -> set_standby(me); DONE }
    :: atomic { !is_dead[me] && standby == me && !is_away && (does[me] != FOLLOWS || told[me] != epoch) ->
        stop(me); does[me] = FOLLOWS; told[me] = epoch; DONE }
    :: atomic { !is_dead[me] && does[me] != STOPPED && does[me] != KEEPS && !is_away && current != me && standby != me ->
        if :: fences && ran_before == me && does[me] == RUNS -> keep(me) :: else -> stop(me) fi; DONE }
    /* its broker */
    :: atomic { !is_dead[me] && does[me] == RUNS && !is_stale[me] && !IS_CONNECTED(me) && (is_allowed[me] || (current == me && !is_away)) -> connect(me); DONE }
    :: atomic { !is_dead[me] && does[me] == RUNS && !IS_CONNECTED(me) && !is_allowed[me] && current == me && !is_away -> is_allowed[me] = 1 }
    :: atomic { IS_CONNECTED(me) && unread[me] == 0 && inputs_sent < inputs -> take_input(me); DONE }
    :: atomic { IS_CONNECTED(me) && settled[me] < outputs_received -> settle_output(me); DONE }
    :: atomic { IS_CONNECTED(me) && cuts > 0 -> printf("the connection of %d ends\n", me); cuts--; is_up = 0 }
    /* its standby */
    :: atomic { !is_dead[me] && phase[me] == STANDBY_WAITING && (CAN_FOLLOW(0) || CAN_FOLLOW(1) || CAN_FOLLOW(WORKERS - 1)) ->
        if :: CAN_FOLLOW(0) -> k = 0 :: CAN_FOLLOW(1) -> k = 1 :: CAN_FOLLOW(WORKERS - 1) -> k = WORKERS - 1 fi;
        begin_copy(me, k);
        DONE }
    :: atomic { !is_dead[me] && IS_TOLD(me) && answer[me] > known[me] -> take_answer(me); DONE }
    :: atomic { !is_dead[me] && IS_TOLD(me) && !IS_FOLLOWED(me) -> end_link(me); DONE }
    :: atomic { !is_dead[me] && IS_TOLD(me) && IS_FOLLOWED(me) && cuts > 0 -> cuts--; end_link(me); DONE }
    :: atomic { !is_dead[me] && phase[me] == STANDBY_LOST &&
                (!RULE_ALONE || (is_away && IS_CONNECTED(me) && (current == me || !ASSUMED_CONNECTED))) -> go_alone(me); DONE }
    /* its fence; the code sets it at fewer moments */
    :: atomic { fences && IS_CONNECTED(me) && phase[me] == STANDBY_IN_SYNC && !is_muted[me] && !is_clear[me] && asked[me] == 0 -> ask(me, FENCE_CLEARING, 0) }
    :: atomic { IS_CONNECTED(me) && phase[me] == STANDBY_IN_SYNC && is_clear[me] && warned_at[me] == 0 -> tell(me, INPUT_FENCE, 0, 0); warned_at[me] = sent[me] }
    :: atomic { IS_CONNECTED(me) && phase[me] == STANDBY_LOST && is_clear[me] && asked[me] == 0 && warned_at[me] > 0 &&
                (known[me] >= warned_at[me] || !RULE_WARNED) -> set_fence(me); DONE }
    :: atomic { IS_CONNECTED(me) && is_marked -> take_marked(me); DONE }
    /* an update that is ready: from then on that standby is told nothing. With the rule set_standby does that */
    :: atomic { !is_dead[me] && phase[me] == STANDBY_IN_SYNC && updates > 0 ->
        printf("the update of %d is ready\n", me); updates--; says_in_sync[me] = 0; says_lost[me] = 1;
        if :: RULE_UPDATE :: else -> phase[me] = STANDBY_NONE; release(me, 255) fi;
        DONE }
    /* as a standby */
    :: atomic { !is_dead[me] && does[me] == FOLLOWS && follows[me] != NOBODY && nempty(records[follows[me]]) -> take_record(me); DONE }
    /* Somebody is left who has the state. */
    :: atomic { !is_dead[me] && deaths > 0 && !is_fencing[me] &&
                (me == current -> is_in_sync && !is_dead[standby] && IS_HEARD(me) : me != standby || !is_dead[current]) ->
        printf("%d dies\n", me); deaths--; forget(me); is_dead[me] = 1; DONE }
    od
}

active proctype broker() {
end:
    do
    :: atomic { nempty(wire) ->          /* in order, also what a dead worker has written */
        wire?kind, i, v;
        printf("the broker reads "); printm(kind); printf(" %d\n", i);
        if
        :: kind == PUBLISH ->
            assert(!has_come[i] || said[i] == v);                    /* two owners have made two outputs */
            has_come[i] = 1; said[i] = v; stored[i] = 1; outputs_received = i + 1
        :: kind == PUBREL && stored[i] -> stored[i] = 0; assert(i == outputs_passed); outputs_passed++       /* once, and in order */
        :: kind == PUBACK && i == inputs_acked -> inputs_acked++
        :: kind == FENCE_CLEARING -> is_marked = 1; if :: RULE_CLEAR -> has_mark[0] = 0; has_mark[1] = 0 :: else fi
        :: kind == FENCE_SETTING -> is_marked = 1; has_mark[0] = 1; has_mark[1] = 1
        :: kind == FENCE_SETTING && fences == 2 -> is_marked = 1; was_found = 1          /* refused */
        :: kind == FENCE_LOOKING -> is_marked = 1; was_found = has_mark[i]; has_mark[i] = 0
        :: else -> assert(kind != PUBACK || i < inputs_acked)
        fi;
        DONE }
    od
}

active proctype coordinators() {
    atomic { read_options(); does[0] = RUNS; is_allowed[0] = 1 }
end:
    do
    :: atomic { !is_away && standby == NOBODY && does[current] == RUNS && !is_allowed[current] && unread[current] == 0 &&        /* standby_begin */
                (IS_FREE(0) || IS_FREE(1) || IS_FREE(WORKERS - 1)) ->
        if :: IS_FREE(0) -> standby = 0 :: IS_FREE(1) -> standby = 1 :: IS_FREE(WORKERS - 1) -> standby = WORKERS - 1 fi;
        epoch++;
        printf("log: %d is the standby\n", standby) }
    :: atomic { IS_OWNER_HEARD && says_lost[current] -> printf("log: the standby is lost\n"); standby = NOBODY; is_in_sync = 0 }     /* standby_told */
    :: atomic { IS_OWNER_HEARD && says_in_sync[current] && !is_in_sync -> printf("log: it is in sync\n"); is_in_sync = 1 }
    :: atomic { !is_away && standby != NOBODY && (is_in_sync || !RULE_LOG) && !is_dead[standby] &&                                 /* standby_take_over */
                (is_dead[current] || (doubts > 0 && (!IS_ALONE(current) || !ASSUMED_HEARD))) ->
        if :: is_dead[current] :: else -> doubts-- fi;
        printf("log: %d takes over\n", standby);
        ran_before = (fences -> current : NOBODY); current = standby; standby = NOBODY; is_in_sync = 0 }
    :: atomic { !is_away && is_stale[current] ->                                                                                   /* standby_was_stale */
        printf("log: it returns to %d\n", ran_before);
        assert(!is_dead[ran_before]);    /* else a copy was thrown away that had everything */
        current = ran_before }
    :: atomic { !is_away && standby != NOBODY && !is_dead[current] && (is_dead[standby] || doubts > 0) ->                          /* standby_end */
        if :: is_dead[standby] :: else -> doubts-- fi;
        printf("log: the standby is none\n");
        standby = NOBODY; is_in_sync = 0 }
    :: atomic { !is_away && outages > 0 -> printf("no coordinator is there\n"); outages--; is_away = 1 }
    :: atomic { is_away -> printf("coordinators are back\n"); is_away = 0 }
    /* Nothing can happen any more: all came out, and nothing is left to be done. */
    :: timeout -> atomic {
        assert(inputs_acked == inputs && outputs_passed == inputs && taken[current] == inputs);
        do :: w < inputs -> assert(said[w] == value[at(current, w)]); w++ :: else -> break od;
        break }
    od
}
