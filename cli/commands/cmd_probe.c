/* Implements `perun probe`, which tests a saved connector and prints what its broker can guarantee. */
#include "cli/client/client.h"
#include "common/catalog/broker_traits.h"
#include "common/vpl/program/guarantee.h"

struct probe_options {
    struct client_options client;
    char *topic;
};
static const struct option probe_rows[] = {
    OPTION_ROW(struct probe_options, topic, "topic", TEXT, NULL,
               "MQTT topic for the test messages (default: the topic of the last probe, or perun/probe)")};

static void print_broker(const struct json *broker)
{
    uint32_t traits = broker_traits_read(broker);
    struct text description;
    printf("version   MQTT %s\n", json_text_or(broker, "version", ""));
    for (const struct json *limit = json_first(json_get(broker, "limits")); limit != NULL; limit = json_next(limit)) {
        OWNED(text_builder) value = {0};
        struct json_writer w = json_writer_of(&value);
        json_put_value(&w, limit);
        printf("limit     %s: %s\n", json_key(limit), text_builder_cstr(&value));
    }
    for (const struct json *trait = json_first(json_get(broker, "traits")); trait != NULL; trait = json_next(trait))
        if (json_as_text(trait, &description) == 0) printf("found     %.*s\n", TEXT_ARGS(description));
    if (traits & BROKER_VERIFIED)
        printf("sources   %s%s\nsinks     %s\n",
               guarantee_name(GUARANTEE_BEST_EFFORT + broker_source_limit(traits).delivery),
               broker_confuses_identical(traits) ? ", " BROKER_IDENTICAL_EXCEPTION : "",
               guarantee_name(GUARANTEE_BEST_EFFORT + broker_sink_limit(traits).delivery));
    else
        printf("not verified on topic %s: %s\n"
               "The broker must allow one more session, which publishes and subscribes to the topic. See --topic.\n",
               json_text_or(broker, "topic", ""), json_text_or(broker, "problem", ""));
}

static int probe(struct client *client, char *const *arguments)
{
    const char *topic = container_of(client->options, struct probe_options, client)->topic;
    OWNED(text_builder) path = {0}, body = {0};
    OWNED(client_response) response = {0};
    text_append_cstr(&path, topic == NULL ? "/connectors/test" : "/connectors/test?topic=");
    if (topic != NULL) client_append_segment(&path, topic);
    text_append_cstr(&body, "{\"name\":");
    json_append_text(&body, text_of(arguments[0]));
    text_append_char(&body, '}');
    int exit_code =
        client_call_checked(client, HTTP_POST, text_builder_cstr(&path), text_builder_cstr(&body), &response);
    if (exit_code != EXIT_OK) return exit_code;
    const struct json *broker = json_get(response.json, "broker");
    bool is_ok = json_bool_or(response.json, "ok", false);
    if (client_is_json_output(client)) {
        client_print_body(&response);
    } else if (!is_ok) {
        fprintf(stderr, "perun: connector %s: %s\n", arguments[0], json_text_or(response.json, "error", ""));
    } else {
        printf("connector %s: connected to %s from worker %s\n", arguments[0],
               json_text_or(response.json, "address", "its server"), json_text_or(response.json, "worker_id", ""));
        if (broker != NULL) print_broker(broker);
    }
    return is_ok && json_bool_or(broker, "verified", true) ? EXIT_OK : EXIT_FAILED;
}

int cmd_probe(int argc, char **argv)
{
    static const struct client_command command = {.name = "probe",
                                                  .rows = probe_rows,
                                                  .rows_count = ARRAY_COUNT(probe_rows),
                                                  .arguments_count = 1,
                                                  .usage = "expected the name of a connector",
                                                  .execute = probe};
    return client_run(&command, &(struct probe_options){0}, argc, argv);
}
