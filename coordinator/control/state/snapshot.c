/* Writes snapshots. Each line is a JSON object whose "t" field gives its type. The state hash is computed over the same
 * lines. */
#include "coordinator/control/state/snapshot.h"

#include <inttypes.h>
#include <stdio.h>

#include "coordinator/control/state/formats.h"
#include "coordinator/control/state/idempotency.h"
#include "coordinator/control/state/snapshot_fields.h"

struct writer {
    struct bytes_buffer *out;
    struct text_builder line;
    struct json_writer w;
    uint64_t hash;
    uint64_t lines;
    struct file_pool files; /* The contents in the "files" line. */
};

static void begin(struct writer *writer, const char *type)
{
    text_builder_clear(&writer->line);
    writer->w = json_writer_of(&writer->line);
    json_begin_object(&writer->w);
    json_field_cstr(&writer->w, "t", type);
}

static void end(struct writer *writer)
{
    json_end_object(&writer->w);
    text_append_char(&writer->line, '\n');
    writer->hash = bytes_hash(writer->hash, writer->line.data, writer->line.length);
    writer->lines++;
    if (writer->out != NULL) bytes_buffer_append(writer->out, writer->line.data, writer->line.length);
}

static void write_plain(struct writer *writer, const char *type, const struct fields *fields, const void *base)
{
    begin(writer, type);
    fields_write(&writer->w, fields, base);
    end(writer);
}

/* Writes the "spec", "reads" and "connectors" fields. */
static void write_spec(struct json_writer *w, const struct spec *spec, const struct text_list *connectors)
{
    struct text_builder text = {0};
    spec_write(&text, spec);
    json_field_raw(w, "spec", text_builder_view(&text));
    text_builder_clear(&text);
    spec_write_reads(&text, spec);
    if (text.length > 0) json_field_raw(w, "reads", text_builder_view(&text));
    text_builder_free(&text);
    json_put_key(w, "connectors");
    json_begin_array(w);
    for (uint32_t i = 0; i < spec->pipelines.count; i++) {
        json_begin_array(w);
        for (uint32_t k = 0; k < connectors[i].count; k++) json_put_cstr(w, connectors[i].items[k]);
        json_end_array(w);
    }
    json_end_array(w);
}

static void write_group(struct writer *writer, const struct group *group)
{
    begin(writer, "group");
    fields_write(&writer->w, group_fields(), group);
    json_field_u64(&writer->w, "instances", group->instances.count);
    if (group->carriers.count > 0) json_field_u64(&writer->w, "carriers", group->carriers.count);
    write_spec(&writer->w, group->spec, group->connectors);
    end(writer);
}

static uint32_t index_in_group(const struct instance *instance)
{
    const struct group *group = instance->group;
    /* The pipeline index is a lower bound for the instance's position. */
    uint32_t at = instance->pipeline < group->instances.count ? instance->pipeline : 0;
    struct instance *const *items = instance_is_carrier(instance) ? group->carriers.items : group->instances.items;
    while (items[at] != instance) at++;
    return at;
}

static void pool_files(struct writer *writer, const struct program_copy *program)
{
    for (uint32_t i = 0; program != NULL && i < program->pipeline.files.count; i++)
        (void)file_pool_add(&writer->files, "", program->pipeline.files.items[i].value);
}

/* During an update, every changed instance has a copy of its program. Writes the files of these copies once. */
static void write_files(struct writer *writer, const struct control *c)
{
    MAP_EACH (entry, &c->instances) {
        const struct instance *instance = entry->value;
        pool_files(writer, instance->program);
        pool_files(writer, instance->current.program);
        pool_files(writer, instance->sharing.program);
    }
    if (writer->files.by_content.count == 0) return;
    begin(writer, "files");
    file_pool_write(&writer->w, &writer->files);
    end(writer);
}

static void write_program(struct writer *writer, const char *key, const struct program_copy *program)
{
    if (program == NULL) return;
    json_put_key(&writer->w, key);
    json_begin_object(&writer->w);
    struct program_copy rest = *program;
    if (writer->files.by_content.count > 0) {
        spec_write_pooled_files(&writer->w, "shared_files", &program->pipeline.files, &writer->files);
        rest.pipeline.files = (struct label_list){0};
    }
    fields_write(&writer->w, program_copy_fields(), &rest);
    json_end_object(&writer->w);
}

