/* Tests that commands proposed by a perun version with different limits and validation rules are applied and restored
 * unchanged. */
#include <stdio.h>

#include "tests/unit/coordinator/control/world.h"
#include "tests/unit/test.h"

static void fill_labels(struct command *cmd, struct command_label **items, uint32_t *count, uint32_t wanted)
{
    *items = command_items(cmd, wanted, sizeof **items);
    for (*count = 0; *count < wanted; (*count)++) {
        char key[16];
        snprintf(key, sizeof key, "k%u", *count);
        (*items)[*count] =
            (struct command_label){.key = command_text(cmd, text_of(key)), .value = command_text(cmd, TEXT("v"))};
    }
}

static int join(struct world *w, uint32_t number, uint32_t workers_max)
{
    char id[32];
    snprintf(id, sizeof id, "_worker %u", number);
    struct command *cmd = world_command(w, COMMAND_WORKER_JOINED);
    struct command_worker_joined *joined = &cmd->worker_joined;
    *joined = (struct command_worker_joined){
        .id = command_text(cmd, text_of(id)), .session = ++w->session, .has_labels = true, .workers_max = workers_max};
    if (number == 0) fill_labels(cmd, &joined->labels.items, &joined->labels.count, LIMIT_LABELS_MAX + 1);
    return world_apply(w, cmd);
}

static int put_connector(struct world *w, uint32_t number, uint32_t connectors_max)
{
    char name[32];
    snprintf(name, sizeof name, "%u connector", number);
    struct command *cmd = world_command(w, COMMAND_CONNECTOR_PUT);
    struct command_connector_put *put = &cmd->connector_put;
    *put = (struct command_connector_put){.name = command_text(cmd, text_of(name)),
                                          .connector_type = command_text(cmd, TEXT("new")),
                                          .connectors_max = connectors_max};
    if (number == 0) fill_labels(cmd, &put->params.items, &put->params.count, LIMIT_CONNECTOR_PARAMS_MAX + 1);
    return world_apply(w, cmd);
}

static int put_spec(struct world *w, struct text normal)
{
    struct spec *spec = spec_of_normal_form(normal);
    struct plan_input in = {.control = w->control,
                            .liveness = &w->liveness,
                            .policy = &w->policy,
                            .wall_ms = w->wall_ms,
                            .node = 1,
                            .ids = &w->ids};
    uint32_t unplaced;
    struct command *cmd = plan_group_put(&in, spec, NULL, NULL, NULL, VERSION_CREATE, &unplaced);
    spec_free(spec);
    return world_apply(w, cmd);
}

static int put_group(struct world *w, uint32_t number, uint32_t groups_max)
{
    char id[16], spec[96];
    snprintf(id, sizeof id, "%u", number);
    snprintf(spec, sizeof spec, "{\"name\":\"g%u\",\"pipelines\":[{\"name\":\"p\",\"source\":\"s\"}]}", number);
    struct command_placement placement = {.pipeline = "p", .pipeline_id = id};
    struct command *cmd = world_command(w, COMMAND_GROUP_PUT);
    cmd->group_put = (struct command_group_put){
        .id = id, .spec = spec, .version = 1, .placements = {&placement, 1}, .groups_max = groups_max};
    return world_apply(w, cmd);
}

TEST(count_limits_are_taken_from_the_command)
{
    static const struct {
        int (*put)(struct world *w, uint32_t number, uint32_t count_max);
        uint32_t own_max;
    } kinds[] = {{join, LIMIT_WORKERS_MAX}, {put_connector, LIMIT_CONNECTORS_MAX}, {put_group, LIMIT_GROUPS_MAX}};
    for (size_t k = 0; k < ARRAY_COUNT(kinds); k++) {
        struct world w;
        uint32_t most = kinds[k].own_max;
        world_init(&w);
        for (uint32_t i = 0; i < 3; i++) CHECK_INT(kinds[k].put(&w, i, 2), i < 2 ? 0 : ERR_FULL);
        for (uint32_t i = 2; i <= most; i++) CHECK_INT(kinds[k].put(&w, i, most), i < most ? 0 : ERR_FULL);
        CHECK_INT(kinds[k].put(&w, most, most + 1), 0);
        CHECK_INT(kinds[k].put(&w, most + 1, most + 1), ERR_FULL);
        CHECK(world_survives_snapshot(&w));
        world_free(&w);
    }
}

