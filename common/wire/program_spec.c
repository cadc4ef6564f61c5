/* Wraps a program in a pipeline spec, and merges pipeline specs into a group spec. */
#include "common/wire/program_spec.h"

#include "common/model/file_bundle.h"

void program_spec_put_files(struct json_writer *w, const struct json *files)
{
    uint32_t count = 0;
    for (const struct json *file = json_first(files); file != NULL; file = json_next(file)) {
        if (text_starts_with(text_of(json_key(file)), PROGRAM_ZONE_FILE_PREFIX)) continue;
        if (count++ == 0) json_field_object(w, "files");
        json_field_value(w, json_key(file), file);
    }
    if (count > 0) json_end_object(w);
}

const struct json *spec_find_pipeline(const struct json *spec, struct text name)
{
    for (const struct json *pipeline = json_first(json_get(spec, "pipelines")); pipeline != NULL;
         pipeline = json_next(pipeline))
        if (text_is(name, json_text_or(pipeline, "name", ""))) return pipeline;
    return NULL;
}

void program_spec_write_pipeline(struct text_builder *out, const char *name, struct text source,
                                 const struct json *files, const struct json *settings)
{
    struct json_writer w = json_writer_of(out);
    json_begin_object(&w);
    json_field_cstr(&w, "name", name);
    json_field_text(&w, "source", source);
    program_spec_put_files(&w, files);
    for (const struct json *field = json_first(settings); field != NULL; field = json_next(field)) {
        struct text key = text_of(json_key(field));
        if (!text_is(key, "name") && !text_is(key, "source") && !text_is(key, "files") && !text_is(key, "rule"))
            json_field_value(&w, key.data, field);
    }
    json_end_object(&w);
}

static bool is_removed(const struct program_spec *spec, const char *pipeline)
{
    const char *change = map_get_cstr(spec->changes, pipeline);
    return change != NULL && *change == '\0';
}

static void put_pipelines(struct json_writer *w, const struct program_spec *spec)
{
    json_field_array(w, "pipelines");
    for (const struct json *p = json_first(json_get(spec->stored, "pipelines")); p != NULL; p = json_next(p)) {
        const char *change = map_get_cstr(spec->changes, json_text_or(p, "name", ""));
        if (change == NULL)
            json_put_value(w, p);
        else if (*change != '\0')
            json_put_raw(w, text_of(change));
    }
    MAP_EACH (entry, spec->changes) {
        struct text change = text_of(entry->value);
        if (change.length > 0 && spec_find_pipeline(spec->stored, text_slice(entry->key, entry->key_length)) == NULL)
            json_put_raw(w, change);
    }
    json_end_array(w);
}

static void put_routes(struct json_writer *w, const struct program_spec *spec, const struct json *routes)
{
    json_field_array(w, "routes");
    for (const struct json *route = json_first(routes); route != NULL; route = json_next(route))
        if (!is_removed(spec, json_text_or(route, "from_pipeline", "")) &&
            !is_removed(spec, json_text_or(route, "to_pipeline", "")))
            json_put_value(w, route);
    json_end_array(w);
}

void program_spec_write(struct text_builder *out, const struct program_spec *spec)
{
    struct json_writer w = json_writer_of(out);
    json_begin_object(&w);
    json_field_cstr(&w, "name", spec->name);
    put_pipelines(&w, spec);
    for (const struct json *field = json_first(spec->settings); field != NULL; field = json_next(field)) {
        struct text key = text_of(json_key(field));
        if (text_is(key, "routes") && json_is(field, JSON_ARRAY))
            put_routes(&w, spec, field);
        else if (!text_is(key, "name") && !text_is(key, "pipelines"))
            json_field_value(&w, key.data, field);
    }
    json_end_object(&w);
}
