/* Validates Kafka topics and broker lists. */
#include "common/catalog/kafka_syntax.h"

#define NAME_BYTES_MAX 249u

static bool is_name_byte(char c)
{
    return (c >= 'a' && c <= 'z') || (c >= 'A' && c <= 'Z') || (c >= '0' && c <= '9') || c == '_' || c == '-' ||
           c == '.';
}

static bool is_name(struct text name)
{
    for (size_t i = 0; i < name.length; i++)
        if (!is_name_byte(name.data[i])) return false;
    return name.length > 0 && name.length <= NAME_BYTES_MAX && !text_is(name, ".") && !text_is(name, "..");
}

static const char *name_problem(struct text name, const char **hint)
{
    *hint = kafka_topics.invalid_hint;
    return is_name(name) ? NULL : "invalid topic name";
}

static void append_level(struct text_builder *out, struct text value)
{
    if (value.length == 0) text_append_char(out, '_');
    for (size_t i = 0; i < value.length; i++) text_append_char(out, is_name_byte(value.data[i]) ? value.data[i] : '_');
}

/* A name has no levels, so "*" stands for a whole name with a placeholder. */
static bool may_be_equal(struct text a, struct text b)
{
    return text_is(a, "*") || text_is(b, "*") || text_equal(a, b);
}

const struct topic_syntax kafka_topics = {
    .argument = "topic",
    .any_level = '*',
    .is_valid = is_name,
    .invalid_hint = "a Kafka topic has up to 249 letters, digits, `.`, `_` and `-`, and no wildcards",
    .append_level = append_level,
    .filter_problem = name_problem,
    .matches = text_equal,
    .covers = text_equal,
    .overlaps = may_be_equal,
};

static bool is_broker(struct text broker)
{
    struct text host, port;
    uint64_t number;
    if (text_starts_with(broker, "[")) {
        if (!text_cut(broker, ']', &host, &port)) return false;
        if (port.length == 0) return true;
        if (!text_cut(port, ':', &host, &port) || host.length > 0) return false;
    } else if (!text_cut(broker, ':', &host, &port)) {
        return is_name(broker);
    } else if (!is_name(host)) {
        return false;
    }
    return text_parse_u64(port, UINT16_MAX, &number) == 0 && number > 0;
}

bool kafka_brokers_are_valid(struct text brokers)
{
    for (bool has_more = true; has_more;) {
        struct text broker;
        has_more = text_cut(brokers, ',', &broker, &brokers);
        if (!is_broker(text_trim(broker))) return false;
    }
    return true;
}
