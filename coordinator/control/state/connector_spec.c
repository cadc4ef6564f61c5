/* Connector parsing and validation. The parameters of each type are defined in common/catalog. */
#include "coordinator/control/state/connector_spec.h"

#include <ctype.h>
#include <stdlib.h>

#include "common/catalog/connector_params.h"
#include "common/base/limits.h"
#include "common/base/mem.h"
#include "common/catalog/connector_type.h"
#include "common/json/known_fields.h"

/* ---- Reading ---- */

static int refuse(struct text_builder *why, int rc, const char *subject, const char *problem)
{
    text_builder_clear(why);
    text_append_format(why, "%s %s", subject, problem);
    return rc;
}

static bool is_connector_name(const char *name)
{
    size_t length = strlen(name);
    if (length == 0 || length > LIMIT_CONNECTOR_NAME_BYTES_MAX || isdigit((unsigned char)name[0])) return false;
    for (size_t i = 0; i < length; i++)
        if (!isalnum((unsigned char)name[i]) && name[i] != '_') return false;
    return true;
}

static int read_text(const struct json *body, const char *key, bool is_required, struct text_builder *why, char **out)
{
    const struct json *value = json_get(body, key);
    if (value == NULL || json_is(value, JSON_NULL)) return is_required ? refuse(why, ERR_TYPE, key, "is missing") : 0;
    struct text text;
    if (json_as_text(value, &text) != 0) return refuse(why, ERR_TYPE, key, "must be a string");
    *out = mem_strndup(text.data, text.length);
    return 0;
}

static int read_name(struct connector_spec *out, const struct json *body, const char *path_name,
                     struct text_builder *why)
{
    int rc = 0;
    if (path_name != NULL)
        out->name = mem_strdup(path_name);
    else
        rc = read_text(body, "name", true, why, &out->name);
    if (rc == 0 && !is_connector_name(out->name))
        rc = refuse(why, ERR_INVALID, "name", "must match [A-Za-z_][A-Za-z0-9_]{0,63}");
    return rc;
}

static int read_type(struct connector_spec *out, const struct json *body, struct text_builder *why)
{
    int rc = read_text(body, "connector_type", true, why, &out->type);
    if (rc != 0 || connector_type_find(text_of(out->type)) != NULL) return rc;
    text_builder_clear(why);
    text_append_format(why, "connector_type \"%.64s\" is unknown; valid types are ", out->type);
    connector_append_types(why);
    return ERR_INVALID;
}

/* Converts a string, number or boolean to a string. A number keeps its spelling, as the password 2024.10 must, unless
 * the parameter is numeric. */
static int value_as_text(const struct json *value, const char *type, char **out)
{
    struct text_builder text = {0};
    struct json_writer w = json_writer_of(&text);
    struct text plain;
    double number;
    bool is_numeric = connector_param_is_numeric(text_of(type), text_of(json_key(value)));
    if (json_as_text(value, &plain) == 0)
        text_append(&text, plain);
    else if (is_numeric && json_as_f64(value, &number) == 0)
        json_put_f64(&w, number); /* Writes 1883.0 as "1883". */
    else if (json_is(value, JSON_BOOL) || json_is(value, JSON_NUMBER))
        json_put_value(&w, value);
    else
        return ERR_TYPE;
    *out = text_builder_take(&text);
    if (*out == NULL) *out = mem_strdup("");
    return 0;
}

static int read_param(const struct json *item, const char *type, struct label *out, struct text_builder *why)
{
    out->key = mem_strdup(json_key(item));
    if (out->key[0] == '\0' || strlen(out->key) > LIMIT_CONNECTOR_NAME_BYTES_MAX)
        return refuse(why, ERR_INVALID, "params", "has a name that is empty or over 64 bytes");
    if (value_as_text(item, type, &out->value) != 0)
        return refuse(why, ERR_TYPE, out->key, "must be a string, a number or a boolean");
    if (strlen(out->value) > LIMIT_CONNECTOR_PARAM_BYTES_MAX)
        return refuse(why, ERR_TOO_BIG, out->key, "exceeds 4 KiB");
    return 0;
}

static int read_params(struct connector_spec *out, const struct json *body, struct text_builder *why)
{
    const struct json *object = json_get(body, "params");
    if (object == NULL || json_is(object, JSON_NULL)) return 0;
    if (!json_is(object, JSON_OBJECT)) return refuse(why, ERR_TYPE, "params", "must be an object");
    uint32_t count = json_count(object);
    if (count > LIMIT_CONNECTOR_PARAMS_MAX) return refuse(why, ERR_TOO_BIG, "params", "has more than 32 entries");
    out->params.items = mem_zalloc_array(count, sizeof *out->params.items);
    for (const struct json *item = json_first(object); item != NULL; item = json_next(item)) {
        if (json_is(item, JSON_NULL)) continue;
        int rc = read_param(item, out->type, &out->params.items[out->params.count++], why);
        if (rc != 0) return rc;
    }
    labels_sort(&out->params);
    return 0;
}

