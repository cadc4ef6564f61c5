/* Plays faults to the notices, with a check every 10 s. The trace has the second and the outline of each message. */
#include "cli/monitor/notices.h"

#include "common/base/rng.h"
#include "tests/unit/test.h"

#define START_MS 1000u
#define HOUR_S 3600u
#define DAY_S (24 * HOUR_S)
#define NEVER (100 * DAY_S)

struct fault { /* Is present from `from_s` until just before `to_s`. Its kind is also its problem. */
    const char *kind, *subject;
    unsigned from_s, to_s;
    bool is_critical;
    enum notice_class class;
    uint64_t count;
};
#define CRITICAL(k, s, from, to) \
    { \
        .kind = k, .subject = s, .from_s = from, .to_s = to, .is_critical = true \
    }
#define WARNING(k, s, from, to) \
    { \
        .kind = k, .subject = s, .from_s = from, .to_s = to \
    }
#define ONCE(c, k, from, to, n) \
    { \
        .kind = k, .subject = "a", .from_s = from, .to_s = to, .class = c, .count = n \
    }

struct play {
    struct fault faults[100];
    unsigned down_from_s, down_to_s; /* The receiver fails. */
    unsigned blind_from_s, blind_to_s; /* The checks see no fault of `blind_subject`, or fail if it is NULL. */
    const char *blind_subject;
    struct text_builder trace, heartbeats, last;
    unsigned attempts;
};

static void play_free(struct play *play)
{
    text_builder_free(&play->trace);
    text_builder_free(&play->heartbeats);
    text_builder_free(&play->last);
}

static void check_once(struct play *play, struct notices *notices, unsigned s)
{
    OWNED(map) unexamined = {0};
    char cause[32];
    uint64_t now_ms = START_MS + s * UINT64_C(1000);
    bool is_blind = s >= play->blind_from_s && s < play->blind_to_s, has_failed = is_blind && !play->blind_subject;
    snprintf(cause, sizeof cause, "for %u s", s);
    if (is_blind && !has_failed) map_put_cstr(&unexamined, play->blind_subject, play);
    if (has_failed)
        notices_observe(notices, &(struct observation){"blind", "", NOTICE_FAULT, true, "blind", "", "", 0}, now_ms);
    for (const struct fault *f = play->faults; f->kind != NULL && !has_failed; f++)
        if (s >= f->from_s && s < f->to_s && map_get_cstr(&unexamined, f->subject) == NULL)
            notices_observe(notices,
                            &(struct observation){f->kind, f->subject, f->class, f->is_critical, f->kind, cause,
                                                  "repair it", f->count},
                            now_ms);
    notices_end_check(notices, !has_failed, &unexamined, now_ms);
}

static void append_outline(struct text_builder *out, unsigned s, struct text message)
{
    text_append_format(out, "[%u]", s);
    for (struct text line; message.length > 0;) {
        (void)text_cut(message, '\n', &line, &message);
        if (line.length > 0 && !text_starts_with(line, "Cause") && !text_starts_with(line, "Fix"))
            text_append_format(out, " %.*s.", TEXT_ARGS(line));
    }
    text_append_char(out, '\n');
}

static const char *run(struct play *play, unsigned seconds)
{
    OWNED(notices) notices = {0};
    for (unsigned s = 0; s <= seconds; s += NOTICES_CHECK_MS / 1000) {
        check_once(play, &notices, s);
        if (notices_is_due(&notices)) {
            bool is_delivered = s < play->down_from_s || s >= play->down_to_s;
            text_builder_clear(&play->last);
            notices_begin_delivery(&notices, "m", &play->last);
            INVARIANT(play->last.length <= 2000);
            notices_end_delivery(&notices, is_delivered, notices.check_ms);
            play->attempts++;
            if (is_delivered) append_outline(&play->trace, s, text_builder_view(&play->last));
        }
        if (notices_take_heartbeat(&notices)) text_append_format(&play->heartbeats, "%u ", s);
    }
    return text_builder_cstr(&play->trace);
}

