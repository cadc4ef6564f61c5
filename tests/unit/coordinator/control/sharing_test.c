/* Tests shared feeds: which pipelines share, and how carriers and their members are deployed, updated and recovered. */
#include "common/base/mem.h"
#include "coordinator/control/apply/new_cluster.h"
#include "coordinator/control/plan/plan_feeds.h"
#include "coordinator/control/state/health.h"
#include "coordinator/control/state/sharing.h"
#include "tests/unit/coordinator/control/world.h"
#include "tests/unit/test.h"

/* ---- Deploying ---- */

/* Appends a pipeline that is written as NAME=FILTER, optionally followed by options after commas: `feed:NAME`, `qos0`,
 * `sync`, `direct`, or any other word, which only changes the program. */
static void append_pipeline(struct text_builder *json, struct text word)
{
    struct text name, rest, option;
    (void)text_cut(word, '=', &name, &rest);
    text_append_format(json, "{'name':'%.*s'", TEXT_ARGS(name));
    OWNED(text_builder) source = {0};
    while (rest.length > 0) {
        (void)text_cut(rest, ',', &option, &rest);
        if (text_starts_with(option, "feed:"))
            text_append_format(json, ",'feed':'%.*s'", (int)option.length - 5, option.data + 5);
        else if (text_is(option, "sync"))
            text_append_cstr(json, ",'state':{'disk':'sync'}");
        else
            text_append_format(&source, "%.*s,", TEXT_ARGS(option));
    }
    text_append_format(json, ",'source':'%s'}", source.data);
}

/* Deploys pipelines that are separated by spaces. After a refusal, w->trace has the reason. */
static int put(struct world *w, const char *pipelines)
{
    OWNED(text_builder) json = {0};
    text_append_cstr(&json, "{'name':'g','pipelines':[");
    for (struct text rest = text_of(pipelines), word; rest.length > 0;) {
        (void)text_cut(rest, ' ', &word, &rest);
        append_pipeline(&json, word);
        text_append_cstr(&json, rest.length > 0 ? "," : "]}");
    }
    struct spec *spec = world_spec(json.data);
    for (uint32_t i = 0; i < spec->pipelines.count; i++) {
        struct spec_pipeline *pipeline = &spec->pipelines.items[i];
        char *filter = mem_strndup(pipeline->source, strcspn(pipeline->source, ","));
        pipeline->reads = (struct spec_reads){.connector = mem_strdup("mq"), .qos = !strstr(pipeline->source, "qos0")};
        pipeline->reads.is_direct = strstr(pipeline->source, "direct") != NULL;
        text_list_add(&pipeline->reads.filters, filter);
        free(filter);
    }
    text_builder_clear(&w->trace);
    int rc = plan_feeds(w->control, spec, w->index, &w->trace);
    if (rc == 0) return world_put_spec(w, spec, "mq");
    spec_free(spec);
    return rc;
}

static struct group *group_of(const struct world *w)
{
    return control_group(w->control, "g");
}

static struct instance *carrier_of(struct world *w, const char *member)
{
    return world_instance(w, member)->sharing.carrier;
}

/* Formats the members of each feed, such as "[a b][c d]". */
static const char *feeds(struct world *w)
{
    text_builder_clear(&w->trace);
    for (uint32_t i = 0; i < group_of(w)->carriers.count; i++) {
        const struct instance *member;
        const char *separator = "[";
        for (uint32_t at = 0; (member = sharing_next_pipeline(group_of(w)->carriers.items[i], &at)) != NULL;) {
            text_append_format(&w->trace, "%s%s", separator, member->name);
            separator = " ";
        }
        text_append_char(&w->trace, ']');
    }
    return text_builder_cstr(&w->trace);
}

static bool reads(const struct instance *carrier, const char *filter)
{
    char quoted[64];
    (void)snprintf(quoted, sizeof quoted, "\"%s\"", filter);
    return strstr(instance_spec(carrier)->source, quoted) != NULL;
}

