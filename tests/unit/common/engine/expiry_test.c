/* Tests `keep` with outages, edits, loads, losses and restores. Times in this file are in seconds after START_MS.
 * tests/lang/random_expiry.py covers uninterrupted histories. */
#include <inttypes.h>

#include "common/vpl/program/program.h"
#include "tests/unit/test.h"
#include "common/engine/operators/tables.h"
#include "common/engine/pipeline.h"

#define START_MS UINT64_C(1800000000000)
#define KEEP ", keep: 10s"
#define TIME ", time: ts, idle: null"

/* Each topic has its own connection. */
enum route { ROWS, EVENTS, SECOND_READER, UNRELATED, ROUTES };
static const char *const topics[ROUTES] = {"rows", "events", "second", "unrelated"};

struct rule {
    const char *time; /* The sources' `time:` argument, or NULL. */
    uint64_t budget_bytes;
    struct program *program;
    struct pipeline *p;
    struct text_builder outputs;
};

static void rule_free(struct rule *r)
{
    pipeline_free(r->p);
    program_free(r->program);
    text_builder_free(&r->outputs);
}

static uint64_t ms(uint64_t at_s)
{
    return START_MS + at_s * 1000;
}

/* Lists the stream's name, with a question mark if the result is incomplete. */
static void on_output(void *self, const struct pipeline_output *output)
{
    bool is_marked = memmem(output->payload.data, output->payload.length, "_incomplete", 11) != NULL;
    text_append_format(self, "%.*s%s ", TEXT_ARGS(output->stream), is_marked ? "?" : "");
}

/* Deploys the streams as a stored program, or edits the rule. An edit must reset nothing. */
static void deploy_streams(struct rule *r, const char *streams)
{
    OWNED(rule) before = {.program = r->program, .p = r->p};
    OWNED(text_builder) source = {0}, reset_reason = {0};
    OWNED(diag_list) why = {0};
    const char *time = r->time == NULL ? "" : r->time;
    uint32_t count;
    text_append_format(&source,
                       "connector M = mqtt(host: \"h\")\nstream Rows = R.from(M, topic: \"rows\"%s)\n"
                       "stream In = E.from(M, topic: \"events\"%s)\n%s",
                       time, time, streams);
    INVARIANT(vpl_compile(&r->program, text_builder_view(&source), &(struct vpl_options){.was_accepted = true}, &why) ==
              0);
    struct pipeline_options options = {
        .on_output = on_output, .self = &r->outputs, .state_budget_bytes = r->budget_bytes};
    INVARIANT(pipeline_create(&r->p, r->program, &options, &why) == 0);
    (void)pipeline_subscriptions(r->p, &count);
    for (uint32_t i = 0; i < count; i++) pipeline_set_route(r->p, i, i, i);
    if (before.p != NULL) INVARIANT(pipeline_take_state(r->p, before.p, &reset_reason) == 0);
    CHECK_STR(text_builder_cstr(&reset_reason), "");
}

/* The rule reports an id as New if `distinct` lacks it, and as Missing if the table lacks it. */
static void deploy(struct rule *r, const char *keep)
{
    OWNED(text_builder) streams = {0};
    text_append_format(&streams,
                       "stream New = In.distinct(id%s).emit(id)\n"
                       "stream Missing = In.lookup(Rows, id%s).where(Rows.id is null).emit(id)\n",
                       keep, keep);
    if (r->time == NULL)
        text_append_format(&streams,
                           "stream Second = S.from(M, topic: \"second\").lookup(Rows, id%s)\n"
                           "stream Unrelated = U.from(M, topic: \"unrelated\").emit(id)\n",
                           keep);
    deploy_streams(r, text_builder_cstr(&streams));
}

static void restore_snapshot(struct rule *r)
{
    OWNED(bytes_buffer) state = {0};
    pipeline_write_state(r->p, &state);
    INVARIANT(pipeline_replace_state(r->p, bytes_buffer_view(&state)) == 0);
}