TEST(findings_shorter_than_a_minute_send_nothing)
{
    OWNED(play) play = {
        .faults = {CRITICAL("down", "a", 70, 130), CRITICAL("down", "a", 430, 490), WARNING("slow", "b", 70, 130)}};
    CHECK_STR(run(&play, 540), "");
    CHECK_STR(play.heartbeats.data, "60 120 180 240 300 360 420 480 540 ");
}

TEST(a_fault_gives_one_message_and_one_recovery_although_its_text_changes)
{
    OWNED(play) play = {.faults = {CRITICAL("down", "a", 100, 700)}};
    CHECK_STR(run(&play, 200), "[160] m is failing. Critical: a: down.\n");
    CHECK_STR(play.last.data, "m is failing\n\nCritical: a: down\nCause: for 160 s\nFix: repair it");
    play_free(&play);
    CHECK_STR(run(&play, 800), "[160] m is failing. Critical: a: down.\n[720] m is healthy. Resolved: a: down.\n");
    CHECK_STR(play.heartbeats.data, "60 120 720 780 ");
}

TEST(findings_that_begin_and_end_in_turn_share_their_messages)
{
    OWNED(play) play = {.faults = {WARNING("lost", "w", 0, 600), CRITICAL("down", "a", 20, 620),
                                   CRITICAL("down", "b", 50, 700), WARNING("blip", "b", 50, 70),
                                   WARNING("behind", "b", 700, 740)}};
    CHECK_STR(run(&play, HOUR_S), "[60] m is failing. Critical: a, b: down. Warning: w: lost. Warning: b: blip.\n"
                                  "[760] m is healthy. Resolved: w: lost. Resolved: a, b: down. Resolved: b: blip.\n");
}

TEST(an_older_fault_does_not_delay_a_recovery)
{
    OWNED(play) play = {.faults = {WARNING("old", "c", 0, NEVER), CRITICAL("down", "a", 400, 900)}};
    CHECK_STR(run(&play, HOUR_S), "[60] m is degraded. Warning: c: old.\n"
                                  "[460] m is failing. Critical: a: down. Still a warning: c: old.\n"
                                  "[920] m is degraded. Resolved: a: down. Still a warning: c: old.\n");
}

TEST(a_partial_recovery_waits_five_minutes_for_the_rest)
{
    OWNED(play) play = {.faults = {CRITICAL("down", "a", 0, 600), CRITICAL("down", "b", 0, NEVER)}};
    CHECK_STR(run(&play, HOUR_S), "[60] m is failing. Critical: a, b: down.\n"
                                  "[890] m is failing. Resolved: a: down. Still critical: b: down.\n");
}

TEST(only_a_new_critical_finding_does_not_wait_five_minutes)
{
    OWNED(play) play = {
        .faults = {WARNING("slow", "a", 0, NEVER), CRITICAL("down", "b", 70, NEVER), WARNING("low", "c", 140, NEVER)}};
    CHECK_STR(run(&play, HOUR_S),
              "[60] m is degraded. Warning: a: slow.\n"
              "[130] m is failing. Critical: b: down. Still a warning: a: slow.\n"
              "[430] m is failing. Warning: c: low. Still critical: b: down. Still a warning: a: slow.\n");
}

TEST(flapping_at_any_pace_gives_at_most_one_message_in_five_minutes)
{
    for (unsigned down_s = 10; down_s <= 400; down_s += 10) {
        for (unsigned up_s = 10; up_s <= 400; up_s += 10) {
            OWNED(play) play = {0};
            unsigned period_s = down_s + up_s, count = 0, previous_s = 0, s;
            for (unsigned i = 0; i < 12; i++)
                play.faults[i] = (struct fault)CRITICAL("down", "a", i * period_s, i * period_s + down_s);
            for (const char *at = run(&play, 12 * period_s + HOUR_S); sscanf(at, "[%u]", &s) == 1;
                 at = strchr(at, '\n') + 1) {
                CHECK(count++ == 0 || s >= previous_s + 300);
                previous_s = s;
            }
            CHECK_INT(count > 0, down_s > 60 || up_s < 300);
            bool is_continuous = strstr(text_builder_cstr(&play.trace), "now continuous") != NULL;
            CHECK_INT(is_continuous, down_s > 300 && up_s >= 30 && up_s < 300);
            count -= is_continuous;
            /* Only the first occurrence can be reported as resolved too early. */
            if (up_s < 300) CHECK(count == 2 || (count == 4 && down_s > 60 && period_s > 360));
            CHECK(count == 0 || text_starts_with(text_builder_view(&play.last), "m is healthy"));
        }
    }
}

