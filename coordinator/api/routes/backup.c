/* The handler for GET /backup, and the masking of secrets in backups. */
#include "coordinator/api/routes/backup.h"

#include <inttypes.h>

#include "common/catalog/connector_params.h"
#include "common/base/log.h"
#include "common/base/mem.h"
#include "common/base/url.h"
#include "common/catalog/session_list.h"
#include "common/vpl/connectors.h"
#include "common/vpl/syntax/secrets.h"
#include "coordinator/api/api.h"

#define PASSPHRASE_BYTES_MIN 8u

/* ---- Masking secrets ---- */
static void hide_source(char **source)
{
    OWNED(text_builder) masked = {0};
    vpl_append_masked(&masked, text_of(*source));
    mem_replace(source, text_builder_cstr(&masked));
}

static void hide_params(struct connector_spec *connector)
{
    for (uint32_t i = 0; i < connector->params.count; i++) {
        struct label *param = &connector->params.items[i];
        OWNED(text_builder) masked = {0};
        connector_param_append_masked(&masked, text_of(connector->type), text_of(param->key), text_of(param->value));
        mem_replace(&param->value, text_builder_cstr(&masked));
    }
}

static void hide_contents(const struct connector_list *list)
{
    for (uint32_t i = 0; i < list->count; i++) hide_params(&list->items[i]);
}

static void hide_pipeline(struct spec_pipeline *pipeline)
{
    hide_source(&pipeline->source);
    if (pipeline->reads.declaration != NULL) hide_source(&pipeline->reads.declaration);
}

static void hide_program(struct program_copy *program)
{
    if (program == NULL) return;
    hide_pipeline(&program->pipeline);
    hide_contents(&program->contents);
}

static void hide_sessions(char **list)
{
    OWNED(text_builder) masked = {0};
    if (*list == NULL) return;
    session_list_append_masked(&masked, *list);
    mem_replace(list, text_builder_cstr(&masked));
}

static void hide_spec(struct spec *spec)
{
    for (uint32_t i = 0; i < spec->pipelines.count; i++) hide_pipeline(&spec->pipelines.items[i]);
}

static void hide_version(struct group_version *version)
{
    struct spec *spec = spec_of_normal_form(text_of(version->spec));
    OWNED(text_builder) normal = {0};
    hide_spec(spec);
    spec_write(&normal, spec);
    spec_free(spec);
    mem_replace(&version->spec, text_builder_cstr(&normal));
}

static void hide_url(char **url)
{
    OWNED(text_builder) masked = {0};
    if (*url == NULL) return;
    url_append_masked(&masked, text_of(*url));
    mem_replace(url, text_builder_cstr(&masked));
}

void backup_hide_secrets(struct control *c)
{
    hide_url(&c->scaling.webhook_url);
    MAP_EACH (entry, &c->workers) {
        struct worker *worker = entry->value;
        mem_free_at(&worker->api_key);
        mem_free_at(&worker->token);
    }
    MAP_EACH (entry, &c->connectors) hide_params(&((struct connector *)entry->value)->spec);
    MAP_EACH (entry, &c->groups) {
        struct group *group = entry->value;
        hide_spec(group->spec);
        for (uint32_t i = 0; i < group->versions.count; i++) hide_version(&group->versions.items[i]);
    }
    MAP_EACH (entry, &c->instances) {
        struct instance *instance = entry->value;
        hide_program(instance->program);
        hide_program(instance->current.program);
        hide_program(instance->sharing.program);
        hide_program(instance->quarantine.programs.items);
        hide_sessions(&instance->sessions);
    }
}

/* ---- Listing masked secrets ---- */
static void put_if_missing(struct json_writer *w, const struct connector_spec *connector)
{
    OWNED(text_builder) line = {0};
    for (uint32_t i = 0; i < connector->params.count; i++) {
        const struct label *param = &connector->params.items[i];
        if (!connector_param_is_masked(text_of(param->value))) continue;
        if (line.length == 0) text_append_format(&line, "connector %s:", connector->name);
        text_append_format(&line, " %s", param->key);
    }
    if (line.length > 0) json_put_text(w, text_builder_view(&line));
}

/* Adds "group/pipeline" to the set `names` for each program that `is_listed` selects, and writes the set. */
static void put_programs(struct json_writer *w, const struct control *c, bool (*is_listed)(struct text source),
                         struct map *names)
{
    MAP_EACH (entry, &c->groups) {
        const struct group *group = entry->value;
        for (uint32_t i = 0; i < group->spec->pipelines.count; i++) {
            const struct spec_pipeline *pipeline = &group->spec->pipelines.items[i];
            OWNED(text_builder) line = {0};
            text_append_format(&line, "%s/%s", group->name, pipeline->name);
            if (is_listed(text_of(pipeline->source))) (void)map_put_cstr(names, line.data, names);
        }
    }
    MAP_EACH (entry, names) {
        OWNED(text_builder) line = {0};
        text_append_format(&line, "program %s", entry->key);
        json_put_text(w, text_builder_view(&line));
    }
}

void backup_put_missing(struct json_writer *w, const struct control *c)
{
    OWNED(map) names = {0};
    if (connector_param_is_masked(text_of(c->scaling.webhook_url))) json_put_cstr(w, "scaling policy: webhook_url");
    MAP_EACH (entry, &c->connectors) put_if_missing(w, &((const struct connector *)entry->value)->spec);
    put_programs(w, c, vpl_has_masked_secrets, &names);
}

void backup_put_exposed(struct json_writer *w, const struct control *c, struct map *names)
{
    put_programs(w, c, vpl_has_shared_secret, names);
}

/* ---- Restored state ---- */
const char *backup_part_path(struct text_builder *out, const char *data_dir, const char *pipeline_id, uint64_t part)
{
    text_append_format(out, "%s/" BACKUP_PARTS_DIRECTORY "/%s.%" PRIu64, data_dir, pipeline_id, part);
    return text_builder_cstr(out);
}

/* ---- GET /backup ---- */
static void on_backup_done(void *arg, struct bytes file)
{
    struct request *req = arg;
    struct text passphrase;
    if (file.length == 0) {
        request_fail(
            req, 503, "overloaded",
            "Cannot create the backup: the state exceeds 1 GiB, or the leader (node %u) lacks the resources to copy it",
            req->backend->node_id);
        return;
    }
    bool has_secrets = http_request_header(req->received, "x-perun-passphrase", &passphrase);
    log_event(EVENT_BACKUP_CREATED, "actor=%s secrets=%s bytes=%zu", log_quote(req->actor),
              has_secrets ? "true" : "false", file.length);
    request_respond_as(req, 200, "application/octet-stream", text_slice((const char *)file.data, file.length));
}

void api_backup(struct request *req)
{
    const struct backend *backend = req->backend;
    struct text passphrase;
    bool has_passphrase = http_request_header(req->received, "x-perun-passphrase", &passphrase);
    if (has_passphrase && passphrase.length < PASSPHRASE_BYTES_MIN)
        request_fail(req, 400, "invalid_parameter", "The passphrase must have at least %u characters",
                     PASSPHRASE_BYTES_MIN);
    else if (backend->backup(backend->self, has_passphrase ? arena_text(&req->arena, passphrase).data : NULL,
                             on_backup_done, req) != 0)
        on_backup_done(req, (struct bytes){0});
}
