/* Equal commands must give equal states. Now and then the leader puts a mark into the log, at which each coordinator hashes its state; then it puts
 * its own hash there, and who has another one says so. Hashing takes about 13 us a pipeline, so a copy of the process does it while the loop goes on. */
#include <inttypes.h>

#include "common/base/clock.h"
#include "common/base/log.h"
#include "coordinator/node_internal.h"

#define CHECK_ENTRIES 1000u              /* between two marks, and more for each pipeline */
#define CHECK_ENTRIES_EACH 10u

static void compare(struct node *node)
{
    struct state_check *check = &node->control->check;
    struct node_hash *own = &node->hash;
    if (!own->is_ready || own->index != check->index || !check->has_leader_hash) return;
    own->is_ready = false;
    if (own->value != check->leader_hash) log_event(EVENT_STATE_DIVERGED, "index=%" PRIu64, own->index);
}

/* All versions hash the state as the mark has found it. */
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
    if (process_copy_finish(&own->copy, &own->written) != 0) own->written = (struct bytes_buffer){ 0 };
}

/* If the copy has died there is no hash for this mark, and the next one counts. */
static void on_hash_read(uv_work_t *work, int status UNUSED)
{
    struct node *node = container_of(work, struct node, hash.work);
    struct node_hash *own = &node->hash;
    struct bytes written = bytes_buffer_view(&own->written);
    own->is_under_way = false;
    own->is_ready = bytes_take(&written, &own->value, sizeof own->value);
    bytes_buffer_free(&own->written);
    compare(node);
    if (node->log != NULL) node_wake(node);
}

/* On the loop itself only where the system has no room for a copy. */
static void begin_hash(struct node *node, uint64_t index)
{
    struct node_hash *own = &node->hash;
    own->index = index;
    own->is_under_way = process_copy_begin(&own->copy, write_hash, node->control) == 0;
    own->is_ready = !own->is_under_way;
    if (own->is_under_way) INVARIANT(uv_queue_work(net_loop_uv(node->loop), &own->work, read_hash, on_hash_read) == 0);
    else own->value = hash_before_mark(node->control);
}

void node_state_check_applied(struct node *node, uint64_t index)
{
    if (node->control->check.index == index && !node->hash.is_under_way) begin_hash(node, index);
    compare(node);
}

struct command *node_state_check_next(const struct node *node)
{
    const struct control *control = node->control;
    const struct node_hash *own = &node->hash;
    bool is_to_tell = own->is_ready && own->index == control->check.index;
    bool is_due = !own->is_under_way && control->applied_index >= control->check.index + CHECK_ENTRIES + CHECK_ENTRIES_EACH * control->instances.count;
    if (control->members_count < 2 || (!is_to_tell && !is_due)) return NULL;
    struct command *command = command_new(COMMAND_STATE_CHECKED, clock_wall_ms(), node->config.id);
    if (is_to_tell) command->state_checked = (struct command_state_checked){ .index = own->index, .hash = own->value };
    return command;
}
