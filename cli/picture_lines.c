/* Lays out the cluster view for `perun top`. The summary and problems come first, followed by workers, pipelines and
 * recent events. Rows that do not fit are replaced by a count. */
#include <inttypes.h>

#include "cli/picture.h"
#include "cli/screen.h"
#include "common/base/clock.h"

#define WIDE_COLUMNS 100u /* Right-aligned text ends at this column in wider windows. */
#define PROBLEMS_MAX 3u
#define NEWS_MAX 4u
#define STOP_COLUMNS 29u
#define PIPELINE_LINES_MIN 6u /* Pipeline rows to reserve before giving space to recent events. */

struct lines {
    const struct picture *picture;
    const struct picture_window *window;
    bool is_narrow;
    struct text_builder *out;
    struct text_builder line; /* The line being built. */
    size_t count;
    size_t worker_columns; /* Width needed for the longest worker name. */
};

static size_t smaller(size_t a, size_t b) { return a < b ? a : b; }
static size_t greater(size_t a, size_t b) { return a > b ? a : b; }
static size_t less(size_t a, size_t b) { return a > b ? a - b : 0; }

static const char *symbol_of(enum picture_state state)
{
    static const char *const symbols[][2] = { [PICTURE_FAILED] = { "x", "✕" }, [PICTURE_WAITS] = { "~", "◷" }, [PICTURE_MOVES] = { ">", "→" },
                                              [PICTURE_RUNS] = { "*", "●" } };
    return symbols[state][screen_has_symbols()];
}

static void end_line(struct lines *l)
{
    while (l->line.length > 0 && l->line.data[l->line.length - 1] == ' ') l->line.length--;
    screen_make_harmless(&l->line);
    screen_append_cut(l->out, text_builder_view(&l->line), l->window->columns);
    text_append_char(l->out, '\n');
    text_builder_clear(&l->line);
    l->count++;
}

/* Appends `text`, padded or truncated to exactly `columns` columns. */
static void put_cell(struct lines *l, const char *text, size_t columns)
{
    size_t before = l->line.length;
    screen_append_cut(&l->line, text_of(text), columns);
    text_append_format(&l->line, "%*s", (int)less(columns, screen_width(text_slice(text_builder_cstr(&l->line) + before, l->line.length - before))), "");
}

/* Appends right-aligned text to the line. Returns false if the text does not fit. */
static bool put_right(struct lines *l, const char *text)
{
    size_t used = screen_width(text_builder_view(&l->line)) + strlen(text);
    bool fits = used + 2 <= l->window->columns;
    if (fits) text_append_format(&l->line, "%*s%s", (int)greater(2, less(smaller(l->window->columns, WIDE_COLUMNS), used)), "", text);
    return fits;
}

static void put_rate(struct lines *l, double rate, int columns)
{
    if (l->picture->has_rates) text_append_format(&l->line, " %*.*f", columns - 1, rates_decimals(rate), rate);
    else text_append_format(&l->line, "%*s", columns, "-");
}

/* ---- Summary, problems and coordinators ---- */
static void put_sentence(struct lines *l)
{
    const struct picture *p = l->picture;
    const char *verb = p->stale_since[0] == '\0' ? "up" : "were up";
    char now[CLOCK_RFC3339_BYTES], both[80] = "", with_time[100];
    clock_format_rfc3339((int64_t)p->at_ms, now);
    if (l->is_narrow) {
        text_append_format(&l->line, "perun  %zu of %zu %s  ", p->running, p->pipelines_count, verb);
        (void)snprintf(both, sizeof both, "  in %.0f/s  lost %" PRIu64, p->all.in, p->all.lost);
        if (p->has_rates && l->line.length + strlen(both) <= l->window->columns) text_append_cstr(&l->line, both);
        else text_append_format(&l->line, "lost %" PRIu64, p->all.lost);
    } else {
        text_append_format(&l->line, "perun   %zu of %zu pipelines %s   lost %" PRIu64 "   rejected %" PRIu64 "   duplicates %" PRIu64, p->running,
                           p->pipelines_count, verb, p->all.lost, p->all.rejected, p->all.repeated);
        if (p->has_rates) (void)snprintf(both, sizeof both, "in %.0f/s  out %.0f/s", p->all.in, p->all.out);
        (void)snprintf(with_time, sizeof with_time, "%s  %.8s", both, now + 11);
        if (!put_right(l, with_time)) (void)put_right(l, both);
    }
    end_line(l);
    if (p->stale_since[0] == '\0') return;
    text_append_format(&l->line, "%s no leader since %s; this data may be out of date", symbol_of(PICTURE_FAILED), p->stale_since);
    end_line(l);
}

