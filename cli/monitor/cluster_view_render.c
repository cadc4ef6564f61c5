/* Lays out the cluster view for `perun top`. The summary and problems come first, followed by workers, pipelines and
 * recent events. Rows that do not fit are replaced by a count. */
#include <inttypes.h>

#include "cli/client/history.h"
#include "cli/monitor/cluster_view.h"
#include "cli/ui/screen.h"
#include "common/base/clock.h"

#define WIDE_COLUMNS 100u /* Right-aligned text ends at this column in wider windows. */
#define PROBLEMS_MAX 3u
#define RECENT_EVENTS_MAX 4u
#define FILTER_COLUMNS 29u
#define PIPELINE_LINES_MIN 6u /* Pipeline rows to reserve before giving space to recent events. */

struct renderer {
    const struct cluster_view *view;
    const struct view_window *window;
    bool is_narrow;
    struct text_builder *out;
    struct text_builder line; /* The line being built. */
    size_t count;
    size_t worker_columns; /* Width needed for the longest worker name. */
};

static size_t min_size(size_t a, size_t b)
{
    return a < b ? a : b;
}
static size_t max_size(size_t a, size_t b)
{
    return a > b ? a : b;
}
static size_t saturating_sub(size_t a, size_t b)
{
    return a > b ? a - b : 0;
}

static const char *symbol_of(enum view_state state)
{
    static const char *const symbols[][2] = {[VIEW_FAILED] = {"x", "✕"},
                                             [VIEW_DEGRADED] = {"!", "▲"},
                                             [VIEW_WAITING] = {"~", "◷"},
                                             [VIEW_MIGRATING] = {">", "→"},
                                             [VIEW_RUNNING] = {"*", "●"}};
    return symbols[state][screen_has_unicode()];
}

static void end_line(struct renderer *r)
{
    while (r->line.length > 0 && r->line.data[r->line.length - 1] == ' ') r->line.length--;
    screen_sanitize(&r->line);
    screen_append_truncated(r->out, text_builder_view(&r->line), r->window->columns);
    text_append_char(r->out, '\n');
    text_builder_clear(&r->line);
    r->count++;
}

/* Appends `text`, padded or truncated to exactly `columns` columns. */
static void put_cell(struct renderer *r, const char *text, size_t columns)
{
    size_t before = r->line.length;
    screen_append_truncated(&r->line, text_of(text), columns);
    text_append_format(&r->line, "%*s",
                       (int)saturating_sub(columns, screen_width(text_slice(text_builder_cstr(&r->line) + before,
                                                                            r->line.length - before))),
                       "");
}

/* Appends right-aligned text to the line. Returns false if the text does not fit. */
static bool put_right(struct renderer *r, const char *text)
{
    size_t used = screen_width(text_builder_view(&r->line)) + strlen(text);
    bool fits = used + 2 <= r->window->columns;
    if (fits)
        text_append_format(&r->line, "%*s%s",
                           (int)max_size(2, saturating_sub(min_size(r->window->columns, WIDE_COLUMNS), used)), "",
                           text);
    return fits;
}

static void put_rate(struct renderer *r, double rate, int columns)
{
    if (r->view->has_rates)
        text_append_format(&r->line, " %*.*f", columns - 1, rates_decimals(rate), rate);
    else
        text_append_format(&r->line, "%*s", columns, "-");
}

/* ---- Summary, problems and coordinators ---- */
static void put_summary(struct renderer *r)
{
    const struct cluster_view *p = r->view;
    const char *status = p->stale_since[0] == '\0' ? "up" : "were up";
    char now[CLOCK_RFC3339_BYTES], throughput[80] = "", with_time[100];
    clock_format_rfc3339((int64_t)p->updated_ms, now);
    if (r->is_narrow) {
        text_append_format(&r->line, "perun  %zu of %zu %s  ", p->running, p->pipelines_count, status);
        (void)snprintf(throughput, sizeof throughput, "  in %.0f/s  lost %" PRIu64, p->total.in, p->total.lost);
        if (p->has_rates && r->line.length + strlen(throughput) <= r->window->columns)
            text_append_cstr(&r->line, throughput);
        else
            text_append_format(&r->line, "lost %" PRIu64, p->total.lost);
    } else {
        text_append_format(
            &r->line, "perun   %zu of %zu pipelines %s   lost %" PRIu64 "   rejected %" PRIu64 "   duplicates %" PRIu64,
            p->running, p->pipelines_count, status, p->total.lost, p->total.rejected, p->total.duplicates);
        if (p->has_rates)
            (void)snprintf(throughput, sizeof throughput, "in %.0f/s  out %.0f/s", p->total.in, p->total.out);
        (void)snprintf(with_time, sizeof with_time, "%s  %.8s", throughput, now + 11);
        if (!put_right(r, with_time)) (void)put_right(r, throughput);
    }
    end_line(r);
    if (p->stale_since[0] == '\0') return;
    text_append_format(&r->line, "%s no leader since %s; this data may be out of date", symbol_of(VIEW_FAILED),
                       p->stale_since);
    end_line(r);
}