TEST(an_intermittent_fault_adds_up_and_is_resolved_after_30_clear_minutes)
{
    OWNED(play) play = {0};
    for (unsigned i = 0; i < 6; i++) play.faults[i] = (struct fault)CRITICAL("down", "a", 100 + i * 95, 155 + i * 95);
    CHECK_STR(
        run(&play, HOUR_S),
        "[200] m is failing. Critical: a: down (occurred repeatedly).\n[2420] m is healthy. Resolved: a: down.\n");
    play_free(&play);
    (void)run(&play, 920);
    CHECK_STR(play.heartbeats.data, "60 120 180 270 370 460 560 650 710 770 830 890 ");
}

TEST(a_message_between_two_occurrences_lists_a_flapping_fault)
{
    OWNED(play) play = {
        .faults = {CRITICAL("down", "a", 0, 100), CRITICAL("down", "a", 300, 320), WARNING("low", "c", 400, 500)}};
    CHECK_STR(run(&play, HOUR_S),
              "[60] m is failing. Critical: a: down.\n"
              "[460] m is failing. Warning: c: low. Still critical: a: down (occurred repeatedly).\n"
              "[760] m is failing. Resolved: c: low. Still critical: a: down (occurred repeatedly).\n"
              "[2110] m is healthy. Resolved: a: down.\n");
}

/* Is sent after 60 s, and last seen after 210 s. */
#define DAMPED_FAULT CRITICAL("down", "a", 0, 100), CRITICAL("down", "a", 200, 220)

TEST(another_message_does_not_replace_the_one_about_a_continuous_fault)
{
    OWNED(play) play = {
        .faults = {DAMPED_FAULT, CRITICAL("down", "a", 1000, NEVER), CRITICAL("down", "b", 1000, NEVER)}};
    CHECK_STR(run(&play, HOUR_S),
              "[60] m is failing. Critical: a: down.\n"
              "[1060] m is failing. Critical: b: down. Still critical: a: down (occurred repeatedly).\n"
              "[1360] m is failing. Critical, now continuous: a: down. Still critical: b: down.\n");
}

TEST(a_continuous_fault_is_retried_and_is_sent_again_after_more_flapping)
{
    OWNED(play) play = {.faults = {DAMPED_FAULT, CRITICAL("down", "a", 300, 900), CRITICAL("down", "a", 1000, 1020),
                                   CRITICAL("down", "a", 1100, 1500)},
                        .down_from_s = 600,
                        .down_to_s = 700};
    CHECK_STR(run(&play, HOUR_S), "[60] m is failing. Critical: a: down.\n"
                                  "[700] m is failing. Critical, now continuous: a: down.\n"
                                  "[1400] m is failing. Critical, now continuous: a: down.\n"
                                  "[3290] m is healthy. Resolved: a: down.\n");
}

TEST(a_damped_fault_does_not_delay_another_recovery)
{
    OWNED(play) play = {.faults = {DAMPED_FAULT, WARNING("low", "c", 0, 1000)}};
    CHECK(strstr(run(&play, HOUR_S), "[1020] m is failing. Resolved: c: low.") != NULL);
}

TEST(an_unexamined_node_neither_revives_nor_resolves_a_damped_fault)
{
    OWNED(play) seen = {.faults = {DAMPED_FAULT}};
    OWNED(play) play = {.faults = {DAMPED_FAULT}, .blind_from_s = 1000, .blind_to_s = 5000, .blind_subject = "a"};
    (void)run(&seen, 2 * HOUR_S);
    CHECK_STR(run(&play, 2 * HOUR_S),
              "[60] m is failing. Critical: a: down.\n[5000] m is healthy. Resolved: a: down.\n");
    CHECK_STR(play.heartbeats.data, seen.heartbeats.data);
}

