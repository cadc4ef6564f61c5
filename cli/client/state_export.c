/* Polls an export until its snapshot is taken, and requests its parts. */
#include "cli/client/state_export.h"

#include <inttypes.h>

#define POLL_MS_MAX 200u

void state_export_free(struct state_export *export)
{
    text_builder_free(&export->path);
    client_response_free(&export->description);
    text_builder_free(&export->why);
}

static int get(struct state_export *export, const char *path, struct client_response *out)
{
    client_response_free(out);
    int exit_code = client_call(export->client, HTTP_GET, path, NULL, out);
    if (exit_code != EXIT_OK || out->status == 200) return exit_code;
    if (out->status == 401 || out->status == 403) {
        client_print_error(export->client, out, NULL);
        return client_exit_code(out);
    }
    text_append_cstr(&export->why, json_text_or(out->json, "error", "the coordinator sent an invalid response"));
    return EXIT_FAILED;
}

int state_export_start(struct state_export *export)
{
    text_append_format(&export->path, "?export=%" PRIu64, rng_next(&export->client->rng) >> 11);
    for (uint64_t pause_ms = 1;; pause_ms = 2 * pause_ms < POLL_MS_MAX ? 2 * pause_ms : POLL_MS_MAX) {
        int exit_code = get(export, export->path.data, &export->description);
        export->parts = json_u64_or(export->description.json, "parts", 0);
        if (exit_code != EXIT_OK || export->parts > 0) return exit_code;
        client_pause(export->client, pause_ms);
    }
}

int state_export_read(struct state_export *export, uint64_t part, struct client_response *out)
{
    OWNED(text_builder) path = {0};
    text_append_format(&path, "%s&part=%" PRIu64, export->path.data, part);
    return get(export, path.data, out);
}

int state_export_read_snapshot(struct state_export *export, struct bytes_buffer *out)
{
    OWNED(client_response) response = {0};
    int exit_code = state_export_start(export);
    for (uint64_t part = 0; exit_code == EXIT_OK && part < export->parts; part++) {
        exit_code = state_export_read(export, part, &response);
        struct bytes chunk = bytes_of(response.body, response.length);
        if (exit_code == EXIT_OK && bytes_take(&chunk, &(uint64_t){0}, sizeof(uint64_t)))
            bytes_buffer_append(out, chunk.data, chunk.length);
    }
    return exit_code;
}
