/* Reads and changes session lists. Only checking and masking parse the descriptions. */
#include "common/catalog/session_list.h"

#include <inttypes.h>

#include "common/base/limits.h"
#include "common/base/mem.h"
#include "common/catalog/connector_params.h"

#define RETIRED_MARK '-'
#define LOAD_MARK '!'

/* ---- Reading ---- */

bool session_list_next(struct text *list, struct session_record *out)
{
    struct text line;
    if (list->length == 0) return false;
    if (!text_cut(*list, '\n', &line, list)) *list = TEXT("");
    bool is_retired = text_consume(&line, RETIRED_MARK);
    size_t at = 0;
    while (at < line.length && line.data[at] != '{') at++;
    *out = (struct session_record){is_retired, text_slice(line.data, at), text_slice(line.data + at, line.length - at)};
    return true;
}

struct session_record session_list_first(const char *list)
{
    struct text rest = text_of(list);
    struct session_record first = {.layout = TEXT(""), .description = TEXT("")};
    (void)session_list_next(&rest, &first);
    return first;
}

bool session_list_contains(const char *list, const char *line)
{
    struct session_record wanted = session_list_first(line), record;
    for (struct text rest = text_of(list); session_list_next(&rest, &record);)
        if (text_equal(record.description, wanted.description)) return true;
    return false;
}

bool session_list_has_retired(const char *list)
{
    struct session_record record;
    for (struct text rest = text_of(list); session_list_next(&rest, &record);)
        if (record.is_retired) return true;
    return false;
}

/* ---- Load marks ---- */

uint64_t session_list_load_mark(const char *list)
{
    struct text layout, mark;
    return text_cut(session_list_first(list).layout, LOAD_MARK, &layout, &mark) ? strtoull(mark.data, NULL, 16) : 0;
}

const char *session_record_with_load_mark(const char *line, uint64_t mark, struct text_builder *scratch)
{
    if (mark == 0) return line;
    struct session_record record = session_list_first(line);
    text_append(scratch, record.layout);
    text_append_format(scratch, "%c%016" PRIx64, LOAD_MARK, mark);
    text_append(scratch, record.description);
    return scratch->length <= LIMIT_SESSION_RECORD_BYTES_MAX ? text_builder_cstr(scratch) : line;
}

/* ---- Changing ---- */

void session_list_append(struct text_builder *list, struct session_record record)
{
    if (record.is_retired) text_append_char(list, RETIRED_MARK);
    text_append(list, record.layout);
    text_append(list, record.description);
    text_append_char(list, '\n');
}

static void replace(char **list, struct text_builder *next)
{
    free(*list);
    *list = text_builder_take(next);
}

bool session_list_add(char **list, const char *line, uint32_t count_max)
{
    if (session_list_contains(*list, line)) return true;
    struct text_builder next = {0};
    struct session_record record;
    uint32_t count = 1, evicted = 0;
    for (struct text rest = text_of(*list); session_list_next(&rest, &record);) count++;
    for (struct text rest = text_of(*list), before = rest; session_list_next(&rest, &record); before = rest) {
        bool is_full =
            count - evicted > count_max || next.length + before.length + strlen(line) > LIMIT_SESSION_LIST_BYTES_MAX;
        if (is_full && next.length > 0)
            evicted++;
        else
            session_list_append(&next, record);
    }
    session_list_append(&next, session_list_first(line));
    replace(list, &next);
    return evicted == 0;
}

void session_list_set_running(char **list, const char *line, enum session_list_others others)
{
    struct text_builder next = {0};
    struct session_record running = session_list_first(line), record;
    running.is_retired = false;
    session_list_append(&next, running);
    for (struct text rest = text_of(*list); others != SESSION_LIST_REMOVE && session_list_next(&rest, &record);) {
        record.is_retired |= others == SESSION_LIST_RETIRE;
        if (record.description.length > 0 && !text_equal(record.description, running.description))
            session_list_append(&next, record);
    }
    replace(list, &next);
}

/* ---- Descriptions ---- */

void session_record_put_connector(struct json_writer *w, const struct connector_def *connector)
{
    json_begin_object(w);
    json_field_cstr(w, "name", connector->name);
    json_field_cstr(w, "type", connector->type);
    json_field_object(w, "params");
    for (uint32_t i = 0; i < connector->params_count; i++)
        json_field_cstr(w, connector->params[i].name, connector->params[i].value);
    json_end_object(w);
    json_end_object(w);
}

