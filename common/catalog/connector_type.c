/* The table of connector types, and the rules that involve several parameters. */
#include "common/catalog/connector_type.h"

#include "common/base/topic.h"
#include "common/catalog/connector_params.h"
#include "common/catalog/file_syntax.h"
#include "common/catalog/http_syntax.h"
#include "common/catalog/kafka_syntax.h"
#include "common/catalog/nats_syntax.h"

/* ---- Combinations of parameters ---- */

static bool has(const struct connector_param_source *params, const char *name)
{
    struct text value;
    return params->get(params->self, name, &value);
}

static bool set_conflict(struct connector_conflict *out, const char *name, const char *expected)
{
    *out = (struct connector_conflict){name, expected};
    return true;
}

/* Rejects tls=false together with parameters that imply TLS. Otherwise a password could be sent unencrypted by
 * mistake. */
static bool has_tls_conflict(const struct connector_param_source *params, bool has_tls_url,
                             struct connector_conflict *out)
{
    static const char *const files[] = {"ca_file", "ca", "cert_file", "key_file"};
    struct text tls;
    bool is_off =
        params->get(params->self, "tls", &tls) &&
        (text_equal_ignore_case(tls, TEXT("false")) || text_equal_ignore_case(tls, TEXT("no")) || text_is(tls, "0"));
    if (is_off && has_tls_url) return set_conflict(out, "tls", "true or omitted when the URL uses TLS");
    for (size_t i = 0; is_off && i < ARRAY_COUNT(files); i++)
        if (has(params, files[i])) return set_conflict(out, "tls", "true or omitted when a certificate file is set");
    return false;
}

static bool has_broker_conflict(const struct connector_param_source *params, struct connector_conflict *out)
{
    struct text url, alpn;
    bool has_url = params->get(params->self, "url", &url);
    struct connector_url info = has_url ? connector_url_inspect(url, CONNECTOR_BROKER) : (struct connector_url){0};
    if (has_url && has(params, "host")) return set_conflict(out, "host", "omitted when url is set");
    if (has_url && has(params, "port"))
        return set_conflict(out, "port", "specified in the URL, as in mqtt://host:port");
    if (!params->get(params->self, "alpn", &alpn)) return has_tls_conflict(params, info.is_tls, out);
    if (alpn.length == 0 || alpn.length > UINT8_MAX) return set_conflict(out, "alpn", "a name of 1 to 255 bytes");
    return has_tls_conflict(params, true, out) && set_conflict(out, "tls", "true or omitted when alpn is set");
}

/* Returns an empty string if the parameter is missing or its value is not known here. */
static struct text known_value(const struct connector_param_source *params, const char *name)
{
    struct text value;
    bool is_known = params->get(params->self, name, &value) && !connector_param_is_reference(value) &&
                    !text_is(value, CONNECTOR_MASK) && !text_is(value, CONNECTOR_DUMMY);
    return is_known ? value : TEXT("");
}

static bool has_http_syntax_error(const struct connector_param_source *params, struct connector_conflict *out)
{
    if (!http_headers_are_valid(known_value(params, "headers")))
        return set_conflict(out, "headers",
                            "one `Name: value` per line, without Content-Length, Transfer-Encoding, Idempotency-Key "
                            "or Perun-Id");
    if (!http_is_header_value(known_value(params, "token"))) return set_conflict(out, "token", "a single line");
    if (!http_is_header_value(known_value(params, "content_type")))
        return set_conflict(out, "content_type", "a single line");
    return !http_statuses_are_valid(known_value(params, "reject_status")) &&
           set_conflict(out, "reject_status", "a comma-separated list of statuses from 300 to 599");
}

