/* Implements the coordinator API client: retries across servers, error reporting and --wait polling. */
#include "cli/client.h"

#include <unistd.h>

#include "common/base/clock.h"
#include "common/base/limits.h"
#include "common/base/log.h"
#include "common/base/mem.h"
#include "common/base/url.h"

#define API_PREFIX "/api/v1/cluster"
#define HEADERS_MAX 3
#define SECONDS_MAX 86400 /* Upper limit for --timeout and --wait. */
#define ELECTION_MS 2000u /* How long a read waits for a leader. Most elections finish sooner. */
#define POLL_MS 100u

struct pending { /* State of a request in flight. */
    bool is_done;
    int error;
    const char *refusal; /* Static string that describes the error, or NULL. */
    struct client_answer answer;
};

/* Returns an error message if the flags are invalid, or NULL. */
static const char *options_problem(const struct client_options *options)
{
    struct url url;
    if (strcmp(options->output, "table") != 0 && strcmp(options->output, "json") != 0) return "--output must be table or json";
    if (!(options->timeout > 0 && options->timeout <= SECONDS_MAX)) return "--timeout must be greater than 0 and at most 86400";
    if (!(options->wait >= 0 && options->wait <= SECONDS_MAX)) return "--wait must be from 0 to 86400";
    if (options->tls_client_key != NULL && options->tls_client_cert == NULL) return "--tls-client-key requires --tls-client-cert";
    if (options->servers.count == 0) return "--server requires at least one coordinator URL";
    for (size_t i = 0; i < options->servers.count; i++)
        if (url_parse(&url, options->servers.items[i], URL_HTTP, NULL) != 0) return "--server must be a list of URLs, such as http://c1:9100";
    return NULL;
}

int client_open(struct client *client, const struct client_options *options)
{
    const char *problem = options_problem(options);
    if (problem != NULL) {
        fprintf(stderr, "perun: %s\n", problem);
        return EXIT_USAGE;
    }
    *client = (struct client){ .options = options, .errors = stderr };
    rng_init(&client->rng, rng_seed_from_system());
    int rc = net_loop_open(&client->loop, &(struct net_loop_options){
        .tls_ca_file = options->tls_ca_cert, .tls_cert_file = options->tls_client_cert, .tls_key_file = options->tls_client_key });
    if (rc == ERR_INVALID) fprintf(stderr, "perun: cannot load the TLS files; check --tls-ca-cert, --tls-client-cert and --tls-client-key\n");
    else if (rc != 0) fprintf(stderr, "perun: cannot open the event loop: %s\n", err_text(rc));
    /* Suppress log warnings, because commands print their own error messages. */
    log_configure(&(struct log_options){ .level = LOG_ERROR, .node = "-", .fd = STDERR_FILENO });
    return rc == 0 ? EXIT_DONE : EXIT_FAILED;
}

int client_close(struct client *client, int exit_code)
{
    bool is_stale = exit_code == EXIT_DONE && client->stale_since[0] != '\0';
    if (is_stale)
        fprintf(client->errors, "perun: no leader since %s, so this data may be out of date. "
                                "A majority of the coordinators must be running; check with 'perun get members'\n", client->stale_since);
    net_loop_stop(client->loop);
    net_loop_run(client->loop);
    net_loop_close(client->loop);
    return is_stale ? EXIT_WAITED_IN_VAIN : exit_code;
}

static void on_done(void *arg, const struct http_response *response)
{
    struct pending *pending = arg;
    pending->error = response->error;
    pending->refusal = response->refusal;
    pending->answer.status = response->status;
    pending->answer.body = mem_strndup(response->body.data, response->body.length);
    pending->answer.length = response->body.length;
    pending->is_done = true;
}

