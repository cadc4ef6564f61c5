/* Reads, compares and copies connector parameters. connector_params_add is in secrets.c. */
#include "worker/connectors/api/connector.h"

#include <stdlib.h>

#include "common/catalog/connector_params.h"
#include "common/base/mem.h"
#include "common/catalog/connector_type.h"

const char *connector_param(const struct connector_params *params, const char *name, const char *fallback)
{
    for (size_t i = 0; i < params->count; i++)
        if (strcmp(params->items[i].name, name) == 0) return params->items[i].value;
    return fallback;
}
const char *connector_param_or_default(const struct connector_params *params, const char *type, const char *name)
{
    return connector_param(params, name, connector_param_default(type, name));
}
uint32_t connector_param_number(const struct connector_params *params, const char *type, const char *name)
{
    uint64_t number;
    if (text_parse_u64(text_of(connector_param(params, name, "")), INT32_MAX, &number) != 0)
        INVARIANT(text_parse_u64(text_of(connector_param_default(type, name)), INT32_MAX, &number) == 0);
    return (uint32_t)number;
}
static bool param_get(const void *params, const char *name, struct text *value)
{
    const char *found = connector_param(params, name, NULL);
    if (found != NULL) *value = text_of(found);
    return found != NULL;
}
int connector_params_check_conflicts(const struct connector_params *params, const char *type, struct text_builder *why)
{
    struct connector_param_source given = {params, param_get};
    struct connector_conflict clash;
    if (!connector_rules_conflict(text_of(type), &given, &clash)) return 0;
    text_append_format(why, "parameter %s must be %s", clash.name, clash.expected);
    return ERR_INVALID;
}
int connector_param_check(const struct connector_params *params, const char *type, const char *name,
                          struct text_builder *why)
{
    const struct connector_rule *rule = connector_rule_find(text_of(type), text_of(name));
    const char *value = connector_param(params, name, NULL);
    if (value == NULL || connector_rule_allows(rule, text_of(value))) return 0;
    text_append_format(why, "parameter %s must be ", name);
    connector_rule_append_expected(why, rule);
    return ERR_INVALID;
}
int connector_param_u32(const struct connector_params *params, const char *type, const char *name, uint32_t *out,
                        struct text_builder *why)
{
    const struct connector_rule *rule = connector_rule_find(text_of(type), text_of(name));
    INVARIANT(rule != NULL && rule->value == CONNECTOR_NUMBER);
    const char *value = connector_param(params, name, rule->default_value);
    uint64_t number;
    if (value == NULL) return 0;
    if (text_parse_u64(text_of(value), rule->max, &number) != 0 || number < rule->min) {
        text_append_format(why, "parameter %s must be a number from %u to %u", name, (unsigned)rule->min,
                           (unsigned)rule->max);
        return ERR_INVALID;
    }
    *out = (uint32_t)number;
    return 0;
}
int connector_param_bool(const struct connector_params *params, const char *type, const char *name, bool *out,
                         struct text_builder *why)
{
    static const char *const words[] = {"false", "true", "0", "1", "no", "yes"};
    const char *value = connector_param_or_default(params, type, name);
    for (size_t i = 0; i < ARRAY_COUNT(words); i++) {
        if (!text_equal_ignore_case(text_of(value), text_of(words[i]))) continue;
        *out = i % 2 == 1;
        return 0;
    }
    text_append_format(why, "parameter %s must be true or false", name);
    return ERR_INVALID;
}
static bool is_ignored(const char *name, const char *const *ignored)
{
    for (; *ignored != NULL; ignored++)
        if (strcmp(name, *ignored) == 0) return true;
    return false;
}
static bool params_include(const struct connector_params *a, const struct connector_params *b,
                           const char *const *ignored)
{
    for (size_t i = 0; i < b->count; i++) {
        if (is_ignored(b->items[i].name, ignored)) continue;
        const char *other = connector_param(a, b->items[i].name, NULL);
        if (other == NULL || strcmp(other, b->items[i].value) != 0) return false;
    }
    return true;
}
bool connector_params_equal(const struct connector_params *a, const struct connector_params *b,
                            const char *const *ignored)
{
    return params_include(a, b, ignored) && params_include(b, a, ignored);
}
struct connector_params connector_params_copy(const struct connector_params *params)
{
    struct connector_params copy = {.items = mem_zalloc_array(params->count + 1, sizeof *copy.items),
                                    .count = params->count};
    for (size_t i = 0; i < params->count; i++) {
        copy.items[i].name = mem_strdup(params->items[i].name);
        copy.items[i].value = mem_strdup(params->items[i].value);
        mem_replace(&copy.items[i].file, params->items[i].file);
        mem_replace(&copy.items[i].secrets_dir, params->items[i].secrets_dir);
    }
    return copy;
}
void connector_params_free(struct connector_params *params)
{
    for (size_t i = 0; i < params->count; i++) {
        free(params->items[i].name);
        free(params->items[i].value);
        free(params->items[i].file);
        free(params->items[i].secrets_dir);
    }
    free(params->items);
    *params = (struct connector_params){0};
}

enum scan_status connector_payload_scan(struct bytes payload)
{
    struct text text = text_slice((const char *)payload.data, payload.length);
    struct scan_value value;
    return scan_large_document(text_without_mark(text), &value);
}
