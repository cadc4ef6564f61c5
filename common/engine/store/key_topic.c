/* Builds and reads partial topics and headers. */
#include "common/engine/store/key_topic.h"

#include "common/base/mem.h"
#include "common/model/partition.h"
#include "common/json/value.h"

#define HEADER_PREFIX "header("

struct key_topic {
    struct text_builder text, headers;
    struct metadata metadata; /* Points into `headers`. */
    bool has_levels;
    char separator;
    int32_t lowest, highest; /* The range of levels to write. It includes level 0. */
    uint32_t count;
    struct {
        struct text header; /* The name of a header. `data` is NULL for a topic level. */
        int32_t level;
        struct program_key_position position;
    } components[];
};

bool key_read_at(struct key key, struct program_key_position position, struct value *out)
{
    struct bytes rest = bytes_of(key.data, key.length), array_head;
    for (uint32_t i = 0; i < position.values_before; i++)
        if (!key_read_component(&rest, out)) return false;
    *out = value_null();
    if (position.is_last && rest.length == 0) return true;
    if (position.is_last && rest.data[0] == VALUE_STRING) {
        *out = value_string(text_slice((const char *)rest.data + 1, rest.length - 1));
        return true;
    }
    if (position.is_array && !bytes_cut(&rest, 1 + sizeof(uint32_t), &array_head)) return false;
    for (uint32_t i = 0; i <= position.index; i++)
        if (!key_read_component(&rest, out)) return false;
    return true;
}

char key_topic_separator(const struct program *program, struct text topic)
{
    if (!program->has_dotted_topics || topic.length == 0) return '/';
    return program->has_slashed_topics && memchr(topic.data, '/', topic.length) != NULL ? '/' : '.';
}

struct key_topic *key_topic_create(const struct program *program, const struct program_stream *stream, uint32_t at)
{
    enum operator_kind kind = stream->operators[at].kind;
    if (kind != OPERATOR_WINDOW && kind != OPERATOR_MATCH && kind != OPERATOR_JOIN && kind != OPERATOR_ALARM)
        return NULL;
    const struct program_key_names *names = program_key_names(stream, at);
    struct key_topic *topic = NULL;
    for (uint32_t i = 0; i < names->count; i++) {
        int32_t level = 0;
        struct text name = names->items[i];
        if (text_is(name, "message_key()")) name = TEXT(HEADER_PREFIX METADATA_KEY ")");
        bool is_header = text_starts_with(name, HEADER_PREFIX) && text_ends_with(name, ")");
        if (!is_header && !partition_parse_topic(name, &level)) continue;
        if (topic == NULL) topic = mem_zalloc(sizeof *topic + names->count * sizeof *topic->components);
        if (is_header)
            topic->components[topic->count].header =
                text_slice(name.data + strlen(HEADER_PREFIX), name.length - strlen(HEADER_PREFIX ")"));
        topic->separator = key_topic_separator(program, TEXT("/"));
        topic->has_levels |= !is_header;
        topic->components[topic->count].level = level;
        topic->components[topic->count++].position = program_key_component(stream, at, i);
        if (level < topic->lowest) topic->lowest = level;
        if (level > topic->highest) topic->highest = level;
    }
    return topic;
}

void key_topic_free(struct key_topic *topic)
{
    if (topic == NULL) return;
    text_builder_free(&topic->text);
    text_builder_free(&topic->headers);
    free(topic);
}

static struct text level_of_key(const struct key_topic *topic, struct key key, int32_t level, struct text unknown)
{
    struct value v;
    for (uint32_t i = 0; i < topic->count; i++)
        if (topic->components[i].header.data == NULL && topic->components[i].level == level &&
            key_read_at(key, topic->components[i].position, &v) && v.kind == VALUE_STRING &&
            text_is_utf8(value_text(v)))
            return value_text(v);
    return unknown;
}

const struct text_builder *key_topic_build(struct key_topic *topic, struct key key)
{
    struct text_builder *out = &topic->text;
    text_builder_clear(out);
    if (!topic->has_levels) return out;
    if (topic->highest == PARTITION_WHOLE_TOPIC) {
        text_append(out, level_of_key(topic, key, PARTITION_WHOLE_TOPIC, TEXT("")));
        return out;
    }
    for (int32_t level = 0; level <= topic->highest; level++) {
        text_append(out, level_of_key(topic, key, level, TEXT("+")));
        text_append_char(out, topic->separator);
    }
    text_append_char(out, '#');
    for (int32_t level = topic->lowest; level < 0; level++) {
        text_append_char(out, topic->separator);
        text_append(out, level_of_key(topic, key, level, TEXT("+")));
    }
    return out;
}

const struct metadata *key_topic_metadata(struct key_topic *topic, struct key key)
{
    struct value v;
    text_builder_clear(&topic->headers);
    for (uint32_t i = 0; i < topic->count; i++)
        if (topic->components[i].header.data != NULL && key_read_at(key, topic->components[i].position, &v) &&
            v.kind == VALUE_STRING)
            json_object_add_text(&topic->headers, topic->components[i].header, value_text(v));
    topic->metadata.headers = text_builder_view(&topic->headers);
    return topic->headers.length == 0 ? NULL : &topic->metadata;
}

struct value key_topic_level(const struct program *program, struct text topic, int64_t n)
{
    bool is_from_end = n < 0;
    char separator = key_topic_separator(program, topic);
    for (bool has_more = topic.length > 0; has_more; n += is_from_end ? 1 : -1) {
        struct text level;
        if (is_from_end) {
            const char *slash = memrchr(topic.data, separator, topic.length),
                       *start = slash == NULL ? topic.data : slash + 1;
            has_more = slash != NULL;
            level = text_slice(start, topic.length - (size_t)(start - topic.data));
            topic.length -= level.length + has_more;
        } else {
            has_more = text_cut(topic, separator, &level, &topic);
        }
        char symbol = level.length == 1 ? level.data[0] : '\0';
        if (symbol == '#') break;
        if (n == (is_from_end ? -1 : 0)) return symbol == '+' ? value_null() : value_string(level);
    }
    return value_null();
}

struct value key_topic_whole(struct text topic)
{
    return topic.length == 0 || memchr(topic.data, '#', topic.length) != NULL ? value_null() : value_string(topic);
}