/* ---- Model workers ---- */

static void report(struct world *w, const struct instance *instance, const struct assignment *from,
                   enum run_state state)
{
    (void)!world_report(w, from->worker->id, "g", instance->pipeline_id, from->epoch, state);
}

/* Sends the next report that healthy workers would send for the instance. */
static void respond(struct world *w, const struct instance *instance)
{
    const struct assignment *next = instance_next(instance);
    const struct instance *host = instance_host(instance);
    if (next->worker == NULL || worker_is_lost(next->worker) || instance->status == INSTANCE_FAILED) return;
    if (host != instance && !instance_is_running(host)) return;
    if (instance_awaits_copy(instance)) {
        if (instance->copies.primary.worker != NULL)
            (void)!world_report_server(w, instance, RUN_PREPARED, next->epoch, 0);
    } else if (instance->handover == HANDOVER_STOPPING) {
        report(w, instance, &instance->current, RUN_STOPPED);
    } else if (instance_is_target_copying(instance)) {
        (void)!world_report_feed(w, instance->current.worker->id, instance, instance->current.epoch, next->epoch, 0);
    } else if (instance->handover == HANDOVER_PREPARING) {
        report(w, instance, next, RUN_PREPARED);
    } else if (instance->target.worker == NULL && instance_standby_is_outdated(instance)) {
        (void)!world_report_edit(w, instance);
    } else if (instance_is_draining(instance)) {
        report(w, instance, next, RUN_DRAINED);
    } else {
        uint64_t link = instance_standby_link(instance);
        bool has_standby = instance->standby.worker != NULL;
        (void)!world_report_feed(w, next->worker->id, instance, next->epoch, has_standby ? link : 0,
                                 has_standby ? 0 : link);
    }
}

static void respond_all(struct world *w)
{
    OWNED(text_list) ids = {0};
    MAP_EACH (entry, &w->control->instances) text_list_add(&ids, entry->key);
    for (uint32_t i = 0; i < ids.count; i++)
        if (control_instance(w->control, ids.items[i]) != NULL) respond(w, control_instance(w->control, ids.items[i]));
}

static void converge(struct world *w)
{
    for (uint32_t round = 0; round < 16; round++) {
        respond_all(w);
        (void)world_run(w);
    }
}

static void setup(struct world *w, const char *pipelines)
{
    world_init(w);
    INVARIANT(world_join(w, "w1", 1) == 0 && world_join(w, "w2", 1) == 0 && world_connector(w, "mq", "b1") == 0);
    INVARIANT(put(w, pipelines) == 0);
    converge(w);
    INVARIANT(group_status(group_of(w)) == GROUP_RUNNING);
}

/* ---- Assigning feeds ---- */

TEST(new_pipelines_share_if_they_fit_one_session_and_spread_over_the_workers)
{
    static const char *const cases[][2] = {
        {"a=t/1 b=t/1", "[a b]"},
        {"a=t/1", ""},
        {"a=t/1 b=t/2", ""},
        {"a=t/1 b=t/2 c=t/3 d=t/4 e=t/5", "[a c e][b d]"},
        {"a=t/1 b=t/1 c=t/1 d=t/2 e=t/3 f=t/4", "[a b c][d e f]"},
        {"a=t/1,direct b=t/2,direct c=t/3,direct d=t/4", ""},
        {"a=t/1,direct b=t/1,direct", "[a b]"},
        {"a=t/1 b=t/2 c=t/+", "[a b c]"},
        {"a=t/1/x b=t/2/x c=t/+/+ d=t/#", "[a b c d]"},
        {"a=t/+/x b=t/1/+", ""},
        {"a=t/# b=t/+/x c=t/1/+", "[a b]"},
        {"a=t b=t,qos0 c=t d=t,qos0", "[a c][b d]"},
        {"a=t b=t,sync", ""},
        {"a=t,feed:x b=u,feed:x c=t", "[a b]"},
        {"a=t,feed:x b=t,feed:y", "[a][b]"},
    };
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++) {
        struct world w;
        setup(&w, cases[i][0]);
        CHECK_STR(feeds(&w), cases[i][1]);
        CHECK(world_survives_snapshot(&w));
        world_free(&w);
    }
}