static struct bytes payload_of(struct text_builder *json, uint64_t at_s, uint32_t id)
{
    text_append_format(json, "{\"id\":%u,\"ts\":%" PRIu64 "}", id, ms(at_s));
    return bytes_of(json->data, json->length);
}

static const char *send_id(struct rule *r, enum route route, uint64_t at_s, uint32_t id)
{
    OWNED(text_builder) json = {0};
    struct pipeline_result result;
    restore_snapshot(r);
    text_builder_clear(&r->outputs);
    pipeline_input(r->p, route, text_of(topics[route]), payload_of(&json, at_s, id), ms(at_s), &result);
    pipeline_batch_end(r->p);
    return text_builder_cstr(&r->outputs);
}

static void load_row(struct rule *r, uint64_t at_s, uint32_t id)
{
    OWNED(text_builder) json = {0};
    INVARIANT(pipeline_load_rows(r->p, TABLES_LOADABLE, ROWS, TEXT("rows"), payload_of(&json, 0, id), ms(at_s),
                                 ms(at_s)) == NULL);
}

/* Stores the ids from 1 to `count` in both operators. */
static void fill(struct rule *r, uint64_t at_s, uint32_t count)
{
    for (uint32_t id = 1; id <= count; id++) {
        (void)send_id(r, ROWS, at_s, id);
        (void)send_id(r, EVENTS, at_s, id);
    }
}

static void check_deadline(struct rule *r, uint64_t at_s)
{
    CHECK_STR(send_id(r, EVENTS, at_s - 1, 1), "");
    CHECK_STR(send_id(r, EVENTS, at_s, 2), "New Missing ");
}

static void reconnect(struct rule *r, uint64_t at_s)
{
    for (uint32_t route = 0; route < ROUTES; route++) pipeline_set_listening(r->p, route, PIPELINE_LISTENING, ms(at_s));
}

TEST(keep_pauses_only_for_the_connections_of_its_operator)
{
    static const char *const expected[ROUTES] = {
        [ROWS] = "New ", [EVENTS] = "", [SECOND_READER] = "New ", [UNRELATED] = "New Missing "};
    for (uint32_t route = 0; route < ROUTES; route++) {
        OWNED(rule) r = {0};
        deploy(&r, KEEP);
        fill(&r, 0, 2);
        pipeline_set_listening(r.p, route, PIPELINE_NOT_LISTENING, ms(4));
        reconnect(&r, 104);
        CHECK_STR(send_id(&r, EVENTS, 109, 1), expected[route]);
        CHECK_STR(send_id(&r, EVENTS, 110, 2), "New Missing ");
    }
}

TEST(keep_counts_from_the_edit_that_adds_it_and_ends_with_its_removal)
{
    for (uint32_t is_timed = 0; is_timed < 2; is_timed++) {
        OWNED(rule) r = {.time = is_timed ? TIME : NULL};
        deploy(&r, "");
        fill(&r, 0, 2);
        if (is_timed) (void)send_id(&r, EVENTS, 100, 3);
        deploy(&r, KEEP);
        pipeline_advance(r.p, ms(100));
        check_deadline(&r, 110);
        fill(&r, 200, 2);
        deploy(&r, ", keep: 30s");
        check_deadline(&r, 230);
        fill(&r, 300, 2);
        deploy(&r, "");
        CHECK_STR(send_id(&r, EVENTS, 9000, 1), "");
    }
}

TEST(keep_restarts_if_an_edit_changes_the_kind_of_time)
{
    OWNED(rule) r = {0};
    deploy(&r, KEEP);
    fill(&r, 0, 2);
    r.time = TIME;
    deploy(&r, KEEP);
    (void)send_id(&r, EVENTS, 100, 3);
    check_deadline(&r, 110);
}