static const char *cause_of(const struct view_pipeline *pipeline)
{
    const struct json *worst = json_first(json_get(pipeline->json, "conditions"));
    return json_text_or(worst, "cause", json_text_or(worst, "problem", "starting"));
}

static void put_problems(struct renderer *r)
{
    const struct cluster_view *p = r->view;
    size_t count = 0;
    for (; count < p->pipelines_count && p->pipelines[count].state <= VIEW_DEGRADED; count++) {
        const struct view_pipeline *pipeline = &p->pipelines[count];
        if (count >= PROBLEMS_MAX) continue;
        text_append_format(&r->line, "%s %s is %s: %s: %s", symbol_of(pipeline->state), pipeline->path,
                           json_text_or(pipeline->json, "health", ""),
                           json_text_or(json_first(json_get(pipeline->json, "conditions")), "type", ""),
                           cause_of(pipeline));
        end_line(r);
    }
    if (count > PROBLEMS_MAX) {
        text_append_format(&r->line, "  and %zu more with problems", count - PROBLEMS_MAX);
        end_line(r);
    }
    if (p->loss.event == NULL) return;
    text_append_format(&r->line, "%s %s lost ", symbol_of(VIEW_FAILED),
                       json_text_or(json_get(p->loss.event, "subject"), "id", ""));
    activity_append_age(&r->line, json_text_or(p->loss.event, "at", ""));
    text_append_cstr(&r->line, " ago");
    if (!r->is_narrow)
        activity_append_loss(&r->line, &p->loss);
    else if (p->loss.moved > 0)
        text_append_format(&r->line, ", %" PRId64 " ms", p->loss.failover_ms);
    end_line(r);
}

static bool is_healthy(const struct json *member)
{
    return json_bool_or(member, "is_leader", false) || strcmp(json_text_or(member, "status", ""), "HEALTHY") == 0;
}

/* Appends the coordinator status line. A narrow window lists only unhealthy coordinators. */
static void put_coordinators(struct renderer *r)
{
    const struct json *members = r->view->members.json;
    uint64_t tolerated = json_u64_or(members, "failures_tolerated", 0);
    char tolerance[48];
    for (const struct json *m = json_first(json_get(members, "members")); m != NULL; m = json_next(m)) {
        if (r->is_narrow && is_healthy(m)) continue;
        if (r->line.length == 0 && !r->is_narrow) end_line(r);
        text_append_format(&r->line, "%s  %" PRIu64 " ", r->line.length == 0 ? "Coordinators" : "",
                           json_u64_or(m, "node_id", 0));
        if (json_bool_or(m, "is_leader", false))
            text_append_format(&r->line, "leader, term %" PRIu64, json_u64_or(members, "term", 0));
        else
            text_append_cstr(&r->line, is_healthy(m) ? "follower" : json_text_or(m, "status", "?"));
    }
    if (r->line.length == 0) return;
    if (tolerated < 2)
        (void)snprintf(tolerance, sizeof tolerance, "tolerates %s", tolerated == 0 ? "no failures" : "1 failure");
    else
        (void)snprintf(tolerance, sizeof tolerance, "tolerates %" PRIu64 " failures", tolerated);
    (void)put_right(r, tolerance);
    end_line(r);
}

/* ---- Workers ---- */
static void put_bar(struct renderer *r, double share, size_t cells)
{
    static const char *const parts[] = {"", "▏", "▎", "▍", "▌", "▋", "▊", "▉"};
    OWNED(text_builder) bar = {0};
    size_t eighths = (size_t)(share * (double)cells * 8 + (screen_has_unicode() ? 0.5 : 4));
    for (size_t i = 0; i < eighths / 8; i++) text_append_cstr(&bar, screen_has_unicode() ? "█" : "#");
    if (screen_has_unicode()) text_append_cstr(&bar, parts[eighths % 8]);
    put_cell(r, text_builder_cstr(&bar), cells);
}

