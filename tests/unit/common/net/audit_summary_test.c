/* Tests which audit events get a line, and that the counts of the others are exact. */
#include <stdio.h>

#include "common/base/rng.h"
#include "common/net/audit_summary.h"
#include "tests/unit/test.h"

static struct text_builder reported;
static uint64_t reported_lines, reported_events;

static void report(const struct audit_record *r)
{
    text_append_format(&reported, "%s %s %s %s %llu\n", r->action, r->object, r->actor, r->address,
                       (unsigned long long)r->count);
    reported_lines++;
    reported_events += r->count;
}

static const char *flush(struct audit_summary *summary)
{
    text_builder_clear(&reported);
    reported_lines = reported_events = 0;
    audit_summary_flush(summary, report);
    return text_builder_cstr(&reported);
}

static void finish(struct audit_summary *summary)
{
    audit_summary_free(summary);
    text_builder_free(&reported);
}

static bool add(struct audit_summary *summary, enum audit_class class, const char *actor, uint64_t host, uint64_t path,
                uint64_t now_ms)
{
    char address[32], object[32];
    (void)snprintf(address, sizeof address, "h%llu", (unsigned long long)host);
    (void)snprintf(object, sizeof object, "o%llu", (unsigned long long)path);
    struct audit_record record = {.class = class,
                                  .action = "get",
                                  .object = object,
                                  .actor = actor,
                                  .address = address,
                                  .result = class == AUDIT_REFUSAL ? "forbidden" : AUDIT_OK};
    return audit_summary_add(summary, &record, now_ms);
}

TEST(polling_has_one_line_and_then_one_count_per_period)
{
    struct audit_summary summary = {0};
    CHECK(add(&summary, AUDIT_FREQUENT_READ, "ann", 1, 1, 0));
    for (int i = 0; i < 30; i++) CHECK(!add(&summary, AUDIT_FREQUENT_READ, "ann", 1, 1, 0));
    CHECK(add(&summary, AUDIT_FREQUENT_READ, "bob", 1, 1, 0));
    CHECK(add(&summary, AUDIT_FREQUENT_READ, "ann", 2, 1, 0));
    CHECK(add(&summary, AUDIT_FREQUENT_READ, "ann", 1, 2, 0));
    CHECK_STR(flush(&summary), "get o1 ann h1 30\n");
    CHECK(!add(&summary, AUDIT_FREQUENT_READ, "ann", 1, 1, 0));
    CHECK_STR(flush(&summary), "get o1 ann h1 1\n");
    CHECK_STR(flush(&summary), "");
    CHECK(audit_summary_is_empty(&summary));
    for (unsigned i = 0; i < 8; i++) CHECK(add(&summary, AUDIT_READ, "ann", 1, 1, 0) == (i < AUDIT_READ_LINES));
    finish(&summary);
}

TEST(the_refusals_of_one_client_do_not_hide_another_client)
{
    struct audit_summary summary = {0};
    for (unsigned i = 0; i < 1000; i++) {
        CHECK(add(&summary, AUDIT_REFUSAL, AUDIT_ANONYMOUS, 1, i, 0) == (i < AUDIT_CLIENT_LINES));
        CHECK(add(&summary, AUDIT_REFUSAL, "eve", i, 1, 0) == (i < AUDIT_CLIENT_LINES));
    }
    CHECK(add(&summary, AUDIT_REFUSAL, AUDIT_ANONYMOUS, 2, 1, 0));
    CHECK(add(&summary, AUDIT_REFUSAL, "ann", 1, 1, 0));
    CHECK_STR(flush(&summary), "get * anonymous h1 992\nget o1 eve * 992\n");
    finish(&summary);
}

TEST(a_new_address_is_logged_during_a_flood_from_many_addresses)
{
    struct audit_summary summary = {0};
    for (unsigned i = 0; i < 3000; i++) (void)add(&summary, AUDIT_REFUSAL, AUDIT_ANONYMOUS, i % 1000, i, 0);
    CHECK(!add(&summary, AUDIT_REFUSAL, AUDIT_ANONYMOUS, 5000, 1, 0));
    for (unsigned i = 0; i < 3000; i++)
        CHECK(!add(&summary, AUDIT_REFUSAL, AUDIT_ANONYMOUS, i % 1000, i, AUDIT_ANONYMOUS_LINE_MS));
    CHECK(add(&summary, AUDIT_REFUSAL, AUDIT_ANONYMOUS, 5001, 1, AUDIT_ANONYMOUS_LINE_MS));
    for (unsigned i = 0; i < 94; i++)
        CHECK(!add(&summary, AUDIT_REFUSAL, AUDIT_ANONYMOUS, 777, 1, AUDIT_ANONYMOUS_LINE_MS));
    const char *lines = flush(&summary);
    CHECK(strstr(lines, "get o1 anonymous h5000 1\n") != NULL && strstr(lines, "get * anonymous h777 100\n") != NULL);
    CHECK_INT(reported_lines, AUDIT_ANONYMOUS_SUMMARIES + 1);
    finish(&summary);
}

TEST(an_endless_flood_has_bounded_memory_and_lines_and_exact_counts)
{
    enum { STEP_MS = 5, SECONDS = 200 };
    struct audit_summary summary = {0};
    struct rng rng;
    uint64_t lines[SECONDS + 1] = {0}, events = 0, logged = 0;
    rng_init(&rng, 1);
    for (uint64_t now_ms = STEP_MS; now_ms <= SECONDS * 1000; now_ms += STEP_MS) {
        const char *actor = events++ % 4 == 0 ? "eve" : AUDIT_ANONYMOUS;
        bool has_line = add(&summary, AUDIT_REFUSAL, actor, rng_next(&rng) % 20000, rng_next(&rng), now_ms);
        logged += has_line;
        lines[now_ms / 1000] += has_line;
        CHECK(summary.anonymous.count <= AUDIT_ENTRIES_MAX && summary.others.count <= 2);
        if (now_ms % AUDIT_PERIOD_MS != 0 && now_ms != SECONDS * 1000) continue;
        (void)flush(&summary);
        logged += reported_events;
        lines[now_ms / 1000] += reported_lines;
    }
    CHECK_INT(logged, events);
    for (unsigned start = 0; start + 60 < SECONDS; start++) {
        uint64_t sum = 0;
        for (unsigned i = start; i < start + 60; i++) sum += lines[i];
        CHECK(sum <= 50);
    }
    finish(&summary);
}

TEST(a_full_summary_counts_new_reads_for_each_client)
{
    struct audit_summary summary = {0};
    for (unsigned i = 0; i < AUDIT_SUCCESSES_MAX + AUDIT_CLIENT_LINES + 500; i++)
        CHECK(add(&summary, AUDIT_FREQUENT_READ, "eve", 1, i, 0) == (i < AUDIT_SUCCESSES_MAX + AUDIT_CLIENT_LINES));
    CHECK(add(&summary, AUDIT_FREQUENT_READ, "ann", 1, 1, 0));
    CHECK_INT(summary.others.count, AUDIT_SUCCESSES_MAX + 2);
    CHECK_STR(flush(&summary), "get * eve h1 500\n");
    finish(&summary);
}
