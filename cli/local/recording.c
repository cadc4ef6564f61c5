/* Recovers topics and payloads from the output of mosquitto_sub. */
#include "cli/local/recording.h"

#include "common/json/scan.h"

static struct text skip(struct text text, size_t bytes)
{
    return text_slice(text.data + bytes, text.length - bytes);
}

static const char *find(struct text text, const char *part)
{
    return memmem(text.data, text.length, part, strlen(part));
}

static bool starts_with_any(struct text text, const char *characters)
{
    return text.length > 0 && text.data[0] != '\0' && strchr(characters, text.data[0]) != NULL;
}

/* ---- mosquitto_sub -v ---- */
static bool is_subscribed(struct recording_readers readers, struct text topic)
{
    for (size_t p = 0; p < readers.count; p++) {
        const struct program *program = readers.programs[p];
        for (uint32_t i = 0; i < program->streams_count; i++) {
            const struct program_input *input = program->streams[i].inputs;
            if (input->kind == PROGRAM_INPUT_FROM &&
                program->connectors[input->from.connector].topics->matches(input->from.topic, topic))
                return true;
        }
    }
    return false;
}

/* Topics and payloads can both contain spaces. Returns the best candidate for the topic, or an empty string. A
 * subscribed topic ranks highest, then a topic that is followed by JSON or an empty payload, then the shortest. */
static struct text find_topic(struct text line, struct recording_readers readers)
{
    struct text best = TEXT("");
    int best_rank = -1;
    for (size_t i = 1; i < line.length && !starts_with_any(skip(line, i), "{\"\n+#"); i++) {
        if (line.data[i] != ' ') continue;
        struct text topic = text_slice(line.data, i), payload = skip(line, i + 1);
        bool is_clear = text_starts_with(payload, "{\"") || text_is(text_trim(payload), "(null)") ||
                        (starts_with_any(payload, "{[") && scan_document(payload, &(struct scan_value){0}) == SCAN_OK);
        int rank = 2 * is_subscribed(readers, topic) + is_clear;
        if (rank > best_rank) best = topic, best_rank = rank;
        if (is_clear) break;
    }
    return best;
}

/* A line continues the previous payload if it cannot start with a topic and a space. */
static bool is_continuation(struct text line)
{
    return !text_starts_with(line, "#") && (starts_with_any(line, " \t{}[]\"<") || find(line, " ") == NULL);
}

struct text recording_next_verbose(struct text lines)
{
    struct text line, rest, after;
    (void)text_cut(lines, '\n', &line, &rest);
    for (; rest.length > 0; rest = after) {
        (void)text_cut(rest, '\n', &line, &after);
        if (!is_continuation(line)) break;
    }
    return text_slice(lines.data, lines.length - rest.length);
}

const char *recording_parse_verbose(struct text text, struct recording_readers readers, struct recording_message *out)
{
    text.length -= text_ends_with(text, "\r\n") ? 2 : text_ends_with(text, "\n");
    struct text topic = find_topic(text, readers);
    if (topic.length == 0) return "expected a topic, a space and a payload, as printed by mosquitto_sub -v";
    struct text payload = skip(text, topic.length + 1);
    *out = (struct recording_message){.topic = topic,
                                      .payload = text_is(text_trim(payload), "(null)") ? TEXT("") : payload};
    return NULL;
}

/* ---- mosquitto_sub -F %j and -F %J ---- */
static struct text unescape(struct text escaped, struct arena *arena)
{
    char *decoded = arena_alloc(arena, escaped.length + 1);
    return text_slice(decoded, scan_unescape(escaped, decoded));
}

/* mosquitto_sub copies bytes that are not UTF-8 into strings. */
static bool is_string(struct text value, struct arena *arena)
{
    char *ascii = arena_strndup(arena, value.data, value.length);
    for (size_t i = 0; i < value.length; i++)
        if ((unsigned char)ascii[i] >= 0x80) ascii[i] = '?';
    return text_starts_with(value, "\"") && text_ends_with(value, "\"") &&
           scan_document(text_slice(ascii, value.length), &(struct scan_value){0}) == SCAN_OK;
}

/* Sets the envelope, and returns the payload as it was written. Some builds write payloads that are not valid JSON, but
 * the payload is always the last field. The envelope stays empty if the line is invalid. */
