/* Selects the results that the history covers completely, and passes them to a backfill. The replay starts from the
 * pipeline's state before the requested period, as if the program had been updated then. The engine marks the results
 * that may lack inputs, as it does after a loss in a running pipeline. */
#include "cli/commands/simulate_deliver.h"

#include <inttypes.h>

#include "cli/client/confirm.h"
#include "cli/client/spec_file.h"
#include "cli/client/table_files.h"
#include "cli/local/known_connectors.h"
#include "cli/local/program_file.h"
#include "cli/local/upsert_keys.h"
#include "cli/ui/progress.h"
#include "cli/ui/screen.h"
#include "common/base/clock.h"
#include "common/base/mem.h"
#include "common/catalog/connector_params.h"
#include "common/engine/operators/tables.h"
#include "common/vpl/program/recompute.h"
#include "worker/host/backfill.h"

#define REJECTIONS_SHOWN 5u
#define REJECTED_BYTES_SHOWN 200u
#define REPORT_WAIT_MS 15000u /* For the first heartbeat with a pipeline. */
#define REPORT_POLL_MS 250u
#define UPDATE_MS 60000 /* The time that an update may take to subscribe. */

struct delivery {
    struct delivery_options options;
    uint32_t connector;
    struct backfill *backfill;
    struct upsert_keys keys;
    struct text_builder shard; /* The name of the first shard if the history merges shards, and otherwise empty. */
    int64_t since_ms, until_ms; /* The part of the requested period that the history covers. */
    int64_t start_ms; /* The latest of `since_ms`, the end of the last gap and the time of the last snapshot. */
    bool needs_marks; /* The windows that overlap `start_ms` are not marked yet. */
    bool has_all_inputs; /* The period starts with the first input of the pipeline, and has had no gap. */
    bool is_state_new; /* The previous record has replaced the state. */
    bool is_state_partial; /* The replay lacks inputs before `start_ms`, and has no snapshot that includes them. */
    bool is_after_gap; /* No input has followed the start or the latest gap yet. */
    bool has_table_rows; /* The history has supplied lookup tables since then. */
    uint64_t rows, skipped, invalid;
    int64_t first_ms, last_ms; /* The range of the rows' times. */
    struct text_builder rejections; /* One line for each of the first rejected rows. */
    uint32_t rejections_count;
};

/* Always returns false. */
static bool refuse(const struct delivery_options *options, const struct text_builder *why)
{
    fprintf(stderr, "perun simulate: cannot deliver to %s: %s\n", options->connector, text_builder_cstr(why));
    return false;
}

static struct text without_replica(const char *pipeline)
{
    return text_slice(pipeline, strcspn(pipeline, "#"));
}

static int get_group(const struct delivery *d, const char *suffix, struct client_response *out)
{
    OWNED(text_builder) path = {0};
    text_append_cstr(&path, "/pipeline-groups/");
    client_append_segment(&path, d->options.history->group);
    text_append_cstr(&path, suffix);
    return client_call_checked(d->options.client, HTTP_GET, path.data, NULL, out);
}

static bool has_stateful_format(const struct program *program)
{
    for (const struct program_stream *s = program->streams; s < program->streams + program->streams_count; s++)
        for (const struct program_input *input = s->inputs; input < s->inputs + s->inputs_count; input++) {
            const struct codec_type *format = input->kind == PROGRAM_INPUT_FROM ? input->from.format.type : NULL;
            if (format != NULL && format->ops != NULL && format->ops->state != NULL) return true;
        }
    return false;
}

/* Each shard has its own snapshots, so a merged history has no state. The engine cannot mark the results that lack an
 * input because its decoder had no state. */
