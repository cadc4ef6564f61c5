/* Per-address circuit breakers and session takeover detection. */
#include "worker/host/broker_gate.h"

#include <string.h>

#include "common/base/mem.h"

#define SETTLED_MS 10000u /* A connection that lasts this long resets the takeover count. */
#define PAUSE_FIRST_MS 1000u
#define PAUSE_MAX_MS 4000u

struct broker_gate {
    struct list node;
    char *address;
    struct list waiting; /* List of struct breaker_member, in FIFO order. */
    struct list all; /* List of struct breaker_member. */
    struct gate_turn *scout; /* The only member that may connect. NULL while the breaker is closed. */
    uint32_t members;
    uint32_t up; /* Number of connected members. */
    uint64_t lost; /* Total number of established connections that have ended. */
    uint32_t failures; /* Consecutive failed probes. */
    char *reason; /* NULL while the breaker is closed. */
};

void gate_join(struct list *gates, struct gate_turn *turn, const char *address)
{
    struct broker_gate *gate = NULL;
    if (address == NULL) return;
    LIST_EACH(node, gates) {
        struct broker_gate *known = container_of(node, struct broker_gate, node);
        if (strcmp(known->address, address) == 0) gate = known;
    }
    if (gate == NULL) {
        gate = mem_zalloc(sizeof *gate);
        gate->address = mem_strdup(address);
        list_init(&gate->waiting);
        list_init(&gate->all);
        list_append(gates, &gate->node);
    }
    gate->members++;
    list_append(&gate->all, &turn->member);
    turn->gate = gate;
}
static void turn_wait(struct gate_turn *turn)
{
    if (turn->is_waiting) list_remove(&turn->node);
    list_append(&turn->gate->waiting, &turn->node);
    turn->is_waiting = true;
}
static void turn_wait_no_more(struct gate_turn *turn)
{
    if (turn->is_waiting) list_remove(&turn->node);
    turn->is_waiting = false;
}
static void gate_choose_scout(struct broker_gate *gate)
{
    if (gate->scout != NULL || list_is_empty(&gate->waiting)) return;
    struct gate_turn *first = container_of(gate->waiting.next, struct gate_turn, node);
    gate->scout = first;
    first->on_scout(first, gate->failures - 1);
}
static void gate_open(struct broker_gate *gate)
{
    gate->scout = NULL;
    gate->failures = 0;
    mem_replace(&gate->reason, NULL);
    while (gate->reason == NULL && !list_is_empty(&gate->waiting)) {
        struct gate_turn *turn = container_of(gate->waiting.next, struct gate_turn, node);
        turn_wait_no_more(turn);
        turn->on_open(turn);
    }
}
void gate_lost(struct gate_turn *turn)
{
    if (!turn->is_up) return;
    turn->is_up = false;
    turn->gate->up--;
    turn->gate->lost++;
    turn->lost++;
}
uint32_t gate_others_up(const struct gate_turn *turn)
{
    return turn->gate == NULL ? 0 : turn->gate->up - turn->is_up;
}
uint64_t gate_others_lost(const struct gate_turn *turn)
{
    return turn->gate == NULL ? 0 : turn->gate->lost - turn->lost;
}
void gate_silent(struct gate_turn *turn)
{
    if (turn->gate == NULL) return;
    LIST_EACH(node, &turn->gate->all) {
        struct gate_turn *other = container_of(node, struct gate_turn, member);
        if (other != turn && other->is_up) other->on_doubt(other);
    }
}
void gate_leave(struct gate_turn *turn)
{
    struct broker_gate *gate = turn->gate;
    if (gate == NULL) return;
    gate_lost(turn);
    turn_wait_no_more(turn);
    list_remove(&turn->member);
    turn->gate = NULL;
    if (gate->scout == turn) gate->scout = NULL;
    if (--gate->members == 0) {
        list_remove(&gate->node);
        free(gate->address);
        free(gate->reason);
        free(gate);
    } else if (gate->reason != NULL) {
        gate_choose_scout(gate);
    }
}
bool gate_enter(struct gate_turn *turn)
{
    struct broker_gate *gate = turn->gate;
    if (gate == NULL || gate->reason == NULL) return true;
    if (gate->scout == turn) {
        turn_wait_no_more(turn);
        return true;
    }
    turn_wait(turn);
    gate_choose_scout(gate);
    return false;
}
void gate_answered(struct gate_turn *turn, bool is_up)
{
    struct broker_gate *gate = turn->gate;
    if (gate == NULL) return;
    if (is_up && !turn->is_up) gate->up++;
    turn->is_up |= is_up;
    turn_wait_no_more(turn);
    gate_open(gate);
}
bool gate_unanswered(struct gate_turn *turn, const char *reason)
{
    struct broker_gate *gate = turn->gate;
    if (gate == NULL) return false;
    bool was_scout = gate->scout == turn;
    if (gate->up > 0) return false;
    if (was_scout) gate->scout = NULL;
    if (was_scout || gate->reason == NULL) gate->failures++;
    mem_replace(&gate->reason, reason);
    turn_wait(turn);
    gate_choose_scout(gate);
    return true;
}
const char *gate_reason(const struct gate_turn *turn)
{
    return turn->gate == NULL || turn->gate->reason == NULL ? "" : turn->gate->reason;
}

/* ---- Session takeover detection ---- */
bool takeover_on_closed(struct takeover_watch *watch, const struct takeover_others *others, uint64_t now_ms)
{
    if (now_ms - watch->up_ms >= SETTLED_MS) watch->in_a_row = 0;
    watch->is_suspect = true;
    watch->others = others->up;
    watch->losses = others->losses;
    return watch->in_a_row > 0;
}
void takeover_on_explained(struct takeover_watch *watch)
{
    watch->is_suspect = false;
    watch->in_a_row = 0;
}
bool takeover_on_up(struct takeover_watch *watch, const struct takeover_others *others, uint64_t now_ms)
{
    watch->up_ms = now_ms;
    if (!watch->is_suspect) return false;
    watch->is_suspect = false;
    if (others->losses != watch->losses) { /* Other connections were lost too, which indicates a broker outage. */
        watch->in_a_row = 0;
        return false;
    }
    return ++watch->in_a_row == 1 && watch->others > 0;
}
uint64_t takeover_pause_ms(const struct takeover_watch *watch)
{
    uint64_t pause_ms = PAUSE_FIRST_MS;
    if (watch->in_a_row == 0) return 0;
    for (uint32_t i = 1; i < watch->in_a_row && pause_ms < PAUSE_MAX_MS; i++) pause_ms *= 2;
    return pause_ms;
}