TEST(deployed_pipelines_keep_their_feed_while_they_fit)
{
    static const char *const cases[][3] = {
        {"a=t/1 b=t/2", "a=t/1 b=t/1", ""},
        {"a=t/1 b=t/2", "a=t/1 b=t/2 c=t/#", "[c]"},
        {"a=t", "a=t b=t c=t", "[b c]"},
        {"a=t", "a=t b=u", "[b]"},
        {"a=t", "a=t b=t,qos0", ""},
        {"a=t,direct", "a=t,direct b=t,direct c=u,direct", "[b]"},
        {"a=t", "a=t,feed:x", "[a]"},
        {"a=t b=t", "a=t b=t c=u d=v e=w", "[a b e][c d]"},
        {"a=t b=t", "a=t b=u", "[a b]"},
        {"a=t b=t", "a=t,qos0 b=t,qos0", "[a b]"},
        {"a=t b=t c=t", "a=t,qos0 b=t c=t", "[b c]"},
        {"a=t b=t c=t d=t", "a=t b=t c=t,feed:x d=t,feed:x", "[a b][c d]"},
        {"a=t b=u", "a=t,feed:x b=u,feed:x", "[a b]"},
        {"a=t b=t", "b=t", "[b]"},
        {"a=t b=t", "c=u", ""},
    };
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++) {
        struct world w;
        setup(&w, cases[i][0]);
        CHECK_INT(put(&w, cases[i][1]), 0);
        converge(&w);
        CHECK_STR(feeds(&w), cases[i][2]);
        CHECK_INT(group_status(group_of(&w)), GROUP_RUNNING);
        world_free(&w);
    }
}

TEST(a_pipeline_that_does_not_fit_its_named_feed_is_refused)
{
    struct world w;
    setup(&w, "a=t/+/x,feed:hot");
    CHECK_INT(put(&w, "a=t/+/x,feed:hot b=t/1/+,feed:hot"), ERR_INVALID);
    CHECK_STR(w.trace.data, "Pipeline 'b' cannot join the feed 'hot', because its filter \"t/1/+\" partly overlaps "
                            "\"t/+/x\". Change that, or name another feed");
    world_free(&w);
}

TEST(feeds_of_unrelated_pipelines_run_on_different_workers_and_leave_room_for_edits)
{
    struct world w;
    OWNED(text_builder) before = {0}, after = {0};
    for (uint32_t i = 0; i < 250; i++) {
        text_append_format(&before, "%sp%u=t/%u", i == 0 ? "" : " ", i, i);
        text_append_format(&after, "%sp%u=u/%u", i == 0 ? "" : " ", i, i);
    }
    setup(&w, before.data);
    CHECK_INT(group_of(&w)->carriers.count, 2);
    CHECK_INT(sharing_count_pipelines(control_worker(w.control, "w1")), 125);
    text_append_cstr(&after, " a=a b=b c=c d=d e=e f=f g=g h=h i=i j=j");
    CHECK_INT(put(&w, after.data), 0);
    CHECK_INT(group_of(&w)->carriers.count, 3);
    CHECK_INT(group_of(&w)->instances.count, 260);
    for (uint32_t i = 0; i < 250; i++) {
        const struct instance *member = group_of(&w)->instances.items[i];
        CHECK(reads(member->sharing.carrier, instance_spec(member)->reads.filters.items[0]));
    }
    world_free(&w);
}

/* ---- Updates ---- */

