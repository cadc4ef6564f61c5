/* Assigns decoders to sources, runs them, and saves and restores their state.
 *
 * Every hash shard decodes every message, so all of them have the same decoder state. */
#include "common/engine/formats.h"

#include "common/base/mem.h"
#include "common/base/topic.h"
#include "common/engine/shared_input.h"

#define BYTES_PER_STEP 4u /* Decoding counts as evaluation, so that a pipeline yields after expensive messages. */
#define BUDGET_SHARE 2u /* A decoder may use one part in this many of the state budget. */

/* Devices on different brokers can have the same name, so each connector has its own decoder state. */
static uint64_t id_of(const struct pipeline *p, const struct program_from *from)
{
    if (codec_format_is_native(&from->format)) return 0;
    if (from->format.type->ops->state == NULL) return from->format_id;
    return text_hash(from->format_id, p->program->connectors[from->connector].name);
}

/* Returns p->formats.count if no format has this id. */
static uint32_t find_format(const struct pipeline *p, uint64_t id)
{
    uint32_t i = 0;
    while (i < p->formats.count && p->formats.items[i].id != id) i++;
    return i;
}

void formats_open(struct pipeline *p)
{
    p->formats.decoded = p->formats.own_output = mem_zalloc(sizeof *p->formats.own_output);
    p->formats.items = mem_zalloc_array(p->routes.sources_count + 1, sizeof *p->formats.items);
    p->formats.count = FORMAT_NATIVE + 1;
    for (struct source *source = p->routes.sources; source < p->routes.sources + p->routes.sources_count; source++) {
        uint64_t id = id_of(p, source->from);
        const struct codec_ops *ops = source->from->format.type->ops;
        source->has_all_messages = ops->reply_problem != NULL && ops->reply_problem(source->from->topic) == NULL;
        source->declared_format = find_format(p, id);
        if (source->declared_format < p->formats.count) continue;
        OWNED(text_builder) why = {0};
        struct format *format = &p->formats.items[p->formats.count++];
        *format = (struct format){.from = source->from, .id = id};
        int rc = decoder_init(&format->decoder, &source->from->format, &why);
        /* The compiler has checked the schema, unless the program is only inspected and has no files. */
        INVARIANT(rc == 0 || source->from->format.schema.length == 0);
    }
}

void formats_close(struct pipeline *p)
{
    for (uint32_t i = 0; i < p->formats.count; i++) decoder_free(&p->formats.items[i].decoder);
    if (p->formats.own_output != NULL) codec_output_free(p->formats.own_output);
    free(p->formats.own_output);
    free(p->formats.items);
}

static const struct codec_state_ops *state_ops(const struct format *format)
{
    return format->from == NULL ? NULL : format->decoder.ops->state;
}

static void charge_budget(struct pipeline *p, struct format *format)
{
    uint64_t bytes = state_ops(format)->size_bytes(format->decoder.codec);
    p->budget.used_bytes += bytes - format->charged_bytes;
    format->charged_bytes = bytes;
}

/* ---- Decoding ---- */
static const struct source *replying_source(const struct pipeline *p, uint32_t format)
{
    for (const struct source *source = p->routes.sources; source < p->routes.sources + p->routes.sources_count;
         source++)
        if (source->is_matched && source->format == format && source->from->may_reply) return source;
    return NULL;
}

static bool has_all_messages(const struct pipeline *p, uint32_t format)
{
    for (uint32_t i = 0; i < p->matched.sources_count; i++)
        if (p->matched.sources[i]->format == format && p->matched.sources[i]->has_all_messages) return true;
    return false;
}

static void publish_reply(struct pipeline *p, const struct source *source)
{
    struct text stream = p->program->streams[source->stream].name;
    p->counters.outputs_published++;
    if (p->options.on_output == NULL) return;
    p->options.on_output(p->options.self,
                         &(struct pipeline_output){.kind = PIPELINE_OUTPUT_PUBLISH,
                                                   .connector = source->from->connector,
                                                   .stream = stream,
                                                   .topic = text_builder_view(&p->formats.decoded->reply_topic),
                                                   .payload = bytes_buffer_view(&p->formats.decoded->reply),
                                                   .event_type = stream,
                                                   .time_ms = (int64_t)p->counters.last_event_ms});
}

