/* Checks the parameters of .from that describe the payload format, and loads the schema file. */
#include "common/base/base64.h"
#include "common/codec/decoder.h"
#include "common/codec/schema_registry.h"
#include "common/vpl/check/check.h"

#define SCHEMA_FIX "create the file with `protoc --include_imports --descriptor_set_out=FILE`"

bool check_is_format_param(struct text name)
{
    static const char *const names[] = {CHECK_FORMAT_PARAMS};
    for (size_t i = 0; i < ARRAY_COUNT(names); i++)
        if (text_is(name, names[i])) return true;
    return false;
}

static bool check_format_name(struct checker *c, const struct arg *arg, struct codec_format *format)
{
    struct text name = {0};
    if (!check_param_text(c, arg, &name)) return false;
    const struct codec_type *type = codec_type_find(name);
    if (type == NULL) {
        const char *hint = "expected one of";
        for (uint32_t i = 0; i < codec_types_count; i++)
            hint = front_format(c->front, "%s%s \"%s\"", hint, i > 0 ? "," : "", codec_types[i].name);
        if (text_is(name, "gzip")) hint = "write `compression: \"gzip\"`, which works with every format";
        if (text_is(name, "avro")) hint = SCHEMA_REGISTRY_NO_AVRO;
        report(c->front, E034, arg->value->at, hint, "invalid value for parameter `format`");
        return false;
    }
    if (type->ops == NULL) {
        report(c->front, E034, arg->value->at, "build perun with the format's PERUN_WITH_* option turned on",
               "this build of perun does not support the format `%s`", type->name);
        return false;
    }
    format->type = type;
    return true;
}

static void check_compression(struct checker *c, const struct arg *arg, struct codec_format *format)
{
    struct text name = {0};
    if (arg == NULL || !check_param_text(c, arg, &name)) return;
    format->is_gzip = text_is(name, "gzip");
    if (!format->is_gzip && !text_is(name, "none"))
        report(c->front, E034, arg->value->at, "expected \"gzip\" or \"none\"",
               "invalid value for parameter `compression`");
}

/* A bundle holds text, so it carries the schema in base64. Returns NULL or the problem. */
static const char *read_schema(const struct front *front, struct text path, struct position at,
                               struct bytes_buffer *out)
{
    const struct vpl_files *files = front->options->files;
    const char *bundled = file_bundle_find(&front->options->bundle, path), *why = NULL;
    uint32_t number;
    if (bundled != NULL)
        return base64_read(text_of(bundled), out) == 0 ? NULL : "its content in `files` must be base64";
    if (files == NULL) return "the deployment does not contain this file";
    const struct vpl_file *file = files->open(files->self, front_file(front, at), path, &number, &why);
    if (file == NULL) return why;
    if (file->source.length > LIMIT_BUNDLE_BYTES_MAX / 4 * 3) return "the file is too large to be deployed";
    bytes_buffer_append(out, file->source.data, file->source.length);
    if (files->mark_binary != NULL) files->mark_binary(files->self, path, number);
    return NULL;
}

static void check_schema(struct checker *c, struct stream_decl *stream)
{
    const struct arg *schema = check_find_arg(&stream->args, "schema"),
                     *message = check_find_arg(&stream->args, "message");
    struct codec_format *format = &stream->from.format;
    struct text path = {0};
    if (schema == NULL || message == NULL) {
        report(c->front, E022, stream->source_at, "for example, `schema: \"plant.desc\", message: \"plant.Reading\"`",
               "the format `%s` requires `schema` and `message`", format->type->name);
        return;
    }
    if (!check_param_text(c, schema, &path) || !check_param_text(c, message, &format->message)) return;
    if (c->front->options->bundle.is_omitted) return;
    OWNED(bytes_buffer) content = {0};
    OWNED(text_builder) why = {0};
    OWNED(decoder) decoder = {0};
    const char *hint = "the path is relative to the program's file, and `perun apply` deploys both";
    const char *problem = read_schema(c->front, path, schema->value->at, &content);
    struct text copy = arena_text(&c->front->arena, text_slice((const char *)content.data, content.length));
    format->schema = bytes_of(copy.data, copy.length);
    if (problem == NULL && decoder_init(&decoder, format, &why) != 0) {
        problem = text_builder_cstr(&why);
        hint = SCHEMA_FIX;
    }
    if (problem != NULL)
        report(c->front, E095, schema->value->at, hint, "schema file `%.*s`: %s", TEXT_ARGS(path), problem);
}

static void check_rebirth(struct checker *c, const struct arg *arg, struct program_from *from)
{
    if (arg == NULL || !check_param_bool(c, arg, &from->may_reply) || !from->may_reply) return;
    const char *hint = from->topic.length == 0 ? NULL : from->format.type->ops->reply_problem(from->topic);
    if (hint != NULL) report(c->front, E033, arg->name.at, hint, "`rebirth` requires all messages of an edge node");
}

static void refuse_param(struct checker *c, const struct stream_decl *stream, const char *name)
{
    const struct arg *arg = check_find_arg(&stream->args, name);
    if (arg != NULL)
        report(c->front, E022, arg->name.at, "remove the parameter or change `format`",
               "parameter `%s` does not apply to the format `%s`", name, stream->from.format.type->name);
}

/* A stateful codec must see every message. */
static void check_distribution(struct checker *c, const struct stream_decl *stream)
{
    const struct vpl_options *options = c->front->options;
    const char *name = stream->from.format.type->name;
    if (stream->from.share.length > 0)
        report(c->front, E101, stream->source_at, "remove `share`, and use replicas with a `partition_key` instead",
               "the format `%s` is stateful, but a shared subscription delivers only some messages", name);
    else if (options->replicas > 1 && options->partition_key == NULL)
        report(c->front, E101, stream->source_at, "set `partition_key` on the pipeline",
               "the format `%s` is stateful, but events are distributed round-robin across %u replicas", name,
               options->replicas);
}

void check_source_format(struct checker *c, struct stream_decl *stream)
{
    struct codec_format *format = &stream->from.format;
    const struct arg *name = check_find_arg(&stream->args, "format");
    format->type = &codec_types[CODEC_JSON];
    check_compression(c, check_find_arg(&stream->args, "compression"), format);
    if (name != NULL && !check_format_name(c, name, format)) return;
    if (format->type->traits & CODEC_HAS_SCHEMA) {
        check_schema(c, stream);
    } else {
        refuse_param(c, stream, "schema");
        refuse_param(c, stream, "message");
    }
    if (format->type->ops->reply_problem != NULL)
        check_rebirth(c, check_find_arg(&stream->args, "rebirth"), &stream->from);
    else
        refuse_param(c, stream, "rebirth");
    if (format->type->ops->state != NULL) check_distribution(c, stream);
    stream->from.format_id = codec_format_hash(format);
}
