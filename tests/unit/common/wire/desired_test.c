/* Tests that a worker's desired assignments are split into messages within the size limit. */
#include <stdlib.h>

#include "common/base/limits.h"
#include "common/base/mem.h"
#include "common/wire/ws_frame.h"
#include "tests/unit/test.h"

struct seen {
    unsigned messages;
    unsigned assignments;
    unsigned omitted;
    unsigned undeployed;
    size_t longest;
    bool is_last_seen;
    bool is_wrong;
};

static void on_message(void *arg, struct text message)
{
    struct seen *seen = arg;
    struct arena arena = {0};
    struct ws_frame frame;
    if (ws_frame_read(&frame, &arena, message, NULL) != 0 || seen->is_last_seen)
        seen->is_wrong = true;
    else {
        seen->is_last_seen = !frame.desired.has_more;
        seen->assignments += frame.desired.assignments_count;
        seen->undeployed += frame.desired.undeployed_count;
        seen->is_wrong |= frame.desired.has_more && frame.desired.undeployed_count > 0;
        for (uint32_t i = 0; i < frame.desired.undeployed_count; i++)
            seen->is_wrong |= strlen(frame.desired.undeployed[i]) != LIMIT_NAME_BYTES_MAX;
    }
    seen->messages++;
    if (message.length > seen->longest) seen->longest = message.length;
    arena_free(&arena);
}

static void on_omitted(void *arg, const struct run_assignment *assignment)
{
    struct seen *seen = arg;
    seen->omitted++;
    seen->is_wrong |= strcmp(assignment->name, "p") != 0;
}

static struct seen send_set(const struct run_assignment *assignments, uint32_t count)
{
    struct seen seen = {0};
    struct ws_desired_sink sink = {.arg = &seen, .send = on_message, .on_oversized = on_omitted};
    ws_desired_send(&(struct wire_desired){.index = 7, .assignments = assignments, .assignments_count = count}, &sink);
    return seen;
}

TEST(an_empty_set_is_one_message)
{
    struct seen seen = send_set(NULL, 0);
    CHECK_INT(seen.messages, 1);
    CHECK(seen.is_last_seen && !seen.is_wrong);
}

TEST(a_large_set_is_split_and_nothing_is_lost)
{
    enum { COUNT = 100 };
    char *source = mem_zalloc(LIMIT_VPL_SOURCE_BYTES_MAX);
    memset(source, 'x', LIMIT_VPL_SOURCE_BYTES_MAX - 1);
    struct run_assignment assignments[COUNT];
    for (int i = 0; i < COUNT; i++)
        assignments[i] = (struct run_assignment){
            .pipeline_id = "id", .group = "g", .name = "p", .epoch = 1, .replicas = 1, .source = source};
    struct seen seen = send_set(assignments, COUNT);
    free(source);
    CHECK_INT(seen.messages, 7); /* Each message has room for 15 assignments of 64 KiB. */
    CHECK_INT(seen.assignments, COUNT);
    CHECK(seen.longest <= LIMIT_WS_MESSAGE_BYTES_MAX);
    CHECK(seen.is_last_seen && !seen.is_wrong && seen.omitted == 0);
}

/* The assignments alone almost fill one message, and the undeployed pipelines have names of the maximum length. */
TEST(undeployed_pipelines_are_listed_in_the_last_message)
{
    enum { COUNT = 15 };
    static const char *undeployed[WIRE_UNDEPLOYED_MAX];
    char name[LIMIT_NAME_BYTES_MAX + 1];
    char *source = mem_zalloc(LIMIT_VPL_SOURCE_BYTES_MAX);
    struct run_assignment assignments[COUNT];
    struct seen seen = {0};
    struct ws_desired_sink sink = {.arg = &seen, .send = on_message};
    memset(name, 'n', sizeof name - 1);
    name[sizeof name - 1] = '\0';
    memset(source, 'x', LIMIT_VPL_SOURCE_BYTES_MAX - 1);
    for (size_t i = 0; i < ARRAY_COUNT(undeployed); i++) undeployed[i] = name;
    for (int i = 0; i < COUNT; i++)
        assignments[i] = (struct run_assignment){
            .pipeline_id = "id", .group = "g", .name = "p", .epoch = 1, .replicas = 1, .source = source};
    ws_desired_send(&(struct wire_desired){.index = 7,
                                           .assignments = assignments,
                                           .assignments_count = COUNT,
                                           .undeployed = undeployed,
                                           .undeployed_count = ARRAY_COUNT(undeployed)},
                    &sink);
    free(source);
    CHECK_INT(seen.messages, 2);
    CHECK_INT(seen.assignments, COUNT);
    CHECK_INT(seen.undeployed, ARRAY_COUNT(undeployed));
    CHECK(seen.longest <= LIMIT_WS_MESSAGE_BYTES_MAX && seen.is_last_seen && !seen.is_wrong);
}

/* Returns an assignment with `count` connectors of 128 KiB each. */
static struct run_assignment with_connectors(struct arena *arena, uint32_t count)
{
    struct named_text *params = arena_zalloc(arena, LIMIT_CONNECTOR_PARAMS_MAX * sizeof *params);
    struct connector_def *connectors = arena_zalloc(arena, count * sizeof *connectors);
    char *value = arena_zalloc(arena, LIMIT_CONNECTOR_PARAM_BYTES_MAX + 1);
    memset(value, 'v', LIMIT_CONNECTOR_PARAM_BYTES_MAX);
    for (uint32_t i = 0; i < LIMIT_CONNECTOR_PARAMS_MAX; i++) {
        char name[] = {'n', (char)('a' + i / 26), (char)('a' + i % 26), '\0'};
        params[i] = (struct named_text){.name = arena_strndup(arena, name, 3), .value = value};
    }
    for (uint32_t i = 0; i < count; i++)
        connectors[i] = (struct connector_def){
            .name = "c", .type = "t", .params = params, .params_count = LIMIT_CONNECTOR_PARAMS_MAX};
    return (struct run_assignment){.pipeline_id = "id",
                                   .group = "g",
                                   .name = "p",
                                   .epoch = 1,
                                   .replicas = 1,
                                   .source = "s",
                                   .connectors = connectors,
                                   .connectors_count = count};
}

TEST(oversized_assignment_is_omitted)
{
    struct arena arena = {0};
    struct run_assignment assignments[] = {with_connectors(&arena, 5), with_connectors(&arena, 7),
                                           with_connectors(&arena, 9), with_connectors(&arena, 1)};
    struct seen seen = send_set(assignments, ARRAY_COUNT(assignments));
    arena_free(&arena);
    CHECK(!seen.is_wrong && seen.is_last_seen);
    CHECK_INT(seen.omitted, 1);
    CHECK_INT(seen.assignments, 3);
    CHECK(seen.longest <= LIMIT_WS_MESSAGE_BYTES_MAX);
}