void formats_decode(struct pipeline *p, uint32_t index, struct text payload, bool may_publish, bool is_repeat)
{
    struct format *format = &p->formats.items[index];
    const struct source *replying = replying_source(p, index);
    bool is_shared = p->input.shared != NULL && state_ops(format) == NULL, is_new = true;
    struct codec_output *out =
        is_shared ? shared_input_decoding(p->input.shared, format->id, &is_new) : p->formats.own_output;
    if (is_new)
        decoder_run(&format->decoder,
                    (struct codec_input){.topic = text_builder_view(&p->matched.topic),
                                         .payload = bytes_of(payload.data, payload.length),
                                         .now_ms = (int64_t)p->counters.last_event_ms,
                                         .state_bytes_max = p->budget.limit_bytes / BUDGET_SHARE,
                                         .may_reply = replying != NULL,
                                         .has_all_messages = has_all_messages(p, index),
                                         .is_legacy = p->is_legacy,
                                         .is_repeat = is_repeat},
                    out);
    p->formats.decoded = out;
    work_record(&p->vm.work, (payload.length + out->payload.length + out->json.length) / BYTES_PER_STEP);
    if (state_ops(format) != NULL) charge_budget(p, format);
    if (may_publish && !p->options.omits_replies && out->reply_topic.length > 0) publish_reply(p, replying);
}

bool pipeline_resolve_payload(struct pipeline *p, uint32_t route, struct text topic, struct bytes payload,
                              struct bytes_buffer *out)
{
    OWNED(text_builder) escaped = {0};
    topic_append_escaped(&escaped, topic);
    topic = text_builder_view(&escaped);
    for (const struct source *source = p->routes.sources; source < p->routes.sources + p->routes.sources_count;
         source++) {
        struct format *format = &p->formats.items[source->declared_format];
        if (state_ops(format) != NULL && source->route == route &&
            p->program->connectors[source->from->connector].topics->matches(source->from->topic, topic))
            return decoder_resolve(&format->decoder, (struct codec_input){.topic = topic, .payload = payload}, out);
    }
    return true;
}

bool pipeline_describe_stale_aliases(const struct pipeline *p, struct text_builder *cause, bool *may_reply)
{
    for (uint32_t i = 0; i < p->formats.count; i++) {
        const struct format *format = &p->formats.items[i];
        if (state_ops(format) == NULL || !state_ops(format)->describe_stale(format->decoder.codec, cause)) continue;
        *may_reply = false;
        for (uint32_t k = 0; k < p->routes.sources_count; k++)
            *may_reply |= p->routes.sources[k].declared_format == i && p->routes.sources[k].from->may_reply;
        return true;
    }
    return false;
}

/* ---- State ---- */
struct saved_format { /* Precedes the state of one decoder in a snapshot. */
    uint64_t id, format_id, bytes;
};

bool formats_are_stateful(const struct pipeline *p)
{
    for (uint32_t i = 0; i < p->formats.count; i++)
        if (state_ops(&p->formats.items[i]) != NULL) return true;
    return false;
}

bool formats_have_state(const struct pipeline *p)
{
    for (uint32_t i = 0; i < p->formats.count; i++)
        if (p->formats.items[i].charged_bytes > 0) return true;
    return false;
}

void formats_write_state(const struct pipeline *p, struct bytes_buffer *out)
{
    for (const struct format *format = p->formats.items; format < p->formats.items + p->formats.count; format++) {
        if (state_ops(format) == NULL) continue;
        struct saved_format head = {.id = format->id, .format_id = format->from->format_id};
        size_t at = out->length;
        bytes_buffer_append(out, &head, sizeof head);
        state_ops(format)->save(format->decoder.codec, out);
        head.bytes = out->length - at - sizeof head;
        memcpy(out->data + at, &head, sizeof head);
    }
}

/* A decoder without saved state takes that of a removed connector, if there is exactly one, as after a rename. */
static bool load_format(struct pipeline *p, struct format *format, struct bytes saved)
{
    struct bytes content, orphan = {0};
    uint32_t orphans_count = 0;
    while (saved.length > 0) {
        struct saved_format head;
        if (!bytes_take(&saved, &head, sizeof head) || !bytes_cut(&saved, head.bytes, &content)) return false;
        if (head.id == format->id) return state_ops(format)->load(format->decoder.codec, content);
        if (head.format_id != format->from->format_id || find_format(p, head.id) < p->formats.count) continue;
        orphan = content;
        orphans_count++;
    }
    return state_ops(format)->load(format->decoder.codec, orphans_count == 1 ? orphan : (struct bytes){0});
}

bool formats_read_state(struct pipeline *p, struct bytes saved)
{
    bool is_valid = true;
    for (struct format *format = p->formats.items; format < p->formats.items + p->formats.count; format++) {
        if (state_ops(format) == NULL) continue;
        is_valid &= load_format(p, format, saved);
        charge_budget(p, format);
    }
    return is_valid;
}