static const char *cause_of(const struct picture_pipeline *pipeline)
{
    const char *status = json_text_or(pipeline->json, "status", "");
    return json_text_or(pipeline->json, "error", strcmp(status, "Deploying") == 0 ? "starting" : status);
}

static void put_problems(struct lines *l)
{
    const struct picture *p = l->picture;
    size_t count = 0;
    for (; count < p->pipelines_count && p->pipelines[count].state <= PICTURE_WAITS; count++) {
        const struct picture_pipeline *pipeline = &p->pipelines[count];
        if (count >= PROBLEMS_MAX) continue;
        text_append_format(&l->line, "%s %s %s: %s", symbol_of(pipeline->state), pipeline->path, pipeline->state == PICTURE_WAITS ? "is waiting" : "failed",
                           cause_of(pipeline));
        end_line(l);
    }
    if (count > PROBLEMS_MAX) {
        text_append_format(&l->line, "  and %zu more not running", count - PROBLEMS_MAX);
        end_line(l);
    }
    if (p->loss.event == NULL) return;
    text_append_format(&l->line, "%s %s lost ", symbol_of(PICTURE_FAILED), json_text_or(json_get(p->loss.event, "subject"), "id", ""));
    news_append_age(&l->line, json_text_or(p->loss.event, "at", ""));
    text_append_cstr(&l->line, " ago");
    if (!l->is_narrow) news_append_loss(&l->line, &p->loss);
    else if (p->loss.moved > 0) text_append_format(&l->line, ", %" PRId64 " ms", p->loss.after_ms);
    end_line(l);
}

static bool is_well(const struct json *member)
{
    return json_bool_or(member, "is_leader", false) || strcmp(json_text_or(member, "status", ""), "HEALTHY") == 0;
}

/* Appends the coordinator status line. A narrow window lists only unhealthy coordinators. */
static void put_coordinators(struct lines *l)
{
    const struct json *members = l->picture->members.json;
    uint64_t tolerated = json_u64_or(members, "failures_tolerated", 0);
    char more[48];
    for (const struct json *m = json_first(json_get(members, "members")); m != NULL; m = json_next(m)) {
        if (l->is_narrow && is_well(m)) continue;
        if (l->line.length == 0 && !l->is_narrow) end_line(l);
        text_append_format(&l->line, "%s  %" PRIu64 " ", l->line.length == 0 ? "Coordinators" : "", json_u64_or(m, "node_id", 0));
        if (json_bool_or(m, "is_leader", false)) text_append_format(&l->line, "leader, term %" PRIu64, json_u64_or(members, "term", 0));
        else text_append_cstr(&l->line, is_well(m) ? "follower" : json_text_or(m, "status", "?"));
    }
    if (l->line.length == 0) return;
    if (tolerated < 2) (void)snprintf(more, sizeof more, "tolerates %s", tolerated == 0 ? "no failures" : "1 failure");
    else (void)snprintf(more, sizeof more, "tolerates %" PRIu64 " failures", tolerated);
    (void)put_right(l, more);
    end_line(l);
}

/* ---- Workers ---- */
static void put_bar(struct lines *l, double share, size_t cells)
{
    static const char *const parts[] = { "", "▏", "▎", "▍", "▌", "▋", "▊", "▉" };
    OWNED(text_builder) bar = { 0 };
    size_t eighths = (size_t)(share * (double)cells * 8 + (screen_has_symbols() ? 0.5 : 4));
    for (size_t i = 0; i < eighths / 8; i++) text_append_cstr(&bar, screen_has_symbols() ? "█" : "#");
    if (screen_has_symbols()) text_append_cstr(&bar, parts[eighths % 8]);
    put_cell(l, text_builder_cstr(&bar), cells);
}

