/* The only list of connector implementations. */
#include "worker/connectors/registry.h"

#include "common/catalog/connector_params.h"
#include "worker/connectors/file/file_sink.h"
#include "worker/connectors/http/http_sink.h"
#include "worker/connectors/kafka/kafka.h"
#include "worker/connectors/log/log_driver.h"
#include "worker/connectors/mqtt/options.h"
#include "worker/connectors/nats/nats.h"
#include "worker/connectors/postgres/postgres.h"

/* Classes of one type are adjacent, and the first is its default. */
static const struct connection_class *const classes[] = {
    &mqtt_native_class,
#ifdef PERUN_WITH_PAHO
    &mqtt_paho_class,
#endif
    &console_class,     &file_class,
#ifdef PERUN_WITH_HTTP
    &http_class,        &alertmanager_class,
#endif
#ifdef PERUN_WITH_KAFKA
    &kafka_class,
#endif
#ifdef PERUN_WITH_NATS
    &nats_class,
#endif
#ifdef PERUN_WITH_POSTGRES
    &postgres_class,
#endif
};

const struct connection_class *connector_class_find(struct text type, const char *client)
{
    const struct connector_rule *rule = connector_rule_find(type, TEXT("client"));
    if (client == NULL && rule != NULL) client = rule->default_value;
    for (size_t i = 0; i < ARRAY_COUNT(classes); i++)
        if (text_is(type, classes[i]->type) && (client == NULL || strcmp(client, classes[i]->client) == 0))
            return classes[i];
    return NULL;
}

const struct connection_class *connector_class_default(void)
{
    return classes[0];
}

/* ---- Placeholders. They have only the members that determine the channels and session ids of a sink. ---- */

static int load_nothing(struct text_builder *why)
{
    text_append_cstr(why, "this worker was built without the connector's type; turn on its PERUN_WITH_* option");
    return ERR_NOT_FOUND;
}

static struct loader *query_nothing(const struct load_request *request UNUSED, struct text_builder *why)
{
    (void)load_nothing(why);
    return NULL;
}

const struct connection_class *connector_class_placeholder(struct text type)
{
    static const struct connection_class placeholders[] = {
        {.type = "http", .client = "", .load_library = load_nothing},
        {.type = "alertmanager", .client = "", .load_library = load_nothing},
        {.type = "kafka", .client = "", .load_library = load_nothing, .source = &log_source_ops},
        {.type = "nats", .client = "", .load_library = load_nothing, .source = &log_source_ops},
        {.type = "postgres", .client = "", .load_library = load_nothing, .query = query_nothing},
    };
    for (size_t i = 0; i < ARRAY_COUNT(placeholders); i++)
        if (text_is(type, placeholders[i].type)) return &placeholders[i];
    return NULL;
}
