/* Tests the parsing and validation of connector specifications. */
#include "coordinator/control/state/connector_spec.h"

#include <stdlib.h>

#include "common/base/mem.h"
#include "tests/unit/test.h"

static int read_connector(struct connector_spec *out, const char *json, const char *path_name,
                          const struct connector_spec *stored, struct text_builder *why)
{
    char *text = mem_strdup(json);
    for (char *c = text; *c != '\0'; c++)
        if (*c == '\'') *c = '"';
    struct json *body = NULL;
    struct json_error where;
    int rc = json_parse(&body, text_of(text), &where);
    INVARIANT(rc == 0);
    *out = (struct connector_spec){0};
    rc = connector_spec_parse(out, body, path_name, stored, why);
    json_free(body);
    free(text);
    return rc;
}

static void check_text(const struct connector_spec *spec, bool with_secrets, const char *expected)
{
    struct text_builder out = {0};
    struct json_writer w = json_writer_of(&out);
    connector_spec_write(&w, spec, with_secrets);
    CHECK_STR(text_builder_cstr(&out), expected);
    text_builder_free(&out);
}

TEST(numbers_and_booleans_become_strings_and_secrets_are_masked)
{
    struct connector_spec spec;
    struct text_builder why = {0};
    CHECK_INT(read_connector(&spec,
                             "{'name':'mq','connector_type':'mqtt','params':{'port':1883,'host':'b1','tls':true,'"
                             "password':'pw','ca_file':"
                             "'/x'},'description':'d'}",
                             NULL, NULL, &why),
              0);
    check_text(&spec, false,
               "{\"name\":\"mq\",\"connector_type\":\"mqtt\",\"params\":{\"ca_file\":\"/"
               "x\",\"host\":\"b1\",\"password\":\"***\",\"port\":"
               "\"1883\",\"tls\":\"true\"},"
               "\"description\":\"d\"}");
    CHECK_STR(label_get(&spec.params, "password"), "pw");
    connector_spec_free(&spec);
    text_builder_free(&why);
}

TEST(masked_secret_is_kept_only_if_the_destination_is_unchanged)
{
    static const struct {
        const char *json, *why; /* `why` is the changed parameter, or NULL if the connector is accepted. */
    } cases[] = {
        {"{'connector_type':'mqtt','params':{'host':'b1','tls':true,'password':'***','qos':0,'username':'v'}}", NULL},
        {"{'connector_type':'mqtt','params':{'host':'b2','tls':true,'password':'***'}}", "host"},
        {"{'connector_type':'mqtt','params':{'host':'b1','tls':true,'port':1884,'password':'***'}}", "port"},
        {"{'connector_type':'mqtt','params':{'host':'b1','password':'***'}}", "tls"},
        {"{'connector_type':'mqtt','params':{'host':'b1','tls':true,'ca_file':'/mine','password':'***'}}", "ca_file"},
        {"{'connector_type':'mqtt','params':{'url':'mqtts://b2','password':'***'}}", "host"},
    };
    struct connector_spec stored, spec;
    struct text_builder why = {0}, expected = {0};
    CHECK_INT(read_connector(&stored,
                             "{'name':'mq','connector_type':'mqtt','params':{'host':'b1','tls':true,'password':'pw'}}",
                             NULL, NULL, &why),
              0);
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++) {
        int rc = read_connector(&spec, cases[i].json, "mq", &stored, &why);
        CHECK_INT(rc, cases[i].why == NULL ? 0 : ERR_INVALID);
        if (rc == 0) {
            CHECK_STR(label_get(&spec.params, "password"), "pw");
            connector_spec_free(&spec);
            continue;
        }
        text_builder_clear(&expected);
        text_append_format(&expected,
                           "password is \"***\", but %s has changed; enter the secret again, because stored secrets "
                           "are not sent to a new destination",
                           cases[i].why);
        CHECK_STR(text_builder_cstr(&why), text_builder_cstr(&expected));
    }
    connector_spec_free(&stored);
    text_builder_free(&why);
    text_builder_free(&expected);
}