static bool has_http_conflict(const struct connector_param_source *params, struct connector_conflict *out)
{
    static const struct {
        const char *name, *required, *expected;
    } dependencies[] = {
        {"password", "username", "omitted unless username is set"},
        {"key_file", "cert_file", "omitted unless cert_file is set"},
        {"proxy_username", "proxy", "omitted unless proxy is set"},
        {"proxy_password", "proxy_username", "omitted unless proxy_username is set"},
        {"batch_format", "batch", "omitted unless batch is set"},
    };
    for (size_t i = 0; i < ARRAY_COUNT(dependencies); i++)
        if (has(params, dependencies[i].name) && !has(params, dependencies[i].required))
            return set_conflict(out, dependencies[i].name, dependencies[i].expected);
    if (has(params, "token") && has(params, "username"))
        return set_conflict(out, "token", "omitted when username is set");
    struct text url = known_value(params, "url");
    bool is_plain = url.length > 0 && !connector_url_inspect(url, CONNECTOR_URL).is_tls;
    if (is_plain && has(params, "ca_file")) return set_conflict(out, "url", "an https URL when ca_file is set");
    if (is_plain && has(params, "cert_file")) return set_conflict(out, "url", "an https URL when cert_file is set");
    return has_http_syntax_error(params, out);
}

static bool has_nats_conflict(const struct connector_param_source *params, struct connector_conflict *out)
{
    static const char *const names[] = {"stream", "domain"};
    struct text value;
    bool has_tls = false;
    if (params->get(params->self, "servers", &value) && !nats_servers_are_valid(value, &has_tls))
        return set_conflict(out, "servers",
                            "up to 16 comma-separated addresses such as nats://host:4222, without credentials");
    for (size_t i = 0; i < ARRAY_COUNT(names); i++)
        if (params->get(params->self, names[i], &value) &&
            (!nats_subjects.is_valid(value) || !subject_covers(TEXT("*"), value)))
            return set_conflict(out, names[i], "a name without spaces, dots or wildcards");
    if (has(params, "username") + has(params, "token") + has(params, "credentials_file") > 1)
        return set_conflict(out, has(params, "token") ? "token" : "username", "omitted when other credentials are set");
    if (has(params, "password") && !has(params, "username"))
        return set_conflict(out, "password", "omitted unless username is set");
    if (has(params, "cert_file") != has(params, "key_file"))
        return set_conflict(out, "key_file", "set together with cert_file");
    return has_tls_conflict(params, has_tls, out);
}

static bool has_protocol_conflict(const struct connector_param_source *params, struct connector_conflict *out)
{
    struct text protocol;
    if (!params->get(params->self, "security_protocol", &protocol)) return has_tls_conflict(params, false, out);
    if (has(params, "tls")) return set_conflict(out, "tls", "omitted when security_protocol is set");
    if (text_starts_with(protocol, "SASL") != has(params, "username"))
        return set_conflict(out, "security_protocol", "SASL_SSL or SASL_PLAINTEXT if and only if username is set");
    return !text_ends_with(protocol, "SSL") && (has(params, "ca_file") || has(params, "cert_file")) &&
           set_conflict(out, "security_protocol", "SSL, SASL_SSL or omitted when a certificate file is set");
}

static bool has_kafka_conflict(const struct connector_param_source *params, struct connector_conflict *out)
{
    struct text brokers;
    if (params->get(params->self, "brokers", &brokers) && !kafka_brokers_are_valid(brokers))
        return set_conflict(out, "brokers", "comma-separated addresses such as host:9092, without a scheme");
    if (has(params, "username") != has(params, "password"))
        return set_conflict(out, "password", "set together with username");
    if (has(params, "sasl_mechanism") && !has(params, "username"))
        return set_conflict(out, "sasl_mechanism", "omitted unless username is set");
    if (has(params, "cert_file") != has(params, "key_file"))
        return set_conflict(out, "key_file", "set together with cert_file");
    return has_protocol_conflict(params, out);
}

static bool has_postgres_conflict(const struct connector_param_source *params, struct connector_conflict *out)
{
    struct text mode;
    if (has(params, "cert_file") != has(params, "key_file"))
        return set_conflict(out, "key_file", "set together with cert_file");
    bool allows_plain =
        params->get(params->self, "sslmode", &mode) && (text_is(mode, "disable") || text_is(mode, "prefer"));
    return allows_plain && (has(params, "ca_file") || has(params, "cert_file")) &&
           set_conflict(out, "sslmode", "require, verify-ca, verify-full or omitted when a certificate file is set");
}

static unsigned http_capabilities(const struct connector_param_source *params)
{
    return (has(params, "batch") || has(params, "parallel") ? CONNECTOR_BATCHES : 0u) |
           (text_is(known_value(params, "stable_ids"), "true") ? CONNECTOR_NEEDS_IDS : 0u);
}