static bool has_same_param(const struct connector_spec *a, const struct connector_spec *b, const char *name)
{
    return text_equal(text_of(label_get(&a->params, name)), text_of(label_get(&b->params, name)));
}

/* Returns the first changed parameter that affects where secrets are sent or how they are protected in transit, or
 * NULL. */
static const char *find_destination_change(const struct connector_spec *spec, const struct connector_spec *stored)
{
    const struct connector_type *type = connector_type_find(text_of(spec->type));
    const char *const *names = type == NULL ? NULL : type->endpoint;
    if (strcmp(spec->type, stored->type) != 0) return "connector_type";
    for (size_t i = 0; names != NULL && names[i] != NULL; i++)
        if (!has_same_param(spec, stored, names[i])) return names[i];
    return NULL;
}

static int refuse_destination_change(struct text_builder *why, const char *secret, const char *changed_param)
{
    text_builder_clear(why);
    text_append_format(why,
                       "%s is \"***\", but %s has changed; enter the secret again, because stored secrets are not sent "
                       "to a new destination",
                       secret, changed_param);
    return ERR_INVALID;
}

/* Replaces masked values with the stored secrets. This is refused if the destination changes. Otherwise a user with
 * write access could obtain a secret by redirecting the connector. */
static int unmask(struct connector_spec *spec, const struct connector_spec *stored, struct text_builder *why)
{
    const char *secret = NULL;
    for (uint32_t i = 0; i < spec->params.count; i++) {
        struct label *param = &spec->params.items[i];
        if (!connector_param_is_masked(text_of(param->value))) continue;
        const char *value = stored == NULL ? NULL : label_get(&stored->params, param->key);
        if (value == NULL || connector_param_is_masked(text_of(value)))
            return refuse(why, ERR_INVALID, param->key,
                          "is \"***\", but there is no stored value to keep; enter the actual value");
        OWNED(text_builder) masked = {0};
        connector_param_append_masked(&masked, text_of(stored->type), text_of(param->key), text_of(value));
        if (!text_is(text_builder_view(&masked), param->value))
            return refuse_destination_change(why, param->key, param->key);
        mem_replace(&param->value, value);
        secret = param->key;
    }
    const char *changed_param = secret == NULL ? NULL : find_destination_change(spec, stored);
    return changed_param == NULL ? 0 : refuse_destination_change(why, secret, changed_param);
}

int connector_spec_check_references(const struct connector_spec *spec, const struct connector_spec *stored,
                                    struct text_builder *why)
{
    bool is_same_destination = stored != NULL && find_destination_change(spec, stored) == NULL;
    for (uint32_t i = 0; i < spec->params.count; i++) {
        const char *name = spec->params.items[i].key;
        struct text value = text_of(spec->params.items[i].value);
        if (!text_starts_with(value, "env:") && !text_starts_with(value, "file:")) continue;
        if (!is_same_destination || !text_is(value, label_get(&stored->params, name)))
            return refuse(
                why, ERR_INVALID, name,
                "refers to a secret of the workers, which a test does not send to a new destination; save the "
                "connector and then test it");
    }
    return 0;
}

static int check_param(const char *type, const struct label *param, struct text_builder *why)
{
    const struct connector_rule *rule = connector_rule_find(text_of(type), text_of(param->key));
    const char *problem = rule == NULL ? NULL : connector_value_problem(rule, text_of(param->value));
    if (rule != NULL && connector_param_is_masked(text_of(param->value))) return 0; /* Only in connector_spec_check. */
    if (rule != NULL && problem == NULL && connector_rule_allows(rule, text_of(param->value))) return 0;
    text_builder_clear(why);
    if (rule != NULL) {
        text_append_format(why, "params.%s must be %s", param->key, problem != NULL ? problem : "");
        if (problem == NULL) connector_rule_append_expected(why, rule);
    } else {
        struct nearest nearest = connector_rule_nearest(text_of(type), text_of(param->key));
        text_append_format(why, "params.%s is not a parameter of %s connectors", param->key, type);
        nearest_append(&nearest, "", why);
    }
    return ERR_INVALID;
}

static bool get_param(const void *params, const char *name, struct text *value)
{
    const char *found = label_get(params, name);
    if (found != NULL) *value = text_of(found);
    return found != NULL;
}

static int check_params(const struct connector_spec *spec, struct text_builder *why)
{
    struct connector_param_source given = {&spec->params, get_param};
    struct connector_conflict clash;
    const char *missing = connector_rules_missing(text_of(spec->type), &given);
    int rc = 0;
    for (uint32_t i = 0; i < spec->params.count && rc == 0; i++)
        rc = check_param(spec->type, &spec->params.items[i], why);
    if (rc != 0 || (missing == NULL && !connector_rules_conflict(text_of(spec->type), &given, &clash))) return rc;
    text_builder_clear(why);
    if (missing != NULL)
        text_append_format(why, "a connector of type %s needs params.%s", spec->type, missing);
    else
        text_append_format(why, "params.%s must be %s", clash.name, clash.expected);
    return ERR_INVALID;
}

