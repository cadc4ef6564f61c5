/* Tests the detection of stale filters against a model of a broker's session. */
#include "worker/connectors/mqtt/stale_filters.h"

#include "tests/unit/test.h"

#define WANTED "in/+"

struct scenario {
    const char *stale;
    enum { STALE_FIRST, WANTED_FIRST, MERGED } copies;
    bool has_stale_id; /* False if the stale filter has no subscription identifier. */
    bool has_equal_payloads;
    bool has_reason_codes;
    bool is_lagging; /* An UNSUBACK overtakes the queued messages. */
    bool is_idle; /* The queue is empty and has ended before the first message. */
    /* The numbers of messages for the stale filter alone, for both, and after the stale one could be removed. */
    uint32_t alone, both, later;
};

struct model {
    const struct scenario *scenario;
    struct stale_filters stale;
    bool has_stale;
    struct mqtt_publish queue[32];
    uint32_t published, queued, inspected, kept;
};

static void expect(struct stale_filters *stale, const char *filter, uint32_t topic_at)
{
    struct connection_filter wanted = {.filter = (char *)filter, .topic_at = topic_at};
    stale_filters_expect(stale, &(struct connection_filters){.items = &wanted, .count = 1});
}

static struct mqtt_publish message(const char *topic, const char *filter)
{
    return (struct mqtt_publish){.topic = text_of(topic),
                                 .payload = bytes_of("{}", 2),
                                 .subscription = filter == NULL ? 0 : stale_filters_id(filter, 0),
                                 .subscriptions_count = filter != NULL};
}

static void publish(struct model *m, bool has_wanted)
{
    const struct scenario *s = m->scenario;
    struct mqtt_publish stale = message("in/1", s->has_stale_id ? s->stale : NULL), wanted = message("in/1", WANTED);
    stale.payload = wanted.payload = bytes_of("0123456789" + (s->has_equal_payloads ? 0 : m->published), 1);
    m->published++;
    if (s->copies == MERGED && has_wanted && m->has_stale && s->has_stale_id) {
        wanted.subscriptions_count++;
        if (stale.subscription < wanted.subscription) wanted.subscription = stale.subscription;
    }
    if (m->has_stale && (s->copies == STALE_FIRST || !has_wanted)) m->queue[m->queued++] = stale;
    if (has_wanted) m->queue[m->queued++] = wanted;
    if (m->has_stale && s->copies == WANTED_FIRST && has_wanted) m->queue[m->queued++] = stale;
}

static void respond(struct model *m)
{
    OWNED(bytes_buffer) request = {0};
    uint8_t codes[8] = {m->scenario->has_reason_codes ? 0x11 : 0};
    size_t count = 1;
    stale_filters_write_request(&m->stale, &request, 1, true);
    for (uint32_t i = m->stale.answered; i < m->stale.sent; i++) {
        bool is_found = m->has_stale && strcmp(m->stale.filters[i].filter, m->scenario->stale) == 0;
        CHECK(strcmp(m->stale.filters[i].filter, WANTED) != 0);
        codes[count++] = is_found ? 0 : codes[0];
        m->has_stale &= !is_found;
    }
    stale_filters_on_response(&m->stale, bytes_of(codes, count), m->scenario->is_lagging ? m->inspected : m->queued,
                              "client");
}

static void receive(struct model *m)
{
    while (m->inspected < m->queued) {
        enum copy_verdict verdict = stale_filters_inspect(&m->stale, &m->queue[m->inspected], m->inspected + 1, 1);
        CHECK(verdict != COPY_WAIT || stale_filters_has_request(&m->stale));
        m->kept += verdict == COPY_KEEP;
        m->inspected += verdict != COPY_WAIT;
        while (stale_filters_has_request(&m->stale)) respond(m);
    }
}