static bool find_shard(struct delivery *d)
{
    OWNED(text_builder) why = {0};
    OWNED(client_response) group = {0};
    if (get_group(d, "", &group) != EXIT_OK) return false;
    for (const struct json *p = json_first(json_get(group.json, "placements")); p != NULL; p = json_next(p)) {
        const char *name = json_text_or(p, "pipeline_name", "");
        if (d->shard.length == 0 && strchr(name, '#') != NULL &&
            text_is(without_replica(name), d->options.history->pipeline))
            text_append_format(&d->shard, "%s/%s", d->options.history->group, name);
    }
    d->options.history->wants_state = d->shard.length == 0;
    if (d->shard.length == 0 || !has_stateful_format(d->options.program)) return true;
    text_append_format(&why, "a format depends on earlier messages; deliver each shard by itself, as in %s",
                       d->shard.data);
    return refuse(&d->options, &why);
}

/* ---- The connector ---- */

/* The API masks stored secrets, so a definition in --connectors takes precedence. */
static int open_backfill(struct delivery *d, const struct known_connectors *known, struct text_builder *why)
{
    struct program_connector sink = d->options.program->connectors[d->connector];
    for (const struct vpl_connector *own = known->items; own < known->items + known->count; own++)
        if (text_equal(own->name, sink.name) && text_equal(own->kind, sink.kind)) {
            sink.params = own->params;
            sink.params_count = own->params_count;
        }
    for (uint32_t i = 0; i < sink.params_count; i++) {
        if (!connector_param_is_masked(sink.params[i].value)) continue;
        text_append_format(why,
                           "the cluster does not reveal the parameter %.*s; pass --connectors with a spec file that "
                           "defines the connector",
                           TEXT_ARGS(sink.params[i].name));
        return ERR_FORBIDDEN;
    }
    int rc = backfill_create(&d->backfill, d->options.program, &sink, d->options.secrets_dir, why);
    if (rc != 0 && rc != ERR_UNSUPPORTED)
        text_append_cstr(why, "; this command connects to the sink itself, so give it the workers' PERUN_SECRET_ "
                              "variables and --secrets-dir");
    return rc;
}

struct delivery *delivery_create(struct delivery_options options)
{
    OWNED(text_builder) why = {0};
    OWNED(known_connectors) known = {0};
    struct known_connectors_options file = {.file = options.connectors_file};
    if (known_connectors_load(&known, &file, &(struct vpl_options){0}) != EXIT_OK) return NULL;
    struct delivery *d = mem_alloc(sizeof *d);
    *d = (struct delivery){.options = options, .first_ms = CLOCK_MS_MAX, .last_ms = CLOCK_MS_MIN};
    bool is_valid = recompute_check(options.program, text_of(options.connector), &d->connector, &why) == 0 &&
                    open_backfill(d, &known, &why) == 0;
    if (is_valid ? find_shard(d) : refuse(&options, &why)) return d;
    delivery_free(d);
    return NULL;
}

void delivery_free(struct delivery *d)
{
    if (d == NULL) return;
    backfill_free(d->backfill);
    upsert_keys_free(&d->keys);
    text_builder_free(&d->shard);
    text_builder_free(&d->rejections);
    free(d);
}

/* ---- The replay ---- */

static bool check_tables(const struct delivery *d, uint64_t time_ms)
{
    OWNED(text_builder) why = {0};
    char time[CLOCK_RFC3339_BYTES];
    struct text table = pipeline_find_table(d->options.pipeline, d->has_table_rows ? TABLES_UNLOADED : TABLES_LOADABLE);
    if (table.length == 0) return true;
    progress_clear(d->options.history->progress);
    clock_format_rfc3339((int64_t)time_ms, time);
    text_append_format(&why,
                       "`lookup` needs the rows of the table %.*s at %s, which the history lacks; pass a later "
                       "--since, or deliver a copy of the program that reads the table from a file",
                       TEXT_ARGS(table), time);
    return refuse(&d->options, &why);
}

