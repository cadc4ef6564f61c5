/* Takes snapshots in a forked child and collects the result on the thread pool. */
#include "worker/host/memory_copy.h"

#include "common/base/mem.h"
#include "common/base/process_copy.h"
#include "worker/host/follower.h"

struct memory_copy {
    uv_work_t work;
    struct memory_copy_events events;
    struct process_copy process;
    struct bytes_buffer bytes;
    int rc;
    bool is_forgotten;
};

static int write_memory(void *self, struct bytes_buffer *out)
{
    following_begin(self, out);
    return 0;
}
static void on_read(uv_work_t *work)
{
    struct memory_copy *copy = container_of(work, struct memory_copy, work);
    copy->rc = process_copy_finish(&copy->process, &copy->bytes);
    if (copy->rc == 0 && copy->events.store != NULL) copy->events.store(copy->events.place, bytes_buffer_view(&copy->bytes));
}
static void on_done(uv_work_t *work, int status UNUSED)
{
    struct memory_copy *copy = container_of(work, struct memory_copy, work);
    if (!copy->is_forgotten) copy->events.done(copy->events.self, copy->rc == 0 ? &copy->bytes : NULL);
    memory_free_aside(work->loop, &copy->bytes);
    if (copy->events.drop != NULL) copy->events.drop(copy->events.place);
    free(copy);
}
struct memory_copy *memory_copy_begin(struct instance *instance, const struct memory_copy_events *events)
{
    struct process_copy process;
    if (pipeline_memory_bytes(instance->pipeline) < MEMORY_SMALL_BYTES || process_copy_begin(&process, write_memory, instance) != 0) return NULL;
    struct memory_copy *copy = mem_zalloc(sizeof *copy);
    *copy = (struct memory_copy){ .process = process, .events = *events };
    INVARIANT(uv_queue_work(&instance->thread->loop, &copy->work, on_read, on_done) == 0);
    return copy;
}
void memory_copy_forget(struct memory_copy *copy)
{
    if (copy != NULL) copy->is_forgotten = true;
}

struct freeing {
    uv_work_t work;
    struct bytes_buffer bytes;
};
static void on_free(uv_work_t *work)
{
    bytes_buffer_free(&container_of(work, struct freeing, work)->bytes);
}
static void on_freed(uv_work_t *work, int status UNUSED)
{
    free(container_of(work, struct freeing, work));
}
void memory_free_aside(uv_loop_t *loop, struct bytes_buffer *bytes)
{
    if (bytes->capacity < MEMORY_SMALL_BYTES) {
        bytes_buffer_free(bytes);
        return;
    }
    struct freeing *freeing = mem_zalloc(sizeof *freeing);
    freeing->bytes = *bytes;
    *bytes = (struct bytes_buffer){ 0 };
    INVARIANT(uv_queue_work(loop, &freeing->work, on_free, on_freed) == 0);
}
