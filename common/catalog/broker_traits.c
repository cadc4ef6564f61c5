/* Looks up and serializes the rows of broker_traits.def. */
#include "common/catalog/broker_traits.h"

#define FAILOVER_S 10u /* A session must outlast the detection of a failed worker and the start of its successor. */

static const struct row {
    uint32_t trait;
    const char *name;
    uint8_t source, sink;
    const char *description;
} rows[] = {
#define X(TRAIT, bit, ...) {BROKER_##TRAIT, __VA_ARGS__},
#include "common/catalog/broker_traits.def"
#undef X
};

static struct broker_limit limit_of(uint32_t traits, bool is_source)
{
    struct broker_limit limit = {.delivery = 2};
    for (const struct row *row = rows; row < rows + ARRAY_COUNT(rows); row++) {
        uint8_t delivery = is_source ? row->source : row->sink;
        if ((traits & row->trait) && delivery < limit.delivery)
            limit = (struct broker_limit){delivery, row->description};
    }
    return limit;
}

struct broker_limit broker_source_limit(uint32_t traits)
{
    return limit_of(traits, true);
}

struct broker_limit broker_sink_limit(uint32_t traits)
{
    return limit_of(traits, false);
}

bool broker_confuses_identical(uint32_t traits)
{
    return (traits & (BROKER_RENUMBERS | BROKER_REUSES_IDS)) && !(traits & BROKER_HIDES_REDELIVERY);
}

uint32_t broker_traits_of_qos(uint8_t qos_max)
{
    return (qos_max < 1 ? BROKER_NO_QOS_1 : 0u) | (qos_max < 2 ? BROKER_NO_QOS_2 : 0u);
}

uint32_t broker_traits_of_expiry(uint32_t granted_s, uint32_t requested_s)
{
    if (granted_s >= requested_s) return 0;
    return granted_s < FAILOVER_S ? BROKER_LOSES_SESSIONS : BROKER_SHORT_SESSIONS;
}

void broker_traits_write(struct json_writer *w, uint32_t traits)
{
    json_field_bool(w, "verified", (traits & BROKER_VERIFIED) != 0);
    json_put_key(w, "traits");
    json_begin_object(w);
    for (const struct row *row = rows; row < rows + ARRAY_COUNT(rows); row++)
        if (traits & row->trait) json_field_cstr(w, row->name, row->description);
    json_end_object(w);
}

uint32_t broker_traits_read(const struct json *object)
{
    uint32_t traits = json_bool_or(object, "verified", false) ? BROKER_VERIFIED : 0;
    for (const struct row *row = rows; row < rows + ARRAY_COUNT(rows); row++)
        if (json_get(json_get(object, "traits"), row->name) != NULL) traits |= row->trait;
    return traits;
}

void broker_list_add(struct text_builder *list, struct text connector, uint32_t traits)
{
    if (traits != 0) text_append_format(list, "%s%.*s=%u", list->length == 0 ? "" : " ", TEXT_ARGS(connector), traits);
}

uint32_t broker_list_find(const char *list, struct text connector)
{
    uint64_t traits;
    for (struct text rest = text_of(list), item, name; rest.length > 0;) {
        (void)text_cut(rest, ' ', &item, &rest);
        if (text_cut(item, '=', &name, &item) && text_equal(name, connector) &&
            text_parse_u64(item, UINT32_MAX, &traits) == 0)
            return (uint32_t)traits;
    }
    return 0;
}