struct http_client_request *client_start(struct client *client, size_t server, const char *path, const char *idempotency_key, struct http_call call)
{
    OWNED(text_builder) url = { 0 };
    struct http_header headers[HEADERS_MAX];
    struct text base = text_of(client->options->servers.items[server]);
    while (text_ends_with(base, "/")) base.length--;
    text_append(&url, base);
    text_append_format(&url, API_PREFIX "%s", path);
    if (client->options->strong && call.method == HTTP_GET && call.on_piece == NULL)
        text_append_format(&url, "%cconsistency=strong", strchr(path, '?') == NULL ? '?' : '&');
    call.url = text_builder_cstr(&url);
    call.headers = headers;
    if (client->options->api_key != NULL) headers[call.headers_count++] = (struct http_header){ "x-api-key", client->options->api_key };
    if (idempotency_key[0] != '\0') headers[call.headers_count++] = (struct http_header){ "idempotency-key", idempotency_key };
    if (client->passphrase != NULL) headers[call.headers_count++] = (struct http_header){ "x-perun-passphrase", client->passphrase };
    return http_client_start(client->loop, &call);
}

/* Sends one request to one server. Returns 0 if the server responded. */
static int call_server(struct client *client, size_t server, enum http_method method, const char *path, const char *body, const char *key,
                       struct client_answer *out)
{
    struct pending pending = { 0 };
    uint32_t timeout_ms = (uint32_t)(client->options->timeout * 1000);
    struct http_call call = { .method = method, .content_type = body == NULL ? NULL : "application/json", .body = text_of(body),
                              .timeout_ms = timeout_ms, .answer_bytes_max = LIMIT_BACKUP_BYTES_MAX, .on_done = on_done, .arg = &pending };
    client_start(client, server, path, key, call);
    int rc = net_loop_run_until(client->loop, &pending.is_done, timeout_ms + 5000ull);
    INVARIANT(rc == 0); /* The request has its own, shorter timeout. */
    if (pending.error != 0) {
        if (pending.refusal != NULL)
            fprintf(client->errors, "perun: %s: %s%s\n", client->options->servers.items[server], pending.refusal,
                    pending.error == ERR_INVALID ? "" : "; check --tls-ca-cert and --tls-client-cert");
        free(pending.answer.body);
        return pending.error;
    }
    *out = pending.answer;
    return 0;
}

static const char *stale_since(const struct client_answer *answer)
{
    return json_text_or(answer->json, "stale_since", NULL);
}

/* Returns true if the server is unavailable or has no leader, in which case another server may succeed. */
static bool goes_to_next_server(const struct client_answer *answer)
{
    return answer->status == 421 || answer->status == 503 || stale_since(answer) != NULL;
}

static void print_unanswered(const struct client *client, enum http_method method, int error)
{
    bool is_plain = false;
    if (error == ERR_TIMEOUT) fprintf(client->errors, "perun: no response within %g s: tried", client->options->timeout);
    else fprintf(client->errors, "perun: no coordinator reachable (%s): tried", err_text(error));
    for (size_t i = 0; i < client->options->servers.count; i++) {
        fprintf(client->errors, " %s", client->options->servers.items[i]);
        is_plain |= strncmp(client->options->servers.items[i], "http:", 5) == 0;
    }
    if (error == ERR_TIMEOUT && method != HTTP_GET) fprintf(client->errors, "; the request may still take effect");
    else if (error == ERR_CLOSED && is_plain) fprintf(client->errors, "; if the coordinator uses TLS, use an https:// URL");
    else fprintf(client->errors, "; set the coordinator URLs with --server or PERUN_SERVER");
    fputc('\n', client->errors);
}

static int ask_servers(struct client *client, enum http_method method, const char *path, const char *body, struct client_answer *out)
{
    char key[RNG_UUID_BYTES] = "";
    if (method == HTTP_POST) rng_uuid(&client->rng, key);
    size_t count = client->options->servers.count;
    int last_error = ERR_UNREACHABLE;
    bool has_answer = false;
    for (size_t i = 0; i < count; i++) {
        size_t server = (client->server_at + i) % count;
        struct client_answer answer;
        int rc = call_server(client, server, method, path, body, key, &answer);
        if (rc != 0) {
            last_error = rc;
            continue;
        }
        struct json_error why;
        answer.json = NULL;
        if (json_parse_bounded(&answer.json, text_of(answer.body), LIMIT_JSON_NODES_BATCH_MAX, &why) != 0) answer.json = NULL;
        /* Prefer a stale response to an error. */
        if (has_answer && stale_since(out) != NULL && answer.status >= 400) {
            client_answer_free(&answer);
            continue;
        }
        if (has_answer) client_answer_free(out);
        *out = answer;
        has_answer = true;
        client->server_at = server;
        if (!goes_to_next_server(out)) break;
    }
    if (has_answer) return EXIT_DONE;
    print_unanswered(client, method, last_error);
    return last_error == ERR_TIMEOUT ? EXIT_WAITED_IN_VAIN : EXIT_NO_COORDINATOR;
}