TEST(a_feed_counts_once_and_subscribes_to_its_widest_filters)
{
    struct world w;
    world_init(&w);
    CHECK_INT(world_join_with(&w, "w1", 1, 4, 1, NULL, NULL) + world_connector(&w, "mq", "b1"), 0);
    CHECK_INT(put(&w, "a=t/1 b=t/# c=t/+"), 0);
    converge(&w);
    CHECK_INT(group_status(group_of(&w)), GROUP_RUNNING);
    CHECK_INT(worker_load(control_worker(w.control, "w1")), 1);
    CHECK_STR(instance_spec(carrier_of(&w, "a"))->source, "stream In0 = Input.from(mq, topic: \"t/#\", qos: 1)\n");
    world_free(&w);
}

TEST(new_pipelines_leave_a_solo_alone)
{
    struct world w;
    setup(&w, "a=t");
    const struct instance *solo = world_instance(&w, "a");
    uint64_t epoch = solo->last_epoch;
    CHECK_INT(put(&w, "a=t b=t"), 0);
    converge(&w);
    CHECK_INT(put(&w, "a=t b=t c=t"), 0);
    converge(&w);
    CHECK_STR(feeds(&w), "[b c]");
    CHECK_INT(group_status(group_of(&w)), GROUP_RUNNING);
    CHECK(world_instance(&w, "a") == solo && solo->last_epoch == epoch && solo->standby.is_in_sync);
    world_free(&w);
}

TEST(adding_editing_and_deleting_a_member_leaves_the_others_alone)
{
    static const char *const versions[] = {"a=t b=t c=t", "a=t b=t,v2 c=t", "a=t c=t"};
    struct world w;
    setup(&w, "a=t b=t");
    const struct instance *a = world_instance(&w, "a"), *carrier = a->sharing.carrier;
    uint64_t epochs = a->last_epoch + carrier->last_epoch;
    for (size_t i = 0; i < ARRAY_COUNT(versions); i++) {
        CHECK_INT(put(&w, versions[i]), 0);
        converge(&w);
        CHECK_INT(group_of(&w)->rollout.state, ROLLOUT_DONE);
        CHECK(a->last_epoch + carrier->last_epoch == epochs && carrier->standby.is_in_sync);
    }
    world_free(&w);
}

TEST(the_carrier_subscribes_before_a_member_changes_and_unsubscribes_afterwards)
{
    struct world w;
    setup(&w, "a=t/1,feed:x b=t/2,feed:x");
    const struct instance *carrier = carrier_of(&w, "a");
    CHECK_INT(put(&w, "a=t/1,feed:x b=t/3,feed:x"), 0);
    CHECK(reads(carrier, "t/2") && reads(carrier, "t/3"));
    CHECK(carrier->roll == ROLL_STARTED && world_instance(&w, "b")->roll == ROLL_WAITING);
    converge(&w);
    CHECK(!reads(carrier, "t/2") && reads(carrier, "t/3") && carrier->status == INSTANCE_RUNNING);
    world_free(&w);
}

TEST(a_connector_change_stays_although_the_carrier_fails)
{
    struct world w;
    setup(&w, "a=t b=t");
    const struct instance *carrier = carrier_of(&w, "a");
    CHECK_INT(world_connector(&w, "mq", "wrong"), 0);
    CHECK_STR(label_get(&instance_program(carrier).contents->items[0].params, "host"), "wrong");
    report(&w, carrier, &carrier->current, RUN_FAILED);
    converge(&w);
    CHECK_INT(group_of(&w)->rollout.state, ROLLOUT_DONE);
    CHECK_STR(label_get(&instance_program(carrier).contents->items[0].params, "host"), "wrong");
    CHECK_STR(label_get(&control_connector(w.control, "mq")->spec.params, "host"), "wrong");
    world_free(&w);
}