TEST(keep_of_a_loaded_row_starts_at_the_first_watermark)
{
    OWNED(rule) r = {.time = TIME};
    deploy(&r, KEEP);
    load_row(&r, 50, 1);
    CHECK(pipeline_mark_loaded(r.p, 0));
    CHECK_STR(send_id(&r, EVENTS, 100, 1), "New ");
    CHECK_STR(send_id(&r, EVENTS, 109, 1), "");
    CHECK_STR(send_id(&r, EVENTS, 110, 1), "Missing ");
    CHECK_TEXT(pipeline_find_table(r.p, TABLES_UNLOADED), "");
}

TEST(keep_drops_no_new_event_while_the_watermark_waits_after_an_outage)
{
    OWNED(rule) r = {.time = TIME};
    deploy(&r, KEEP);
    fill(&r, 0, 2);
    (void)pipeline_restart(r.p, ms(100));
    reconnect(&r, 100);
    CHECK_STR(send_id(&r, EVENTS, 9, 1), "");
    CHECK_STR(send_id(&r, EVENTS, 10, 2), "New ");
    CHECK_STR(send_id(&r, EVENTS, 10, 2), "");
}

TEST(keep_passes_no_duplicate_from_a_clock_that_is_ahead)
{
    OWNED(rule) r = {.time = TIME};
    OWNED(text_builder) json = {0};
    struct pipeline_result result;
    deploy_streams(&r, "stream New = In.distinct(id" KEEP ")");
    CHECK_STR(send_id(&r, EVENTS, 0, 1), "New ");
    text_builder_clear(&r.outputs);
    pipeline_input(r.p, EVENTS, TEXT("events"), payload_of(&json, 120, 1), ms(1), &result);
    CHECK_STR(text_builder_cstr(&r.outputs), "");
}

TEST(keep_that_is_added_covers_the_ids_ahead_of_the_watermark)
{
    for (uint32_t has_watermark = 0; has_watermark < 2; has_watermark++) {
        OWNED(rule) r = {.time = TIME ", allowed_lateness: 30s"};
        deploy_streams(&r, "stream New = In.distinct(id)");
        if (has_watermark) (void)send_id(&r, ROWS, 0, 1);
        CHECK_STR(send_id(&r, EVENTS, 0, 1), "New ");
        deploy_streams(&r, "stream New = In.distinct(id" KEEP ")");
        CHECK_STR(send_id(&r, EVENTS, 39, 1), "");
    }
}

TEST(load_counts_after_its_rows_have_expired_but_only_for_their_table_and_route)
{
    OWNED(rule) r = {0};
    deploy_streams(&r, "stream More = R.from(M, topic: \"second\")\n"
                       "stream Both = merge(Rows, More)\n"
                       "stream None = Rows.where(id > 1)\n"
                       "stream S = In.lookup(Both, id" KEEP ").lookup(None, id" KEEP ")\n");
    load_row(&r, 0, 1);
    CHECK_INT(pipeline_table(r.p, 0).rows, 1);
    (void)send_id(&r, EVENTS, 10, 1);
    CHECK_INT(pipeline_table(r.p, 0).rows, 0);
    CHECK(pipeline_table_has_load(r.p, 0, ROWS, ms(0)));
    CHECK(!pipeline_table_has_load(r.p, 0, ROWS, ms(20)));
    CHECK(!pipeline_table_has_load(r.p, 0, SECOND_READER, ms(0)));
    CHECK(!pipeline_table_has_load(r.p, 1, ROWS, ms(0)));
}

TEST(keep_that_is_added_leaves_the_table_loaded)
{
    OWNED(rule) r = {0};
    deploy(&r, "");
    CHECK(pipeline_mark_loaded(r.p, 0));
    deploy(&r, KEEP);
    fill(&r, 0, 2);
    check_deadline(&r, 10);
    CHECK_TEXT(pipeline_find_table(r.p, TABLES_UNLOADED), "");
}