static void put_worker(struct lines *l, const struct picture_worker *worker)
{
    double all = l->picture->all.in, mebibytes = (double)worker->memory_bytes / (1 << 20);
    const char *gap = l->is_narrow ? " " : "  ";
    char pipelines[48];
    if (worker->is_lost) {
        text_append_format(&l->line, "%6s%slost ", "-", gap);
        news_append_age(&l->line, worker->since);
        text_append_cstr(&l->line, " ago");
        return;
    }
    put_rate(l, worker->in, 6);
    text_append_cstr(&l->line, gap);
    put_bar(l, all > 0 ? worker->in / all : 0, l->is_narrow ? 10 : 20);
    if (!l->is_narrow) {
        (void)snprintf(pipelines, sizeof pipelines, "%" PRIu64 " of %" PRIu64, worker->pipelines, worker->pipelines_max);
        text_append_format(&l->line, " %11s", pipelines);
        if (worker->memory_bytes == 0) text_append_format(&l->line, "%8s", "-");
        else if (mebibytes < 999.5) text_append_format(&l->line, " %3.0f MiB", mebibytes);
        else text_append_format(&l->line, " %3.*f GiB", mebibytes < 10188, mebibytes / 1024);
    }
    if (strcmp(worker->status, "ready") != 0) text_append_format(&l->line, "%s%s", gap, worker->status);
}

static void put_workers(struct lines *l, size_t rows)
{
    const struct picture *p = l->picture;
    size_t shown = p->workers_count <= rows ? p->workers_count : rows - 1, lost = 0;
    size_t columns = l->is_narrow ? greater(13, smaller(l->worker_columns, less(l->window->columns, 20))) : greater(14, l->worker_columns);
    end_line(l);
    put_cell(l, "WORKER", columns);
    text_append_cstr(&l->line, l->is_narrow ? "  IN/S SHARE" : "  IN/S  SHARE                 PIPELINES   MEMORY");
    end_line(l);
    for (size_t i = 0; i < shown; i++) {
        put_cell(l, p->workers[i].id, columns);
        put_worker(l, &p->workers[i]);
        end_line(l);
    }
    for (size_t i = shown; i < p->workers_count; i++) lost += p->workers[i].is_lost;
    if (p->workers_count == 0) text_append_cstr(&l->line, "  none; start one with `perun worker`");
    if (shown < p->workers_count) text_append_format(&l->line, "  and %zu more", p->workers_count - shown);
    if (lost > 0) text_append_format(&l->line, ", %zu of them lost", lost);
    if (l->line.length > 0) end_line(l);
}

/* ---- Pipelines ---- */
static void put_pipeline(struct lines *l, const struct picture_pipeline *pipeline, size_t name_columns)
{
    OWNED(text_builder) name = { 0 };
    const char *worker = json_text_or(pipeline->json, "worker_id", "");
    bool is_chosen = strcmp(pipeline->path, l->window->chosen) == 0;
    text_append_format(&name, "%s ", symbol_of(pipeline->state));
    screen_append_cut(&name, text_of(pipeline->path), name_columns - (is_chosen ? 5 : 3));
    if (is_chosen) text_append_cstr(&name, " <");
    put_cell(l, text_builder_cstr(&name), name_columns);
    if (!l->is_narrow) put_cell(l, *worker == '\0' ? "-" : worker, greater(16, l->worker_columns));
    put_rate(l, pipeline->rate.in, 6);
    put_rate(l, pipeline->rate.out, l->is_narrow ? 7 : 8);
    if (l->is_narrow) return;
    text_append_cstr(&l->line, "  ");
    size_t room = less(l->window->columns, screen_width(text_builder_view(&l->line)) + strlen(" 100 %"));
    if (pipeline->state <= PICTURE_WAITS) {
        text_append_cstr(&l->line, cause_of(pipeline));
    } else if (pipeline->rate.filtered > 0 && pipeline->rate.in > 0) {
        const char *stop = pipeline->stopped_by == NULL ? "" : pipeline->stopped_by;
        put_cell(l, stop, smaller(room, greater(STOP_COLUMNS, screen_width(text_of(stop)))));
        text_append_format(&l->line, " %3.0f %%", 100 * pipeline->rate.filtered / pipeline->rate.in);
    }
}