/* Simulates a link with random outages for 30 days, after which it stays down. */
TEST(a_mediocre_link_gives_few_messages_and_its_death_is_sent)
{
    static const struct {
        unsigned mean_down_s, mean_up_s, daily_messages_max;
    } links[] = {{3, 57, 2}, {7, 57, 2}, {20, 200, 2}, {70, 50, 15}};
    const unsigned days = 30, death_s = days * DAY_S;
    for (size_t i = 0; i < ARRAY_COUNT(links); i++) {
        OWNED(play) play = {.faults = {CRITICAL("down", "a", 0, 0)}};
        OWNED(notices) notices = {0};
        struct rng rng;
        bool is_down = false;
        rng_init(&rng, i);
        for (unsigned s = 0; s <= death_s + 360; s++) {
            if (rng_below(&rng, is_down ? links[i].mean_down_s : links[i].mean_up_s) == 0) is_down = !is_down;
            if (s % (NOTICES_CHECK_MS / 1000) != 0) continue;
            play.faults[0].to_s = is_down || s >= death_s ? NEVER : 0;
            check_once(&play, &notices, s);
            if (!notices_is_due(&notices)) continue;
            notices_begin_delivery(&notices, "m", s >= death_s ? &play.last : &play.trace);
            notices_end_delivery(&notices, true, notices.check_ms);
            play.attempts++;
        }
        CHECK(play.attempts < days * links[i].daily_messages_max);
        CHECK(strstr(text_builder_cstr(&play.last), "Critical, now continuous: a: down") != NULL);
    }
}

TEST(a_steady_fault_after_a_flapping_one_is_resolved_without_delay)
{
    OWNED(play) play = {
        .faults = {CRITICAL("down", "a", 0, 20), CRITICAL("down", "a", 100, 120), CRITICAL("down", "a", 500, 1000)}};
    CHECK_STR(run(&play, HOUR_S), "[560] m is failing. Critical: a: down.\n[1020] m is healthy. Resolved: a: down.\n");
}

TEST(a_rolling_restart_and_a_few_edits_send_nothing)
{
    OWNED(play) play = {.faults = {WARNING("lost", "w1", 100, 150), WARNING("alone", "a", 100, 120),
                                   WARNING("lost", "w2", 200, 250), WARNING("alone", "a", 200, 220),
                                   WARNING("lost", "w3", 300, 350), WARNING("alone", "a", 300, 320)}};
    for (unsigned i = 6; i < 11; i++) play.faults[i] = (struct fault)WARNING("blocked", "a", i * 60, i * 60 + 10);
    CHECK_STR(run(&play, HOUR_S), "");
}

TEST(invalid_inputs_are_sent_at_most_daily_and_without_a_recovery)
{
    OWNED(play) play = {.faults = {CRITICAL("down", "a", 9000, 9500)}};
    for (unsigned i = 0; i < 20; i++)
        play.faults[i + 1] = (struct fault)ONCE(NOTICE_INVALID_INPUTS, "bad", i * 7000, i * 7000 + 600, i);
    CHECK_STR(run(&play, 3 * DAY_S), "[60] m is degraded. Warning: a: bad.\n"
                                     "[9060] m is failing. Critical: a: down.\n"
                                     "[9520] m is healthy. Resolved: a: down.\n"
                                     "[91060] m is degraded. Warning: a: bad.\n");
    OWNED(play) steady = {.faults = {ONCE(NOTICE_INVALID_INPUTS, "bad", 0, 2 * DAY_S, 1)}};
    CHECK_STR(run(&steady, 3 * DAY_S),
              "[60] m is degraded. Warning: a: bad.\n[86460] m is degraded. Warning: a: bad.\n");
}