TEST(keep_forgets_a_deleted_row_and_so_does_its_removal)
{
    for (uint32_t is_removed = 0; is_removed < 2; is_removed++) {
        OWNED(rule) r = {.time = TIME};
        struct pipeline_result result;
        deploy(&r, KEEP);
        fill(&r, 0, 1);
        (void)send_id(&r, EVENTS, 5, 1);
        pipeline_input(r.p, ROWS, TEXT("rows"), bytes_of("", 0), ms(5), &result);
        if (is_removed) deploy(&r, "");
        (void)send_id(&r, EVENTS, 10, 1);
        CHECK_INT(pipeline_table(r.p, 0).rows, 0);
    }
}

TEST(keep_of_a_row_without_its_time_counts_from_its_arrival)
{
    OWNED(rule) r = {.time = TIME};
    struct pipeline_result result;
    deploy(&r, KEEP);
    (void)send_id(&r, EVENTS, 0, 2);
    pipeline_input(r.p, ROWS, TEXT("rows"), bytes_of("{\"id\":1}", 8), ms(100), &result);
    CHECK_STR(send_id(&r, EVENTS, 109, 1), "New ");
    CHECK_STR(send_id(&r, EVENTS, 110, 1), "Missing ");
}

TEST(keep_ends_the_marks_of_rejected_ids)
{
    OWNED(rule) r = {.budget_bytes = 16384};
    deploy(&r, KEEP);
    fill(&r, 0, 200);
    CHECK_STR(send_id(&r, EVENTS, 9, 200), "Missing? ");
    CHECK_STR(send_id(&r, EVENTS, 10, 199), "New Missing ");
    CHECK_STR(send_id(&r, EVENTS, 10, 200), "New? Missing ");
}

TEST(keep_ends_the_marks_of_a_load_after_long_downtime)
{
    OWNED(rule) r = {.budget_bytes = 16384};
    deploy(&r, KEEP);
    fill(&r, 0, 1);
    (void)pipeline_restart(r.p, ms(1000));
    for (uint32_t id = 1; id <= 200; id++) load_row(&r, 1000, id);
    reconnect(&r, 1000);
    CHECK_STR(send_id(&r, EVENTS, 1009, 200), "Missing? ");
    CHECK_STR(send_id(&r, EVENTS, 1010, 199), "New Missing ");
}

TEST(keep_continues_from_a_checkpoint_across_its_gap)
{
    for (uint32_t is_timed = 0; is_timed < 2; is_timed++) {
        OWNED(rule) r = {.time = is_timed ? TIME : NULL};
        OWNED(bytes_buffer) checkpoint = {0};
        deploy(&r, KEEP);
        fill(&r, 0, 2);
        pipeline_write_state(r.p, &checkpoint);
        fill(&r, 5, 2);
        CHECK_INT(pipeline_restore_checkpoint(r.p, bytes_buffer_view(&checkpoint), ms(6)), 0);
        check_deadline(&r, 10);
    }
}

TEST(keep_starts_with_a_backtest_even_if_its_tables_were_saved_in_an_outage)
{
    OWNED(rule) live = {0}, replay = {0};
    OWNED(bytes_buffer) state = {0}, tables = {0};
    deploy(&live, KEEP);
    fill(&live, 0, 1);
    (void)pipeline_restart(live.p, ms(100));
    pipeline_write_state(live.p, &state);
    CHECK(pipeline_extract_tables(bytes_buffer_view(&state), &tables));
    deploy(&replay, KEEP);
    pipeline_advance(replay.p, ms(100));
    CHECK_INT(pipeline_read_tables(replay.p, bytes_buffer_view(&tables)), 0);
    CHECK_STR(send_id(&replay, EVENTS, 100, 1), "New ");
    CHECK_STR(send_id(&replay, EVENTS, 109, 1), "");
    CHECK_STR(send_id(&replay, EVENTS, 110, 1), "Missing ");
}

TEST(keep_does_not_prolong_a_simulation)
{
    OWNED(rule) r = {0};
    deploy(&r, KEEP);
    fill(&r, 0, 1);
    CHECK(!pipeline_fire_next_timer(r.p));
}