static unsigned mqtt_capabilities(const struct connector_param_source *params)
{
    struct text client, clean;
    if (params->get(params->self, "client", &client) && text_is(client, "paho")) return CONNECTOR_ACKS_EARLY;
    bool is_clean = params->get(params->self, "clean", &clean) &&
                    (text_is(clean, "true") || text_is(clean, "1") || text_is(clean, "yes"));
    return is_clean ? CONNECTOR_CLEAN_SESSION : 0;
}

static unsigned log_capabilities(const struct connector_param_source *params)
{
    return text_is(known_value(params, "stable_ids"), "true") ? CONNECTOR_NEEDS_IDS : 0;
}

/* ---- Topics ---- */

/* Rejects a `$share/group/t` filter. Its messages would arrive with the topic `t`, which the filter does not match. */
static const char *mqtt_filter_problem(struct text filter, const char **hint)
{
    if (text_starts_with(filter, "$share/")) {
        *hint = "for a shared subscription, write `topic: \"t\", share: \"group\"`";
        return "topic filter must not start with `$share/`";
    }
    *hint = "a filter must be printable text, each wildcard must be a whole level, and `#` must come last";
    return topic_is_filter(filter) ? NULL : "invalid topic filter";
}

static const struct topic_syntax mqtt_topics = {
    .argument = "topic",
    .separator = '/',
    .any_level = '+',
    .any_levels = '#',
    .is_valid = topic_is_valid,
    .invalid_hint = "a topic must not be empty or contain `+`, `#` or control characters",
    .append_level = topic_append_level,
    .filter_problem = mqtt_filter_problem,
    .matches = topic_matches,
    .covers = topic_filter_covers,
    .overlaps = topic_filters_overlap,
};

/* The topic of an output is "table", or "table(key,key)" for an upsert. The topic of a query is its stream's name. */
static const struct topic_syntax table_names = {
    .argument = "table",
    .is_valid = topic_is_valid,
    .invalid_hint = "expected a name such as \"hourly\" or \"plant.hourly\"",
    .matches = text_equal,
    .covers = text_equal,
    .overlaps = text_equal,
};

/* ---- Types ---- */

#define PARAMS(...) ((const char *const[]){__VA_ARGS__, NULL})

static const struct connector_type types[] = {
    {.name = "mqtt",
     .capabilities = CONNECTOR_SOURCE | CONNECTOR_QOS,
     .topics = &mqtt_topics,
     .from_args = PARAMS("topic", "qos", "share"),
     .to_args = PARAMS("topic", "qos", "retain", "expires"),
     .required = PARAMS("host", "url"),
     .endpoint =
         PARAMS("host", "port", "url", "tls", "ca", "ca_file", "cert_file", "key_file", "client", "websocket", "alpn"),
     .session = PARAMS("client_id", "clean", "client", "version"),
     .param_capabilities = mqtt_capabilities,
     .has_conflict = has_broker_conflict},
    {.name = "http",
     .required = PARAMS("url"),
     .topics = &http_paths,
     .to_args = PARAMS("path", "key", "expires"),
     .endpoint = PARAMS("url", "ca_file", "cert_file", "key_file", "proxy"),
     .param_capabilities = http_capabilities,
     .has_conflict = has_http_conflict},
    {.name = "alertmanager",
     .capabilities = CONNECTOR_ALARMS | CONNECTOR_BATCHES,
     .required = PARAMS("url"),
     .endpoint = PARAMS("url", "ca_file", "cert_file", "key_file", "proxy"),
     .has_conflict = has_http_conflict},
    {.name = "postgres",
     .capabilities = CONNECTOR_SOURCE | CONNECTOR_NEEDS_IDS | CONNECTOR_BATCHES | CONNECTOR_TABLES,
     .topics = &table_names,
     .required = PARAMS("host"),
     .endpoint = PARAMS("host", "port", "sslmode", "ca_file", "cert_file", "key_file"),
     .has_conflict = has_postgres_conflict},
    {.name = "nats",
     .capabilities = CONNECTOR_SOURCE | CONNECTOR_LOG | CONNECTOR_BATCHES | CONNECTOR_DEDUPLICATES,
     .topics = &nats_subjects,
     .from_args = PARAMS("topic", "start"),
     .to_args = PARAMS("topic", "headers"),
     .required = PARAMS("servers"),
     .endpoint = PARAMS("servers", "tls", "ca_file", "cert_file", "key_file", "server_name"),
     .session = PARAMS("stream", "domain"),
     .param_capabilities = log_capabilities,
     .has_conflict = has_nats_conflict},
    {.name = "kafka",
     .capabilities = CONNECTOR_SOURCE | CONNECTOR_LOG | CONNECTOR_PARTITIONS | CONNECTOR_BATCHES,
     .topics = &kafka_topics,
     .from_args = PARAMS("topic", "start"),
     .to_args = PARAMS("topic", "key", "headers"),
     .required = PARAMS("brokers"),
     .endpoint = PARAMS("brokers", "tls", "security_protocol", "sasl_mechanism", "ca_file", "cert_file", "key_file"),
     .session = PARAMS("group_id"),
     .param_capabilities = log_capabilities,
     .has_conflict = has_kafka_conflict},
    {.name = "file",
     .capabilities = CONNECTOR_LOCAL,
     .topics = &file_paths,
     .to_args = PARAMS("path"),
     .required = PARAMS("path")},
    {.name = "console", .capabilities = CONNECTOR_LOCAL},
};

