/* Checks that this worker has the secrets, files and libraries that a paused assignment needs for a takeover. The first
 * check is part of the build. Later checks notice a dependency that appears or vanishes. All checks run on the thread
 * pool, because they read files.
 *
 * Tables, schemas and time zones need no check, because the assignment contains them. */
#include <errno.h>
#include <fcntl.h>
#include <unistd.h>

#include "common/base/clock.h"
#include "common/base/mem.h"
#include "common/catalog/connector_params.h"
#include "worker/host/host_internal.h"

#define CHECK_INTERVAL_MS 3000u

struct dependency { /* A parameter, the client library or the working directory of a connector. */
    struct text connector, name, value;
    int (*provide)(struct text_builder *why); /* NULL for a parameter. */
};

struct dependencies {
    uv_work_t work;
    struct host *host;
    struct pipeline_slot *slot; /* Set during a periodic check, unless the slot has dropped these dependencies. */
    struct arena arena; /* Owns the strings of `items`. */
    struct dependency *items;
    uint32_t count;
    bool has_files;
    uint64_t checked_ms; /* Monotonic time. */
    struct text_builder missing; /* The result of the last check. */
};

/* ---- Listing ---- */

static void add(struct dependencies *all, struct dependency item)
{
    item.connector = arena_text(&all->arena, item.connector);
    all->items = mem_realloc_array(all->items, all->count + 1, sizeof *all->items);
    all->items[all->count++] = item;
}

static void add_param(struct dependencies *all, struct text connector, struct text name, struct text value)
{
    bool is_file = connector_param_is_file(name) || text_starts_with(value, "file:");
    if (value.length == 0 || !(is_file || connector_param_is_reference(value) || connector_param_is_masked(value)))
        return;
    all->has_files |= is_file;
    add(all, (struct dependency){.connector = connector,
                                 .name = arena_text(&all->arena, name),
                                 .value = arena_text(&all->arena, value)});
}

/* The assignment has the cluster's connectors, including that for dead letters. The program declares the others. */
static void add_params(struct dependencies *all, const struct run_assignment *spec, const struct program *program)
{
    for (const struct connector_def *c = spec->connectors; c < spec->connectors + spec->connectors_count; c++)
        for (uint32_t i = 0; i < c->params_count; i++)
            add_param(all, text_of(c->name), text_of(c->params[i].name), text_of(c->params[i].value));
    for (uint32_t k = 0; k < program->connectors_count; k++) {
        const struct program_connector *c = &program->connectors[k];
        for (uint32_t i = 0; !c->is_external && i < c->params_count; i++)
            add_param(all, c->name, c->params[i].name, c->params[i].value);
    }
}

static int refuse_file_sink(struct text_builder *why)
{
    text_append_cstr(why, "its machine was started without --workdir");
    return ERR_FORBIDDEN;
}

static void add_libraries(struct dependencies *all, const struct runner *runner)
{
    for (uint32_t i = 0; i < runner->channels_count; i++) {
        const struct channel *channel = runner->channels[i];
        if (channel->class->load_library != NULL && channel->first == i && !channel->is_retired)
            add(all, (struct dependency){.connector = text_of(channel->name), .provide = channel->class->load_library});
    }
}

/* ---- Checking ---- */

/* Resolving a parameter does not require its file to exist, because a connection reports that itself. */
static bool is_param_available(const struct dependency *item, const char *secrets_dir, struct text_builder *why)
{
    struct connector_params params = {0};
    bool is_available = connector_params_add(&params, item->name, item->value, secrets_dir, why) == 0;
    if (is_available && connector_param_is_file(item->name) &&
        faccessat(AT_FDCWD, params.items[0].value, R_OK, AT_EACCESS) != 0) {
        const char *cause = strerror(errno);
        text_append_format(why, "cannot read %.*s %.*s: %s", TEXT_ARGS(item->name), TEXT_ARGS(item->value), cause);
        is_available = false;
    }
    connector_params_free(&params);
    return is_available;
}

static void check(struct dependencies *all)
{
    text_builder_clear(&all->missing);
    for (uint32_t i = 0; i < all->count; i++) {
        const struct dependency *item = &all->items[i];
        OWNED(text_builder) why = {0};
        bool is_available =
            item->provide != NULL ? item->provide(&why) == 0 : is_param_available(item, all->host->secrets_dir, &why);
        if (is_available) continue;
        text_append_format(&all->missing, "%sconnector %.*s: %s", all->missing.length == 0 ? "" : "; ",
                           TEXT_ARGS(item->connector), text_builder_cstr(&why));
    }
    all->checked_ms = clock_monotonic_ms();
}

struct dependencies *dependencies_check(struct host *host, const struct run_assignment *spec,
                                        const struct runner *runner)
{
    struct dependencies *all = mem_zalloc(sizeof *all);
    all->host = host;
    add_params(all, spec, runner->program);
    add_libraries(all, runner);
    /* The results of a file sink can wait, so the lack of --workdir does not fail the check of an edit. */
    const struct channel *sink = spec->is_paused ? runner_refused_file_sink(runner) : NULL;
    if (sink != NULL) add(all, (struct dependency){.connector = text_of(sink->name), .provide = refuse_file_sink});
    check(all);
    return all;
}

const char *dependencies_error(const struct dependencies *all)
{
    return all->missing.length == 0 ? NULL : all->missing.data;
}

void dependencies_free(struct dependencies *all)
{
    if (all == NULL) return;
    text_builder_free(&all->missing);
    arena_free(&all->arena);
    free(all->items);
    free(all);
}

/* ---- The dependencies of a slot ---- */

static void store_result(struct pipeline_slot *slot)
{
    mem_replace(&slot->missing, slot->dependencies == NULL ? NULL : dependencies_error(slot->dependencies));
}

void slot_set_dependencies(struct pipeline_slot *slot, struct dependencies *all)
{
    if (slot->dependencies != NULL && slot->dependencies->slot != NULL)
        slot->dependencies->slot = NULL; /* on_checked frees them. */
    else
        dependencies_free(slot->dependencies);
    slot->dependencies = all;
    store_result(slot);
}

static void on_check(uv_work_t *work)
{
    check(container_of(work, struct dependencies, work));
}

static void on_checked(uv_work_t *work, int status UNUSED)
{
    struct dependencies *all = container_of(work, struct dependencies, work);
    struct pipeline_slot *slot = all->slot;
    struct host *host = all->host;
    all->slot = NULL;
    if (slot == NULL) {
        dependencies_free(all);
    } else {
        store_result(slot);
        if (slot->state == RUN_PREPARED) slot_set_state(slot, RUN_PREPARED, slot->missing, NULL, false);
    }
    host->jobs--;
    host_finish_if_closed(host);
}

/* A variable cannot change while the process runs, and a library is never unloaded. */
void slot_recheck_dependencies(struct pipeline_slot *slot)
{
    struct dependencies *all = slot->dependencies;
    if (all == NULL || all->slot != NULL || (!all->has_files && slot->missing == NULL)) return;
    if (clock_monotonic_ms() < all->checked_ms + CHECK_INTERVAL_MS) return;
    all->slot = slot;
    slot->host->jobs++;
    INVARIANT(uv_queue_work(slot->host->control_loop, &all->work, on_check, on_checked) == 0);
}
