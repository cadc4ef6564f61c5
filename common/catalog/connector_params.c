/* Validates and masks connector parameters according to connector_params.def. */
#include "common/catalog/connector_params.h"

#include "common/base/topic.h"
#include "common/base/url.h"

#define ANY .noun = NULL
#define NAMED(text) .noun = text
#define LINES(text) .noun = text, .is_multiline = true
#define RANGE(text, low, high) .noun = text, .min = low, .max = high
#define ONE_OF(...) .choices = ((const char *const[]){__VA_ARGS__, NULL})
#define BOOLEAN ONE_OF("true", "false")
#define NONE .default_value = NULL
#define VALUE(text) .default_value = text
#define DERIVED(text) .default_note = text

static const struct connector_rule rules[] = {
#define X(type, name, kind, allowed, fallback, text) {type, name, CONNECTOR_##kind, allowed, fallback, .help = text},
#include "common/catalog/connector_params.def"
#undef X
};

const struct connector_rule *connector_rule_find(struct text type, struct text name)
{
    for (size_t i = 0; i < ARRAY_COUNT(rules); i++)
        if (text_is(type, rules[i].type) && text_is(name, rules[i].name)) return &rules[i];
    return NULL;
}

const struct connector_rule *connector_rule_at(size_t index)
{
    return index < ARRAY_COUNT(rules) ? &rules[index] : NULL;
}

const char *connector_param_default(const char *type, const char *name)
{
    const struct connector_rule *rule = connector_rule_find(text_of(type), text_of(name));
    return rule == NULL ? NULL : rule->default_value;
}

struct text connector_param_canonical(struct text type, struct text name)
{
    return text_is(type, "http") && text_is(name, "base_url") ? TEXT("url") : name;
}

bool connector_param_is_file(struct text name)
{
    for (size_t i = 0; i < ARRAY_COUNT(rules); i++)
        if (rules[i].value == CONNECTOR_FILE && text_is(name, rules[i].name)) return true;
    return false;
}

struct nearest connector_rule_nearest(struct text type, struct text name)
{
    struct nearest nearest = nearest_start(name);
    for (size_t i = 0; i < ARRAY_COUNT(rules); i++)
        if (text_is(type, rules[i].type)) nearest_offer(&nearest, text_of(rules[i].name));
    return nearest;
}

/* ---- Descriptions of valid values ---- */

static void append_choices(struct text_builder *out, const char *const *choices)
{
    for (const char *const *at = choices; *at != NULL; at++)
        text_append_format(out, "%s%s", at == choices ? "" : at[1] == NULL ? " or " : ", ", *at);
}

static void append_range(struct text_builder *out, const struct connector_rule *rule)
{
    unsigned long long min = rule->min, max = rule->max;
    if (max == min + 2)
        text_append_format(out, "%llu, %llu or %llu", min, min + 1, max);
    else
        text_append_format(out, "%s from %llu to %llu", rule->noun, min, max);
}

static const char *noun_of(enum connector_value kind)
{
    switch (kind) {
    case CONNECTOR_LIST: return "a comma-separated string, or in VPL an array of strings";
    case CONNECTOR_FILE: return "a file name";
    case CONNECTOR_PATH: return "a path that begins with /";
    case CONNECTOR_RELATIVE: return "a path relative to the worker's --workdir, without `..`";
    case CONNECTOR_HOST: return "a host name or address";
    case CONNECTOR_HOSTS: return "a host name or address, or a comma-separated list of them without empty entries";
    case CONNECTOR_TOPIC: return "a topic without the wildcards `+` and `#`";
    case CONNECTOR_URL: return "an http or https URL without credentials";
    case CONNECTOR_BROKER:
        return "an mqtt://, mqtts://, ws:// or wss:// URL with [user:password@]host[:port] (put IPv6 addresses in "
               "brackets)";
    default: return "a string";
    }
}

void connector_rule_append_expected(struct text_builder *out, const struct connector_rule *rule)
{
    if (rule->value == CONNECTOR_CHOICE)
        append_choices(out, rule->choices);
    else if (rule->value == CONNECTOR_NUMBER)
        append_range(out, rule);
    else
        text_append_cstr(out, rule->noun != NULL ? rule->noun : noun_of(rule->value));
}

/* ---- Individual values ---- */

static bool is_number(struct text value, uint64_t min, uint64_t max)
{
    uint64_t number;
    return text_parse_u64(value, max, &number) == 0 && number >= min;
}

static bool is_choice(struct text value, const char *const *choices)
{
    for (; *choices != NULL; choices++)
        if (text_is(value, *choices)) return true;
    return false;
}

static bool is_relative_path(struct text value)
{
    if (value.length == 0 || value.data[0] == '/') return false;
    struct text head;
    for (bool has_more = true; has_more;) {
        has_more = text_cut(value, '/', &head, &value);
        if (text_is(head, "..")) return false;
    }
    return true;
}

/* True for a host without a scheme or port. A single colon indicates a port, because an IPv6 address has at least
 * two. */
static bool is_host(struct text value)
{
    const char *colon = value.length == 0 ? NULL : memchr(value.data, ':', value.length);
    size_t suffix_length = colon == NULL ? 0 : value.length - (size_t)(colon + 1 - value.data);
    bool has_port = colon != NULL && (suffix_length == 0 || memchr(colon + 1, ':', suffix_length) == NULL);
    return value.length > 0 && value.length < URL_HOST_BYTES && !has_port &&
           memchr(value.data, '/', value.length) == NULL;
}

