/* Manages the pipelines of a worker that runs without a coordinator. The pipeline list is saved in --state-dir as a
 * JSON file. The file is replaced atomically, so a crash leaves either the old or the new list. */
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>

#include "common/base/file.h"
#include "common/base/log.h"
#include "common/base/mem.h"
#include "common/base/state_budget.h"
#include "common/catalog/session_list.h"
#include "worker/node_internal.h"

#define STATE_FILE "pipelines.json"
#define STATE_FILE_BYTES_MAX (1u << 30) /* A definition can be as large as a request body. */
#define QUARANTINE_CRASHES 2u

static bool has_state_dir(const struct node *node)
{
    return node->state_dir != NULL;
}

static char *path_of(const struct node *node, const char *name)
{
    struct text_builder path = {0};
    text_append_format(&path, "%s/%s", node->state_dir, name);
    return text_builder_take(&path);
}

static void replace(const char *path, struct text content)
{
    if (file_replace(path, content) != 0)
        log_event(EVENT_PIPELINE_LIST_NOT_SAVED, "file=%s cause=%s", log_quote(path), log_quote(strerror(errno)));
}

/* ---- Saving the pipeline list ---- */
static void write_document(const struct node *node, struct text_builder *out)
{
    struct json_writer w = json_writer_of(out);
    json_begin_object(&w);
    json_field_array(&w, "pipelines");
    MAP_EACH (entry, &node->standalone) {
        const struct standalone_pipeline *pipeline = entry->value;
        json_begin_object(&w);
        json_field_cstr(&w, "id", pipeline->id);
        json_field_cstr(&w, "name", pipeline->name);
        json_field_u64(&w, "epoch", pipeline->epoch);
        if (pipeline->crashes > 0) json_field_u64(&w, "crashes", pipeline->crashes);
        if (pipeline->sessions != NULL) json_field_cstr(&w, "sessions", pipeline->sessions);
        definition_write(&w, &pipeline->definition);
        json_end_object(&w);
    }
    json_end_array(&w);
    json_end_object(&w);
}

static void save(const struct node *node)
{
    if (!has_state_dir(node)) return;
    OWNED(text_builder) content = {0};
    char *path = path_of(node, STATE_FILE);
    write_document(node, &content);
    replace(path, text_builder_view(&content));
    free(path);
}

/* ---- Starting and stopping ---- */
static int start_from(struct node *node, const struct standalone_pipeline *pipeline, const struct run_origin *origin)
{
    struct run_assignment assignment = {.pipeline_id = pipeline->id,
                                        .group = "",
                                        .name = pipeline->name,
                                        .replicas = 1,
                                        .epoch = pipeline->epoch,
                                        .source = pipeline->definition.source,
                                        .files = pipeline->definition.files,
                                        .state_budget_bytes = state_budget_parse(pipeline->definition.state_budget),
                                        .sessions = pipeline->sessions,
                                        .origin = *origin};
    if (pipeline->crashes < QUARANTINE_CRASHES) return host_start(node->host, &assignment);
    host_add_failed(node->host, &assignment,
                    "quarantined because it crashed this worker twice; reload it to run it again");
    return 0;
}

static int start(struct node *node, const struct standalone_pipeline *pipeline)
{
    return start_from(node, pipeline, &(struct run_origin){0});
}

static struct standalone_pipeline *add(struct node *node, const char *id, const char *name,
                                       struct definition *definition, uint64_t epoch)
{
    struct standalone_pipeline *pipeline = mem_zalloc(sizeof *pipeline);
    *pipeline = (struct standalone_pipeline){
        .id = mem_strdup(id), .name = mem_strdup(name), .definition = definition_take(definition), .epoch = epoch};
    map_put_cstr(&node->standalone, id, pipeline);
    return pipeline;
}

static void drop(struct standalone_pipeline *pipeline)
{
    if (pipeline == NULL) return;
    free(pipeline->id);
    free(pipeline->name);
    definition_free(&pipeline->definition);
    free(pipeline->sessions);
    free(pipeline);
}

static int start_new(struct node *node, const char *name, struct definition *definition, char id_out[RNG_UUID_BYTES])
{
    char id[RNG_UUID_BYTES];
    if (node->standalone.count >= node->options->max_pipelines) return ERR_FULL;
    rng_uuid(&node->rng, id);
    int rc = start(node, add(node, id, name, definition, 1));
    if (rc != 0)
        drop(map_remove_cstr(&node->standalone, id));
    else
        memcpy(id_out, id, sizeof id);
    return rc;
}