/* Records whether the response is stale. Returns true if the caller should retry because an election may be in
 * progress. */
static bool waits_for_leader(struct client *client, const struct client_answer *answer)
{
    const char *since = stale_since(answer);
    uint64_t now_ms = clock_monotonic_ms();
    snprintf(client->stale_since, sizeof client->stale_since, "%s", since == NULL ? "" : since);
    if (since == NULL) client->stale_at_ms = 0;
    else if (client->stale_at_ms == 0) client->stale_at_ms = now_ms;
    return since != NULL && now_ms < client->stale_at_ms + ELECTION_MS;
}

int client_call(struct client *client, enum http_method method, const char *path, const char *body, struct client_answer *out)
{
    int exit_code = ask_servers(client, method, path, body, out);
    while (exit_code == EXIT_DONE && waits_for_leader(client, out)) {
        client_answer_free(out);
        client_pause(client, POLL_MS);
        exit_code = ask_servers(client, method, path, body, out);
    }
    return exit_code;
}

/* Returns a suggested fix for an API error code, or NULL if the coordinator's message is sufficient. */
static const char *remedy_of(const char *code)
{
    static const char *const remedies[][2] = {
        { "invalid_api_key", "set the key with --api-key or PERUN_API_KEY" },
        { "forbidden", "use a key with a higher role" },
        { "not_leader", "nothing was changed; run 'perun get members' to check that a majority of the coordinators is up" },
        { "outcome_unknown", "check whether the change was applied, or run the command again, which is safe" },
        { "no_workers_available", "run 'perun get workers' to check worker status and capacity" },
        { "group_exists", "use 'perun apply' to update it" },
        { "connector_exists", "use 'perun apply' to update it" },
        { "group_not_found", "list the groups with 'perun get groups'" },
        { "pipeline_not_found", "list the pipelines with 'perun get pipelines' (replicas are named like NAME#0)" },
        { "connector_not_found", "list the connectors with 'perun get connectors'" },
        { "worker_not_found", "list the workers with 'perun get workers'" },
        { "migration_not_found", "list the migrations with 'perun get migrations'" },
        { "member_not_found", "list the coordinators with 'perun get members'" },
        { "routing_failed", "check the pipeline status with 'perun get pipelines'" },
        { "version_not_found", "list the versions with 'perun history GROUP'" },
        { "worker_full", "choose another worker, or raise --max-pipelines on this worker" },
        { "worker_draining", "choose another worker, or run 'perun drain WORKER --undo'" },
        { "worker_not_ready", "find a ready worker with 'perun get workers'" },
        { "move_in_progress", "check its progress with 'perun get migrations'" },
        { "connector_in_use", "change or delete these groups first" },
    };
    for (size_t i = 0; i < ARRAY_COUNT(remedies); i++)
        if (strcmp(remedies[i][0], code) == 0) return remedies[i][1];
    return NULL;
}

static void print_users(const struct client *client, const struct json *groups)
{
    struct text name;
    for (const struct json *group = json_first(groups); group != NULL; group = json_next(group))
        if (json_as_text(group, &name) == 0) fprintf(client->errors, "%s %.*s", group == json_first(groups) ? " by" : ",", TEXT_ARGS(name));
}

void client_print_error(const struct client *client, const struct client_answer *answer, const char *place)
{
    const char *text = json_text_or(answer->json, "error", NULL), *code = json_text_or(answer->json, "code", "?"), *remedy = remedy_of(code);
    fprintf(client->errors, "perun: %s%s", place == NULL ? "" : place, place == NULL ? "" : ": ");
    if (text == NULL) {
        fprintf(client->errors, "the server returned HTTP %u and does not appear to be a coordinator; check --server or PERUN_SERVER\n", answer->status);
        return;
    }
    fprintf(client->errors, "%s", text);
    print_users(client, json_get(answer->json, "used_by"));
    fprintf(client->errors, " (%u %s)%s%s\n", answer->status, code, remedy == NULL ? "" : "; ", remedy == NULL ? "" : remedy);
}