static void put_worker(struct renderer *r, const struct view_worker *worker)
{
    double all = r->view->total.in, mebibytes = (double)worker->memory_bytes / (1 << 20);
    const char *gap = r->is_narrow ? " " : "  ";
    char pipelines[48];
    if (worker->is_lost) {
        text_append_format(&r->line, "%6s%slost ", "-", gap);
        activity_append_age(&r->line, worker->since);
        text_append_cstr(&r->line, " ago");
        return;
    }
    put_rate(r, worker->in, 6);
    text_append_cstr(&r->line, gap);
    put_bar(r, all > 0 ? worker->in / all : 0, r->is_narrow ? 10 : 20);
    if (!r->is_narrow) {
        /* Pipelines that share a feed count once against the limit, so their number can exceed it. */
        if (worker->pipelines > worker->capacity_used)
            (void)snprintf(pipelines, sizeof pipelines, "%" PRIu64, worker->pipelines);
        else
            (void)snprintf(pipelines, sizeof pipelines, "%" PRIu64 " of %" PRIu64, worker->pipelines,
                           worker->pipelines_max);
        text_append_format(&r->line, " %11s", pipelines);
        if (worker->memory_bytes == 0)
            text_append_format(&r->line, "%8s", "-");
        else if (mebibytes < 999.5)
            text_append_format(&r->line, " %3.0f MiB", mebibytes);
        else
            text_append_format(&r->line, " %3.*f GiB", mebibytes < 10188, mebibytes / 1024);
    }
    if (strcmp(worker->status, "ready") != 0) text_append_format(&r->line, "%s%s", gap, worker->status);
}

static void put_workers(struct renderer *r, size_t rows)
{
    const struct cluster_view *p = r->view;
    size_t shown = p->workers_count <= rows ? p->workers_count : rows - 1, lost = 0;
    size_t columns = r->is_narrow ? max_size(13, min_size(r->worker_columns, saturating_sub(r->window->columns, 20)))
                                  : max_size(14, r->worker_columns);
    end_line(r);
    put_cell(r, "WORKER", columns);
    text_append_cstr(&r->line, r->is_narrow ? "  IN/S SHARE" : "  IN/S  SHARE                 PIPELINES   MEMORY");
    end_line(r);
    for (size_t i = 0; i < shown; i++) {
        put_cell(r, p->workers[i].id, columns);
        put_worker(r, &p->workers[i]);
        end_line(r);
    }
    for (size_t i = shown; i < p->workers_count; i++) lost += p->workers[i].is_lost;
    if (p->workers_count == 0) text_append_cstr(&r->line, "  none; start one with `perun worker`");
    if (shown < p->workers_count) text_append_format(&r->line, "  and %zu more", p->workers_count - shown);
    if (lost > 0) text_append_format(&r->line, ", %zu of them lost", lost);
    if (r->line.length > 0) end_line(r);
}

/* ---- Pipelines ---- */
static void put_pipeline(struct renderer *r, const struct view_pipeline *pipeline, size_t name_columns)
{
    OWNED(text_builder) name = {0};
    const char *worker = json_text_or(pipeline->json, "worker_id", "");
    bool is_selected = strcmp(pipeline->path, r->window->selected) == 0;
    text_append_format(&name, "%s ", symbol_of(pipeline->state));
    screen_append_truncated(&name, text_of(pipeline->path), name_columns - (is_selected ? 5 : 3));
    if (is_selected) text_append_cstr(&name, " <");
    put_cell(r, text_builder_cstr(&name), name_columns);
    if (!r->is_narrow && !r->view->is_brief)
        put_cell(r, *worker == '\0' ? "-" : worker, max_size(16, r->worker_columns));
    put_rate(r, pipeline->rate.in, 6);
    put_rate(r, pipeline->rate.out, r->is_narrow ? 7 : 8);
    if (r->is_narrow) return;
    text_append_cstr(&r->line, "  ");
    size_t available = saturating_sub(r->window->columns, screen_width(text_builder_view(&r->line)) + strlen(" 100 %"));
    if (pipeline->state <= VIEW_WAITING) {
        text_append_cstr(&r->line, cause_of(pipeline));
    } else if (pipeline->rate.filtered > 0 && pipeline->rate.in > 0) {
        const char *condition = pipeline->top_filter == NULL ? "" : pipeline->top_filter;
        put_cell(r, condition, min_size(available, max_size(FILTER_COLUMNS, screen_width(text_of(condition)))));
        text_append_format(&r->line, " %3.0f %%", 100 * pipeline->rate.filtered / pipeline->rate.in);
    }
}