TEST(spec_that_fails_current_validation_is_applied_and_restored)
{
    struct world w;
    OWNED(text_builder) spec = {0};
    world_init(&w);
    CHECK(world_join_with(&w, "w1", 1, 4, 2 * LIMIT_REPLICAS_MAX, NULL, NULL) == 0 &&
          world_connector(&w, "mq", "h") == 0);
    text_append_cstr(&spec,
                     "{\"name\":\"_a group\",\"dead_letter\":{\"connector\":\"mq\",\"topic\":\"#\"},\"pipelines\":[");
    text_append_format(&spec, "{\"name\":\"_many\",\"source\":\"s\",\"replicas\":%u},",
                       2 * LIMIT_INSTANCES_PER_GROUP_MAX);
    for (uint32_t i = 0; i < LIMIT_PIPELINES_PER_GROUP_MAX; i++)
        text_append_format(&spec, "{\"name\":\"p%u\",\"source\":\"s\"},", i);
    text_append_format(&spec, "{\"name\":\"%0*u\",\"source\":\"%0*u\",", LIMIT_NAME_BYTES_MAX + 1, 0,
                       LIMIT_VPL_SOURCE_BYTES_MAX + 1, 0);
    text_append_cstr(&spec, "\"state\":{\"disk\":\"tape\"},\"worker_selector\":{\"k\":\"v\"");
    for (uint32_t i = 0; i < LIMIT_LABELS_MAX; i++) text_append_format(&spec, ",\"k%u\":\"v\"", i);
    text_append_cstr(&spec, "}}],\"routes\":[{\"from_pipeline\":\"_new\",\"to_pipeline\":\"_new\",\"event_types\":[]}");
    for (uint32_t i = 0; i < LIMIT_ROUTES_PER_GROUP_MAX; i++)
        text_append_cstr(&spec, ",{\"from_pipeline\":\"p0\",\"to_pipeline\":\"p1\",\"event_types\":[\"*a\"]}");
    text_append_cstr(&spec, "]}");
    CHECK_INT(put_spec(&w, text_builder_view(&spec)), 0);
    CHECK_INT(w.control->instances.count, 2 * LIMIT_INSTANCES_PER_GROUP_MAX + LIMIT_PIPELINES_PER_GROUP_MAX + 1);
    CHECK(world_survives_snapshot(&w));
    world_free(&w);
}

static int set_retention(struct world *w, uint32_t events, uint32_t versions)
{
    struct command *cmd = world_command(w, COMMAND_RETENTION_SET);
#define RETENTION(name, limit, first, least) cmd->retention_set.name = (limit);
#include "coordinator/control/state/retention.def"
    cmd->retention_set.events = events;
    cmd->retention_set.versions = versions;
    return world_apply(w, cmd);
}

static int update(struct world *w)
{
    char spec[96];
    snprintf(spec, sizeof spec, "{'name':'g','pipelines':[{'name':'p','source':'s%u'}]}", (unsigned)w->index);
    return world_put(w, spec, NULL);
}

TEST(retention_follows_the_log_until_the_leader_proposes_its_own_limits)
{
    struct world w;
    world_init(&w);
    CHECK_INT(set_retention(&w, 0, 2), ERR_INVALID);
    CHECK_INT(set_retention(&w, 1, 1), ERR_INVALID);
    CHECK_INT(set_retention(&w, LIMIT_HISTORY_EVENTS_MAX + 5, LIMIT_VERSIONS_PER_GROUP_MAX + 5), 0);
    for (uint32_t i = 0; i < LIMIT_HISTORY_EVENTS_MAX + 10; i++) CHECK_INT(update(&w), 0);
    CHECK_INT(w.control->history_count, LIMIT_HISTORY_EVENTS_MAX + 5);
    CHECK_INT(control_group(w.control, "g")->versions.count, LIMIT_VERSIONS_PER_GROUP_MAX + 5);
    CHECK(world_survives_snapshot(&w));
    CHECK_INT(world_apply(&w, plan_retention(w.control, w.wall_ms, 1)), 0);
    CHECK(plan_retention(w.control, w.wall_ms, 1) == NULL);
    CHECK_INT(update(&w), 0);
    CHECK_INT(w.control->history_count, LIMIT_HISTORY_EVENTS_MAX);
    CHECK_INT(control_history(w.control, LIMIT_HISTORY_EVENTS_MAX - 1)->index, w.index);
    CHECK_INT(control_group(w.control, "g")->versions.count, LIMIT_VERSIONS_PER_GROUP_MAX);
    world_free(&w);
}