static void check_scenario(const struct scenario *s)
{
    struct model m = {.scenario = s, .stale.has_ids = true, .has_stale = true};
    expect(&m.stale, WANTED, 0);
    if (s->is_idle) stale_filters_on_queue_end(&m.stale);
    for (uint32_t i = 0; i < s->alone + s->both; i++) publish(&m, i >= s->alone);
    receive(&m);
    for (uint32_t i = 0; i < s->later; i++) {
        publish(&m, true);
        receive(&m);
    }
    bool is_decidable = s->is_idle || (s->has_reason_codes && s->has_stale_id);
    CHECK(m.kept >= m.published);
    if (s->copies == MERGED || (is_decidable && !s->is_lagging)) CHECK_INT(m.kept, m.published);
    if (s->has_reason_codes) CHECK(m.kept <= m.published + 1);
    if (s->copies != MERGED && s->both + s->later > 0) CHECK(!m.has_stale);
    stale_filters_free(&m.stale);
}

static uint32_t take(uint32_t *choices, uint32_t count)
{
    uint32_t choice = *choices % count;
    *choices /= count;
    return choice;
}

TEST(no_message_is_lost_and_extra_copies_are_discarded)
{
    static const char *const filters[] = {"in/#", "in/1", "+/1"};
    for (uint32_t number = 0;; number++) {
        uint32_t rest = number;
        struct scenario s = {.stale = filters[take(&rest, 3)]};
        s.copies = take(&rest, 3);
        bool *flags[] = {&s.has_stale_id, &s.has_equal_payloads, &s.has_reason_codes, &s.is_lagging, &s.is_idle};
        for (size_t i = 0; i < ARRAY_COUNT(flags); i++) *flags[i] = take(&rest, 2);
        s.alone = take(&rest, 3);
        s.both = take(&rest, 4);
        s.later = take(&rest, 3);
        if (rest > 0) return;
        if (!s.is_idle || s.alone == 0) check_scenario(&s);
    }
}

TEST(subscription_identifiers_never_change)
{
    CHECK_INT(stale_filters_id("#", 0), 3);
    CHECK_INT(stale_filters_id("a", 0), 4);
    CHECK_INT(stale_filters_id("a/+//#", 0), 0x15);
    CHECK_INT(stale_filters_id("$share/g/+/+/+/+/+/+/+/+/+/+/+/+/+/+/+/+/+/#", 9), MQTT_SUBSCRIPTION_EXCHANGE - 1);
    CHECK_INT(stale_filters_id("+/+/+/+/+/+/+/+/+/+/+/+/+/+/+/+/+/+", 0), 0);
}

TEST(equal_messages_around_a_change_of_filters_are_kept)
{
    struct scenario s = {.stale = "in/1", .has_stale_id = true, .has_equal_payloads = true, .has_reason_codes = true};
    struct model m = {.scenario = &s, .stale.has_ids = true, .has_stale = true};
    expect(&m.stale, WANTED, 0);
    publish(&m, false);
    m.has_stale = false;
    publish(&m, true);
    receive(&m);
    CHECK_INT(m.kept, 2);
    stale_filters_free(&m.stale);
}

/* Without proof that the stale filter existed, an equal message without an identifier may be a new one. */
TEST(an_unsuback_that_reports_success_for_every_filter_proves_nothing)
{
    static const uint8_t successes[8] = {0};
    OWNED(stale_filters) stale = {.has_ids = true};
    struct mqtt_publish wanted = message("in/1", WANTED), other = message("in/1", NULL);
    expect(&stale, WANTED, 0);
    CHECK_INT(stale_filters_inspect(&stale, &wanted, 1, 1), COPY_KEEP);
    CHECK_INT(stale_filters_inspect(&stale, &other, 2, 1), COPY_WAIT);
    while (stale_filters_has_request(&stale)) {
        OWNED(bytes_buffer) request = {0};
        stale_filters_write_request(&stale, &request, 1, true);
        stale_filters_on_response(&stale, bytes_of(successes, 1 + stale.sent - stale.answered), 2, "client");
    }
    CHECK_INT(stale_filters_inspect(&stale, &other, 2, 1), COPY_KEEP);
}

