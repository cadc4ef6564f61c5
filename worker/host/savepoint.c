/* Creates savepoints from instances and journals. A savepoint on disk is a journal whose program has no source and
 * whose only block is the savepoint. */
#include "worker/host/savepoint.h"

#include <errno.h>

#include "common/base/limits.h"
#include "common/base/log.h"
#include "common/base/mem.h"
#include "worker/host/copy_program.h"
#include "worker/replication/journal.h"

struct savepoint *savepoint_adopt(struct bytes_buffer *bytes)
{
    if (bytes->length < sizeof(struct savepoint_head)) {
        bytes_buffer_free(bytes);
        return NULL;
    }
    struct savepoint *savepoint = mem_zalloc(sizeof *savepoint);
    *savepoint = (struct savepoint){.references = 1, .bytes = *bytes};
    *bytes = (struct bytes_buffer){0};
    return savepoint;
}

struct savepoint *savepoint_retain(struct savepoint *savepoint)
{
    if (savepoint != NULL) savepoint->references++;
    return savepoint;
}

void savepoint_release(struct savepoint **savepoint)
{
    if (*savepoint != NULL && --(*savepoint)->references == 0) {
        bytes_buffer_free(&(*savepoint)->bytes);
        free(*savepoint);
    }
    *savepoint = NULL;
}

struct savepoint_head *savepoint_head(const struct savepoint *savepoint)
{
    return (void *)savepoint->bytes.data;
}

struct bytes savepoint_state(const struct savepoint *savepoint)
{
    size_t head_bytes = sizeof(struct savepoint_head);
    return bytes_of(savepoint->bytes.data + head_bytes, savepoint->bytes.length - head_bytes);
}

struct run_copy savepoint_describe(const struct savepoint *savepoint)
{
    const struct savepoint_head *head = savepoint_head(savepoint);
    return (struct run_copy){.held_epoch = head->held_epoch,
                             .generation = head->generation,
                             .epoch = head->version.epoch,
                             .index = head->version.index,
                             .name_hash = head->name_hash,
                             .replicas = head->replicas > LIMIT_REPLICAS_MAX ? 0 : (uint32_t)head->replicas,
                             .is_intact = head->verdict == JOURNAL_INTACT};
}

static uint32_t checksum(const struct savepoint *savepoint)
{
    struct bytes state = savepoint_state(savepoint);
    return bytes_crc32c(0, state.data, state.length);
}

bool savepoint_is_valid(const struct savepoint *savepoint)
{
    return savepoint_head(savepoint)->crc == checksum(savepoint);
}

struct savepoint *savepoint_take(struct instance *instance)
{
    const struct state_copy *copy = &instance->replication->copy;
    struct savepoint_head head = {
        .held_epoch = instance->epoch,
        .generation = copy->generation,
        .version = copy->version,
        .name_hash = run_name_hash(instance->group, instance->name),
        .replicas = instance->partition_key != NULL ? instance->partition_replicas : instance->replicas,
        .rescale_id = instance->rescale.phase == RUN_BARRIER_PENDING ? instance->rescale.id : 0};
    struct bytes_buffer bytes = {0};
    bytes_buffer_append(&bytes, &head, sizeof head);
    instance_keep_buffered(instance);
    instance_write_state(instance, &bytes);
    struct savepoint *savepoint = savepoint_adopt(&bytes);
    savepoint_head(savepoint)->crc = checksum(savepoint);
    savepoint->rescale_skip_reason = instance->rescale.skip_reason;
    return savepoint;
}

/* ---- Files ---- */

void savepoint_write(const struct savepoint *savepoint, const struct instance *instance, const char *name)
{
    const struct replication *replication = instance->replication;
    const struct savepoint_head *head = savepoint_head(savepoint);
    OWNED(arena) arena = {0};
    OWNED(bytes_buffer) program = {0};
    struct run_assignment assignment;
    if (replication->state_dir == NULL) return;
    INVARIANT(copy_program_read(&assignment, &arena, bytes_buffer_view(&replication->copy.program)));
    copy_program_write(&program, &(struct run_assignment){.cluster_id = assignment.cluster_id,
                                                          .group = instance->group,
                                                          .name = instance->name,
                                                          .replicas = savepoint_describe(savepoint).replicas,
                                                          .barrier.id = head->rescale_id});
    struct journal_status status = {
        .generation = head->generation, .held_epoch = head->held_epoch, .version = head->version, .is_synced = true};
    struct journal_file *file = journal_file_new(replication->state_dir, name, &status, bytes_buffer_view(&program));
    journal_file_store(file, bytes_buffer_view(&savepoint->bytes));
    if (!journal_file_install(file, true))
        log_event(EVENT_JOURNAL_FAILED, "pipeline=%s directory=%s cause=%s fix=%s", log_quote(instance->label),
                  log_quote(replication->state_dir), log_quote(strerror(errno)),
                  log_quote("free disk space or repair the disk; this copy is kept only in memory"));
    journal_file_free(file);
}

static bool append_block(void *bytes, struct bytes block)
{
    bytes_buffer_append(bytes, block.data, block.length);
    return true;
}

static struct savepoint *read_stored(const char *state_dir, const char *name)
{
    struct bytes_buffer bytes = {0};
    struct journal_status status;
    (void)journal_scan(state_dir, name, append_block, &bytes, &status);
    return savepoint_adopt(&bytes);
}

static struct savepoint *replay(const struct instance_spec *spec, struct text_builder *why)
{
    struct instance *instance;
    if (instance_create_inheriting(&instance, spec, why) != 0) return NULL;
    instance_make_stateful(instance);
    bool is_read = journal_read(instance->replication, spec->state_dir, why) == 0;
    struct savepoint *savepoint = is_read ? savepoint_take(instance) : NULL;
    instance_free(instance);
    return savepoint;
}

struct savepoint *savepoint_read(struct instance_spec environment, const char *name, struct text_builder *why)
{
    OWNED(arena) arena = {0};
    OWNED(journal_info) info = {0};
    struct run_assignment assignment;
    struct savepoint *savepoint = NULL;
    environment.spec = &assignment;
    if (journal_stat(environment.state_dir, name, &info) &&
        copy_program_read(&assignment, &arena, bytes_buffer_view(&info.program)))
        savepoint = assignment.source == NULL ? read_stored(environment.state_dir, name) : replay(&environment, why);
    if (savepoint == NULL) {
        if (why->length == 0) text_append_cstr(why, journal_verdict_text(JOURNAL_UNREADABLE));
        return NULL;
    }
    struct savepoint_head *head = savepoint_head(savepoint);
    head->generation = info.status.generation;
    head->verdict =
        (uint16_t)(info.status.verdict == JOURNAL_INTACT && why->length > 0 ? JOURNAL_DAMAGED : info.status.verdict);
    return savepoint;
}