TEST(the_first_heartbeat_needs_a_minute_and_no_critical_finding)
{
    OWNED(play) play = {.faults = {CRITICAL("down", "a", 60, 200)}};
    (void)run(&play, 300);
    CHECK_STR(play.heartbeats.data, "220 280 ");
}

TEST(a_fault_that_returns_before_its_end_is_sent_is_news_only_once_it_is_continuous)
{
    OWNED(play) play = {.faults = {CRITICAL("down", "a", 0, 100), CRITICAL("down", "a", 200, NEVER)}};
    CHECK_STR(run(&play, HOUR_S),
              "[60] m is failing. Critical: a: down.\n[500] m is failing. Critical, now continuous: a: down.\n");
}

TEST(a_critical_finding_is_new_again_after_an_hour)
{
    OWNED(play) play = {.faults = {CRITICAL("down", "a", 0, 100), WARNING("low", "c", 4000, NEVER),
                                   CRITICAL("down", "a", 4100, NEVER)}};
    CHECK(strstr(run(&play, 4500), "[4060] m is degraded. Warning: c: low.\n[4160] m is failing.") != NULL);
}

TEST(faults_repeat_daily_and_losses_and_settings_do_not)
{
    OWNED(play) play = {.faults = {WARNING("low", "c", 0, 2 * DAY_S), ONCE(NOTICE_LOSS, "lost", 0, 3 * DAY_S, 1),
                                   ONCE(NOTICE_SETTING, "open", 0, 4 * DAY_S, 0)}};
    CHECK_STR(run(&play, 5 * DAY_S),
              "[60] m is degraded. Warning: c: low. Warning: a: lost. Warning: a: open.\n"
              "[86460] m is degraded. Still a warning: c: low. 2 more findings; for the full list, run: perun doctor.\n"
              "[172820] m is degraded. Resolved: c: low. 2 more findings; for the full list, run: perun doctor.\n");
}

TEST(a_loss_is_sent_again_if_it_has_grown_or_was_acknowledged)
{
    OWNED(play) play = {.faults = {ONCE(NOTICE_LOSS, "lost", 0, 900, 1), ONCE(NOTICE_LOSS, "lost", 1000, 2000, 1),
                                   ONCE(NOTICE_LOSS, "lost", 2000, NEVER, 2), ONCE(NOTICE_SETTING, "open", 0, 500, 0),
                                   ONCE(NOTICE_SETTING, "open", 1200, 1500, 0)}};
    CHECK_STR(run(&play, 3 * DAY_S), "[60] m is degraded. Warning: a: lost. Warning: a: open.\n"
                                     "[1060] m is degraded. Warning: a: lost.\n"
                                     "[87460] m is degraded. Still a warning: a: lost.\n");
}

TEST(a_check_that_cannot_run_is_critical_and_ends_no_finding)
{
    OWNED(play) play = {.faults = {WARNING("low", "c", 0, 500)}, .blind_from_s = 400, .blind_to_s = 2000};
    CHECK_STR(run(&play, HOUR_S), "[60] m is degraded. Warning: c: low.\n"
                                  "[460] m is failing. Critical: blind. Still a warning: c: low.\n"
                                  "[2020] m is healthy. Resolved: c: low. Resolved: blind.\n");
}

TEST(an_unexamined_node_keeps_only_its_own_findings)
{
    OWNED(play) play = {.faults = {WARNING("low", "c", 0, 500), WARNING("low", "d", 0, 500)},
                        .blind_from_s = 400,
                        .blind_to_s = 2000,
                        .blind_subject = "c"};
    CHECK_STR(run(&play, HOUR_S), "[60] m is degraded. Warning: c, d: low.\n"
                                  "[790] m is degraded. Resolved: d: low. Still a warning: c: low.\n"
                                  "[2020] m is healthy. Resolved: c: low.\n");
}