static void put_pipelines(struct renderer *r, size_t rows)
{
    const struct cluster_view *p = r->view;
    size_t matching = 0, selected = 0, widest = 0, row = 0, hidden_down = 0;
    for (size_t i = 0; i < p->pipelines_count; i++) {
        if (!view_pipeline_matches(&p->pipelines[i], r->window->filter)) continue;
        if (strcmp(p->pipelines[i].path, r->window->selected) == 0) selected = matching;
        widest = max_size(widest, screen_width(text_of(p->pipelines[i].path)) + 5);
        matching++;
    }
    size_t shown = matching <= rows ? matching : rows - 1, first = saturating_sub(selected + 1, shown);
    size_t columns = r->is_narrow ? max_size(21, min_size(widest, saturating_sub(r->window->columns, 13)))
                                  : max_size(26, min_size(widest, r->window->columns / 5 * 2));
    end_line(r);
    put_cell(r, "PIPELINE", columns);
    if (!r->is_narrow && !p->is_brief) put_cell(r, "WORKER", max_size(16, r->worker_columns));
    text_append_cstr(&r->line, r->is_narrow ? "  IN/S  OUT/S" : "  IN/S   OUT/S  FILTERED BY");
    end_line(r);
    for (size_t i = 0; i < p->pipelines_count; i++) {
        if (!view_pipeline_matches(&p->pipelines[i], r->window->filter)) continue;
        bool is_shown = row >= first && row < first + shown;
        row++;
        hidden_down += !is_shown && p->pipelines[i].state <= VIEW_WAITING;
        if (!is_shown) continue;
        put_pipeline(r, &p->pipelines[i], columns);
        end_line(r);
    }
    if (shown == matching) return;
    text_append_format(&r->line, "  and %zu more%s", matching - shown, hidden_down == 0 ? " running" : "");
    end_line(r);
}

/* ---- Recent events and overall layout ---- */
/* Collects the most recent notable events, newest first, and returns their count. */
static size_t find_recent_events(const struct cluster_view *view, const struct json *newest[RECENT_EVENTS_MAX])
{
    size_t count = 0;
    for (const struct json *e = json_first(json_get(view->events.json, "events")); e != NULL; e = json_next(e)) {
        if (!activity_is_notable(e) || !history_is_shown(e, view->is_brief)) continue;
        for (size_t i = RECENT_EVENTS_MAX - 1; i > 0; i--) newest[i] = newest[i - 1];
        newest[0] = e;
        count++;
    }
    return min_size(count, RECENT_EVENTS_MAX);
}

static void put_recent_events(struct renderer *r, const struct json *const *newest, size_t count)
{
    end_line(r);
    text_append_cstr(&r->line, "RECENT EVENTS");
    end_line(r);
    for (size_t i = 0; i < count; i++) {
        OWNED(text_builder) age = {0};
        activity_append_age(&age, json_text_or(newest[i], "at", ""));
        text_append_format(&r->line, "%6s  ", text_builder_cstr(&age));
        activity_append(&r->line, newest[i], r->view->is_brief);
        end_line(r);
    }
}

void cluster_view_render(const struct cluster_view *view, const struct view_window *window, struct text_builder *out)
{
    struct renderer r = {
        .view = view, .window = window, .is_narrow = window->columns < VIEW_NARROW_COLUMNS, .out = out};
    const struct json *newest[RECENT_EVENTS_MAX] = {NULL};
    /* Each table starts with two lines, a blank line and its header. */
    size_t rows = saturating_sub(window->rows, window->key_hints == NULL ? 0 : r.is_narrow ? 1 : 2), header_rows = 2;
    for (size_t i = 0; i < view->workers_count; i++)
        r.worker_columns = max_size(r.worker_columns, screen_width(text_of(view->workers[i].id)) + 1);
    r.worker_columns = min_size(r.worker_columns, window->columns / 3);
    if (view->updated_ms != 0) {
        put_summary(&r);
        put_problems(&r);
        if (!view->is_brief) put_coordinators(&r);
        if (!view->is_brief && saturating_sub(rows, r.count) >= 2 * (header_rows + 2))
            put_workers(&r, max_size(2, saturating_sub(rows, r.count + 2 * header_rows) / 2));
        size_t left = saturating_sub(rows, r.count + header_rows),
               spare = saturating_sub(left, header_rows + min_size(view->pipelines_count, PIPELINE_LINES_MIN));
        size_t event_rows = r.is_narrow ? 0 : min_size(find_recent_events(view, newest), spare);
        if (left >= 2 && view->pipelines_count > 0)
            put_pipelines(&r, left - (event_rows > 0 ? header_rows + event_rows : 0));
        if (event_rows > 0) put_recent_events(&r, newest, event_rows);
    }
    if (window->key_hints != NULL) {
        if (!r.is_narrow) end_line(&r);
        text_append_cstr(&r.line, window->key_hints);
        end_line(&r);
    }
    text_builder_free(&r.line);
}
