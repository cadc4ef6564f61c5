/* Tests how the worker finds and parses its memory limits and selects the limit that is closest to being reached. */
#include "worker/agent/memory_watch.h"

#include "tests/unit/test.h"

#define PAGE 4096u

static void check_path(const char *groups, bool is_v1, const char *expected)
{
    struct text_builder path = {0};
    CHECK_INT(memory_limit_path(groups, is_v1, &path), expected != NULL);
    CHECK_STR(text_builder_cstr(&path), expected == NULL ? "" : expected);
    text_builder_free(&path);
}

TEST(limit_file_is_found_for_cgroup_v1_and_v2)
{
    static const char mixed[] = "9:name=systemd:/\n5:memory:/a/b\n1:cpu,cpuacct:/c\n0::/d\n";
    check_path(mixed, true, "/sys/fs/cgroup/memory/a/b/memory.limit_in_bytes");
    check_path(mixed, false, "/sys/fs/cgroup/d/memory.max");
    check_path("0::/", false, "/sys/fs/cgroup//memory.max");
    check_path("0::/\n", true, NULL);
    check_path("5:memory:/a\n", false, NULL);
    check_path("", true, NULL);
    check_path("nonsense\n", false, NULL);
}

TEST(max_and_huge_values_mean_unlimited)
{
    CHECK_INT(memory_limit_of("67108864\n"), 67108864);
    CHECK_INT(memory_limit_of("max\n"), 0);
    CHECK_INT(memory_limit_of(""), 0);
    CHECK_INT(memory_limit_of("9223372036854771712\n"), 0);
    CHECK_INT(memory_limit_of("1152921504606846975"), INT64_C(1152921504606846975));
    CHECK_INT(memory_limit_of("1152921504606846976"), 0);
}

TEST(most_utilized_limit_is_reported)
{
    static const char statm[] = "1000 100 50 10 0 500 0\n";
    struct memory_use use = memory_use_of(&(struct memory_limits){.resident = 200 * PAGE}, statm, PAGE);
    CHECK(use.used_bytes == 100 * PAGE && use.limit_bytes == 200 * PAGE);
    use = memory_use_of(&(struct memory_limits){.resident = 200 * PAGE, .data = 600 * PAGE, .size = 2000 * PAGE}, statm,
                        PAGE);
    CHECK(use.used_bytes == 500 * PAGE && use.limit_bytes == 600 * PAGE);
    use = memory_use_of(&(struct memory_limits){.size = 1000 * PAGE, .data = 600 * PAGE}, statm, PAGE);
    CHECK(use.used_bytes == 1000 * PAGE && use.limit_bytes == 1000 * PAGE);
    use = memory_use_of(&(struct memory_limits){0}, statm, PAGE);
    CHECK(use.used_bytes == 100 * PAGE && use.limit_bytes == 0);
    use = memory_use_of(&(struct memory_limits){.resident = PAGE}, "1 2", PAGE);
    CHECK_INT(use.limit_bytes, 0);
}

TEST(checks_become_more_frequent_as_memory_runs_out)
{
    CHECK_INT(memory_watch_pause_ms((struct memory_use){.used_bytes = 1 << 20, .limit_bytes = UINT32_MAX}), 1000);
    CHECK_INT(memory_watch_pause_ms((struct memory_use){.used_bytes = 56 << 20, .limit_bytes = 256 << 20}), 100);
    CHECK_INT(memory_watch_pause_ms((struct memory_use){.used_bytes = 257 << 20, .limit_bytes = 256 << 20}), 20);
}

TEST(memory_use_of_the_current_process_is_measured)
{
    struct memory_use use = memory_use_now(&(struct memory_limits){.resident = UINT64_C(1) << 40});
    CHECK(use.limit_bytes == UINT64_C(1) << 40 && use.used_bytes > 100 * 1024);
}

TEST(the_machine_offers_its_available_memory_and_swap)
{
    const char *meminfo = "MemTotal: 1000 kB\nMemFree: 5 kB\nMemAvailable: 300 kB\nSwapTotal: 50 kB\nSwapFree: 20 kB\n";
    CHECK_INT(machine_memory_of(meminfo, 100 << 10).reachable_bytes, 420 << 10);
    CHECK_INT(machine_memory_of(meminfo, 900 << 10).reachable_bytes, 1050 << 10);
    CHECK_INT(machine_memory_of("MemTotal: 1000 kB\n", 100).reachable_bytes, 0);
    CHECK(machine_memory_now().reachable_bytes > 0);
}

TEST(the_ceiling_is_the_tightest_limit)
{
    struct machine_memory machine = {.resident_bytes = 100, .reachable_bytes = 800, .total_bytes = 1000};
    CHECK_INT(memory_ceiling_update(&(struct memory_ceiling){0}, (struct memory_use){100, 0}, machine, 0), 800);
    CHECK_INT(memory_ceiling_update(&(struct memory_ceiling){0}, (struct memory_use){100, 500}, machine, 0), 500);
    CHECK_INT(memory_ceiling_update(&(struct memory_ceiling){0}, (struct memory_use){400, 900}, machine, 0), 600);
    machine = (struct machine_memory){.resident_bytes = 100};
    CHECK_INT(memory_ceiling_update(&(struct memory_ceiling){0}, (struct memory_use){100, 0}, machine, 0), 0);
}

TEST(memory_that_another_process_takes_briefly_does_not_lower_the_ceiling)
{
    struct memory_ceiling ceiling = {0};
    for (uint64_t s = 0; s < 200; s++) {
        bool is_taken = (s >= 20 && s < 45) || (s >= 100 && s < 190);
        struct machine_memory machine = {100, is_taken ? 200 : 800, 1000};
        CHECK_INT(memory_ceiling_update(&ceiling, (struct memory_use){100, 0}, machine, s * 1000),
                  s >= 150 && s < 190 ? 200 : 800);
    }
}
