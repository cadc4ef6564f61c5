/* Tests the parsing, error messages and normal form of pipeline group specifications. */
#include "coordinator/control/state/spec.h"

#include <stdlib.h>

#include "common/base/limits.h"
#include "common/base/mem.h"
#include "tests/unit/test.h"

struct parse_result {
    int rc;
    struct spec *spec;
    struct text_builder why;
    struct text_builder normal;
};

static struct json *parse(const char *json)
{
    char *text = mem_strdup(json);
    for (char *c = text; *c != '\0'; c++)
        if (*c == '\'') *c = '"';
    struct json *body = NULL;
    struct json_error where;
    int rc = json_parse(&body, text_of(text), &where);
    INVARIANT(rc == 0);
    free(text);
    return body;
}

static void read_spec(struct parse_result *r, const char *json, const char *path_name)
{
    *r = (struct parse_result){0};
    struct json *body = parse(json);
    r->rc = spec_parse(&r->spec, body, path_name, &r->why);
    if (r->rc == 0) spec_write(&r->normal, r->spec);
    json_free(body);
}

static void parse_result_free(struct parse_result *r)
{
    spec_free(r->spec);
    text_builder_free(&r->why);
    text_builder_free(&r->normal);
}

TEST(the_normal_form_has_every_default_and_no_unknown_field)
{
    struct parse_result r;
    read_spec(&r,
              "{'extra':1,'pipelines':[{'source':'s','name':'p','replicas':0,'worker_selector':{'b':'2','a':'1'},'"
              "colour':'red'}],'name':'g'}",
              NULL);
    CHECK_INT(r.rc, 0);
    CHECK_STR(text_builder_cstr(&r.normal),
              "{\"name\":\"g\",\"pipelines\":[{\"name\":\"p\",\"source\":\"s\",\"worker_affinity\":null,"
              "\"worker_selector\":{\"a\":\"1\",\"b\":\"2\"},"
              "\"replicas\":1,\"partition_key\":null}],\"routes\":[],\"dead_letter\":null}");
    parse_result_free(&r);
}

TEST(misspelled_fields_are_rejected_with_a_suggestion)
{
    static const struct {
        const char *json, *why;
    } cases[] = {
        {"{'name':'g','pipelines':[{'name':'p','source':'s','replicas':2}],'routes':[],'dead_letter':{'connector':'c','"
         "topic':'t'}}",
         ""},
        {"{'name':'g','piplines':[]}", "piplines is not a known field (did you mean `pipelines`?)"},
        {"{'name':'g','pipelines':[{'name':'a'},{'name':'p','replica':2}]}",
         "pipelines[1].replica is not a known field (did you mean `replicas`?)"},
        {"{'name':'g','routes':[{'colour':2}]}", "routes[0].colour is not a known field"},
        {"{'name':'g','dead_letter':{'topik':'t'}}", "dead_letter.topik is not a known field (did you mean `topic`?)"},
        {"{'pipelines':[1,{'state':{'disc':'off'}}]}",
         "pipelines[1].state.disc is not a known field (did you mean `disk`?)"},
        {"[1]", ""},
    };
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++) {
        struct text_builder why = {0};
        struct json *body = parse(cases[i].json);
        CHECK_INT(spec_check_fields(body, &why), cases[i].why[0] == '\0' ? 0 : ERR_INVALID);
        CHECK_STR(text_builder_cstr(&why), cases[i].why);
        text_builder_free(&why);
        json_free(body);
    }
}

TEST(a_full_spec_survives_its_normal_form)
{
    struct parse_result first, second;
    read_spec(&first,
              "{'name':'g','pipelines':[{'name':'p','source':'s\\n','worker_affinity':'w1','replicas':64,'partition_"
              "key':'k'},{'name':'q','"
              "source':''}],"
              "'routes':[{'from_pipeline':'_external','to_pipeline':'p','event_types':['A','B*','*']}],'dead_letter':{'"
              "connector':'mq','"
              "topic':'t'}}",
              NULL);
    CHECK_INT(first.rc, 0);
    read_spec(&second, text_builder_cstr(&first.normal), NULL);
    CHECK_INT(second.rc, 0);
    CHECK(spec_equal(first.spec, second.spec));
    CHECK_INT(spec_instances(first.spec), 65);
    CHECK(spec_pipeline_find(first.spec, TEXT("q")) == &first.spec->pipelines.items[1]);
    CHECK(spec_pipeline_find(first.spec, TEXT("z")) == NULL);
    parse_result_free(&first);
    parse_result_free(&second);
}