static bool check_reset(const struct delivery *d)
{
    OWNED(text_builder) why = {0};
    const struct text_builder *reason = &d->options.replay->reset_reason;
    char time[CLOCK_RFC3339_BYTES];
    if (reason->length == 0 || d->options.allows_state_reset) return true;
    progress_clear(d->options.history->progress);
    clock_format_rfc3339((int64_t)d->options.replay->now_ms, time);
    text_append_format(&why,
                       "the state of %s would be reset, because %s; pass --allow-state-reset to start it empty at that "
                       "time, or choose a period that starts at the deployment and has no gap",
                       time, reason->data);
    return refuse(&d->options, &why);
}

/* A history that has all inputs of the pipeline covers event time from its first event on. That is long before the
 * start of the history if the devices have sent old readings. */
static void mark_start(struct delivery *d)
{
    int64_t watermark_ms = pipeline_time_progress(d->options.pipeline).watermark_ms, start_ms = d->start_ms;
    if (d->has_all_inputs && watermark_ms == INT64_MIN) return;
    if (d->has_all_inputs && watermark_ms != 0) start_ms = clock_earlier(start_ms, watermark_ms);
    (d->is_state_partial ? pipeline_miss_inputs : pipeline_mark_open_windows)(d->options.pipeline, start_ms - 1);
    d->needs_marks = false;
}

static void begin(struct delivery *d, const struct history_record *record)
{
    uint64_t requested_ms = 0;
    (void)history_parse_time(text_of(d->options.history->since), clock_wall_ms(), &requested_ms);
    d->start_ms = d->since_ms = clock_later((int64_t)requested_ms, (int64_t)record->time_ms);
    d->until_ms = (int64_t)record->number;
    d->has_all_inputs = record->detail != 0 && record->time_ms >= requested_ms;
    d->is_state_partial = record->detail == 0 || !d->options.history->wants_state;
    d->needs_marks = d->is_after_gap = true;
}

/* The inputs from `from_ms` to `until_ms` are missing. A snapshot may follow, which includes them. */
static void miss_inputs(struct delivery *d, uint64_t from_ms, int64_t until_ms)
{
    pipeline_advance(d->options.pipeline, from_ms); /* The windows that end before the gap are complete. */
    pipeline_miss_inputs(d->options.pipeline, until_ms);
    d->start_ms = clock_later(d->start_ms, until_ms);
    d->has_all_inputs = d->has_table_rows = false;
    d->is_after_gap = true;
}

static void expect_state(struct delivery *d, const struct history_record *last_part)
{
    d->start_ms = clock_later(d->start_ms, (int64_t)d->options.replay->now_ms);
    d->is_state_partial = last_part->detail == HISTORY_PART_LAST_BEHIND;
    d->is_state_new = d->needs_marks = d->has_table_rows = true;
}

/* During downtime the running pipeline received no inputs either, so the history lacks nothing. */
bool delivery_on_record(struct delivery *d, const struct history_record *record)
{
    bool is_due = (int64_t)record->time_ms >= d->since_ms || record->kind == HISTORY_END;
    if (d->is_state_new) {
        if (!check_reset(d)) return false;
        d->has_all_inputs &= pipeline_time_progress(d->options.pipeline).watermark_ms == INT64_MIN;
        d->is_state_new = false;
    }
    if (d->needs_marks && is_due) mark_start(d);
    if (record->kind == HISTORY_BEGIN) {
        begin(d, record);
    } else if (record->kind == HISTORY_GAP && record->detail != HISTORY_GAP_DOWNTIME) {
        miss_inputs(d, record->time_ms, (int64_t)record->number);
    } else if (record->kind == HISTORY_END) {
        miss_inputs(d, record->time_ms, CLOCK_MS_MAX);
    } else if (record->kind == HISTORY_RESTART && record->detail != 0) {
        d->start_ms = clock_later(d->start_ms, (int64_t)record->time_ms); /* The engine opens the gap itself. */
        d->has_all_inputs = false;
        d->needs_marks = true;
    } else if (record->kind == HISTORY_STATE && record->detail != HISTORY_PART_MORE) {
        expect_state(d, record);
    } else if (record->kind == HISTORY_TABLES || record->kind == HISTORY_ROWS_END) {
        d->has_table_rows = true;
    } else if (d->is_after_gap && is_due && (record->kind == HISTORY_MESSAGE || record->kind == HISTORY_EVENT)) {
        d->is_after_gap = false;
        return check_tables(d, record->time_ms);
    }
    return true;
}

