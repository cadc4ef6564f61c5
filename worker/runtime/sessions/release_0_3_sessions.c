/* Reads a session record whose description is an earlier program. Release 0.3 converted the programs that its
 * predecessor had stored to such records, and keeps them until their sessions are drained. */
#include "common/base/mem.h"
#include "worker/runtime/runner.h"
#include "worker/runtime/sessions/session_record.h"

static struct connector_def read_connector(const struct json *connector, struct arena *arena)
{
    const struct json *params = json_get(connector, "params");
    struct named_text *items = arena_zalloc(arena, (json_count(params) + 1) * sizeof *items);
    uint32_t count = 0;
    for (const struct json *param = json_first(params); param != NULL; param = json_next(param))
        items[count++] = (struct named_text){json_key(param), json_text_or(params, json_key(param), "")};
    return (struct connector_def){json_text_or(connector, "name", ""), json_text_or(connector, "type", ""), items,
                                  count};
}

struct runner *release_0_3_read_sessions(const struct json *description, struct text layout, struct runner_spec from,
                                         bool has_run)
{
    OWNED(arena) arena = {0};
    OWNED(text_builder) why = {0};
    const struct json *list = json_get(description, "connectors");
    struct connector_def *connectors = arena_zalloc(&arena, (json_count(list) + 1) * sizeof *connectors);
    uint32_t replicas = (uint32_t)json_u64_or(description, "replicas", 1);
    struct run_assignment spec = *from.spec;
    spec.connectors = connectors;
    spec.connectors_count = 0;
    for (const struct json *at = json_first(list); at != NULL; at = json_next(at))
        connectors[spec.connectors_count++] = read_connector(at, &arena);
    spec.source = json_text_or(description, "source", "");
    spec.partition_key = json_text_or(description, "partition_key", NULL);
    spec.replicas = replicas > spec.replica ? replicas : spec.replica + 1;
    spec.sessions = arena_text(&arena, layout).data;
    spec.has_run = has_run;
    spec.files = (struct file_bundle){.is_omitted = true};
    spec.reshard = (struct run_reshard){0};
    spec.dead_letter = (struct run_dead_letter){0};
    from.spec = &spec;
    struct runner *runner;
    return runner_create(&runner, &from, &why) == 0 ? runner : NULL;
}
