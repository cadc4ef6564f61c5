/* The request body of the Alertmanager sink. Alertmanager identifies an alert by its labels, so all outputs from a
 * raise to its clear must yield the same labels. */
#include "worker/connectors/http/alertmanager.h"

#include <ctype.h>

#include "common/base/clock.h"
#include "common/json/scan.h"

/* A shorter lease would expire while the pipeline or the network is down, which would resolve the alert. */
#define LEASE_MS (365ull * 24 * 3600 * 1000)

struct alarm_output {
    struct text origin, fields;
    uint64_t since_ms;
};

static bool is_string(struct scan_value value)
{
    return value.kind == SCAN_STRING || value.kind == SCAN_ESCAPED;
}

static bool is_null(struct scan_value value)
{
    return value.kind == SCAN_MISSING || value.kind == SCAN_NULL;
}

/* Alertmanager accepts only strings, so other values are sent as their JSON. */
static void put_as_string(struct json_writer *w, const char *name, struct scan_value value)
{
    if (is_string(value))
        json_field_raw(w, name, text_slice(value.text.data - 1, value.text.length + 2));
    else if (value.kind == SCAN_TRUE || value.kind == SCAN_FALSE)
        json_field_cstr(w, name, value.kind == SCAN_TRUE ? "true" : "false");
    else if (!is_null(value))
        json_field_text(w, name, value.text);
}

static bool is_label_name(struct text name)
{
    for (size_t i = 0; i < name.length; i++)
        if (!isalnum((uint8_t)name.data[i]) && name.data[i] != '_') return false;
    return name.length > 0 && !isdigit((uint8_t)name.data[0]);
}

/* Writes the scalar fields that have valid names. The list `omitted` ends with NULL. */
static void put_scalars(struct json_writer *w, struct text object, const char *const *omitted)
{
    OWNED(text_builder) terminated = {0};
    struct scan_cursor cursor = scan_cursor_of(object);
    for (struct scan_value name, value; scan_next_member(&cursor, &name, &value);) {
        const char *const *match = omitted;
        while (*match != NULL && !text_is(name.text, *match)) match++;
        if (*match != NULL || !is_label_name(name.text) || value.kind == SCAN_ARRAY || value.kind == SCAN_OBJECT)
            continue;
        text_builder_clear(&terminated);
        text_append(&terminated, name.text);
        put_as_string(w, terminated.data, value);
    }
}

/* ---- Labels ---- */

/* Returns the label that distinguishes a key from a string with the same text, or NULL if none is needed. Alertmanager
 * drops an empty label, so the empty string needs a type to differ from null. */
static const char *key_type(struct scan_value key)
{
    if (is_string(key)) return key.text.length == 0 ? "string" : NULL;
    if (is_null(key)) return NULL;
    if (key.kind == SCAN_NUMBER) return "number";
    return key.kind == SCAN_ARRAY ? "array" : key.kind == SCAN_OBJECT ? "map" : "bool";
}

/* The labels of an alarm are scalars, and the compiler reserves the names that are added here. */
static void put_labels(struct json_writer *w, const struct alarm_output *output)
{
    struct text group, pipeline, replica;
    struct scan_value key = scan_member(output->fields, TEXT("key")),
                      labels = scan_member(output->fields, TEXT("labels"));
    bool has_group = text_cut(output->origin, '/', &group, &pipeline);
    if (!has_group) pipeline = output->origin;
    (void)text_cut(pipeline, '#', &pipeline, &replica); /* A key can move to another shard. */
    json_field_object(w, "labels");
    put_as_string(w, "alertname", scan_member(output->fields, TEXT("alarm")));
    if (has_group) json_field_text(w, "group", group);
    json_field_text(w, "pipeline", pipeline);
    put_as_string(w, "key", key);
    if (key_type(key) != NULL) json_field_cstr(w, "key_type", key_type(key));
    if (labels.kind == SCAN_OBJECT) put_scalars(w, labels.text, (const char *const[]){NULL});
    json_end_object(w);
}

/* ---- Alerts ---- */

static void put_alert(struct json_writer *w, const struct alarm_output *output, uint64_t ends_ms)
{
    json_begin_object(w);
    put_labels(w, output);
    json_field_object(w, "annotations");
    put_scalars(w, output->fields, (const char *const[]){"event_type", "alarm", "key", "active", "since", NULL});
    json_end_object(w);
    json_field_time(w, "startsAt", output->since_ms);
    json_field_time(w, "endsAt", ends_ms);
    json_end_object(w);
}

/* Returns `earliest_ms` if the field is missing or has an earlier time. */
static uint64_t read_time(struct text fields, struct text name, uint64_t earliest_ms)
{
    struct scan_value value = scan_member(fields, name);
    int64_t ms;
    bool is_valid = value.kind == SCAN_STRING && clock_parse_time(value.text, 0, &ms) == 0;
    return is_valid && ms > (int64_t)earliest_ms ? (uint64_t)ms : earliest_ms;
}

void alertmanager_put_alerts(struct json_writer *w, struct text origin, struct text payload, uint64_t now_ms)
{
    struct scan_value document;
    if (scan_document(payload, &document) != SCAN_OK || document.kind != SCAN_OBJECT ||
        !is_string(scan_member(document.text, TEXT("transition")))) {
        json_put_raw(w, TEXT("{}"));
        return;
    }
    struct alarm_output output = {origin, document.text, read_time(document.text, TEXT("since"), 0)};
    if (scan_member(output.fields, TEXT("active")).kind == SCAN_TRUE) {
        put_alert(w, &output, (now_ms > output.since_ms ? now_ms : output.since_ms) + LEASE_MS);
        return;
    }
    /* Alertmanager keeps the later of two ends that are in its future. The first entry replaces the lease, so that the
     * second takes effect even if this clock is ahead. */
    put_alert(w, &output, output.since_ms);
    put_alert(w, &output, read_time(output.fields, TEXT("timestamp"), output.since_ms));
}