TEST(a_stale_filter_is_tried_in_the_shared_group_of_the_wanted_one)
{
    struct stale_filters stale = {.has_ids = true};
    struct mqtt_publish copy = message("in//x", "+//#");
    expect(&stale, "$share/g/in/#", 9);
    CHECK_INT(stale_filters_inspect(&stale, &copy, 1, 1), COPY_KEEP);
    CHECK_INT(stale.count, 3);
    CHECK_STR(stale.filters[1].filter, "$share/g/+//#");
    CHECK_STR(stale.filters[2].filter, "+//#");
    stale_filters_free(&stale);
}

TEST(the_unshared_form_of_a_shared_filter_is_a_suspect)
{
    struct stale_filters stale = {.has_ids = true};
    struct mqtt_publish copy = message("in/1", WANTED);
    expect(&stale, "$share/g/" WANTED, 9);
    CHECK_INT(stale_filters_inspect(&stale, &copy, 1, 1), COPY_KEEP);
    CHECK_INT(stale.count, 2);
    CHECK_STR(stale.filters[1].filter, WANTED);
    stale_filters_free(&stale);
}

TEST(copies_from_an_unknown_shared_group_are_discarded)
{
    static const char *const arrivals[] = {"swwsww", "wswwsw"}; /* The group delivers two of four equal messages. */
    for (size_t i = 0; i < ARRAY_COUNT(arrivals); i++) {
        struct stale_filters stale = {.has_ids = true};
        struct mqtt_publish wanted = message("in/1", WANTED), shared = wanted;
        uint32_t kept = 0;
        shared.subscription = stale_filters_id("$share/g/" WANTED, 9);
        expect(&stale, WANTED, 0);
        stale_filters_on_queue_end(&stale);
        for (uint32_t at = 0; arrivals[i][at] != '\0'; at++)
            kept += stale_filters_inspect(&stale, arrivals[i][at] == 's' ? &shared : &wanted, at + 1, 1) == COPY_KEEP;
        CHECK_INT(kept, 4);
        stale_filters_free(&stale);
    }
}

TEST(a_repetition_on_a_very_long_topic_adds_no_suspects)
{
    struct stale_filters stale = {0};
    char topic[4096] = "in/1/2/3/4/5/6/7/8/";
    memset(topic + strlen(topic), 'x', 4000);
    struct mqtt_publish copy = message(topic, NULL);
    expect(&stale, "in/#", 0);
    CHECK_INT(stale_filters_inspect(&stale, &copy, 1, 1), COPY_KEEP);
    CHECK_INT(stale_filters_inspect(&stale, &copy, 2, 1), COPY_KEEP);
    CHECK(!stale_filters_has_request(&stale));
    stale_filters_free(&stale);
}

TEST(without_identifiers_a_repetition_is_kept_and_suspects_all_other_filters)
{
    struct stale_filters stale = {0};
    struct mqtt_publish copy = message("in/1", NULL);
    expect(&stale, WANTED, 0);
    CHECK_INT(stale_filters_inspect(&stale, &copy, 1, 1000), COPY_KEEP);
    CHECK_INT(stale_filters_inspect(&stale, &copy, 2, 2000), COPY_KEEP);
    CHECK(!stale_filters_has_request(&stale));
    CHECK_INT(stale_filters_inspect(&stale, &copy, 3, 2001), COPY_KEEP);
    CHECK_INT(stale.count, 11);
    stale_filters_free(&stale);
}

TEST(an_unwanted_topic_is_discarded_only_after_the_queue)
{
    struct stale_filters stale = {.has_ids = true};
    struct mqtt_publish copy = message("other/1", "other/+");
    expect(&stale, WANTED, 0);
    CHECK_INT(stale_filters_inspect(&stale, &copy, 1, 1), COPY_KEEP);
    CHECK_STR(stale.filters[1].filter, "other/+");
    stale_filters_on_queue_end(&stale);
    CHECK_INT(stale_filters_inspect(&stale, &copy, 2, 1), COPY_DISCARD);
    stale_filters_free(&stale);
}