TEST(invalid_connectors_are_rejected_with_a_reason)
{
    static const struct {
        const char *json;
        int rc;
        const char *why;
    } cases[] = {
        {"7", ERR_TYPE, "the connector must be an object"},
        {"{}", ERR_TYPE, "name is missing"},
        {"{'name':'1a','connector_type':'console'}", ERR_INVALID, "name must match [A-Za-z_][A-Za-z0-9_]{0,63}"},
        {"{'name':'a-b','connector_type':'console'}", ERR_INVALID, "name must match [A-Za-z_][A-Za-z0-9_]{0,63}"},
        {"{'name':'a'}", ERR_TYPE, "connector_type is missing"},
        {"{'name':'a','connector_type':'redis'}", ERR_INVALID,
         "connector_type \"redis\" is unknown; valid types are mqtt, http, alertmanager, postgres, nats, kafka, file, "
         "console"},
        {"{'name':'a','connector_type':'mqtt'}", ERR_INVALID, "a connector of type mqtt needs params.host"},
        {"{'name':'a','connector_type':'mqtt','params':[]}", ERR_TYPE, "params must be an object"},
        {"{'name':'a','connector_type':'mqtt','params':{'host':{}}}", ERR_TYPE,
         "host must be a string, a number or a boolean"},
        {"{'name':'a','connector_type':'mqtt','params':{'host':'b','port':70000}}", ERR_INVALID,
         "params.port must be a port from 1 to 65535"},
        {"{'name':'a','connector_type':'mqtt','params':{'host':'b','qos':3}}", ERR_INVALID,
         "params.qos must be 0, 1 or 2"},
        {"{'name':'a','connector_type':'mqtt','params':{'host':'b','version':4}}", ERR_INVALID,
         "params.version must be 5 or 3.1.1"},
        {"{'name':'a','connector_type':'mqtt','params':{'host':'b','tls':'yes'}}", ERR_INVALID,
         "params.tls must be true or false"},
        {"{'name':'a','connector_type':'mqtt','params':{'host':'b','password':'***'}}", ERR_INVALID,
         "password is \"***\", but there is no stored value to keep; enter the actual value"},
        {"{'name':'a','connector_type':'mqtt','params':{'host':'b','password':'env:HOME'}}", ERR_INVALID,
         "params.password must be env:PERUN_SECRET_<NAME> (workers read only variables with this prefix)"},
        {"{'name':'a','connector_type':'mqtt','params':{'host':'file:plant-password'}}", ERR_INVALID,
         "params.host must be a literal value (env: and file: are allowed only for secrets, user names, URLs and "
         "certificate files)"},
        {"{'name':'a','connector_type':'http','params':{'url':'ftp://x'}}", ERR_INVALID,
         "params.url must be an http or https URL without credentials"},
        {"{'name':'a','connector_type':'file','params':{'path':'/etc/x'}}", ERR_INVALID,
         "params.path must be a path relative to the worker's --workdir, without `..`"},
        {"{'name':'a','connector_type':'file','params':{'path':'a/../../x'}}", ERR_INVALID,
         "params.path must be a path relative to the worker's --workdir, without `..`"},
        {"{'name':'a','connector_type':'console','description':7}", ERR_TYPE, "description must be a string"},
        {"{'name':'a','connector_type':'http'}", ERR_INVALID, "a connector of type http needs params.url"},
        {"{'name':'a','connector_type':'mqtt','params':{'host':'mqtt://b'}}", ERR_INVALID,
         "params.host must be a host name or address"},
        {"{'name':'a','connector_type':'mqtt','params':{'host':'b:1883'}}", ERR_INVALID,
         "params.host must be a host name or address"},
        {"{'name':'a','connector_type':'mqtt','params':{'host':'b','dead_letter_topic':'a/#'}}", ERR_INVALID,
         "params.dead_letter_topic must be a topic without the wildcards `+` and `#`"},
        {"{'name':'a','connector_type':'mqtt','params':{'host':'b','url':'mqtt://b'}}", ERR_INVALID,
         "params.host must be omitted when url is set"},
        {"{'name':'a','connector_type':'mqtt','params':{'port':1884,'url':'mqtt://b'}}", ERR_INVALID,
         "params.port must be specified in the URL, as in mqtt://host:port"},
        {"{'name':'a','connector_type':'mqtt','params':{'url':'mqtts://b','tls':false}}", ERR_INVALID,
         "params.tls must be true or omitted when the URL uses TLS"},
        {"{'name':'a','connector_type':'mqtt','params':{'host':'b','tls':false,'ca_file':'/x'}}", ERR_INVALID,
         "params.tls must be true or omitted when a certificate file is set"},
        {"{'name':'a','connector_type':'http','params':{'url':'http://b','ca_file':'/x'}}", ERR_INVALID,
         "params.url must be an https URL when ca_file is set"},
    };
    struct text_builder why = {0};
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++) {
        struct connector_spec spec;
        CHECK_INT(read_connector(&spec, cases[i].json, NULL, NULL, &why), cases[i].rc);
        CHECK_STR(text_builder_cstr(&why), cases[i].why);
    }
    text_builder_free(&why);
}

static int with_params(uint32_t count, uint32_t value_bytes)
{
    struct text_builder json = {0}, why = {0};
    text_append_cstr(&json, "{'name':'a','connector_type':'console','params':{");
    for (uint32_t i = 0; i < count; i++) {
        text_append_format(&json, "%s'k%u':'", i == 0 ? "" : ",", i);
        for (uint32_t k = 0; k < value_bytes; k++) text_append_char(&json, 'v');
        text_append_char(&json, '\'');
    }
    text_append_cstr(&json, "}}");
    struct connector_spec spec;
    int rc = read_connector(&spec, text_builder_cstr(&json), NULL, NULL, &why);
    if (rc == 0) connector_spec_free(&spec);
    text_builder_free(&json);
    text_builder_free(&why);
    return rc;
}

TEST(parameter_limits_are_exact)
{
    /* The count is within the limit, but the parameter names are unknown. */
    CHECK_INT(with_params(32, 1), ERR_INVALID);
    CHECK_INT(with_params(33, 1), ERR_TOO_BIG);
    CHECK_INT(with_params(1, 4096), ERR_INVALID);
    CHECK_INT(with_params(1, 4097), ERR_TOO_BIG);
}

TEST(env_and_file_references_are_accepted_without_being_resolved)
{
    struct connector_spec spec;
    struct text_builder why = {0};
    CHECK_INT(read_connector(
                  &spec,
                  "{'name':'a','connector_type':'mqtt','params':{'url':'env:PERUN_SECRET_URL','ca_file':'file:ca'}}",
                  NULL, NULL, &why),
              0);
    connector_spec_free(&spec);
    text_builder_free(&why);
}
