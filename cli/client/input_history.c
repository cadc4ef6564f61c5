/* Reads the response of GET /pipelines/GROUP/PIPELINE/inputs. */
#include "cli/client/input_history.h"

#include "common/base/clock.h"

#define POLL_MS 100u
#define SILENCE_MS_MAX 120000u /* A coordinator can skip many inputs of other pipelines before it has a record. */

struct download {
    const struct input_history_query *query;
    history_record_fn on_record;
    void *self;
    struct http_client_request *request;
    struct history_parser parser;
    struct text_builder refusal; /* The body of an error response. */
    uint64_t inputs, time_ms, received_ms;
    int rc; /* The first error of the parser or the request. */
    unsigned status;
    bool is_done;
};

static void download_free(struct download *download)
{
    history_parser_free(&download->parser);
    text_builder_free(&download->refusal);
}

static bool on_parsed(void *self, const struct history_record *record)
{
    struct download *download = self;
    download->inputs += record->kind == HISTORY_MESSAGE || record->kind == HISTORY_EVENT;
    if (record->time_ms > download->time_ms) download->time_ms = record->time_ms;
    return download->on_record(download->self, record);
}

static void on_chunk(void *arg, struct text chunk)
{
    struct download *download = arg;
    const struct history_parser *parser = &download->parser;
    if (http_client_status(download->request) != 200)
        text_append(&download->refusal, chunk);
    else if (download->rc == 0)
        download->rc = history_parser_feed(&download->parser, bytes_of(chunk.data, chunk.length));
    download->received_ms = clock_monotonic_ms();
    if (download->query->progress != NULL && parser->has_begun)
        progress_update(download->query->progress, "inputs", download->inputs, download->time_ms - parser->since_ms,
                        parser->until_ms - parser->since_ms);
}

static void on_done(void *arg, const struct http_response *response)
{
    struct download *download = arg;
    if (download->rc == 0) download->rc = response->error;
    download->status = response->status;
    download->is_done = true;
}

static void request(struct download *download, struct client *client, const char *path)
{
    const volatile sig_atomic_t *is_interrupted = download->query->is_interrupted;
    struct http_call call = {
        .method = HTTP_GET, .timeout_ms = SILENCE_MS_MAX, .on_chunk = on_chunk, .on_done = on_done, .arg = download};
    bool is_canceled = false;
    download->request = client_start(client, client->server_index, path, "", call);
    download->received_ms = clock_monotonic_ms();
    while (net_loop_run_until(client->loop, &download->is_done, POLL_MS) != 0) {
        if (is_interrupted != NULL && *is_interrupted) download->rc = ERR_CANCELED;
        if (download->rc == 0 && clock_monotonic_ms() > download->received_ms + SILENCE_MS_MAX)
            download->rc = ERR_TIMEOUT;
        if (download->rc != 0 && !is_canceled) http_client_cancel(download->request);
        is_canceled = download->rc != 0;
    }
}

static void append_parameter(struct text_builder *path, const char *name, const char *value)
{
    if (value == NULL) return;
    text_append_format(path, "%c%s=", strchr(path->data, '?') == NULL ? '?' : '&', name);
    client_append_segment(path, value);
}

int input_history_download(struct client *client, const struct input_history_query *query, history_record_fn on_record,
                           void *self)
{
    OWNED(text_builder) path = {0};
    OWNED(download) download = {.query = query, .on_record = on_record, .self = self};
    download.parser = (struct history_parser){.on_record = on_parsed, .self = &download};
    client_append_pipeline(&path, query->group, query->pipeline);
    text_append_cstr(&path, "/inputs");
    append_parameter(&path, "since", query->since);
    append_parameter(&path, "until", query->until);
    append_parameter(&path, "with_state", query->wants_state ? "true" : NULL);
    request(&download, client, text_builder_cstr(&path));
    if (query->progress != NULL) progress_clear(query->progress);
    if (download.rc == ERR_CANCELED) return EXIT_FAILED;
    if (download.parser.is_complete) return EXIT_OK;
    if (download.rc == 0 && download.status != 200) {
        OWNED(client_response) response = {.status = download.status};
        struct json_error why;
        if (json_parse(&response.json, text_builder_view(&download.refusal), &why) != 0) response.json = NULL;
        client_print_error(client, &response, NULL);
        return client_exit_code(&response);
    }
    fprintf(client->errors, "perun: the history of %s/%s was not read to its end: %s\n", query->group, query->pipeline,
            download.parser.error.length > 0 ? download.parser.error.data
                                             : "the connection to the coordinator ended; run the command again");
    return EXIT_FAILED;
}