TEST(a_member_that_leaves_exports_its_state_again_after_a_takeover)
{
    struct world w;
    setup(&w, "a=t b=t");
    const struct instance *old = world_instance(&w, "b");
    CHECK_INT(put(&w, "a=t b=t,qos0"), 0);
    const struct instance *successor = world_instance(&w, "b");
    respond(&w, successor);
    respond(&w, old);
    CHECK(old->status == INSTANCE_STOPPED && sharing_is_listed(old) && successor->first_epoch != 0);
    CHECK_STR(old->copies.primary.worker, "w1");
    CHECK_INT(world_lose(&w, "w1"), 0);
    CHECK(old->status == INSTANCE_DEPLOYING && !copies_are_needed(old));
    respond(&w, carrier_of(&w, "a"));
    respond(&w, old);
    CHECK_STR(old->copies.primary.worker, "w2");
    converge(&w);
    CHECK_STR(feeds(&w), "[a]");
    world_free(&w);
}

/* ---- Failures ---- */

TEST(one_entry_gives_all_members_the_epochs_that_the_standby_has_prepared)
{
    struct world w;
    setup(&w, "a=t b=t");
    CHECK_STR(world_show(&w, "b"), "b Running w1@1");
    CHECK_STR(world_instance(&w, "b")->sharing.prepared_worker, "w2");
    CHECK_INT(world_silent(&w, "w1"), 0);
    CHECK_STR(world_show(&w, "a"), "a Deploying w2@2");
    CHECK_STR(world_show(&w, "b"), "b Deploying w2@2");
    CHECK_STR(world_events(&w), "worker_silent migration_started");
    respond(&w, carrier_of(&w, "a"));
    respond(&w, world_instance(&w, "a"));
    CHECK_STR(world_events(&w), "");
    world_free(&w);
}

TEST(a_group_can_be_deleted_while_its_feed_fails_over)
{
    struct world w;
    setup(&w, "a=t b=t");
    CHECK_INT(world_silent(&w, "w1"), 0);
    CHECK_INT(w.control->migrations_open, 1);
    struct command *cmd = world_command(&w, COMMAND_GROUP_DELETED);
    cmd->group_deleted.id = command_text(cmd, text_of(group_of(&w)->id));
    CHECK_INT(world_apply(&w, cmd), 0);
    CHECK(w.control->instances.count == 0 && w.control->migrations_open == 0);
    world_free(&w);
}

TEST(a_failed_member_retries_in_place_and_its_refused_filter_replaces_no_other)
{
    struct world w;
    world_init(&w);
    CHECK_INT(world_join(&w, "w1", 1) + world_join(&w, "w2", 1) + world_connector(&w, "mq", "b1"), 0);
    CHECK_INT(put(&w, "a=broken/1 b=#"), 0);
    const struct instance *b = world_instance(&w, "b");
    struct command *cmd = world_command(&w, COMMAND_REPORTED);
    struct command_report refusal = {"w1", b->pipeline_id, 1, RUN_FAILED, .error = "the broker refused \"#\""};
    cmd->reported.reports.items = &refusal;
    cmd->reported.reports.count = 1;
    CHECK_INT(world_apply(&w, cmd), 0);
    CHECK(!sharing_is_listed(b) && reads(carrier_of(&w, "a"), "broken/1"));
    for (int attempt = 0; attempt < 5; attempt++) {
        respond(&w, carrier_of(&w, "a"));
        world_advance(&w, 30000);
        (void)world_run(&w);
        CHECK(b->status == INSTANCE_DEPLOYING && b->current.worker == control_worker(w.control, "w1"));
        CHECK(reads(carrier_of(&w, "a"), "#"));
        report(&w, b, &b->current, RUN_FAILED);
    }
    CHECK_INT(w.control->migrations.count, 0);
    world_free(&w);
}