static bool are_hosts(struct text value)
{
    struct text host;
    for (bool has_more = true; has_more;) {
        has_more = text_cut(value, ',', &host, &value);
        if (!is_host(text_trim(host))) return false;
    }
    return true;
}

struct connector_url connector_url_inspect(struct text value, enum connector_value kind)
{
    OWNED(text_builder) source = {0};
    struct url url = {.target = ""};
    text_append(&source, value);
    const char *text = text_builder_cstr(&source);
    bool is_valid = (kind == CONNECTOR_URL ? url_parse(&url, text, URL_HTTP, NULL)
                                           : url_parse_with_user(&url, text, URL_MQTT | URL_WEBSOCKET, NULL)) == 0;
    bool has_path = url.target[0] != '\0' && strcmp(url.target, "/") != 0;
    struct connector_url info = {.is_valid = is_valid && !(url.kind == URL_MQTT && has_path), .is_tls = url.is_tls};
    return info;
}

bool connector_param_is_reference(struct text value)
{
    return text_starts_with(value, "env:") || text_starts_with(value, "file:");
}

static bool allows_reference(const struct connector_rule *rule)
{
    return rule->value == CONNECTOR_SECRET || rule->value == CONNECTOR_USER || rule->value == CONNECTOR_FILE ||
           rule->value == CONNECTOR_URL || rule->value == CONNECTOR_BROKER;
}

/* Finds the values that libraries interpret as something other than a file or a host. */
static const char *literal_problem(const struct connector_rule *rule, struct text value)
{
    if (rule->value == CONNECTOR_FILE && value.length == 0) return "a file name, or omitted";
    if (rule->value == CONNECTOR_HOSTS && value.length > 0 && memchr(value.data, '@', value.length) != NULL)
        return "a host name or address, without `@` (Unix sockets are not supported)";
    bool is_libpq_key = strcmp(rule->type, "postgres") == 0 && strcmp(rule->name, "key_file") == 0;
    if (is_libpq_key && value.length > 0 && memchr(value.data, ':', value.length) != NULL)
        return "a file name without a colon (OpenSSL engines are not supported)";
    return NULL;
}

const char *connector_value_problem(const struct connector_rule *rule, struct text value)
{
    if (!connector_param_is_reference(value)) return literal_problem(rule, value);
    bool has_wrong_prefix = text_starts_with(value, "env:") && !text_starts_with(value, "env:" CONNECTOR_VARIABLE);
    if (!allows_reference(rule))
        return "a literal value (env: and file: are allowed only for secrets, user names, URLs and certificate files)";
    return has_wrong_prefix ? "env:" CONNECTOR_VARIABLE "<NAME> (workers read only variables with this prefix)" : NULL;
}

bool connector_rule_allows(const struct connector_rule *rule, struct text value)
{
    if (connector_param_is_reference(value)) return true;
    switch (rule->value) {
    case CONNECTOR_TEXT:
    case CONNECTOR_LIST:
    case CONNECTOR_SECRET:
    case CONNECTOR_USER:
    case CONNECTOR_FILE: return true;
    case CONNECTOR_NUMBER: return is_number(value, rule->min, rule->max);
    case CONNECTOR_CHOICE: return is_choice(value, rule->choices);
    case CONNECTOR_PATH: return text_starts_with(value, "/");
    case CONNECTOR_RELATIVE: return is_relative_path(value);
    case CONNECTOR_HOST: return is_host(value);
    case CONNECTOR_HOSTS: return are_hosts(value);
    case CONNECTOR_TOPIC: return topic_is_valid(value);
    case CONNECTOR_URL: return connector_url_inspect(value, CONNECTOR_URL).is_valid;
    case CONNECTOR_BROKER: return connector_url_inspect(value, CONNECTOR_BROKER).is_valid;
    }
    UNREACHABLE();
}

bool connector_param_is_numeric(struct text type, struct text name)
{
    const struct connector_rule *rule = connector_rule_find(type, name);
    return rule != NULL && (rule->value == CONNECTOR_NUMBER || rule->value == CONNECTOR_CHOICE);
}

/* ---- Masking secrets ---- */

bool connector_param_is_secret(struct text type, struct text name)
{
    const struct connector_rule *rule = connector_rule_find(type, name);
    return rule == NULL || rule->value == CONNECTOR_SECRET;
}

struct text connector_param_next_secret(struct text type, struct text name, struct text value, size_t from)
{
    if (connector_param_is_reference(value)) return TEXT("");
    if (connector_param_is_secret(type, name)) return from == 0 ? value : TEXT("");
    bool is_topic_or_file = text_starts_with(value, "/") && connector_rule_find(type, name)->value != CONNECTOR_PATH;
    return is_topic_or_file ? TEXT("") : url_secret(value, from);
}

void connector_param_append_masked(struct text_builder *out, struct text type, struct text name, struct text value)
{
    if (connector_param_is_secret(type, name) && !connector_param_is_reference(value))
        text_append_cstr(out, CONNECTOR_MASK);
    else if (connector_param_next_secret(type, name, value, 0).length > 0)
        url_append_masked(out, value);
    else
        text_append(out, value);
}

bool connector_param_is_masked(struct text value)
{
    struct text secret = url_secret(value, 0);
    while (secret.length > 0 && !text_is(secret, CONNECTOR_MASK))
        secret = url_secret(value, (size_t)(secret.data - value.data) + secret.length);
    return secret.length > 0 || text_is(value, CONNECTOR_MASK);
}
