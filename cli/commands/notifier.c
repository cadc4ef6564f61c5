/* Runs the checks of notifier.h and makes its requests. The requests share the client's event loop, so a slow receiver
 * delays no check. */
#include "cli/commands/notifier.h"

#include <ctype.h>
#include <signal.h>
#include <unistd.h>

#include "cli/monitor/notices.h"
#include "cli/ui/screen.h"
#include "common/base/clock.h"
#include "common/base/file.h"
#include "common/base/limits.h"
#include "common/base/log.h"
#include "common/base/mem.h"
#include "common/base/restricted.h"
#include "common/base/url.h"
#include "common/model/condition.h"
#include "common/net/tls.h"

#define REQUEST_TIMEOUT_MS 15000u
#define RESPONSE_BYTES_MAX 4096u

/* ---- The URLs ---- */

/* Returns false with a message in *why if a reference cannot be resolved. */
static bool resolve(struct notifier_url *out, const char *value, const char *secrets_dir, struct text_builder *why)
{
    OWNED(text_builder) content = {0}, path = {0}, cause = {0};
    if (text_starts_with(text_of(value), "env:")) {
        const char *name = value + strlen("env:");
        if (getenv(name) == NULL)
            text_append_format(why, "names the environment variable %s, which is not set",
                               text_is_name(text_of(name), URL_HOST_BYTES) ? name : "after env:");
        text_append(&content, text_of(getenv(name)));
    } else if (text_starts_with(text_of(value), "file:")) {
        const char *name = value + strlen("file:");
        if (secrets_dir != NULL && name[0] != '/') text_append_format(&path, "%s/", secrets_dir);
        text_append_cstr(&path, name);
        out->file = text_builder_take(&path);
        if (file_load_text(out->file, LIMIT_CREDENTIAL_FILE_BYTES_MAX, &content, &cause) != 0 ||
            text_trim(text_builder_view(&content)).length == 0)
            text_append_format(why, "cannot use the file %s: %s",
                               strstr(name, "://") == NULL ? out->file : "after file:",
                               cause.length == 0 ? "it is empty" : cause.data);
    } else {
        text_append(&content, text_of(value));
    }
    struct text url = text_trim(text_builder_view(&content));
    if (url.length > 0) out->url = mem_strndup(url.data, url.length);
    return why->length == 0;
}

static bool read_url(struct notifier_url *out, const char *command, const char *flag, const char *value,
                     const char *secrets_dir)
{
    OWNED(text_builder) why = {0};
    struct url url;
    const char *problem;
    if (!resolve(out, value, secrets_dir, &why))
        (void)command_usage(command, "%s %s", flag, why.data);
    else if (out->url != NULL && url_parse(&url, out->url, URL_HTTP, &problem) != 0)
        (void)command_usage(command, "the URL of %s %s", flag, problem);
    else
        return true;
    return false;
}

bool notifier_urls_read(struct notifier_urls *out, const char *command, const char *notify, const char *heartbeat,
                        const char *secrets_dir)
{
    return read_url(&out->notify, command, "--notify", notify, secrets_dir) &&
           read_url(&out->heartbeat, command, "--heartbeat", heartbeat, secrets_dir);
}

bool notifier_is_on(const struct notifier_urls *urls)
{
    return urls->notify.url != NULL || urls->heartbeat.url != NULL;
}

void notifier_urls_free(struct notifier_urls *urls)
{
    free(urls->notify.url);
    free(urls->notify.file);
    free(urls->heartbeat.url);
    free(urls->heartbeat.file);
}

/* ---- Checks ---- */

/* The API identifies the cause of a condition only by its problem. Rejected inputs have the fix of the table unless
 * they were lost at a limit (see condition_is_minor). */
static bool is_about_invalid_inputs(const struct finding *finding)
{
    OWNED(text_builder) fix = {0};
    condition_append_fix(&fix, CONDITION_INPUTS_REJECTED, json_text_or(finding->condition, "group", ""),
                         json_text_or(finding->condition, "pipeline", ""));
    return strcmp(finding->text.problem, condition_def(CONDITION_INPUTS_MISTYPED).problem) == 0 ||
           strcmp(finding->text.fix, text_builder_cstr(&fix)) == 0;
}

/* The API marks both losses and recurring faults as acknowledgeable. The name distinguishes them, because no condition
 * has causes of both kinds. */
