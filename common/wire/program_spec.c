/* Wraps a program in a group spec. */
#include "common/wire/program_spec.h"

#include "common/base/file_bundle.h"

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

static void put_settings(struct json_writer *w, const struct json *object)
{
    for (const struct json *field = json_first(object); field != NULL; field = json_next(field)) {
        struct text key = text_of(json_key(field));
        if (!text_is(key, "name") && !text_is(key, "pipelines") && !text_is(key, "source") && !text_is(key, "files"))
            json_field_value(w, key.data, field);
    }
}

int program_spec_write(struct text_builder *out, const struct program_spec *spec)
{
    const struct json *pipelines = json_get(spec->stored, "pipelines"), *pipeline = json_first(pipelines);
    struct json_writer w = json_writer_of(out);
    if (json_count(pipelines) > 1) return ERR_CONFLICT;
    json_begin_object(&w);
    json_field_cstr(&w, "name", spec->name);
    put_settings(&w, spec->stored);
    json_field_array(&w, "pipelines");
    json_begin_object(&w);
    json_field_cstr(&w, "name", json_text_or(pipeline, "name", spec->name));
    json_field_text(&w, "source", spec->source);
    program_spec_put_files(&w, spec->replaces_files ? spec->files : json_get(pipeline, "files"));
    put_settings(&w, pipeline);
    json_end_object(&w);
    json_end_array(&w);
    json_end_object(&w);
    return 0;
}