TEST(the_first_crash_quarantines_only_its_member)
{
    struct world w;
    setup(&w, "a=t b=t");
    report(&w, world_instance(&w, "b"), &world_instance(&w, "b")->current, RUN_CRASHED);
    CHECK_INT(world_lose(&w, "w1"), 0);
    CHECK_STR(world_show(&w, "b"), "b Deploying w2@2");
    CHECK(instance_must_pause(world_instance(&w, "b")) && !instance_must_pause(world_instance(&w, "a")));
    world_free(&w);
}

TEST(a_member_has_the_conditions_of_its_feed)
{
    struct world w;
    struct instance_health health;
    setup(&w, "a=t b=t");
    CHECK_INT(world_lose(&w, "w2") + world_lose(&w, "w1"), 0);
    (void)world_run(&w);
    health_of_instance(w.control, world_instance(&w, "b"), w.wall_ms, &health);
    CHECK(health.conditions[CONDITION_WAITING_FOR_STATE].is_present && health.worst == SEVERITY_FAILING);
    CHECK_INT(instance_shown_status(world_instance(&w, "b")), INSTANCE_WAITING_FOR_STATE);
    world_free(&w);
}

/* ---- Deletions and resets ---- */

static int reset(struct world *w, const char *pipeline)
{
    struct command *cmd = world_command(w, COMMAND_STATE_RESET);
    cmd->state_reset.id = command_text(cmd, text_of(group_of(w)->id));
    if (pipeline != NULL) cmd->state_reset.pipeline = command_text(cmd, text_of(pipeline));
    return world_apply(w, cmd);
}

static void run_out_of_memory(struct world *w, const char *member)
{
    const struct worker *worker = instance_next(carrier_of(w, member))->worker;
    liveness_closed(&w->liveness, worker->id, worker->session, 1, WORKER_REASON_OUT_OF_MEMORY, w->now_ms);
    converge(w);
}

TEST(a_deletion_ends_the_quarantine_of_a_feed_from_format_11_on)
{
    for (uint32_t format = 10; format <= 11; format++) {
        struct world w;
        setup(&w, "a=t b=t c=t");
        w.control->raised_format = format == 10 ? 0 : format;
        for (uint32_t i = 0; i < QUARANTINE_OOM_COUNT; i++) run_out_of_memory(&w, "a");
        CHECK_INT(carrier_of(&w, "a")->status, INSTANCE_QUARANTINED);
        CHECK_INT(put(&w, "a=t b=t"), 0);
        CHECK_INT(instance_is_quarantined(carrier_of(&w, "a")), format == 10);
        world_free(&w);
    }
}

TEST(a_deletion_or_reset_clears_the_count_of_crashes)
{
    for (int is_reset = 0; is_reset <= 1; is_reset++) {
        struct world w;
        setup(&w, "a=t b=t c=t");
        w.control->raised_format = 11;
        run_out_of_memory(&w, "a");
        CHECK_INT(carrier_of(&w, "a")->oom_count, 1);
        CHECK_INT(is_reset ? reset(&w, "c") : put(&w, "a=t b=t"), 0);
        CHECK_INT(carrier_of(&w, "a")->oom_count, 0);
        world_free(&w);
    }
}

TEST(a_reset_ends_a_wait_for_state_only_if_another_worker_can_start)
{
    struct world w;
    setup(&w, "a=t b=t");
    w.control->raised_format = 11;
    CHECK_INT(world_lose(&w, "w2") + world_lose(&w, "w1"), 0);
    (void)world_run(&w);
    CHECK_INT(reset(&w, NULL), 0);
    CHECK(carrier_of(&w, "a")->status == INSTANCE_WAITING_FOR_STATE && carrier_of(&w, "a")->states_lost == 0);
    CHECK_INT(world_join(&w, "w3", 1) + reset(&w, NULL), 0);
    CHECK_INT(carrier_of(&w, "a")->states_lost, 1);
    world_free(&w);
}