static bool is_in_period(const struct delivery *d)
{
    return (int64_t)d->options.replay->now_ms >= d->since_ms;
}

bool delivery_on_output(struct delivery *d, const struct pipeline_output *output)
{
    if (!is_in_period(d)) return false;
    if (output->kind != PIPELINE_OUTPUT_PUBLISH || output->connector != d->connector) return true;
    if (output->has_event_payload) upsert_keys_add(&d->keys, output);
    if (output->is_incomplete) {
        d->skipped++;
        return true;
    }
    d->rows++;
    d->first_ms = clock_earlier(d->first_ms, output->time_ms);
    d->last_ms = clock_later(d->last_ms, output->time_ms);
    backfill_add(d->backfill, output);
    return true;
}

static void on_rejected(void *self, struct bytes payload, const char *reason)
{
    struct delivery *d = self;
    OWNED(text_builder) line = {0};
    if (d->rejections_count++ >= REJECTIONS_SHOWN) return;
    struct text row = text_prefix(text_slice((const char *)payload.data, payload.length), REJECTED_BYTES_SHOWN);
    text_append_format(&line, "%s: %.*s", reason, TEXT_ARGS(row));
    screen_sanitize(&line);
    text_append_format(&d->rejections, "rejected row: %s\n", line.data);
}

void delivery_on_invalid_output(struct delivery *d, uint32_t connector, struct bytes payload, const char *cause)
{
    if (connector != d->connector || !is_in_period(d)) return;
    d->invalid++;
    on_rejected(d, payload, cause);
}

/* ---- Earlier versions. The history has only the inputs that the pipeline subscribed to at the time. ---- */

/* Returns the first topic filter or queried table of the program that a version of the pipeline did not read, or "". */
static struct text find_unread_source(const struct delivery *d, const struct json *pipeline)
{
    OWNED(arena) arena = {0};
    OWNED(program_file) deployed = {0};
    const struct program *program = d->options.program;
    struct vpl_options vpl = {.mode = VPL_SIMULATE,
                              .connectors = d->options.vpl->connectors,
                              .connectors_count = d->options.vpl->connectors_count,
                              .bundle = table_files_of(json_get(pipeline, "files"), &arena),
                              .was_accepted = true};
    program_file_compile(&deployed, "", text_of(json_text_or(pipeline, "source", "")), &vpl,
                         &(struct pipeline_options){0});
    uint32_t count;
    struct text unread = TEXT("");
    struct program_subscription *wanted = program_subscriptions(program, &count);
    for (uint32_t i = 0; i < count && unread.length == 0; i++)
        if (deployed.program == NULL || !history_has_source(deployed.program, program, &wanted[i]))
            unread = wanted[i].filter;
    free(wanted);
    return unread;
}

/* `replaced_ms` is the time until which the version may have run. */
static bool check_version(const struct delivery *d, uint64_t number, int64_t replaced_ms)
{
    OWNED(text_builder) suffix = {0}, why = {0};
    OWNED(client_response) version = {0};
    char time[CLOCK_RFC3339_BYTES];
    text_append_format(&suffix, "/history?version=%" PRIu64, number);
    if (get_group(d, suffix.data, &version) != EXIT_OK) return false;
    struct text name = without_replica(d->options.history->pipeline);
    const struct json *pipeline = spec_find_pipeline(json_get(version.json, "spec"), name);
    struct text unread = pipeline == NULL ? TEXT("") : find_unread_source(d, pipeline);
    if (unread.length == 0) return true;
    clock_format_rfc3339(replaced_ms, time);
    text_append_format(
        &why, "the history lacks the inputs from %.*s, because version %" PRIu64 " of the group did not read them; ",
        TEXT_ARGS(unread), number);
    if (replaced_ms < d->until_ms)
        text_append_format(&why, "pass --since %s", time);
    else
        text_append_cstr(&why, "deliver a program that reads only the sources of that version");
    return refuse(&d->options, &why);
}