static enum notice_class class_of(const struct finding *finding)
{
    static const char *const settings[] = {
        "guarantee_weakened", "no_failover_capacity", "open_api",         "program_outdated", "short_key",
        "state_split",        "standby_with_quorum",  "two_coordinators", "versions_differ"};
    bool is_counted = json_bool_or(finding->condition, "acknowledgeable", false);
    for (enum condition_type type = 0; is_counted && type < CONDITION_TYPES; type++)
        if (condition_def(type).kind == CONDITION_KIND_LOSS && condition_is_named(type, finding->text.name))
            return NOTICE_LOSS;
    for (size_t i = 0; i < ARRAY_COUNT(settings); i++)
        if (strcmp(finding->text.name, settings[i]) == 0) return NOTICE_SETTING;
    return is_about_invalid_inputs(finding) ? NOTICE_INVALID_INPUTS : NOTICE_FAULT;
}

/* Removes what a viewer may not read, and what is not printable. The result borrows from *text. */
static const char *make_public(struct text_builder *text)
{
    char *restricted = text->length == 0 ? NULL : strstr(text->data, RESTRICTED_DETAIL);
    if (restricted != NULL) {
        *restricted = '\0';
        text->length = (size_t)(restricted - text->data);
    }
    screen_sanitize(text);
    return text_builder_cstr(text);
}

/* True if `label` could be a top-level domain, in any script. */
static bool is_domain_label(const char *label)
{
    size_t letters = 0;
    while (isalpha((uint8_t)label[letters]) || (uint8_t)label[letters] >= 0x80) letters++;
    return letters >= 2 && !isdigit((uint8_t)label[letters]);
}

/* True if the character at `at` can turn the surrounding part of `text` into a link. */
static bool forms_address(const char *text, const char *at)
{
    if (*at != '.') return strncmp(at, "://", 3) == 0;
    /* Markdown links anything after "www.", and a browser accepts other spellings of the remaining dots and letters. */
    if (at - text >= 3 && strncasecmp(at - 3, "www", 3) == 0) return true;
    return at > text && strchr(" `", at[-1]) == NULL && is_domain_label(at + 1);
}

/* Appends text that a device may have chosen, so that no chat finds a mention or a link in it. The chats have no common
 * escape syntax, so the changes are visible. `keeps_addresses` leaves plain URLs and host names intact. */
static void append_defanged(struct text_builder *out, const char *text, bool keeps_addresses)
{
    for (const char *at = text; *at != '\0'; at++) {
        bool is_prefix = at[1] != ' ' && at[1] != '\0' && strncmp(at, "<= ", 3) != 0;
        bool is_markup = is_prefix && strchr("@~&", *at) != NULL;
        if (*at == '(' && text_ends_with(text_builder_view(out), "]"))
            text_append_cstr(out, " (");
        else if (*at == '<' && is_prefix)
            text_append_cstr(out, "\u2039");
        else if (is_markup || (!keeps_addresses && forms_address(text, at)))
            text_append_format(out, "[%c]", *at);
        else
            text_append_char(out, *at);
    }
}

/* The causes of the other findings name the user's own servers, files and tables, sometimes in a command. */
static bool may_quote_device(const struct finding *finding)
{
    static const enum condition_type about_setup[] = {
        CONDITION_BROKER_DROPS,    CONDITION_BUFFER_FULL,     CONDITION_CONNECTOR_DOWN,
        CONDITION_DIRECTORY_MOVED, CONDITION_NOT_RUNNING,     CONDITION_PROGRAM_OUTDATED,
        CONDITION_SINK_BACKLOG,    CONDITION_STANDBY_BLOCKED, CONDITION_UPDATE_BLOCKED};
    for (size_t i = 0; i < ARRAY_COUNT(about_setup); i++)
        if (condition_is_named(about_setup[i], finding->text.name)) return false;
    return finding->condition != NULL && json_text_or(finding->condition, "file", NULL) == NULL;
}

/* The reader of a message cannot verify that a destructive step is necessary. */
static void omit_last_resort(struct text_builder *advice)
{
    const char *start = text_builder_cstr(advice), *last_resort = strstr(start, CONDITION_LAST_RESORT);
    if (last_resort == NULL) return;
    advice->length = (size_t)(last_resort - start);
    text_append_cstr(advice, "; for further steps, run: perun doctor");
}

