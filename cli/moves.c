/* Polls migrations until they finish. */
#include "cli/moves.h"

#include "common/base/clock.h"

#define POLL_MS 100u
#define FOLLOW_MS_MIN 10000u /* Minimum timeout, because a migration can take longer than the default --wait. */

/* Polls a migration once. If it has finished, sets *is_finished and prints the result. Returns EXIT_FAILED if the
 * migration failed. */
static int follow_once(struct client *client, const char *id, bool *is_over)
{
    OWNED(text_builder) path = { 0 };
    OWNED(client_answer) answer = { 0 };
    text_append_format(&path, "/migrations/%s", id);
    int exit_code = client_do(client, HTTP_GET, text_builder_cstr(&path), NULL, &answer);
    if (exit_code != EXIT_DONE) return exit_code;
    const char *status = json_text_or(answer.json, "status", "");
    bool has_failed = strncmp(status, "failed", 6) == 0;
    *is_over = has_failed || strcmp(status, "completed") == 0;
    if (*is_over)
        fprintf(client_is_json_output(client) ? stderr : stdout, "%s/%s: %s -> %s %s in %llu ms\n", json_text_or(answer.json, "group_name", ""),
                json_text_or(answer.json, "pipeline_name", ""), json_text_or(answer.json, "source_worker", ""),
                json_text_or(answer.json, "target_worker", ""), status, (unsigned long long)json_u64_or(answer.json, "elapsed_ms", 0));
    return has_failed ? EXIT_FAILED : EXIT_DONE;
}

int moves_follow(struct client *client, const char *const *ids, size_t count)
{
    uint64_t wait_ms = (uint64_t)(client->options->wait * 1000);
    uint64_t deadline_ms = clock_monotonic_ms() + (wait_ms > FOLLOW_MS_MIN ? wait_ms : FOLLOW_MS_MIN);
    int result = EXIT_DONE;
    for (size_t i = 0; i < count; i++) {
        for (bool is_over = false; !is_over;) {
            int exit_code = follow_once(client, ids[i], &is_over);
            if (exit_code != EXIT_DONE && !is_over) return exit_code;
            if (exit_code != EXIT_DONE) result = exit_code;
            if (!is_over && clock_monotonic_ms() > deadline_ms) {
                fprintf(stderr, "perun: migration %s is still in progress; check it with 'perun get migrations'\n", ids[i]);
                return EXIT_WAITED_IN_VAIN;
            }
            if (!is_over) client_pause(client, POLL_MS);
        }
    }
    return result;
}