/* The list starts with the newest version. */
static bool check_versions(const struct delivery *d)
{
    OWNED(client_response) list = {0};
    if (get_group(d, "/history", &list) != EXIT_OK) return false;
    int64_t replaced_ms = CLOCK_MS_MAX;
    for (const struct json *v = json_first(json_get(list.json, "versions")); v != NULL && replaced_ms > d->since_ms;
         v = json_next(v)) {
        int64_t at_ms;
        if (clock_parse_time(text_of(json_text_or(v, "at", "")), 0, &at_ms) != 0) at_ms = d->until_ms;
        if (at_ms <= d->until_ms && !check_version(d, json_u64_or(v, "version", 0), replaced_ms)) return false;
        replaced_ms = at_ms + UPDATE_MS;
    }
    return true;
}

/* ---- Sending ---- */

static bool check_keys(struct delivery *d)
{
    OWNED(text_builder) why = {0};
    const char *table = upsert_keys_find_overwritten(&d->keys);
    if (table == NULL) return true;
    text_append_format(&why,
                       "the rows of %s overwrite each other, so past values could replace newer ones; add a time "
                       "column to the key, or deliver a copy of the program without this `to`",
                       table);
    return refuse(&d->options, &why);
}

/* Queued rows may come from the wrong rule, and would overwrite the corrected ones. */
static bool check_backlog(const struct delivery *d, const struct json *replica)
{
    OWNED(text_builder) why = {0};
    for (const struct json *b = json_first(json_get(replica, "backlogs")); b != NULL; b = json_next(b)) {
        if (strcmp(json_text_or(b, "connector", ""), d->options.connector) != 0) continue;
        text_append_format(&why,
                           "the pipeline's backlog would overwrite the corrected rows; wait until it is gone (%s)",
                           json_text_or(b, "summary", ""));
        return refuse(&d->options, &why);
    }
    return true;
}

/* Each shard has its own watermark, so an event that is late in the merged history may have been on time. */
static bool check_lateness(const struct delivery *d)
{
    OWNED(text_builder) why = {0};
    if (d->shard.length == 0 || pipeline_counters(d->options.pipeline)->events_late == 0) return true;
    text_append_format(&why,
                       "some events are late if the shards share one watermark; deliver each shard by itself, as in %s",
                       d->shard.data);
    return refuse(&d->options, &why);
}

static bool has_row(const struct json *metrics, const char *group, const char *name)
{
    for (const struct json *p = json_first(json_get(metrics, "pipelines")); p != NULL; p = json_next(p))
        if (strcmp(json_text_or(p, "group", ""), group) == 0 && strcmp(json_text_or(p, "pipeline_name", ""), name) == 0)
            return true;
    return false;
}

static bool is_delivered_pipeline(const struct delivery *d, const char *name)
{
    const char *pipeline = d->options.history->pipeline;
    return strcmp(name, pipeline) == 0 || text_is(without_replica(name), pipeline);
}

/* Gets the metrics once all replicas have reported them, because a missing row would hide a backlog. */
static bool get_complete_metrics(const struct delivery *d, struct client_response *metrics)
{
    OWNED(client_response) group = {0};
    OWNED(text_builder) why = {0};
    const char *missing = NULL;
    if (get_group(d, "", &group) != EXIT_OK) return false;
    for (unsigned waited_ms = 0; waited_ms < REPORT_WAIT_MS; waited_ms += REPORT_POLL_MS) {
        client_response_free(metrics);
        if (client_call_checked(d->options.client, HTTP_GET, "/metrics", NULL, metrics) != EXIT_OK) return false;
        missing = NULL;
        for (const struct json *p = json_first(json_get(group.json, "placements")); p != NULL; p = json_next(p)) {
            const char *name = json_text_or(p, "pipeline_name", "");
            if (is_delivered_pipeline(d, name) && !has_row(metrics->json, d->options.history->group, name))
                missing = name;
        }
        if (missing == NULL) return true;
        client_pause(d->options.client, REPORT_POLL_MS);
    }
    text_append_format(&why, "%s has not reported whether it has a backlog; wait until it runs", missing);
    return refuse(&d->options, &why);
}