TEST(a_warning_that_turns_critical_is_not_resolved)
{
    OWNED(play) play = {.faults = {WARNING("low", "c", 0, 500), CRITICAL("full", "c", 500, 1000)}};
    CHECK_STR(run(&play, HOUR_S), "[60] m is degraded. Warning: c: low.\n"
                                  "[560] m is failing. Critical: c: full. Still a warning: c: low.\n"
                                  "[1020] m is healthy. Resolved: c: low. Resolved: c: full.\n");
}

TEST(a_retry_has_the_current_state_and_the_heartbeat_stops_meanwhile)
{
    OWNED(play) play = {.faults = {WARNING("low", "c", 0, 200), WARNING("slow", "a", 500, NEVER)}, .down_to_s = 600};
    CHECK_STR(run(&play, 700), "[600] m is degraded. Warning: a: slow. Resolved: c: low.\n");
    CHECK_STR(play.heartbeats.data, "60 120 180 240 300 600 660 ");
    CHECK(play.attempts <= 600 / 20);
}

TEST(the_heartbeat_resumes_if_an_undelivered_message_is_obsolete)
{
    OWNED(play) play = {.faults = {ONCE(NOTICE_SETTING, "open", 0, 500, 0)}, .down_to_s = NEVER};
    CHECK_STR(run(&play, 600), "");
    CHECK_STR(play.heartbeats.data, "60 120 180 240 300 520 580 ");
}

TEST(a_process_that_starts_with_a_critical_finding_sends_no_heartbeat)
{
    OWNED(play) play = {.faults = {CRITICAL("down", "a", 0, 200)}};
    (void)run(&play, 300);
    CHECK_STR(play.heartbeats.data, "220 280 ");
}

TEST(a_finding_that_appears_during_a_delivery_is_not_taken_as_sent)
{
    OWNED(play) play = {.faults = {WARNING("low", "c", 0, NEVER), CRITICAL("down", "a", 70, NEVER)}};
    OWNED(notices) notices = {0};
    for (unsigned s = 0; s <= 130; s += 10) {
        check_once(&play, &notices, s);
        if (s == 60) notices_begin_delivery(&notices, "m", &play.last);
        if (s == 70) notices_end_delivery(&notices, true, notices.check_ms);
        if (s >= 70) CHECK_INT(notices_is_due(&notices), s == 130);
    }
}

TEST(findings_of_one_kind_keep_their_own_causes_and_fixes)
{
    static const struct observation found[] = {{"down", "a", NOTICE_FAULT, true, "down", "refused", "start it", 0},
                                               {"down", "b", NOTICE_FAULT, true, "down", "refused", "start it", 0},
                                               {"down", "c", NOTICE_FAULT, true, "down", "timeout", "start it", 0},
                                               {"down", "d", NOTICE_FAULT, true, "down", "denied", "sign in", 0}};
    OWNED(notices) notices = {0};
    OWNED(text_builder) message = {0};
    for (size_t i = 0; i < ARRAY_COUNT(found); i++) notices_observe(&notices, &found[i], START_MS);
    notices_end_check(&notices, true, &(struct map){0}, START_MS);
    notices_begin_delivery(&notices, "m", &message);
    CHECK_STR(message.data, "m is failing\n\nCritical: a, b, c, d: down\nCause for a: refused\nFix: start it\n"
                            "Cause for c: timeout\nCause for d: denied\nFix: sign in");
}

TEST(a_long_message_is_cut_between_findings_and_keeps_the_critical_ones)
{
    OWNED(notices) notices = {0};
    OWNED(text_builder) detail = {0}, message = {0};
    for (int i = 0; i < 2000; i++) text_append_cstr(&detail, "€");
    for (int i = 0; i < 1000; i++) {
        char kind[16], subject[16];
        snprintf(kind, sizeof kind, "kind%d", i / 100);
        snprintf(subject, sizeof subject, "p%d", i % 100);
        text_append_char(&detail, '.'); /* Each finding has its own cause. */
        notices_observe(&notices,
                        &(struct observation){kind, subject, NOTICE_FAULT, i >= 900, kind, detail.data, detail.data, 0},
                        START_MS);
    }
    notices_end_check(&notices, true, &(struct map){0}, START_MS);
    notices_begin_delivery(&notices, "m", &message);
    CHECK(message.length <= 2000 && text_is_utf8(text_builder_view(&message)));
    CHECK(text_starts_with(text_builder_view(&message),
                           "m is failing\n\nCritical: p0, p1, p2, p3, p4 and 95 more: kind9\n"));
    CHECK(strstr(message.data, "€...\nFix: €") != NULL);
    CHECK(strstr(message.data, "\n\nWarning: p0, p1, p2, p3, p4 and 95 more: kind8\n") != NULL);
    CHECK(text_ends_with(text_builder_view(&message), "\n\nFor the remaining causes and fixes, run: perun doctor"));
}