static int read_body(struct connector_spec *out, const struct json *body, const char *path_name,
                     const struct connector_spec *stored, bool keeps_masks, struct text_builder *why)
{
    if (!json_is(body, JSON_OBJECT)) return refuse(why, ERR_TYPE, "the connector", "must be an object");
    int rc = known_fields_check(body, "name connector_type params description", "", why);
    if (rc == 0) rc = read_name(out, body, path_name, why);
    if (rc == 0) rc = read_type(out, body, why);
    if (rc == 0) rc = read_params(out, body, why);
    if (rc == 0 && !keeps_masks) rc = unmask(out, stored, why);
    if (rc == 0) rc = check_params(out, why);
    if (rc == 0) rc = read_text(body, "description", false, why, &out->description);
    if (rc == 0 && out->description != NULL && strlen(out->description) > LIMIT_CONNECTOR_PARAM_BYTES_MAX)
        rc = refuse(why, ERR_TOO_BIG, "description", "exceeds 4 KiB");
    return rc;
}

int connector_spec_check(const struct json *body, struct text_builder *why)
{
    struct connector_spec spec = {0};
    int rc = read_body(&spec, body, NULL, NULL, true, why);
    connector_spec_free(&spec);
    return rc;
}

int connector_spec_parse(struct connector_spec *out, const struct json *body, const char *path_name,
                         const struct connector_spec *stored, struct text_builder *why)
{
    struct connector_spec spec = {0};
    int rc = read_body(&spec, body, path_name, stored, false, why);
    if (rc != 0)
        connector_spec_free(&spec);
    else
        *out = spec;
    return rc;
}

/* ---- Writing, comparing and freeing ---- */

const struct fields *connector_spec_fields(void)
{
    static const struct field list[] = {
        {"name", FIELD_TEXT, offsetof(struct connector_spec, name), NULL, NULL},
        {"connector_type", FIELD_TEXT, offsetof(struct connector_spec, type), NULL, NULL},
        {"params", FIELD_LIST, offsetof(struct connector_spec, params), NULL, label_fields},
        {"description", FIELD_TEXT, offsetof(struct connector_spec, description), NULL, NULL},
    };
    static const struct fields table = {list, ARRAY_COUNT(list), sizeof(struct connector_spec)};
    return &table;
}

void connector_spec_write(struct json_writer *w, const struct connector_spec *spec, bool with_secrets)
{
    json_begin_object(w);
    connector_spec_write_fields(w, spec, with_secrets);
    json_end_object(w);
}

void connector_spec_write_fields(struct json_writer *w, const struct connector_spec *spec, bool with_secrets)
{
    json_field_cstr(w, "name", spec->name);
    json_field_cstr(w, "connector_type", spec->type);
    json_put_key(w, "params");
    json_begin_object(w);
    struct text_builder masked = {0};
    for (uint32_t i = 0; i < spec->params.count; i++) {
        const struct label *param = &spec->params.items[i];
        text_builder_clear(&masked);
        if (with_secrets)
            text_append_cstr(&masked, param->value);
        else
            connector_param_append_masked(&masked, text_of(spec->type), text_of(param->key), text_of(param->value));
        json_field_cstr(w, param->key, text_builder_cstr(&masked));
    }
    text_builder_free(&masked);
    json_end_object(w);
    if (spec->description != NULL) json_field_cstr(w, "description", spec->description);
}

const char *connector_spec_difference(const struct connector_spec *a, const struct connector_spec *b)
{
    if (strcmp(a->type, b->type) != 0) return "connector_type";
    for (uint32_t i = 0; i < a->params.count || i < b->params.count; i++) {
        if (i == a->params.count) return b->params.items[i].key;
        if (i == b->params.count) return a->params.items[i].key;
        const struct label *left = &a->params.items[i], *right = &b->params.items[i];
        int order = strcmp(left->key, right->key);
        if (order != 0 || strcmp(left->value, right->value) != 0) return order < 0 ? left->key : right->key;
    }
    return NULL;
}

bool connector_spec_has_same_peer(const struct connector_spec *a, const struct connector_spec *b)
{
    return find_destination_change(a, b) == NULL && has_same_param(a, b, "username") && has_same_param(a, b, "version");
}

bool connector_spec_equal(const struct connector_spec *a, const struct connector_spec *b)
{
    return strcmp(a->type, b->type) == 0 && labels_equal(&a->params, &b->params) &&
           text_equal(text_of(a->description), text_of(b->description));
}

struct connector_def connector_spec_def(const struct connector_spec *connector, struct arena *arena)
{
    const struct label_list *params = &connector->params;
    struct named_text *pairs = arena_alloc(arena, (params->count + 1) * sizeof *pairs);
    for (uint32_t i = 0; i < params->count; i++)
        pairs[i] = (struct named_text){.name = params->items[i].key, .value = params->items[i].value};
    return (struct connector_def){
        .name = connector->name, .type = connector->type, .params = pairs, .params_count = params->count};
}

void connector_spec_free(struct connector_spec *spec)
{
    fields_free(connector_spec_fields(), spec);
}