static void observe(struct notices *notices, const struct doctor *d, const struct finding *finding, uint64_t now_ms)
{
    OWNED(text_builder) cause = {0}, fix = {0};
    struct observation observation = {.kind = finding->text.name,
                                      .subject = "",
                                      .class = class_of(finding),
                                      .is_critical = finding->text.level == CRITICAL,
                                      .problem = finding->text.problem,
                                      .count = finding->count};
    if (finding->cause != NULL) append_defanged(&cause, finding->cause, !may_quote_device(finding));
    /* Only this fix quotes a topic. The others must stay intact, because their commands name files and URLs. */
    if (condition_is_named(CONDITION_SHARD_MISSING, finding->text.name))
        append_defanged(&fix, finding->text.fix, false);
    else
        doctor_append_fix(&fix, d, finding);
    omit_last_resort(&cause);
    omit_last_resort(&fix);
    /* The counted causes of a condition can be present together, such as late events and a loss at a limit. */
    if (json_bool_or(finding->condition, "acknowledgeable", false)) observation.kind = finding->text.problem;
    /* A rule has one daily limit for both kinds of invalid inputs, and for all of its replicas. */
    bool is_per_rule = observation.class == NOTICE_INVALID_INPUTS;
    if (is_per_rule) observation.kind = "";
    if (observation.class == NOTICE_LOSS)
        text_append_format(&fix, "; to clear this finding, run: perun acknowledge %s",
                           json_text_or(doctor_owner_of(finding), "group", ""));
    observation.cause = make_public(&cause);
    observation.fix = make_public(&fix);
    if (finding->subjects.count == 0) notices_observe(notices, &observation, now_ms);
    MAP_EACH (entry, &finding->subjects) {
        OWNED(text_builder) subject = {0};
        if (strcmp(finding->text.name, "coordinator_down") == 0) text_append_cstr(&subject, "coordinator ");
        text_append(&subject, is_per_rule ? text_slice(entry->key, strcspn(entry->key, "#")) : text_of(entry->key));
        observation.subject = make_public(&subject);
        notices_observe(notices, &observation, now_ms);
    }
}

static void check(struct notices *notices, struct client *client, struct doctor *d)
{
    bool is_complete = doctor_monitor(d, client);
    uint64_t now_ms = clock_monotonic_ms();
    MAP_EACH (entry, &d->findings)
        if (((struct finding *)entry->value)->text.level != INFO) observe(notices, d, entry->value, now_ms);
    notices_end_check(notices, is_complete, &d->unexamined, now_ms);
}

/* ---- Requests ---- */

struct receiver {
    const char *flag, *url;
    struct notices *notices; /* Receives the outcomes, or is NULL. */
    bool is_idle, is_failing;
};

struct notifier { /* Must not move in memory. */
    struct client *client;
    struct tls_context *tls; /* Trusts the system's CAs instead of the site's, and has no client certificate. */
    struct text_builder sender;
    struct notices notices;
    struct receiver notify, heartbeat;
};

static void notifier_init(struct notifier *n, struct client *client, const struct notifier_urls *urls,
                          const char *site_url)
{
    char host[URL_HOST_BYTES] = "";
    (void)gethostname(host, sizeof host - 1);
    *n = (struct notifier){
        .client = client,
        .notify = {.flag = "--notify", .url = urls->notify.url, .notices = &n->notices, .is_idle = true},
        .heartbeat = {.flag = "--heartbeat", .url = urls->heartbeat.url, .is_idle = true}};
    text_append_format(&n->sender, "%s (perun at %s)", host, site_url);
    screen_sanitize(&n->sender);
    INVARIANT(tls_context_open(&n->tls, TLS_CLIENT, &(struct tls_files){0}) == 0);
}

static void notifier_free(struct notifier *n)
{
    tls_context_close(n->tls);
    text_builder_free(&n->sender);
    notices_free(&n->notices);
}

/* The hosted Healthchecks service responds with the status 200 to a ping that it ignores. */
static bool is_ignored_ping(struct text body)
{
    return text_is(body, "OK (not found)") || text_is(body, "OK (rate limited)");
}