TEST(a_finding_that_exceeds_a_message_by_itself_is_truncated)
{
    for (int shift = 0; shift < 4; shift++) {
        OWNED(notices) notices = {0};
        OWNED(text_builder) huge = {0}, message = {0};
        text_append(&huge, text_slice("xxx", (size_t)shift));
        for (int i = 0; i < 2000; i++) text_append_cstr(&huge, "🔥");
        const char *text = huge.data;
        notices_observe(&notices, &(struct observation){"a", text, NOTICE_FAULT, true, text, text, text, 0}, START_MS);
        notices_observe(&notices, &(struct observation){"b", "", NOTICE_FAULT, false, "slow", "", "", 0}, START_MS);
        notices_end_check(&notices, true, &(struct map){0}, START_MS);
        notices_begin_delivery(&notices, text, &message);
        CHECK(message.length <= 2000 && text_is_utf8(text_builder_view(&message)));
        CHECK(strstr(message.data, " is failing\n\nCritical: ") != NULL);
        CHECK(strstr(message.data, "...\n\n1 more finding; for the full list, run: perun doctor") != NULL);
    }
}

TEST(findings_and_recoveries_that_do_not_fit_follow_in_later_messages)
{
    char kinds[90][80], line[128];
    OWNED(play) play = {0};
    for (int i = 0; i < 90; i++) {
        snprintf(kinds[i], sizeof kinds[i], "problem %02d, which has a description of the usual length", i);
        play.faults[i] = (struct fault)WARNING(kinds[i], "a", 100, HOUR_S);
    }
    const char *trace = run(&play, 2 * HOUR_S);
    for (int i = 0; i < 180; i++) {
        snprintf(line, sizeof line, " %s: a: %s.", i < 90 ? "Warning" : "Resolved", kinds[i % 90]);
        const char *found = strstr(trace, line);
        CHECK(found != NULL && strstr(found + 1, line) == NULL);
    }
    CHECK(play.attempts > 2 && play.attempts <= 12);
}

TEST(new_critical_findings_keep_their_details_before_all_others)
{
    for (int is_known = 0; is_known < 2; is_known++) {
        OWNED(notices) notices = {0};
        OWNED(text_builder) message = {0};
        char kind[100], detail[200];
        for (int step = 0; step <= 60; step++) {
            uint64_t now_ms = START_MS + (uint64_t)step * NOTICES_CHECK_MS;
            for (int i = 0; i < (step == 60 ? 15 : is_known ? 12 : 0); i++) {
                snprintf(kind, sizeof kind, "%080d", i);
                snprintf(detail, sizeof detail, "%0150d detail %d.", 0, i);
                notices_observe(
                    &notices, &(struct observation){kind, "a", NOTICE_FAULT, i >= 12, kind, detail, detail, 0}, now_ms);
            }
            notices_end_check(&notices, true, &(struct map){0}, now_ms);
            if (step < 60 && !notices_is_due(&notices)) continue;
            text_builder_clear(&message);
            notices_begin_delivery(&notices, "m", &message);
            notices_end_delivery(&notices, true, now_ms);
        }
        CHECK(message.length <= 2000 && strstr(message.data, is_known ? "Still a warning" : "Warning") != NULL);
        CHECK(strstr(message.data, " detail 13.\nFix: ") != NULL && strstr(message.data, " detail 14.\nFix: ") != NULL);
    }
}