void client_print_diagnostic(FILE *to, const struct json *diagnostic)
{
    const char *code = json_text_or(diagnostic, "code", ""), *hint = json_text_or(diagnostic, "hint", "");
    fprintf(to, "%s%s%s: %s", json_text_or(diagnostic, "severity", "error"), *code == '\0' ? "" : " ", code, json_text_or(diagnostic, "message", ""));
    if (*hint != '\0') fprintf(to, " (%s)", hint);
    fputc('\n', to);
}

int client_outcome(const struct client_answer *answer)
{
    if (answer->status >= 200 && answer->status < 300) return EXIT_DONE;
    bool waited = answer->status == 421 || strcmp(json_text_or(answer->json, "code", ""), "outcome_unknown") == 0;
    return waited ? EXIT_WAITED_IN_VAIN : EXIT_FAILED;
}

int client_do(struct client *client, enum http_method method, const char *path, const char *body, struct client_answer *out)
{
    int exit_code = client_call(client, method, path, body, out);
    if (exit_code != EXIT_DONE) return exit_code;
    exit_code = client_outcome(out);
    if (exit_code == EXIT_DONE) return EXIT_DONE;
    client_print_error(client, out, NULL);
    client_answer_free(out);
    return exit_code;
}

double client_begin_wait(struct client *client)
{
    double wait_s = client->options->wait, most_s = client->options->timeout * 0.8;
    if (most_s > LIMIT_WAIT_S_MAX) most_s = LIMIT_WAIT_S_MAX;
    client->wait_until_ms = wait_s <= most_s ? 0 : clock_monotonic_ms() + (uint64_t)(wait_s * 1000);
    return wait_s < most_s ? wait_s : most_s;
}

bool client_may_wait(const struct client *client)
{
    return clock_monotonic_ms() < client->wait_until_ms;
}

/* Polls the object `name` in `collection` until is_in_progress returns false or --wait expires. Stores the last result
 * in *response. */
static int wait_for(struct client *client, const char *collection, const char *name, bool (*is_under_way)(const struct json *), struct client_answer *answer)
{
    OWNED(text_builder) path = { 0 };
    text_append_cstr(&path, collection);
    client_append_segment(&path, name);
    int exit_code;
    do {
        client_answer_free(answer);
        client_pause(client, POLL_MS);
        exit_code = client_call(client, HTTP_GET, text_builder_cstr(&path), NULL, answer);
    } while (exit_code == EXIT_DONE && client_may_wait(client) && (answer->status == 503 || is_under_way(answer->json)));
    return exit_code;
}

static bool is_deploying(const struct json *group)
{
    return strcmp(json_text_or(group, "status", ""), "deploying") == 0 || strcmp(json_text_or(json_get(group, "rollout"), "state", ""), "rolling") == 0;
}

int client_wait_for_group(struct client *client, const char *name, struct client_answer *answer)
{
    unsigned written = answer->status;
    if (!client_may_wait(client) || (answer->json != NULL && !is_deploying(answer->json))) return EXIT_DONE;
    int exit_code = wait_for(client, "/pipeline-groups/", name, is_deploying, answer);
    if (answer->status == 200 && written != 0) answer->status = written;
    return exit_code;
}

static bool is_draining(const struct json *worker)
{
    return strcmp(json_text_or(worker, "status", ""), "draining") == 0 && json_first(json_get(worker, "assigned_pipelines")) != NULL;
}

int client_wait_for_worker(struct client *client, const char *name, unsigned *left)
{
    OWNED(client_answer) worker = { 0 };
    if (*left == 0 || !client_may_wait(client)) return EXIT_DONE;
    int exit_code = wait_for(client, "/workers/", name, is_draining, &worker);
    if (worker.status != 200 && worker.status != 404) return exit_code;
    *left = 0;
    for (const struct json *p = json_first(json_get(worker.json, "assigned_pipelines")); p != NULL; p = json_next(p)) ++*left;
    return EXIT_DONE;
}

bool client_is_json_output(const struct client *client)
{
    return strcmp(client->options->output, "json") == 0;
}

void client_print_body(const struct client_answer *answer)
{
    printf("%s\n", answer->body);
}