const struct connector_type *connector_type_find(struct text name)
{
    for (size_t i = 0; i < ARRAY_COUNT(types); i++)
        if (text_is(name, types[i].name)) return &types[i];
    return NULL;
}

const struct connector_type *connector_type_at(size_t index)
{
    return index < ARRAY_COUNT(types) ? &types[index] : NULL;
}

const struct topic_syntax *connector_topic_syntax(struct text type)
{
    const struct connector_type *found = connector_type_find(type);
    return found == NULL || found->topics == NULL ? &mqtt_topics : found->topics;
}

const struct topic_syntax *connector_syntax_of_argument(struct text name)
{
    for (size_t i = 0; i < ARRAY_COUNT(types); i++)
        if (types[i].topics != NULL && text_is(name, types[i].topics->argument)) return types[i].topics;
    return NULL;
}

static bool lists_argument(const struct connector_type *type, bool is_source, struct text name)
{
    for (const char *const *at = is_source ? type->from_args : type->to_args; at != NULL && *at != NULL; at++)
        if (text_is(name, *at)) return true;
    return false;
}

bool connector_ignores_argument(struct text type, bool is_source, struct text name)
{
    const struct connector_type *found = connector_type_find(type);
    if (found == NULL || lists_argument(found, is_source, name)) return false;
    if (is_source && !(found->capabilities & CONNECTOR_SOURCE)) return false; /* The whole clause is invalid. */
    for (size_t i = 0; i < ARRAY_COUNT(types); i++)
        if (lists_argument(&types[i], is_source, name)) return true;
    return false;
}

void connector_append_types(struct text_builder *out)
{
    for (size_t i = 0; i < ARRAY_COUNT(types); i++) text_append_format(out, "%s%s", i == 0 ? "" : ", ", types[i].name);
}

bool connector_has_capability(struct text type, const struct connector_param_source *params,
                              enum connector_capability capability)
{
    const struct connector_type *found = connector_type_find(type);
    if (found == NULL) return false;
    unsigned all = found->capabilities;
    if (params != NULL && found->param_capabilities != NULL) all |= found->param_capabilities(params);
    return (all & capability) != 0;
}

const char *connector_rules_missing(struct text type, const struct connector_param_source *params)
{
    const struct connector_type *found = connector_type_find(type);
    if (found == NULL || found->required == NULL) return NULL;
    for (const char *const *name = found->required; *name != NULL; name++)
        if (has(params, *name)) return NULL;
    return found->required[0];
}

bool connector_rules_conflict(struct text type, const struct connector_param_source *params,
                              struct connector_conflict *out)
{
    const struct connector_type *found = connector_type_find(type);
    return found != NULL && found->has_conflict != NULL && found->has_conflict(params, out);
}