static void write_instance(struct writer *writer, const struct instance *instance)
{
    begin(writer, "instance");
    fields_write(&writer->w, instance_fields(), instance);
    write_program(writer, "program", instance->program);
    write_program(writer, "source_program", instance->current.program);
    write_program(writer, "carrier_program", instance->sharing.program);
    json_field_cstr(&writer->w, "group", instance->group->id);
    json_field_u64(&writer->w, "at", index_in_group(instance));
    if (instance->current.worker != NULL) json_field_cstr(&writer->w, "worker", instance->current.worker->id);
    if (instance->target.worker != NULL) json_field_cstr(&writer->w, "target", instance->target.worker->id);
    if (instance->standby.worker != NULL) json_field_cstr(&writer->w, "standby", instance->standby.worker->id);
    if (instance->migration != NULL) json_field_cstr(&writer->w, "migration", instance->migration->id);
    end(writer);
}

/* Writes the ids of a list of instances. `node_offset` is the offset of the list node in struct instance. */
static void write_ids(struct writer *writer, const char *key, const struct list *instances, size_t node_offset)
{
    json_field_array(&writer->w, key);
    LIST_EACH (node, instances)
        json_put_cstr(&writer->w,
                      ((const struct instance *)(const void *)((const char *)node - node_offset))->pipeline_id);
    json_end_array(&writer->w);
}

/* The order of a worker's lists must be preserved because apply iterates over them. */
static void write_lists(struct writer *writer, const struct worker *worker)
{
    if (worker_load(worker) == 0) return;
    begin(writer, "lists");
    json_field_cstr(&writer->w, "worker", worker->id);
    write_ids(writer, "assigned", &worker->assigned, offsetof(struct instance, current.node));
    write_ids(writer, "incoming", &worker->incoming, offsetof(struct instance, target.node));
    if (worker->standbys_count > 0)
        write_ids(writer, "standbys", &worker->standbys, offsetof(struct instance, standby.node));
    end(writer);
}

/* Preserves the order of control.attention, so that a restored leader produces identical plans. */
static void write_attention(struct writer *writer, const struct control *c)
{
    begin(writer, "attention");
    write_ids(writer, "instances", &c->attention, offsetof(struct instance, attention));
    end(writer);
}

static void write_map(struct writer *writer, const char *type, const struct fields *fields, const struct map *map)
{
    MAP_EACH (entry, map) write_plain(writer, type, fields, entry->value);
}

static void write_all(struct writer *writer, const struct control *c)
{
    begin(writer, "control");
    fields_write(&writer->w, control_fields(), c);
    end(writer);
    write_plain(writer, "scaling", scaling_policy_fields(), &c->scaling);
    if (memcmp(&c->retention, &retention_initial, sizeof c->retention) != 0)
        write_plain(writer, "retention", retention_fields(), &c->retention);
    for (uint32_t i = 0; i < c->members_count; i++) write_plain(writer, "member", member_fields(), &c->members[i]);
    write_map(writer, "worker", worker_fields(), &c->workers);
    write_map(writer, "removed", removed_worker_fields(), &c->removed_workers);
    write_map(writer, "connector", connector_fields(), &c->connectors);
    write_map(writer, "migration", migration_fields(), &c->migrations);
    MAP_EACH (entry, &c->groups) write_group(writer, entry->value);
    if (control_format(c) >= 11) write_files(writer, c);
    MAP_EACH (entry, &c->instances) write_instance(writer, entry->value);
    file_pool_free(&writer->files);
    MAP_EACH (entry, &c->workers) write_lists(writer, entry->value);
    write_attention(writer, c);
    LIST_EACH (node, &c->requests_by_age)
        write_plain(writer, "request", request_fields(), container_of(node, struct idempotency_record, by_age));
    for (uint32_t i = 0; i < c->history_count; i++)
        write_plain(writer, "event", history_event_fields(), control_history(c, i));
}

void control_snapshot(const struct control *c, struct bytes_buffer *out)
{
    struct writer writer = {.out = out, .hash = BYTES_HASH_SEED};
    write_all(&writer, c);
    char last[96];
    int length = snprintf(last, sizeof last, "{\"t\":\"end\",\"lines\":%" PRIu64 ",\"hash\":\"%016" PRIx64 "\"}\n",
                          writer.lines, writer.hash);
    bytes_buffer_append(out, last, (size_t)length);
    text_builder_free(&writer.line);
}

uint64_t control_hash(const struct control *c)
{
    struct writer writer = {.hash = BYTES_HASH_SEED};
    write_all(&writer, c);
    text_builder_free(&writer.line);
    return writer.hash;
}
