/* Polls migrations until they finish. */
#include "cli/client/migrations.h"

#include "cli/client/history.h"
#include "common/base/clock.h"

#define POLL_MS 100u
#define WAIT_MS_MIN 10000u /* Minimum timeout, because a migration can take longer than the default --wait. */

/* Polls a migration once. If it has finished, sets *is_finished and prints the result. Returns EXIT_FAILED if the
 * migration failed. */
static int poll_migration(struct client *client, const char *id, bool *is_finished)
{
    OWNED(text_builder) path = {0}, pipelines = {0};
    OWNED(client_response) response = {0};
    text_append_format(&path, "/migrations/%s", id);
    int exit_code = client_call_checked(client, HTTP_GET, text_builder_cstr(&path), NULL, &response);
    if (exit_code != EXIT_OK) return exit_code;
    const char *status = json_text_or(response.json, "status", "");
    bool has_failed = strncmp(status, "failed", 6) == 0;
    *is_finished = has_failed || strcmp(status, "completed") == 0;
    history_append_moved(&pipelines, response.json);
    if (*is_finished)
        fprintf(client_is_json_output(client) ? stderr : stdout, "%s: %s -> %s %s in %llu ms\n",
                text_builder_cstr(&pipelines), json_text_or(response.json, "source_worker", ""),
                json_text_or(response.json, "target_worker", ""), status,
                (unsigned long long)json_u64_or(response.json, "elapsed_ms", 0));
    return has_failed ? EXIT_FAILED : EXIT_OK;
}

int migrations_wait(struct client *client, const char *const *ids, size_t count)
{
    uint64_t wait_ms = (uint64_t)(client->options->wait * 1000);
    uint64_t deadline_ms = clock_monotonic_ms() + (wait_ms > WAIT_MS_MIN ? wait_ms : WAIT_MS_MIN);
    int result = EXIT_OK;
    for (size_t i = 0; i < count; i++) {
        for (bool is_finished = false; !is_finished;) {
            int exit_code = poll_migration(client, ids[i], &is_finished);
            if (exit_code != EXIT_OK && !is_finished) return exit_code;
            if (exit_code != EXIT_OK) result = exit_code;
            if (!is_finished && clock_monotonic_ms() > deadline_ms) {
                fprintf(stderr, "perun: migration %s is still in progress; check it with 'perun get migrations'\n",
                        ids[i]);
                return EXIT_TIMEOUT;
            }
            if (!is_finished) client_pause(client, POLL_MS);
        }
    }
    return result;
}