/* An endless body is not a failure. Other bodies than those above are not printed, because they can quote the URL. */
static void on_response(void *arg, const struct http_response *response)
{
    struct receiver *receiver = arg;
    struct text body = text_trim(response->body);
    bool is_ignored = is_ignored_ping(body), is_accepted = response->status / 100 == 2 && !is_ignored;
    char status[64];
    if (is_ignored)
        snprintf(status, sizeof status, "the service ignored it with \"%.*s\"", TEXT_ARGS(body));
    else
        snprintf(status, sizeof status, "HTTP status %u", response->status);
    if (!is_accepted && !receiver->is_failing)
        screen_log("warning: a request to the URL of %s failed: %s; check the URL and its service", receiver->flag,
                   response->status != 0            ? status
                   : response->error_detail != NULL ? response->error_detail
                                                    : err_text(response->error));
    if (is_accepted && receiver->is_failing) screen_log("the URL of %s works again", receiver->flag);
    receiver->is_failing = !is_accepted;
    receiver->is_idle = true;
    if (receiver->notices != NULL) notices_end_delivery(receiver->notices, is_accepted, clock_monotonic_ms());
}

/* Posts `body`, or sends a GET request if it is NULL. */
static void request(struct notifier *n, struct receiver *receiver, const char *body)
{
    static const struct http_header agent = {"user-agent", "perun"};
    if (receiver->url == NULL) {
        on_response(receiver, &(struct http_response){.status = 200});
        return;
    }
    receiver->is_idle = false;
    (void)http_client_start(n->client->loop,
                            &(struct http_call){.method = body == NULL ? HTTP_GET : HTTP_POST,
                                                .url = receiver->url,
                                                .headers = &agent,
                                                .headers_count = 1,
                                                .content_type = body == NULL ? NULL : "application/json",
                                                .body = text_of(body),
                                                .tls = n->tls,
                                                .timeout_ms = REQUEST_TIMEOUT_MS,
                                                .response_bytes_max = RESPONSE_BYTES_MAX,
                                                .on_done = on_response,
                                                .arg = receiver});
}

static void send_message(struct notifier *n)
{
    OWNED(text_builder) text = {0}, body = {0};
    struct json_writer w = json_writer_of(&body);
    notices_begin_delivery(&n->notices, n->sender.data, &text);
    json_begin_object(&w);
    json_field_text(&w, "text", text_builder_view(&text));
    json_end_object(&w);
    request(n, &n->notify, text_builder_cstr(&body));
}

/* ---- The commands ---- */

/* There is nothing to save. The first process of a container needs a handler to receive the signal at all. */
static void on_stop_signal(int signal_number UNUSED)
{
    _exit(EXIT_OK);
}

void notifier_watch(struct client *client, const struct notifier_urls *urls, const char *site_url)
{
    struct notifier n;
    notifier_init(&n, client, urls, site_url);
    (void)signal(SIGINT, on_stop_signal);
    (void)signal(SIGTERM, on_stop_signal);
    log_start_console();
    for (;;) {
        OWNED(doctor) d = {0};
        uint64_t next_ms = clock_monotonic_ms() + NOTICES_CHECK_MS;
        check(&n.notices, client, &d);
        if (n.notify.is_idle && notices_is_due(&n.notices)) send_message(&n);
        if (n.heartbeat.is_idle && notices_take_heartbeat(&n.notices)) request(&n, &n.heartbeat, NULL);
        uint64_t now_ms = clock_monotonic_ms();
        client_pause(client, next_ms > now_ms ? next_ms - now_ms : 1);
    }
}

static bool await_response(struct notifier *n, struct receiver *receiver)
{
    while (net_loop_run_until(n->client->loop, &receiver->is_idle, REQUEST_TIMEOUT_MS) != 0) continue;
    if (receiver->url != NULL && !receiver->is_failing)
        fprintf(stderr, "The URL of %s accepted the request.\n", receiver->flag);
    return !receiver->is_failing;
}

bool notifier_send_once(struct client *client, const struct notifier_urls *urls, struct doctor *d)
{
    OWNED(notifier) n = {0};
    notifier_init(&n, client, urls, client->options->servers.items[0]);
    check(&n.notices, client, d);
    send_message(&n);
    bool is_accepted = await_response(&n, &n.notify);
    if (notices_has_critical(&n.notices, 0)) {
        if (n.heartbeat.url != NULL)
            fprintf(stderr, "The URL of %s was not tested, because a critical finding stops the heartbeat.\n",
                    n.heartbeat.flag);
        return is_accepted;
    }
    request(&n, &n.heartbeat, NULL);
    return await_response(&n, &n.heartbeat) && is_accepted;
}