static bool check_backlogs(const struct delivery *d)
{
    OWNED(client_response) metrics = {0};
    if (!get_complete_metrics(d, &metrics)) return false;
    for (const struct json *p = json_first(json_get(metrics.json, "pipelines")); p != NULL; p = json_next(p))
        if (strcmp(json_text_or(p, "group", ""), d->options.history->group) == 0 &&
            is_delivered_pipeline(d, json_text_or(p, "pipeline_name", "")) && !check_backlog(d, p))
            return false;
    return true;
}

static bool confirm(const struct delivery *d)
{
    char first[CLOCK_RFC3339_BYTES], last[CLOCK_RFC3339_BYTES];
    clock_format_rfc3339(d->first_ms, first);
    clock_format_rfc3339(d->last_ms, last);
    fprintf(stderr, "deliver: %" PRIu64 " row%s from %s to %s will replace the rows with the same keys in %s\n",
            d->rows, d->rows == 1 ? "" : "s", first, last, d->options.connector);
    if (d->options.is_confirmed || confirm_prompt("The previous values cannot be restored. Continue?")) return true;
    fputs("perun simulate: nothing was delivered; pass --yes to confirm\n", stderr);
    return false;
}

static bool on_progress(void *self, struct backfill_counts counts)
{
    struct delivery *d = self;
    uint64_t done = counts.delivered + counts.rejected;
    progress_update(d->options.history->progress, "rows", done, done, d->rows);
    return !*d->options.history->is_interrupted;
}

int delivery_finish(struct delivery *d)
{
    OWNED(text_builder) why = {0};
    struct backfill_counts counts = {0};
    struct backfill_events events = {.self = d, .on_progress = on_progress, .on_rejected = on_rejected};
    if (d->skipped > 0)
        fprintf(stderr, "deliver: skipping %" PRIu64 " result%s that the history covers only in part\n", d->skipped,
                d->skipped == 1 ? "" : "s");
    if (d->skipped > 0 && d->shard.length > 0)
        fprintf(stderr,
                "deliver: to include results that depend on earlier state, deliver each shard by itself, as in %s\n",
                d->shard.data);
    if (!check_versions(d) || !check_keys(d) || !check_lateness(d) || !check_backlogs(d)) return EXIT_FAILED;
    if (d->rows > 0 && !confirm(d)) return EXIT_FAILED;
    progress_begin(d->options.history->progress, true);
    int rc = backfill_send(d->backfill, &events, &counts, &why);
    progress_clear(d->options.history->progress);
    fputs(text_builder_cstr(&d->rejections), stderr);
    fprintf(stderr, "deliver: delivered=%" PRIu64 " skipped=%" PRIu64 " rejected=%" PRIu64 "\n", counts.delivered,
            d->skipped, counts.rejected + d->invalid);
    if (rc == 0) {
        fputs("deliver: stored rows that the program no longer produces were not deleted\n", stderr);
        return counts.rejected + d->invalid == 0 ? EXIT_OK : EXIT_FAILED;
    }
    screen_sanitize(&why);
    fprintf(stderr,
            "perun simulate: the delivery stopped with %" PRIu64
            " rows unconfirmed: %s; it is safe to repeat the command\n",
            d->rows - counts.delivered - counts.rejected, rc == ERR_CANCELED ? "interrupted" : text_builder_cstr(&why));
    return EXIT_FAILED;
}