TEST(normal_form_includes_the_disk_mode_only_if_specified)
{
    static const struct {
        const char *state, *end;
        int rc;
    } cases[] = {
        {"{'disk':'sync'}", "null,\"state\":{\"disk\":\"sync\"}}]", 0},
        {"{'disk':null}", "null}]", 0},
        {"null", "null}]", 0},
        {"{'disk':'fast'}", "pipelines[0].state.disk must be lazy, sync or off", ERR_INVALID},
        {"'off'", "pipelines[0].state must be an object", ERR_TYPE},
    };
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++) {
        struct parse_result r;
        char json[128];
        (void)snprintf(json, sizeof json, "{'name':'g','pipelines':[{'name':'p','source':'s','state':%s}]}",
                       cases[i].state);
        read_spec(&r, json, NULL);
        CHECK_INT(r.rc, cases[i].rc);
        CHECK(strstr(text_builder_cstr(r.rc == 0 ? &r.normal : &r.why), cases[i].end) != NULL);
        parse_result_free(&r);
    }
}

TEST(validation_errors_include_the_field_path)
{
    static const struct {
        const char *json;
        int rc;
        const char *why;
    } cases[] = {
        {"[]", ERR_TYPE, "the specification must be an object"},
        {"{'pipelines':[]}", ERR_TYPE, "name is missing"},
        {"{'name':7}", ERR_TYPE, "name must be a string"},
        {"{'name':'g'}", ERR_TYPE, "pipelines is missing"},
        {"{'name':'g','pipelines':{}}", ERR_TYPE, "pipelines must be a list"},
        {"{'name':'g','pipelines':[]}", ERR_INVALID, "pipelines needs at least one entry"},
        {"{'name':'a b','pipelines':[{'name':'p','source':'s'}]}", ERR_INVALID,
         "name must match [A-Za-z0-9][A-Za-z0-9_.-]{0,127}"},
        {"{'name':'0b9e7f0a-0000-4000-8000-00000000000A','pipelines':[]}", ERR_INVALID,
         "name must not have the form of a UUID"},
        {"{'name':'g','pipelines':[7]}", ERR_TYPE, "pipelines[0] must be an object"},
        {"{'name':'g','pipelines':[{'name':'p','source':'s'},{'source':'s'}]}", ERR_TYPE,
         "pipelines[1].name is missing"},
        {"{'name':'g','pipelines':[{'name':'p'}]}", ERR_TYPE, "pipelines[0].source is missing"},
        {"{'name':'g','pipelines':[{'name':'p#1','source':'s'}]}", ERR_INVALID,
         "pipelines[0].name must match [A-Za-z0-9][A-Za-z0-9_.-]{0,127}"},
        {"{'name':'g','pipelines':[{'name':'p','source':'s'},{'name':'p','source':'s'}]}", ERR_INVALID,
         "pipelines[1].name is used twice in this group"},
        {"{'name':'g','pipelines':[{'name':'p','source':'s','replicas':65}]}", ERR_TOO_BIG,
         "pipelines[0].replicas must be at most 64"},
        {"{'name':'g','pipelines':[{'name':'p','source':'s','replicas':1.5}]}", ERR_TYPE,
         "pipelines[0].replicas must be a non-negative integer"},
        {"{'name':'g','pipelines':[{'name':'p','source':'s','replicas':'3'}]}", ERR_TYPE,
         "pipelines[0].replicas must be a non-negative integer"},
        {"{'name':'g','pipelines':[{'name':'p','source':'s','replicas':-1}]}", ERR_TYPE,
         "pipelines[0].replicas must be a non-negative integer"},
        {"{'name':'g','pipelines':[{'name':'p','source':'s','worker_affinity':1}]}", ERR_TYPE,
         "pipelines[0].worker_affinity must be a string"},
        {"{'name':'g','pipelines':[{'name':'p','source':'s','worker_selector':['a']}]}", ERR_TYPE,
         "pipelines[0].worker_selector must be an object with string values"},
        {"{'name':'g','pipelines':[{'name':'p','source':'s','worker_selector':{'a':1}}]}", ERR_TYPE,
         "pipelines[0].worker_selector must be an object with string values"},
        {"{'name':'g','pipelines':[{'name':'p','source':'s'}],'routes':[{}]}", ERR_TYPE,
         "routes[0].from_pipeline is missing"},
        {"{'name':'g','pipelines':[{'name':'p','source':'s'}],'routes':[{'from_pipeline':'x','to_pipeline':'p','event_"
         "types':['A']}]}",
         ERR_INVALID, "routes[0].from_pipeline is not a pipeline in this group"},
        {"{'name':'g','pipelines':[{'name':'p','source':'s'}],'routes':[{'from_pipeline':'p','to_pipeline':'_external',"
         "'event_types':['A']}"
         "]}",
         ERR_INVALID, "routes[0].to_pipeline is not a pipeline in this group"},
        {"{'name':'g','pipelines':[{'name':'p','source':'s'}],'routes':[{'from_pipeline':'p','to_pipeline':'p','event_"
         "types':[]}]}",
         ERR_INVALID, "routes[0].event_types needs at least one entry"},
        {"{'name':'g','pipelines':[{'name':'p','source':'s'}],'routes':[{'from_pipeline':'p','to_pipeline':'p','event_"
         "types':['A*B']}]}",
         ERR_INVALID, "routes[0].event_types must contain patterns of the form Name, Prefix* or *"},
        {"{'name':'g','pipelines':[{'name':'p','source':'s'}],'dead_letter':'x'}", ERR_TYPE,
         "dead_letter must be an object"},
        {"{'name':'g','pipelines':[{'name':'p','source':'s'}],'dead_letter':{'connector':'c','topic':'a/#'}}",
         ERR_INVALID, "dead_letter.topic must be a topic without wildcards"},
    };
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++) {
        struct parse_result r;
        read_spec(&r, cases[i].json, NULL);
        CHECK_STR(text_builder_cstr(&r.why), cases[i].why);
        CHECK_INT(r.rc, cases[i].rc);
        CHECK(r.spec == NULL);
        parse_result_free(&r);
    }
}