static bool has_known_fields(struct text description)
{
    static const char *const keys[] = {"connectors", "sessions", "inputs", "sinks"};
    struct json *parsed;
    if (json_parse_bounded(&parsed, description, LIMIT_JSON_NODES_BATCH_MAX, NULL) != 0) return false;
    bool is_known = json_count(parsed) == ARRAY_COUNT(keys);
    const struct json *field = json_first(parsed);
    for (size_t i = 0; is_known && i < ARRAY_COUNT(keys); i++, field = json_next(field))
        is_known = strcmp(json_key(field), keys[i]) == 0;
    json_free(parsed);
    return is_known;
}

static bool consume_prefix(struct text *rest, const char *prefix)
{
    if (!text_starts_with(*rest, prefix)) return false;
    *rest = text_slice(rest->data + strlen(prefix), rest->length - strlen(prefix));
    return true;
}

static bool consume_connector(struct text *rest, const struct connector_def *connector)
{
    OWNED(text_builder) expected = {0};
    struct json_writer w = json_writer_of(&expected);
    session_record_put_connector(&w, connector);
    return consume_prefix(rest, text_builder_cstr(&expected));
}

/* Compares bytes, so that repeated keys and unusual escapes cannot hide a setting. */
bool session_record_uses_only(const char *line, const struct connector_def *connectors, uint32_t count)
{
    struct text description = session_list_first(line).description, rest = description;
    if (!consume_prefix(&rest, "{\"connectors\":[")) return false;
    for (uint32_t listed = 0; !text_consume(&rest, ']'); listed++) {
        uint32_t at = 0;
        if (listed == count || (listed > 0 && !text_consume(&rest, ','))) return false;
        while (at < count && !consume_connector(&rest, &connectors[at])) at++;
        if (at == count) return false;
    }
    return has_known_fields(description);
}

/* A worker refuses a parameter with CONNECTOR_MASK, but needs the rest of a URL to recognize its session. */
static const char *dummy_value(struct text_builder *out, const char *type, const struct json *param)
{
    struct text value = TEXT("");
    if (json_as_text(param, &value) != 0) return "";
    connector_param_append_masked(out, text_of(type), text_of(json_key(param)), value);
    for (char *mask = out->data; mask != NULL && (mask = strstr(mask, CONNECTOR_MASK)) != NULL;)
        memcpy(mask, CONNECTOR_DUMMY, strlen(CONNECTOR_DUMMY));
    return text_builder_cstr(out);
}

static void put_masked_connector(struct json_writer *w, const struct json *connector)
{
    const char *type = json_text_or(connector, "type", "");
    json_begin_object(w);
    json_field_cstr(w, "name", json_text_or(connector, "name", ""));
    json_field_cstr(w, "type", type);
    json_field_object(w, "params");
    for (const struct json *param = json_first(json_get(connector, "params")); param != NULL;
         param = json_next(param)) {
        OWNED(text_builder) value = {0};
        json_field_cstr(w, json_key(param), dummy_value(&value, type, param));
    }
    json_end_object(w);
    json_end_object(w);
}

static void put_masked_description(struct json_writer *w, const struct json *description)
{
    json_begin_object(w);
    for (const struct json *field = json_first(description); field != NULL; field = json_next(field)) {
        if (strcmp(json_key(field), "connectors") == 0) {
            json_field_array(w, "connectors");
            for (const struct json *at = json_first(field); at != NULL; at = json_next(at)) put_masked_connector(w, at);
            json_end_array(w);
        } else {
            json_field_value(w, json_key(field), field);
        }
    }
    json_end_object(w);
}

void session_list_append_masked(struct text_builder *out, const char *list)
{
    struct session_record record;
    for (struct text rest = text_of(list); session_list_next(&rest, &record);) {
        OWNED(text_builder) masked = {0};
        struct json_writer w = json_writer_of(&masked);
        struct json *description;
        if (json_parse_bounded(&description, record.description, LIMIT_JSON_NODES_BATCH_MAX, NULL) == 0) {
            put_masked_description(&w, description);
            json_free(description);
        }
        record.description = text_builder_view(&masked);
        session_list_append(out, record);
    }
}
