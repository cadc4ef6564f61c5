/* Tests that apply rejects an edit if another entry has outdated its check. */
#include "coordinator/control/state/checkers.h"
#include "tests/unit/coordinator/control/world.h"
#include "tests/unit/test.h"

#define ONE "{'name':'g','pipelines':[{'name':'p0','source':'a'}]}"
#define EDITED "{'name':'g','pipelines':[{'name':'p0','source':'b'}]}"

/* Returns an edit of p0 or of its connector, which has been checked in the current state. */
static struct command *checked_edit(struct world *w, bool is_connector)
{
    struct command *cmd;
    if (is_connector) {
        cmd = world_command(w, COMMAND_CONNECTOR_PUT);
        cmd->connector_put = (struct command_connector_put){.name = command_text(cmd, TEXT("mq")),
                                                            .connector_type = command_text(cmd, TEXT("mqtt")),
                                                            .may_exist = true};
    } else {
        struct spec *spec = world_spec(EDITED);
        struct plan_input in = {.control = w->control, .wall_ms = w->wall_ms, .ids = &w->ids};
        cmd = plan_group_put(&in, spec, NULL, NULL, control_group(w->control, "g"), VERSION_UPDATE, &(uint32_t){0});
        spec_free(spec);
    }
    struct text_list *checked = is_connector ? &cmd->connector_put.checked : &cmd->group_put.checked;
    *checked = (struct text_list){command_items(cmd, 1, sizeof(char *)), 1};
    checked->items[0] = command_text(cmd, text_of(world_instance(w, "p0")->pipeline_id));
    *(is_connector ? &cmd->connector_put.checked_hash : &cmd->group_put.checked_hash) =
        checkers_hash(w->control, checked);
    return cmd;
}

TEST(edit_is_stored_only_if_its_check_is_still_valid)
{
    enum { UNRELATED, MOVE, LOSS, RESTART, CONNECTOR, PIPELINE, CHANGES };
    for (int i = 0; i < 2 * CHANGES; i++) {
        struct world w;
        int change = i % CHANGES;
        world_init(&w);
        CHECK(world_join(&w, "w1", 1) == 0 && world_join(&w, "w2", 1) == 0 && world_connector(&w, "mq", "b1") == 0);
        CHECK_INT(world_put(&w, ONE, "mq"), 0);
        world_settle(&w);
        struct command *edit = checked_edit(&w, i >= CHANGES);
        if (change == UNRELATED) CHECK_INT(world_join(&w, "w3", 1), 0);
        if (change == MOVE) CHECK_INT(world_move(&w, world_instance(&w, "p0"), "w2"), 0);
        if (change == LOSS) CHECK_INT(world_lose(&w, "w1"), 0);
        if (change == RESTART) CHECK_INT(world_join(&w, "w1", 2), 0);
        if (change == CONNECTOR) CHECK_INT(world_connector(&w, "mq", "b2"), 0);
        if (change == PIPELINE) CHECK_INT(world_put(&w, EDITED, "mq"), 0);
        CHECK_INT(world_apply(&w, edit), change == UNRELATED ? 0 : ERR_STALE);
        world_free(&w);
    }
}
