/* Per-address circuit breakers and session takeover detection. */
#include "worker/runtime/sessions/circuit_breaker.h"

#include <string.h>

#include "common/base/mem.h"

#define SETTLED_MS 10000u /* A connection that lasts this long resets the takeover count. */
#define PAUSE_FIRST_MS 1000u
#define PAUSE_MAX_MS 4000u

struct circuit_breaker {
    struct list node;
    char *address;
    struct list waiting; /* List of struct breaker_member, in FIFO order. */
    struct list all; /* List of struct breaker_member. */
    struct breaker_member *probe; /* The only member that may connect. NULL while the breaker is closed. */
    uint32_t members;
    uint32_t up; /* Number of connected members. */
    uint64_t lost; /* Total number of established connections that have ended. */
    uint32_t failures; /* Consecutive failed probes. */
    char *reason; /* NULL while the breaker is closed. */
    struct peer_drops drops;
};

struct peer_drops *breaker_drops(const struct breaker_member *member)
{
    return member->breaker == NULL ? NULL : &member->breaker->drops;
}

void breaker_join(struct list *breakers, struct breaker_member *member, const char *address)
{
    struct circuit_breaker *breaker = NULL;
    if (address == NULL) return;
    LIST_EACH (node, breakers) {
        struct circuit_breaker *existing = container_of(node, struct circuit_breaker, node);
        if (strcmp(existing->address, address) == 0) breaker = existing;
    }
    if (breaker == NULL) {
        breaker = mem_zalloc(sizeof *breaker);
        breaker->address = mem_strdup(address);
        list_init(&breaker->waiting);
        list_init(&breaker->all);
        list_append(breakers, &breaker->node);
    }
    breaker->members++;
    list_append(&breaker->all, &member->all_node);
    member->breaker = breaker;
}
static void member_enqueue(struct breaker_member *member)
{
    if (member->is_waiting) list_remove(&member->node);
    list_append(&member->breaker->waiting, &member->node);
    member->is_waiting = true;
}
static void member_dequeue(struct breaker_member *member)
{
    if (member->is_waiting) list_remove(&member->node);
    member->is_waiting = false;
}
static void breaker_choose_probe(struct circuit_breaker *breaker)
{
    if (breaker->probe != NULL || list_is_empty(&breaker->waiting)) return;
    struct breaker_member *first = container_of(breaker->waiting.next, struct breaker_member, node);
    breaker->probe = first;
    first->on_probe(first, breaker->failures - 1);
}
static void breaker_close(struct circuit_breaker *breaker)
{
    breaker->probe = NULL;
    breaker->failures = 0;
    mem_replace(&breaker->reason, NULL);
    while (breaker->reason == NULL && !list_is_empty(&breaker->waiting)) {
        struct breaker_member *member = container_of(breaker->waiting.next, struct breaker_member, node);
        member_dequeue(member);
        member->on_allowed(member);
    }
}
void breaker_on_disconnect(struct breaker_member *member)
{
    if (!member->is_up) return;
    member->is_up = false;
    member->breaker->up--;
    member->breaker->lost++;
    member->lost++;
}
uint32_t breaker_others_up(const struct breaker_member *member)
{
    return member->breaker == NULL ? 0 : member->breaker->up - member->is_up;
}
uint64_t breaker_others_lost(const struct breaker_member *member)
{
    return member->breaker == NULL ? 0 : member->breaker->lost - member->lost;
}
void breaker_on_timeout(struct breaker_member *member)
{
    if (member->breaker == NULL) return;
    LIST_EACH (node, &member->breaker->all) {
        struct breaker_member *other = container_of(node, struct breaker_member, all_node);
        if (other != member && other->is_up) other->on_check_liveness(other);
    }
}
void breaker_leave(struct breaker_member *member)
{
    struct circuit_breaker *breaker = member->breaker;
    if (breaker == NULL) return;
    breaker_on_disconnect(member);
    member_dequeue(member);
    list_remove(&member->all_node);
    member->breaker = NULL;
    if (breaker->probe == member) breaker->probe = NULL;
    if (--breaker->members == 0) {
        list_remove(&breaker->node);
        free(breaker->address);
        free(breaker->reason);
        free(breaker);
    } else if (breaker->reason != NULL) {
        breaker_choose_probe(breaker);
    }
}
bool breaker_try_enter(struct breaker_member *member)
{
    struct circuit_breaker *breaker = member->breaker;
    if (breaker == NULL || breaker->reason == NULL) return true;
    if (breaker->probe == member) {
        member_dequeue(member);
        return true;
    }
    member_enqueue(member);
    breaker_choose_probe(breaker);
    return false;
}
void breaker_on_response(struct breaker_member *member, bool is_up)
{
    struct circuit_breaker *breaker = member->breaker;
    if (breaker == NULL) return;
    if (is_up && !member->is_up) breaker->up++;
    member->is_up |= is_up;
    member_dequeue(member);
    breaker_close(breaker);
}
bool breaker_on_unreachable(struct breaker_member *member, const char *reason)
{
    struct circuit_breaker *breaker = member->breaker;
    if (breaker == NULL) return false;
    bool was_probe = breaker->probe == member;
    if (breaker->up > 0) return false;
    if (was_probe) breaker->probe = NULL;
    if (was_probe || breaker->reason == NULL) breaker->failures++;
    mem_replace(&breaker->reason, reason);
    member_enqueue(member);
    breaker_choose_probe(breaker);
    return true;
}
const char *breaker_reason(const struct breaker_member *member)
{
    return member->breaker == NULL || member->breaker->reason == NULL ? "" : member->breaker->reason;
}

/* ---- Session takeover detection ---- */
bool takeover_watch_on_closed(struct takeover_watch *watch, const struct takeover_others *others, uint64_t now_ms)
{
    if (now_ms - watch->up_ms >= SETTLED_MS) watch->consecutive = 0;
    watch->is_suspect = true;
    watch->others = others->up;
    watch->losses = others->losses;
    return watch->consecutive > 0;
}
void takeover_watch_on_explained(struct takeover_watch *watch)
{
    watch->is_suspect = false;
    watch->consecutive = 0;
}
bool takeover_watch_on_up(struct takeover_watch *watch, const struct takeover_others *others, uint64_t now_ms)
{
    watch->up_ms = now_ms;
    if (!watch->is_suspect) return false;
    watch->is_suspect = false;
    if (others->losses != watch->losses) { /* Other connections were lost too, which indicates a broker outage. */
        watch->consecutive = 0;
        return false;
    }
    return ++watch->consecutive == 1 && watch->others > 0;
}
uint64_t takeover_watch_pause_ms(const struct takeover_watch *watch)
{
    uint64_t pause_ms = PAUSE_FIRST_MS;
    if (watch->consecutive == 0) return 0;
    for (uint32_t i = 1; i < watch->consecutive && pause_ms < PAUSE_MAX_MS; i++) pause_ms *= 2;
    return pause_ms;
}
struct close_streak close_streak_at(struct close_streak streak, uint64_t now_ms)
{
    return now_ms - streak.closed_ms < SETTLED_MS ? streak : (struct close_streak){0};
}