static struct text split_json(struct text line, struct arena *arena, struct text *envelope)
{
    static const char marker[] = ",\"payload\":";
    struct scan_value row;
    if (scan_document(line, &row) == SCAN_OK && row.kind == SCAN_OBJECT) {
        struct scan_value value = scan_member(row.text, TEXT("payload"));
        if (value.kind != SCAN_MISSING) *envelope = row.text;
        if (value.kind == SCAN_STRING || value.kind == SCAN_ESCAPED)
            return text_slice(value.text.data - 1, value.text.length + 2);
        if (value.kind == SCAN_TRUE || value.kind == SCAN_FALSE)
            return text_of(value.kind == SCAN_TRUE ? "true" : "false");
        return value.kind == SCAN_NULL ? TEXT("null") : value.text;
    }
    const char *at = find(line, marker);
    if (at == NULL || !text_ends_with(line, "}")) return TEXT("");
    size_t length = (size_t)(at - line.data);
    char *head = arena_strndup(arena, line.data, length + 1);
    head[length] = '}';
    if (scan_document(text_slice(head, length + 1), &row) == SCAN_OK) *envelope = row.text;
    return skip(text_slice(line.data, line.length - 1), length + strlen(marker));
}

static struct text find_user_properties(struct text envelope)
{
    struct scan_value name, value, properties = scan_member(envelope, TEXT("properties"));
    if (properties.kind == SCAN_OBJECT) properties = scan_member(properties.text, TEXT("user-properties"));
    if (properties.kind != SCAN_OBJECT) return TEXT("");
    for (struct scan_cursor cursor = scan_cursor_of(properties.text); scan_next_member(&cursor, &name, &value);)
        if (value.kind != SCAN_STRING && value.kind != SCAN_ESCAPED) return TEXT("");
    return properties.text;
}

const char *recording_parse_json(struct text line, struct recording_readers readers, struct arena *arena,
                                 struct recording_message *out)
{
    static const char usage[] = "expected an object with a topic and a payload, as printed by mosquitto_sub -F %j";
    struct text envelope = TEXT(""), payload = split_json(text_trim(line), arena, &envelope);
    if (envelope.length == 0) return usage;
    struct scan_value topic = scan_member(envelope, TEXT("topic")), length = scan_member(envelope, TEXT("payloadlen"));
    uint64_t bytes;
    if ((topic.kind != SCAN_STRING && topic.kind != SCAN_ESCAPED) || topic.text.length == 0 ||
        length.kind != SCAN_NUMBER || text_parse_u64(length.text, UINT32_MAX, &bytes) != 0)
        return usage;
    /* With %J, the quotes are part of the payload, and so of its length. */
    if (payload.length != bytes && is_string(payload, arena)) {
        payload = unescape(text_slice(payload.data + 1, payload.length - 2), arena);
        if (payload.length < bytes && !text_ends_with(payload, "}") &&
            (readers.count == 0 || is_subscribed(readers, unescape(topic.text, arena))))
            return "the payload is shorter than payloadlen; record binary payloads with -F '>%t hex:%x'";
    }
    *out = (struct recording_message){
        .topic = unescape(topic.text, arena),
        .payload = bytes == 0 ? TEXT("") : payload,
        .metadata = {.headers = find_user_properties(envelope),
                     .is_retained = text_is(scan_member(envelope, TEXT("retain")).text, "1")},
        .envelope = envelope};
    return NULL;
}

/* ---- Detection ---- */
static bool is_event_line(struct text line, struct recording_readers readers)
{
    struct text word = text_slice(line.data, 0);
    while (word.length < line.length && !starts_with_any(skip(line, word.length), " \t{(")) word.length++;
    for (size_t p = 0; p < readers.count; p++)
        for (uint32_t i = 0; i < readers.programs[p]->types_count; i++)
            if (text_equal(readers.programs[p]->types[i].name, word)) return true;
    return starts_with_any(line, "{[@>") || text_is(word, "BATCH");
}

enum recording_format recording_detect(struct text lines, struct recording_readers readers)
{
    enum recording_format format = RECORDING_NONE;
    while (lines.length > 0) {
        struct text line;
        (void)text_cut(lines, '\n', &line, &lines);
        if (line.length == 0 || starts_with_any(line, "# \t") || text_starts_with(line, "//")) continue;
        if (text_starts_with(line, "{\"tst\":") && find(line, "\"payloadlen\":") != NULL) return RECORDING_JSON;
        if (is_event_line(line, readers)) return RECORDING_NONE;
        struct text topic = find_topic(line, readers);
        if (topic.length > 0 && find(topic, "/") != NULL) return RECORDING_VERBOSE;
        /* A topic with one level looks like an event type, so later lines can still decide otherwise. */
        if (topic.length > 0 && is_subscribed(readers, topic)) format = RECORDING_VERBOSE;
    }
    return format;
}