TEST(keep_that_is_refused_has_no_effect_in_a_stored_program)
{
    static const char *const programs[] = {
        "stream Found = In.lookup(Rows, id, keep: 0s).where(Rows.id == 1)",
        "stream Found = In.lookup(Rows, id, keep: -1s).where(Rows.id == 1)",
        "stream Found = In.lookup(Rows, id, keep: 1s).alarm(when: Rows.id == 1)",
        "stream Found = In.lookup(Rows, id, keep: 1s).where(Rows.id == 1)\n"
        "stream Other = In.lookup(Rows, id, keep: 2s).where(Rows.id == 2)",
    };
    for (uint32_t i = 0; i < ARRAY_COUNT(programs); i++) {
        OWNED(rule) r = {0};
        deploy_streams(&r, programs[i]);
        (void)send_id(&r, ROWS, 0, 1);
        CHECK_STR(send_id(&r, EVENTS, 100, 1), "Found ");
    }
}

/* ---- Random histories on arrival time ---- */
#define IDS 4u
#define ABSENT UINT64_MAX

struct model { /* Has the age of each value and row, in seconds of listening. */
    uint64_t keep_s; /* 0 means no `keep`. */
    uint64_t ages_s[2][IDS]; /* Indexed by ROWS or EVENTS. */
};

static void model_age(struct model *m, uint64_t by_s)
{
    for (uint32_t i = 0; i < 2 * IDS; i++) {
        uint64_t *age_s = &m->ages_s[i / IDS][i % IDS];
        if (*age_s == ABSENT) continue;
        *age_s = m->keep_s == 0 ? 0 : *age_s + by_s;
        if (m->keep_s > 0 && *age_s >= m->keep_s) *age_s = ABSENT;
    }
}

static uint32_t draw(uint64_t *seed, uint32_t count)
{
    *seed = *seed * UINT64_C(6364136223846793005) + 1;
    return (uint32_t)(*seed >> 33) % count;
}

static void edit_keep(struct rule *r, struct model *m, uint32_t choice)
{
    static const char *const keeps[] = {"", KEEP, ", keep: 20s"};
    deploy(r, keeps[choice]);
    m->keep_s = 10 * (uint64_t)choice;
    model_age(m, 0);
}

TEST(keep_matches_a_model_through_edits_loads_downtime_and_clock_steps)
{
    static const char *const expected[2][2] = {{"", "Missing "}, {"New ", "New Missing "}};
    OWNED(rule) r = {0};
    struct model m;
    uint64_t seed = 1, now_s = 1000000;
    memset(&m, 0xff, sizeof m);
    edit_keep(&r, &m, 1);
    for (uint32_t step = 0; step < TEST_MANY(20000, 2000); step++) {
        uint32_t id = draw(&seed, IDS), by_s = draw(&seed, 3);
        bool is_down = draw(&seed, 10) == 0;
        pipeline_advance(r.p, ms(now_s += by_s));
        model_age(&m, by_s);
        if (is_down) (void)pipeline_restart(r.p, ms(now_s += 100));
        if (draw(&seed, 20) == 0) edit_keep(&r, &m, draw(&seed, 3));
        if (draw(&seed, 20) == 0) {
            uint64_t to_s = now_s + draw(&seed, 200) - 100;
            pipeline_step_clock(r.p, ms(now_s), ms(to_s));
            now_s = to_s;
        }
        if (draw(&seed, 10) == 0) {
            load_row(&r, now_s, id);
            m.ages_s[ROWS][id] = 0;
        }
        if (is_down) reconnect(&r, now_s);
        enum route route = draw(&seed, 4) == 0 ? ROWS : EVENTS;
        CHECK_STR(send_id(&r, route, now_s, id),
                  route == ROWS ? "" : expected[m.ages_s[EVENTS][id] == ABSENT][m.ages_s[ROWS][id] == ABSENT]);
        m.ages_s[route][id] = 0;
    }
}