TEST(a_member_can_be_reset_during_its_update)
{
    struct world w;
    setup(&w, "a=t b=t");
    CHECK_INT(put(&w, "a=t,v2 b=t,v2"), 0);
    CHECK_INT(reset(&w, NULL), ERR_BUSY);
    w.control->raised_format = 11;
    CHECK_INT(reset(&w, NULL), 0);
    converge(&w);
    CHECK(group_status(group_of(&w)) == GROUP_RUNNING && group_of(&w)->rollout.state == ROLLOUT_DONE);
    world_free(&w);
}

/* ---- Random histories ---- */

static const char *const worker_ids[] = {"w1", "w2", "w3"};

struct observer {
    struct world *w;
    const struct worker *worker;
    struct map epochs; /* Maps an id and an epoch to the hash of the worker and the program, a uint64_t. */
    uint64_t sum, sums[3], indexes[3]; /* Identify each worker's desired set. */
    uint32_t violations;
};

static void observe_assignment(void *arg, const struct instance *instance, uint64_t epoch)
{
    struct observer *o = arg;
    char key[64];
    (void)snprintf(key, sizeof key, "%s %" PRIu64, instance->pipeline_id, epoch);
    bool is_served = instance_is_served_by(instance, o->worker);
    uint64_t members = is_served ? 0 : instance->sharing.members_hash;
    o->sum += text_hash(members + (epoch == instance->sharing.prepared_epoch), text_of(key));
    if (is_served || (epoch == instance->standby.epoch && instance_standby_is_outdated(instance))) return;
    uint64_t hash =
        text_hash(text_hash(1, text_of(o->worker->id)), text_of(instance_program_at(instance, epoch).pipeline->source));
    if (map_get_cstr(&o->epochs, key) == NULL)
        (void)map_put_cstr(&o->epochs, key, memcpy(mem_zalloc(sizeof hash), &hash, sizeof hash));
    o->violations += *(uint64_t *)map_get_cstr(&o->epochs, key) != hash;
}

/* Checks that an epoch has one worker and one program, that workers are notified, that members follow, and that no
 * epoch runs on after a reset. */
static void observe(struct observer *o)
{
    for (uint32_t i = 0; i < ARRAY_COUNT(worker_ids); i++) {
        o->worker = control_connected_worker(o->w->control, worker_ids[i]);
        o->sum = 0;
        if (o->worker != NULL) control_desired(o->w->control, o->worker, observe_assignment, o);
        o->violations += o->worker != NULL && o->sum != o->sums[i] && o->worker->desired_index == o->indexes[i];
        o->sums[i] = o->sum;
        o->indexes[i] = o->worker == NULL ? 0 : o->worker->desired_index;
    }
    MAP_EACH (entry, &o->w->control->instances) {
        const struct instance *instance = entry->value;
        if (instance_is_running(instance)) o->violations += instance->current.epoch < instance->cleared_before;
        if (instance_is_member(instance) && instance->current.worker != NULL)
            o->violations += instance_desired_epoch(instance->sharing.carrier, instance->current.worker) == 0;
    }
}

static void put_random(struct world *w, struct rng *r)
{
    static const char *const programs[] = {"t/1", "t/1", "t/1,v2", "t/2", "t/#", "t/+", "t/1,qos0", "u,feed:x"};
    OWNED(text_builder) pipelines = {0};
    for (char name = 'a'; name <= 'd'; name++)
        if (name == 'd' || rng_below(r, 3) > 0)
            text_append_format(&pipelines, "%c=%s ", name, programs[rng_below(r, ARRAY_COUNT(programs))]);
    (void)!put(w, pipelines.data);
}

static void disturb_worker(struct world *w, struct rng *r)
{
    const char *id = worker_ids[rng_below(r, ARRAY_COUNT(worker_ids))];
    const struct worker *worker = control_worker(w->control, id);
    uint64_t choice = worker == NULL ? 0 : rng_below(r, 6);
    if (choice <= 2) (void)!world_join(w, id, choice == 0 ? w->index : worker->incarnation);
    if (choice == 3) (void)!world_lose(w, id);
    if (choice == 4) (void)!world_silent(w, id);
    if (choice != 5) return;
    struct command *cmd = world_command(w, COMMAND_WORKER_REMOVED);
    cmd->worker_removed.id = command_text(cmd, text_of(id));
    (void)!world_apply(w, cmd);
}