TEST(the_name_may_come_from_the_path_and_must_not_contradict_it)
{
    struct parse_result r;
    read_spec(&r, "{'pipelines':[{'name':'p','source':'s'}]}", "g");
    CHECK_INT(r.rc, 0);
    CHECK_STR(r.spec->name, "g");
    parse_result_free(&r);
    read_spec(&r, "{'name':'h','pipelines':[{'name':'p','source':'s'}]}", "g");
    CHECK_INT(r.rc, ERR_INVALID);
    CHECK_STR(text_builder_cstr(&r.why), "name differs from the name in the path");
    parse_result_free(&r);
}

static int parse_with(uint32_t pipelines, uint32_t replicas, uint32_t source_bytes, uint32_t routes, uint32_t labels)
{
    struct text_builder json = {0}, source = {0}, selector = {0};
    for (uint32_t i = 0; i < source_bytes; i++) text_append_char(&source, 'x');
    for (uint32_t i = 0; i < labels; i++) text_append_format(&selector, "%s'l%u':'v'", i == 0 ? "" : ",", i);
    text_append_cstr(&json, "{'name':'g','pipelines':[");
    for (uint32_t i = 0; i < pipelines; i++)
        text_append_format(&json, "%s{'name':'p%u','source':'%s','replicas':%u,'worker_selector':{%s}}",
                           i == 0 ? "" : ",", i, text_builder_cstr(&source), replicas, text_builder_cstr(&selector));
    text_append_cstr(&json, "],'routes':[");
    for (uint32_t i = 0; i < routes; i++)
        text_append_format(&json, "%s{'from_pipeline':'_external','to_pipeline':'p0','event_types':['A']}",
                           i == 0 ? "" : ",");
    text_append_cstr(&json, "]}");
    struct parse_result r;
    read_spec(&r, text_builder_cstr(&json), NULL);
    int rc = r.rc;
    parse_result_free(&r);
    text_builder_free(&json);
    text_builder_free(&source);
    text_builder_free(&selector);
    return rc;
}

TEST(spec_limits_are_exact)
{
    CHECK_INT(parse_with(LIMIT_PIPELINES_PER_GROUP_MAX, 1, 1, 0, 0), 0);
    CHECK_INT(parse_with(LIMIT_PIPELINES_PER_GROUP_MAX + 1, 1, 1, 0, 0), ERR_TOO_BIG);
    CHECK_INT(parse_with(1, LIMIT_REPLICAS_MAX, 1, 0, 0), 0);
    CHECK_INT(parse_with(1, LIMIT_REPLICAS_MAX + 1, 1, 0, 0), ERR_TOO_BIG);
    CHECK_INT(parse_with(1000, 10, 1, 0, 0), 0);
    CHECK_INT(parse_with(1000, 11, 1, 0, 0), ERR_TOO_BIG);
    CHECK_INT(parse_with(1, 1, LIMIT_VPL_SOURCE_BYTES_MAX, 0, 0), 0);
    CHECK_INT(parse_with(1, 1, LIMIT_VPL_SOURCE_BYTES_MAX + 1, 0, 0), ERR_TOO_BIG);
    CHECK_INT(parse_with(1, 1, 1, LIMIT_ROUTES_PER_GROUP_MAX, 0), 0);
    CHECK_INT(parse_with(1, 1, 1, LIMIT_ROUTES_PER_GROUP_MAX + 1, 0), ERR_TOO_BIG);
    CHECK_INT(parse_with(1, 1, 1, 0, LIMIT_LABELS_MAX), 0);
    CHECK_INT(parse_with(1, 1, 1, 0, LIMIT_LABELS_MAX + 1), ERR_TOO_BIG);
}

TEST(event_type_patterns_match_exactly_by_prefix_or_all)
{
    CHECK(spec_event_type_matches("A", TEXT("A")));
    CHECK(!spec_event_type_matches("A", TEXT("AB")));
    CHECK(spec_event_type_matches("A*", TEXT("A")));
    CHECK(spec_event_type_matches("A*", TEXT("AB")));
    CHECK(!spec_event_type_matches("A*", TEXT("B")));
    CHECK(spec_event_type_matches("*", TEXT("")));
    CHECK(!spec_event_type_matches("", TEXT("A")));
}