static void put_pipelines(struct lines *l, size_t rows)
{
    const struct picture *p = l->picture;
    size_t wanted = 0, chosen = 0, widest = 0, row = 0, hidden_down = 0;
    for (size_t i = 0; i < p->pipelines_count; i++) {
        if (!picture_is_wanted(&p->pipelines[i], l->window->only)) continue;
        if (strcmp(p->pipelines[i].path, l->window->chosen) == 0) chosen = wanted;
        widest = greater(widest, screen_width(text_of(p->pipelines[i].path)) + 5);
        wanted++;
    }
    size_t shown = wanted <= rows ? wanted : rows - 1, first = less(chosen + 1, shown);
    size_t columns = l->is_narrow ? greater(21, smaller(widest, less(l->window->columns, 13))) : greater(26, smaller(widest, l->window->columns / 5 * 2));
    end_line(l);
    put_cell(l, "PIPELINE", columns);
    if (!l->is_narrow) put_cell(l, "WORKER", greater(16, l->worker_columns));
    text_append_cstr(&l->line, l->is_narrow ? "  IN/S  OUT/S" : "  IN/S   OUT/S  FILTERED BY");
    end_line(l);
    for (size_t i = 0; i < p->pipelines_count; i++) {
        if (!picture_is_wanted(&p->pipelines[i], l->window->only)) continue;
        bool is_shown = row >= first && row < first + shown;
        row++;
        hidden_down += !is_shown && p->pipelines[i].state <= PICTURE_WAITS;
        if (!is_shown) continue;
        put_pipeline(l, &p->pipelines[i], columns);
        end_line(l);
    }
    if (shown == wanted) return;
    text_append_format(&l->line, "  and %zu more%s", wanted - shown, hidden_down == 0 ? " running" : "");
    end_line(l);
}

/* ---- Recent events and overall layout ---- */
/* Collects the most recent notable events, newest first, and returns their count. */
static size_t find_news(const struct picture *picture, const struct json *newest[NEWS_MAX])
{
    size_t count = 0;
    for (const struct json *e = json_first(json_get(picture->events.json, "events")); e != NULL; e = json_next(e)) {
        if (!news_is_news(e)) continue;
        for (size_t i = NEWS_MAX - 1; i > 0; i--) newest[i] = newest[i - 1];
        newest[0] = e;
        count++;
    }
    return smaller(count, NEWS_MAX);
}

static void put_news(struct lines *l, const struct json *const *newest, size_t count)
{
    end_line(l);
    text_append_cstr(&l->line, "RECENT EVENTS");
    end_line(l);
    for (size_t i = 0; i < count; i++) {
        OWNED(text_builder) age = { 0 };
        news_append_age(&age, json_text_or(newest[i], "at", ""));
        text_append_format(&l->line, "%6s  ", text_builder_cstr(&age));
        news_append(&l->line, newest[i]);
        end_line(l);
    }
}

void picture_write(const struct picture *picture, const struct picture_window *window, struct text_builder *out)
{
    struct lines l = { .picture = picture, .window = window, .is_narrow = window->columns < PICTURE_NARROW_COLUMNS, .out = out };
    const struct json *newest[NEWS_MAX] = { NULL };
    /* Each table starts with two lines, a blank line and its header. */
    size_t rows = less(window->rows, window->keys == NULL ? 0 : l.is_narrow ? 1 : 2), head = 2;
    for (size_t i = 0; i < picture->workers_count; i++) l.worker_columns = greater(l.worker_columns, screen_width(text_of(picture->workers[i].id)) + 1);
    l.worker_columns = smaller(l.worker_columns, window->columns / 3);
    if (picture->at_ms != 0) {
        put_sentence(&l);
        put_problems(&l);
        put_coordinators(&l);
        if (less(rows, l.count) >= 2 * (head + 2)) put_workers(&l, greater(2, less(rows, l.count + 2 * head) / 2));
        size_t left = less(rows, l.count + head), spare = less(left, head + smaller(picture->pipelines_count, PIPELINE_LINES_MIN));
        size_t news = l.is_narrow ? 0 : smaller(find_news(picture, newest), spare);
        if (left >= 2 && picture->pipelines_count > 0) put_pipelines(&l, left - (news > 0 ? head + news : 0));
        if (news > 0) put_news(&l, newest, news);
    }
    if (window->keys != NULL) {
        if (!l.is_narrow) end_line(&l);
        text_append_cstr(&l.line, window->keys);
        end_line(&l);
    }
    text_builder_free(&l.line);
}