static void random_step(struct world *w, struct rng *r)
{
    const struct instance *instance = NULL;
    uint64_t skip = rng_below(r, w->control->instances.count), choice = rng_below(r, 20);
    MAP_EACH (entry, &w->control->instances)
        if (skip-- == 0) instance = entry->value;
    const char *target = worker_ids[rng_below(r, ARRAY_COUNT(worker_ids))];
    if (choice < 2) put_random(w, r);
    if (choice == 2 || choice == 3) disturb_worker(w, r);
    if (choice == 4) (void)!world_connector(w, "mq", rng_below(r, 2) == 0 ? "b1" : "b2");
    if (choice == 5 && control_worker(w->control, target) != NULL) (void)!world_move(w, instance, target);
    if (choice == 6 && instance_next(instance)->worker != NULL)
        report(w, instance, instance_next(instance), rng_below(r, 2) == 0 ? RUN_FAILED : RUN_STOPPED);
    if (choice == 7) world_advance(w, rng_below(r, 20000));
    if (choice == 8 && w->control->raised_format != 0) (void)!reset(w, rng_below(r, 2) == 0 ? "d" : NULL);
    if (choice >= 8 && choice < 12) (void)world_run(w);
    if (choice >= 12 && choice < 17) respond(w, instance);
    if (choice >= 17) respond_all(w);
}

static bool recovers(struct world *w)
{
    for (uint32_t i = 0; i < ARRAY_COUNT(worker_ids); i++)
        if (control_connected_worker(w->control, worker_ids[i]) == NULL) (void)!world_join(w, worker_ids[i], w->index);
    for (uint32_t round = 0; round < 20; round++) {
        converge(w);
        bool is_settled = list_is_empty(&w->control->attention) && list_is_empty(&w->control->standbys_wanted);
        if (is_settled && group_status(group_of(w)) == GROUP_RUNNING && group_of(w)->rollout.state != ROLLOUT_ROLLING)
            return true;
        world_advance(w, 20000);
    }
    return false;
}

static bool are_all_subscribed(const struct group *group)
{
    bool are_all = true;
    for (uint32_t i = 0; i < group->instances.count; i++) {
        const struct instance *member = group->instances.items[i], *carrier = member->sharing.carrier;
        are_all &= carrier == NULL || reads(carrier, instance_spec(member)->reads.filters.items[0]) ||
                   reads(carrier, "t/#") || reads(carrier, "t/+");
    }
    return are_all;
}

TEST(shared_feeds_survive_random_histories_and_a_restore)
{
    for (uint64_t seed = 1; seed <= TEST_MANY(300, 30); seed++) {
        struct world w;
        struct rng r;
        struct observer o = {.w = &w};
        rng_init(&r, seed);
        setup(&w, seed % 2 == 0 ? "d=t/1" : "a=t/1 d=t/1");
        if (seed % 3 != 0) w.control->raised_format = 11;
        for (uint32_t step = 0; step < 100; step++) {
            random_step(&w, &r);
            observe(&o);
        }
        uint64_t failed_seed = o.violations == 0 && world_survives_snapshot(&w) ? 0 : seed;
        CHECK_INT(failed_seed, 0);
        if (seed % 4 == 0) control_move_to_new_cluster(w.control, "restored", w.wall_ms), w.index++;
        failed_seed = recovers(&w) && are_all_subscribed(group_of(&w)) ? 0 : seed;
        CHECK_INT(failed_seed, 0);
        MAP_EACH (entry, &o.epochs) free(entry->value);
        map_free(&o.epochs);
        world_free(&w);
    }
}
