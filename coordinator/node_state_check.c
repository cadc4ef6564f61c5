/* Detects divergence of the replicated state. The leader periodically appends a marker to the Raft log, and every
 * coordinator hashes its state at that marker. The leader then appends its own hash, and a coordinator with a different
 * hash logs the mismatch. Hashing takes about 13 us per pipeline, so it runs in a forked child. */
#include <inttypes.h>

#include "common/base/clock.h"
#include "common/base/log.h"
#include "coordinator/node_internal.h"

#define CHECK_ENTRIES 1000u /* Log entries between two markers. Each pipeline instance adds CHECK_ENTRIES_EACH. */
#define CHECK_ENTRIES_EACH 10u

static void compare(struct node *node)
{
    struct state_check *check = &node->control->check;
    struct node_hash *own = &node->hash;
    if (!own->is_ready || own->index != check->index || !check->has_leader_hash) return;
    own->is_ready = false;
    if (own->value != check->leader_hash) log_event(EVENT_STATE_DIVERGED, "index=%" PRIu64, own->index);
}

/* Hashes the state as it was just before the marker was applied. */
static uint64_t hash_before_mark(struct control *control)
{
    uint64_t at_ms = control->applied_at_ms;
    control->applied_index = control->check.index_before;
    control->applied_at_ms = control->check.at_ms_before;
    uint64_t hash = control_hash(control);
    control->applied_index = control->check.index;
    control->applied_at_ms = at_ms;
    return hash;
}

static int write_hash(void *control, struct bytes_buffer *out)
{
    uint64_t hash = hash_before_mark(control);
    bytes_buffer_append(out, &hash, sizeof hash);
    return 0;
}

static void read_hash(uv_work_t *work)
{
    struct node_hash *own = container_of(work, struct node_hash, work);
    if (forked_child_finish(&own->copy, &own->written) != 0) own->written = (struct bytes_buffer){0};
}

/* If the forked child failed, this node skips the check for the current marker. */
static void on_hash_read(uv_work_t *work, int status UNUSED)
{
    struct node *node = container_of(work, struct node, hash.work);
    struct node_hash *own = &node->hash;
    struct bytes written = bytes_buffer_view(&own->written);
    own->is_in_progress = false;
    own->is_ready = bytes_take(&written, &own->value, sizeof own->value);
    bytes_buffer_free(&own->written);
    compare(node);
    if (node->log != NULL) node_wake(node);
}

/* Hashes the state in a forked child, or on the event loop if the fork fails. */
static void begin_hash(struct node *node, uint64_t index)
{
    struct node_hash *own = &node->hash;
    own->index = index;
    own->is_in_progress = forked_child_start(&own->copy, write_hash, node->control) == 0;
    own->is_ready = !own->is_in_progress;
    if (own->is_in_progress)
        INVARIANT(uv_queue_work(net_loop_uv(node->loop), &own->work, read_hash, on_hash_read) == 0);
    else
        own->value = hash_before_mark(node->control);
}

void node_state_check_applied(struct node *node, uint64_t index)
{
    if (node->control->check.index == index && !node->hash.is_in_progress) begin_hash(node, index);
    compare(node);
}

struct command *node_state_check_next(const struct node *node)
{
    const struct control *control = node->control;
    const struct node_hash *own = &node->hash;
    bool must_publish_hash = own->is_ready && own->index == control->check.index;
    bool is_due = !own->is_in_progress && control->applied_index >= control->check.index + CHECK_ENTRIES +
                                                                        CHECK_ENTRIES_EACH * control->instances.count;
    if (control->members_count < 2 || (!must_publish_hash && !is_due)) return NULL;
    struct command *command = command_new(COMMAND_STATE_CHECKED, clock_wall_ms(), node->config.id);
    if (must_publish_hash)
        command->state_checked = (struct command_state_checked){.index = own->index, .hash = own->value};
    return command;
}