int standalone_start(void *self, const char *id, const char *name, struct definition *definition,
                     char id_out[RNG_UUID_BYTES])
{
    struct node *node = self;
    int rc;
    if (id == NULL) {
        rc = start_new(node, name, definition, id_out);
    } else {
        struct standalone_pipeline *pipeline = map_get_cstr(&node->standalone, id);
        if (pipeline == NULL) return ERR_NOT_FOUND;
        definition_free(&pipeline->definition);
        pipeline->definition = definition_take(definition);
        pipeline->crashes = 0;
        pipeline->epoch++;
        if (id_out != NULL) snprintf(id_out, RNG_UUID_BYTES, "%s", id);
        rc = start(node, pipeline);
    }
    save(node);
    return rc;
}

bool standalone_has_definition(void *self, const char *id, const struct definition *definition)
{
    const struct standalone_pipeline *pipeline = map_get_cstr(&((struct node *)self)->standalone, id);
    return pipeline != NULL && definition_equal(&pipeline->definition, definition);
}

bool standalone_stop(void *self, const char *id)
{
    struct node *node = self;
    struct standalone_pipeline *pipeline = map_remove_cstr(&node->standalone, id);
    if (pipeline == NULL) return false;
    (void)host_stop(node->host, id, pipeline->epoch, true);
    drop(pipeline);
    save(node);
    return true;
}

void standalone_record_crash(struct node *node, const char *id)
{
    struct standalone_pipeline *pipeline = map_get_cstr(&node->standalone, id);
    if (pipeline == NULL) return;
    pipeline->crashes++;
    save(node);
}

void standalone_record_sessions(struct node *node, const struct run_report *report)
{
    struct standalone_pipeline *pipeline = map_get_cstr(&node->standalone, report->pipeline_id);
    if (pipeline == NULL || report->sessions == NULL) return;
    OWNED(text_builder) before = {0};
    text_append(&before, text_of(pipeline->sessions));
    (void)session_list_add(&pipeline->sessions, report->sessions, LIMIT_SESSION_RECORDS_MAX);
    if (report->state == RUN_RUNNING)
        session_list_set_running(&pipeline->sessions, report->sessions,
                                 report->has_retired_sessions ? SESSION_LIST_RETIRE : SESSION_LIST_REMOVE);
    if (text_equal(text_builder_view(&before), text_of(pipeline->sessions))) return;
    save(node);
}

void standalone_free(struct node *node)
{
    MAP_EACH (entry, &node->standalone) drop(entry->value);
    map_free(&node->standalone);
}

/* ---- Restoring ---- */
static int restore_one(struct node *node, const struct json *object)
{
    const char *id = json_text_or(object, "id", ""), *name = json_text_or(object, "name", "");
    OWNED(definition) definition = {0};
    OWNED(text_builder) why = {0};
    if (definition_read(&definition, object, &why) != 0) return ERR_CORRUPT;
    if (!text_is_name(text_of(id), RNG_UUID_BYTES - 1) || *name == '\0' || map_get_cstr(&node->standalone, id) != NULL)
        return ERR_CORRUPT;
    struct standalone_pipeline *pipeline = add(node, id, name, &definition, json_u64_or(object, "epoch", 1));
    mem_replace(&pipeline->sessions, json_text_or(object, "sessions", NULL));
    pipeline->crashes = json_u64_or(object, "crashes", 0);
    return start_from(node, pipeline, &(struct run_origin){.epoch = pipeline->epoch});
}

static int restore(struct node *node, struct text content)
{
    struct json *root;
    if (json_parse_bounded(&root, content, LIMIT_JSON_NODES_BATCH_MAX, NULL) != 0) return ERR_CORRUPT;
    int rc = 0;
    for (const struct json *at = json_first(json_get(root, "pipelines")); at != NULL && rc == 0; at = json_next(at))
        rc = restore_one(node, at);
    json_free(root);
    return rc;
}

int standalone_restore(struct node *node, struct text_builder *why)
{
    if (!has_state_dir(node)) return 0;
    OWNED(text_builder) content = {0}, cause = {0};
    char *path = path_of(node, STATE_FILE);
    int rc = file_read(open(path, O_RDONLY | O_CLOEXEC), STATE_FILE_BYTES_MAX, &content, &cause);
    if (rc == 0) rc = restore(node, text_builder_view(&content));
    if (rc == ERR_NOT_FOUND) rc = 0;
    if (rc != 0) text_append_format(why, "%s: %s", path, cause.length > 0 ? text_builder_cstr(&cause) : err_text(rc));
    free(path);
    return rc;
}
