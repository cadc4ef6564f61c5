/* The simulation's event queue, a binary min-heap ordered by virtual time. */
#include <stdlib.h>

#include "common/base/mem.h"
#include "tests/sim/sim_internal.h"

static bool is_earlier(const struct sim_event *a, const struct sim_event *b)
{
    return a->at_ms != b->at_ms ? a->at_ms < b->at_ms : a->sequence < b->sequence;
}

static void swap(struct sim_event *a, struct sim_event *b)
{
    struct sim_event old = *a;
    *a = *b;
    *b = old;
}

void sim_schedule(struct sim *sim, uint64_t at_ms, void (*run)(void *arg), void (*drop)(void *arg), void *arg)
{
    if (sim->events_count == sim->events_capacity) {
        sim->events_capacity = sim->events_capacity == 0 ? 64 : 2 * sim->events_capacity;
        sim->events = mem_realloc_array(sim->events, sim->events_capacity, sizeof *sim->events);
    }
    size_t at = sim->events_count++;
    uint64_t when = at_ms < sim->now_ms ? sim->now_ms : at_ms;
    sim->events[at] =
        (struct sim_event){.at_ms = when, .sequence = sim->sequence++, .run = run, .drop = drop, .arg = arg};
    for (; at > 0 && is_earlier(&sim->events[at], &sim->events[(at - 1) / 2]); at = (at - 1) / 2)
        swap(&sim->events[at], &sim->events[(at - 1) / 2]);
}

bool sim_pop(struct sim *sim, uint64_t until_ms, struct sim_event *out)
{
    if (sim->events_count == 0 || sim->events[0].at_ms > until_ms) return false;
    *out = sim->events[0];
    sim->events[0] = sim->events[--sim->events_count];
    for (size_t at = 0;;) {
        size_t first = at;
        for (size_t child = 2 * at + 1; child <= 2 * at + 2 && child < sim->events_count; child++) {
            if (is_earlier(&sim->events[child], &sim->events[first])) first = child;
        }
        if (first == at) return true;
        swap(&sim->events[at], &sim->events[first]);
        at = first;
    }
}

void sim_drop_events(struct sim *sim)
{
    for (size_t i = 0; i < sim->events_count; i++) {
        if (sim->events[i].drop != NULL) sim->events[i].drop(sim->events[i].arg);
    }
    free(sim->events);
    sim->events = NULL;
    sim->events_count = sim->events_capacity = 0;
}

uint64_t sim_random_ms(struct sim *sim, uint32_t max_ms)
{
    return 1 + (max_ms <= 1 ? 0 : rng_below(&sim->rng, max_ms));
}