void client_answer_free(struct client_answer *answer)
{
    free(answer->body);
    json_free(answer->json);
    *answer = (struct client_answer){ 0 };
}

int client_each(struct client *client, const char *path, const char *key, void (*visit)(void *arg, const struct json *item), void *arg)
{
    for (uint64_t offset = 0;;) {
        OWNED(text_builder) page = { 0 };
        OWNED(client_answer) answer = { 0 };
        text_append_format(&page, "%s%climit=1000&offset=%llu", path, strchr(path, '?') == NULL ? '?' : '&', (unsigned long long)offset);
        int exit_code = client_do(client, HTTP_GET, text_builder_cstr(&page), NULL, &answer);
        if (exit_code != EXIT_DONE) return exit_code;
        const struct json *items = json_get(answer.json, key);
        for (const struct json *item = json_first(items); item != NULL; item = json_next(item)) visit(arg, item);
        offset += json_count(items);
        bool has_more = json_bool_or(json_get(answer.json, "pagination"), "has_more", false) && json_count(items) > 0;
        if (!has_more) return EXIT_DONE;
    }
}

static void on_pause_over(void *arg)
{
    *(bool *)arg = true;
}

void client_pause(struct client *client, uint64_t ms)
{
    bool is_over = false;
    struct net_timer *timer = net_timer_start(client->loop, ms, 0, on_pause_over, &is_over);
    while (net_loop_run_until(client->loop, &is_over, ms + 1000) != 0) {
    }
    net_timer_stop(&timer);
}

void client_append_segment(struct text_builder *path, const char *segment)
{
    for (const unsigned char *c = (const unsigned char *)segment; *c != '\0'; c++) {
        bool is_plain = (*c >= 'a' && *c <= 'z') || (*c >= 'A' && *c <= 'Z') || (*c >= '0' && *c <= '9') || strchr("-._~", *c) != NULL;
        if (is_plain) text_append_char(path, (char)*c);
        else text_append_format(path, "%%%02X", *c);
    }
}

void client_append_pipeline(struct text_builder *path, const char *group, const char *pipeline)
{
    text_append_cstr(path, "/pipelines/");
    client_append_segment(path, group);
    text_append_char(path, '/');
    client_append_segment(path, pipeline);
}

/* Flags shared by all client commands. They are listed after the command's own flags. */
static const struct option common_rows[] = {
#define X(field, names, kind, fallback, help) OPTION_ROW(struct client_options, field, names, kind, fallback, help)
#include "cli/client_options.def"
#undef X
};

int client_run(const struct client_command *command, void *options, int argc, char **argv)
{
    OWNED(option_rest) rest = { 0 };
    struct client client;
    size_t count = command->rows_count + ARRAY_COUNT(common_rows);
    struct option *rows = mem_zalloc_array(count, sizeof *rows);
    int exit_code = EXIT_DONE;
    for (size_t i = 0; i < count; i++) rows[i] = i < command->rows_count ? command->rows[i] : common_rows[i - command->rows_count];
    if (command_options(command->name, rows, count, options, argc, argv, &rest, &exit_code)) {
        char **arguments = mem_zalloc_array(rest.positional_count + command->arguments_count + 1, sizeof *arguments);
        char *slash = rest.positional_count > 0 && rest.positional_count < command->arguments_count ? strchr(rest.positional[0], '/') : NULL;
        size_t given = 0;
        for (size_t i = 0; i < rest.positional_count; i++) {
            arguments[given++] = rest.positional[i];
            if (i > 0 || slash == NULL) continue;
            *slash = '\0'; /* Accept "GROUP/PIPELINE", the form used in output, in place of two arguments. */
            arguments[given++] = slash + 1;
        }
        bool is_complete = given <= command->arguments_count && given + command->optional_count >= command->arguments_count;
        if (!is_complete) exit_code = command_usage(command->name, "%s", command->usage);
        else if (command->is_text && strcmp(((struct client_options *)options)->output, "json") == 0)
            exit_code = command_usage(command->name, "this command does not support -o json");
        else if ((exit_code = client_open(&client, options)) == EXIT_DONE)
            exit_code = client_close(&client, command->work(&client, arguments));
        free(arguments);
        options_free(rows, count, options);
    }
    free(rows);
    return exit_code;
}
