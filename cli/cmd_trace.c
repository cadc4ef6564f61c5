/* perun trace GROUP [PIPELINE]: inputs as they come, what becomes of each, and why; at the end the reasons with their numbers. Each pipeline is asked again
 * and again at the coordinators, so it may move meanwhile. */
#include <signal.h>
#include <stdlib.h>
#include <unistd.h>

#include "cli/client.h"
#include "cli/screen.h"
#include "cli/table.h"
#include "common/base/clock.h"
#include "common/base/map.h"
#include "common/base/mem.h"
#include "common/net/loop.h"
#include "worker/engine/pipeline.h"

#define ASK_MS 250u
#define WHAT_COLUMNS 60u
#define REASONS_SHOWN 20u

struct trace_options {
    struct client_options client;
    char *fate;
    double seconds;
    uint64_t count, line;
};
static const struct option option_rows[] = {
    OPTION_ROW(struct trace_options, fate, "fate", TEXT, NULL, "only these: passed, held, filtered, rejected, unrouted, failed; several with commas")
    OPTION_ROW(struct trace_options, line, "operator", U64, "0", "only inputs that end or wait at the operator in this line of the program")
    OPTION_ROW(struct trace_options, seconds, "for", F64, "0", "ends after so many seconds; 0: when it is interrupted")
    OPTION_ROW(struct trace_options, count, "count", U64, "0", "ends after so many inputs were shown")
};

enum { EVENTS_IN, EVENTS_PASSED, EVENTS_FILTERED, EVENTS_REJECTED, EVENTS_FAILED, COUNTERS };
static const char *const counters[COUNTERS] = { "events_in", "events_passed", "events_filtered", "events_rejected", "events_failed" };

struct traced {
    char *name;                              /* with its replica: "px#1" */
    char *worker;                            /* that answered last; NULL: none has */
    uint64_t epoch, count;                   /* as its last answer said */
    uint64_t counted[COUNTERS];              /* the same */
    uint64_t lost_ms;                        /* since when none answers; 0: one does */
};
struct rule {                                /* why events went no further in a stream */
    char *text;
    char *field;                             /* the first one that it read; NULL: it was never a number */
    double low, high;
    uint64_t count, numbers;                 /* how often it was one */
};
struct trace {
    struct client *client;
    const struct trace_options *options;
    const char *group;
    struct traced *pipelines;
    size_t pipelines_count;
    uint64_t totals[COUNTERS];
    uint64_t shown, began_ms;
    bool has_gap;                            /* a worker could not say what came last */
    bool is_other;                           /* the list of pipelines is to be read again */
    struct map rules;                        /* text -> struct rule */
};

static volatile sig_atomic_t is_interrupted;

static void on_signal(void *arg, int signal_number)
{
    (void)arg;
    (void)signal_number;
    is_interrupted = 1;
}

/* ---- which pipelines ---- */
static bool is_asked_for(const char *name, const char *wanted)
{
    struct text base, replica;
    (void)text_cut(text_of(name), '#', &base, &replica);
    return wanted == NULL || strcmp(name, wanted) == 0 || text_is(base, wanted);
}

static int find_pipelines(struct trace *trace, const char *wanted)
{
    OWNED(text_builder) path = { 0 };
    OWNED(client_answer) group = { 0 };
    text_append_cstr(&path, "/pipeline-groups/");
    client_append_segment(&path, trace->group);
    int exit_code = client_do(trace->client, HTTP_GET, text_builder_cstr(&path), NULL, &group);
    if (exit_code != EXIT_DONE) return exit_code;
    const struct json *placements = json_get(group.json, "placements");
    trace->pipelines = mem_zalloc_array(json_count(placements) + 1, sizeof *trace->pipelines);
    text_builder_clear(&path);
    for (const struct json *placement = json_first(placements); placement != NULL; placement = json_next(placement)) {
        const char *name = json_text_or(placement, "pipeline_name", "");
        text_append_format(&path, "%s%s", path.length == 0 ? "" : ", ", name);
        if (is_asked_for(name, wanted)) trace->pipelines[trace->pipelines_count++].name = mem_strdup(name);
    }
    if (trace->pipelines_count > 0) return EXIT_DONE;
    fprintf(stderr, "perun trace: there is no pipeline '%s' in '%s', but %s\n", wanted == NULL ? "" : wanted, trace->group,
            path.length == 0 ? "none" : path.data);
    return EXIT_FAILED;
}

/* ---- one input ---- */
static void append_reasons(struct text_builder *out, const struct json *reasons)
{
    for (const struct json *reason = json_first(reasons); reason != NULL; reason = json_next(reason))
        text_append_format(out, "%s%s: %s", reason == json_first(reasons) ? "" : "; ", json_text_or(reason, "stream", ""), json_text_or(reason, "text", ""));
}

/* "filtered: Hot: celsius > 80 is false (celsius = 72)", as `perun simulate --why` says it; of what passes, where to. */
static void append_fate(struct text_builder *out, const struct json *input)
{
    const struct json *outputs = json_get(input, "outputs"), *reasons = json_get(input, "reasons");
    const char *why = json_text_or(input, "why", "");
    text_append_format(out, "%s%s%s", json_text_or(input, "fate", "unknown"), *why == '\0' ? "" : ": ", why);
    if (json_count(outputs) == 0 && json_count(reasons) == 0) return;
    text_append_cstr(out, ": ");
    if (json_count(outputs) == 0) append_reasons(out, reasons);
    for (const struct json *output = json_first(outputs); output != NULL; output = json_next(output)) {
        struct text topic;
        if (json_as_text(output, &topic) == 0) text_append_format(out, "%s%.*s", output == json_first(outputs) ? "" : ", ", TEXT_ARGS(topic));
    }
}

/* What devices send may hold anything; on a terminal it must not be obeyed. */
static void make_harmless(struct text_builder *line)
{
    for (size_t i = 0; i < line->length; i++) {
        unsigned char byte = (unsigned char)line->data[i];
        bool is_c1 = byte == 0xc2 && i + 1 < line->length && (unsigned char)line->data[i + 1] < 0xa0;
        if (byte < 0x20 || byte == 0x7f) line->data[i] = '?';
        if (is_c1) line->data[i] = line->data[i + 1] = '?';
    }
}

static void print_input(const struct trace *trace, const struct traced *traced, const struct json *input)
{
    OWNED(text_builder) line = { 0 };
    const char *at = json_text_or(input, "at", "");
    size_t rows, columns, used;
    if (client_is_json_output(trace->client)) {
        struct json_writer w = json_writer_of(&line);
        json_begin_object(&w);
        json_field_cstr(&w, "group", trace->group);
        json_field_cstr(&w, "pipeline", traced->name);
        json_field_cstr(&w, "worker_id", traced->worker);
        json_field_value(&w, "input", input);
        json_end_object(&w);
        puts(text_builder_cstr(&line));
        return;
    }
    text_append_format(&line, "%.12s  ", strlen(at) > 11 ? at + 11 : at);           /* the time of the day */
    if (trace->pipelines_count > 1) text_append_format(&line, "%s  ", traced->name);
    size_t before = line.length;
    append_fate(&line, input);
    size_t reason_end = line.length;
    (void)screen_fit(text_slice(line.data + before, line.length - before), SIZE_MAX, &used);
    screen_size(&rows, &columns);
    bool is_screen = isatty(STDOUT_FILENO), has_columns = !is_screen || before + WHAT_COLUMNS < columns;
    text_append_format(&line, "%*s  %s  %s%s", has_columns && used < WHAT_COLUMNS ? (int)(WHAT_COLUMNS - used) : 0, "", json_text_or(input, "topic", ""),
                       json_text_or(input, "payload", ""), json_bool_or(input, "truncated", false) ? "..." : "");
    make_harmless(&line);
    size_t end = is_screen && has_columns ? screen_fit(text_builder_view(&line), columns, &used) : line.length;
    line.length = end < reason_end ? reason_end : end;       /* the reason is always whole */
    fwrite(line.data, 1, line.length, stdout);
    putchar('\n');
}

/* ---- the sum ---- */
/* `reason` NULL: there is none but the fate. */
static void count_rule(struct trace *trace, struct text key, const struct json *reason)
{
    double value = 0;
    bool has_value = json_as_f64(json_get(reason, "value"), &value) == 0;
    struct rule *rule = map_get(&trace->rules, key);
    if (rule == NULL) {
        rule = mem_zalloc(sizeof *rule);
        rule->text = mem_strndup(key.data, key.length);
        (void)map_put(&trace->rules, key, rule);
    }
    rule->count++;
    if (!has_value) return;
    if (rule->numbers == 0) mem_replace(&rule->field, json_text_or(reason, "field", ""));
    if (rule->numbers == 0 || value < rule->low) rule->low = value;
    if (rule->numbers == 0 || value > rule->high) rule->high = value;
    rule->numbers++;
}

static void count_reasons(struct trace *trace, const struct traced *traced, const struct json *input)
{
    const char *fate = json_text_or(input, "fate", ""), *why = json_text_or(input, "why", "");
    const struct json *reasons = json_get(input, "reasons");
    OWNED(text_builder) key = { 0 };
    if (json_count(reasons) == 0 && strcmp(fate, "passed") != 0) {
        text_append_format(&key, "%s%s%s%s%s", trace->pipelines_count > 1 ? traced->name : "", trace->pipelines_count > 1 ? "  " : "", fate,
                           *why == '\0' ? "" : ": ", why);
        count_rule(trace, text_builder_view(&key), NULL);
    }
    for (const struct json *reason = json_first(reasons); reason != NULL; reason = json_next(reason)) {
        text_builder_clear(&key);
        if (trace->pipelines_count > 1) text_append_format(&key, "%s  ", traced->name);
        text_append_format(&key, "line %llu  %s: %s", (unsigned long long)json_u64_or(reason, "line", 0), json_text_or(reason, "stream", ""),
                           json_text_or(reason, "rule", ""));
        count_rule(trace, text_builder_view(&key), reason);
    }
}

static int compare_counts(const void *a, const void *b)
{
    const struct rule *const *x = a, *const *y = b;
    return (*x)->count != (*y)->count ? ((*x)->count > (*y)->count ? -1 : 1) : strcmp((*x)->text, (*y)->text);
}

static void print_rules(const struct trace *trace)
{
    struct rule **sorted = mem_zalloc_array(trace->rules.count + 1, sizeof *sorted);
    size_t count = 0;
    MAP_EACH(entry, &trace->rules) sorted[count++] = entry->value;
    qsort(sorted, count, sizeof *sorted, compare_counts);
    for (size_t i = 0; i < count && i < REASONS_SHOWN; i++) {
        const struct rule *rule = sorted[i];
        OWNED(text_builder) line = { 0 };
        text_append_format(&line, "%7llu  %s", (unsigned long long)rule->count, rule->text);
        if (rule->field != NULL && rule->low < rule->high) text_append_format(&line, "; %s was %g to %g", rule->field, rule->low, rule->high);
        else if (rule->field != NULL) text_append_format(&line, "; %s was %g", rule->field, rule->low);
        if (rule->numbers > 0 && rule->numbers < rule->count) text_append_cstr(&line, ", or no number");
        make_harmless(&line);
        puts(text_builder_cstr(&line));
    }
    if (count > REASONS_SHOWN) printf("         and %zu more reasons\n", count - REASONS_SHOWN);
    free(sorted);
}

static void print_sum(const struct trace *trace)
{
    const uint64_t *n = trace->totals;
    if (client_is_json_output(trace->client)) return;
    printf("%llu inputs in %llu s, %llu shown: %llu passed or held, %llu filtered, %llu rejected, %llu failed\n", (unsigned long long)n[EVENTS_IN],
           (unsigned long long)(clock_monotonic_ms() - trace->began_ms + 500) / 1000, (unsigned long long)trace->shown, (unsigned long long)n[EVENTS_PASSED],
           (unsigned long long)n[EVENTS_FILTERED], (unsigned long long)n[EVENTS_REJECTED], (unsigned long long)n[EVENTS_FAILED]);
    bool is_running = false;
    for (size_t i = 0; i < trace->pipelines_count; i++) is_running |= trace->pipelines[i].worker != NULL && trace->pipelines[i].lost_ms == 0;
    if (n[EVENTS_IN] == 0 && is_running) puts("nothing came: does anybody publish on the topics that stand in `.from`?");
    print_rules(trace);
    if (trace->has_gap) puts("its former worker did not answer: what came there last may be missing here");
}

/* ---- asking ---- */
static void say(const struct trace *trace, const struct traced *traced, const char *what)
{
    if (client_is_json_output(trace->client)) fprintf(stderr, "%s/%s %s\n", trace->group, traced->name, what);
    else printf("-- %s/%s %s --\n", trace->group, traced->name, what);
}

static void take_counts(struct trace *trace, struct traced *traced, const struct json *answer, bool is_same)
{
    for (size_t i = 0; i < COUNTERS; i++) {
        uint64_t now = json_u64_or(answer, counters[i], 0);
        bool is_first = traced->worker == NULL;              /* what came before us is not ours */
        if (!is_first) trace->totals[i] += now - (is_same && traced->counted[i] <= now ? traced->counted[i] : 0);
        traced->counted[i] = now;
    }
}

/* Is it one of those in the list with commas? */
static bool is_listed(const char *fate, const char *list)
{
    struct text rest = text_of(list), one;
    bool has_more = true;
    while (has_more) {
        has_more = text_cut(rest, ',', &one, &rest);
        if (text_is(text_trim(one), fate)) return true;
    }
    return false;
}

static bool is_shown(const struct trace *trace, const struct json *input)
{
    bool is_there = trace->options->line == 0;
    for (const struct json *reason = json_first(json_get(input, "reasons")); reason != NULL; reason = json_next(reason))
        is_there |= json_u64_or(reason, "line", 0) == trace->options->line;
    return is_there && (trace->options->fate == NULL || is_listed(json_text_or(input, "fate", ""), trace->options->fate));
}

/* How many of the list are none. */
static size_t count_unknown_fates(const char *list)
{
    size_t known = is_listed("held", list), all = 1;
    for (const char *at = list; *at != '\0'; at++) all += *at == ',';
    for (size_t i = 0; i < PIPELINE_FATES; i++) known += is_listed(pipeline_fate_names[i], list);
    return all > known ? all - known : 0;
}

static bool is_over(const struct trace *trace)
{
    const struct trace_options *options = trace->options;
    bool is_late = options->seconds > 0 && (double)(clock_monotonic_ms() - trace->began_ms) >= options->seconds * 1000;
    return is_interrupted || is_late || (options->count > 0 && trace->shown >= options->count);
}

static void take_inputs(struct trace *trace, const struct traced *traced, const struct json *answer)
{
    const struct json *inputs = json_get(answer, "inputs");
    for (const struct json *input = json_first(inputs); input != NULL && !is_over(trace); input = json_next(input)) {
        count_reasons(trace, traced, input);
        if (!is_shown(trace, input)) continue;
        trace->shown++;
        print_input(trace, traced, input);
    }
}

/* Asks for what follows the last answer. `ended_on` NULL: the worker that runs it now. *errors (the caller's) gets what would have been printed. */
static int call(struct trace *trace, const struct traced *traced, const char *ended_on, struct client_answer *answer, char **errors)
{
    OWNED(text_builder) path = { 0 };
    size_t errors_length = 0;
    client_append_pipeline(&path, trace->group, traced->name);
    text_append_format(&path, "/trace?epoch=%llu&after=%llu", (unsigned long long)traced->epoch, (unsigned long long)traced->count);
    if (ended_on != NULL) text_append_format(&path, "&ended_on=%s", ended_on);
    trace->client->errors = open_memstream(errors, &errors_length);
    int exit_code = client_call(trace->client, HTTP_GET, text_builder_cstr(&path), NULL, answer);
    if (exit_code == EXIT_DONE && (exit_code = client_outcome(answer)) != EXIT_DONE) client_print_error(trace->client, answer, NULL);
    fclose(trace->client->errors);
    trace->client->errors = stderr;
    return exit_code;
}

/* It has moved: what came between the last answer and that. */
static void take_rest(struct trace *trace, struct traced *traced)
{
    OWNED(client_answer) answer = { 0 };
    char *errors = NULL;
    bool is_there = call(trace, traced, traced->worker, &answer, &errors) == EXIT_DONE && json_u64_or(answer.json, "epoch", 0) == traced->epoch;
    free(errors);
    trace->has_gap |= !is_there;
    if (!is_there) return;
    take_counts(trace, traced, answer.json, true);
    take_inputs(trace, traced, answer.json);
}

static void take_answer(struct trace *trace, struct traced *traced, const struct json *answer)
{
    OWNED(text_builder) news = { 0 };
    const char *worker = json_text_or(answer, "worker_id", "");
    uint64_t epoch = json_u64_or(answer, "epoch", 0);
    if (traced->worker == NULL) text_append_format(&news, "runs on %s; Ctrl-C sums up", worker);
    else if (traced->lost_ms > 0) text_append_format(&news, "runs on %s after %llu ms", worker, (unsigned long long)(clock_monotonic_ms() - traced->lost_ms));
    else if (strcmp(traced->worker, worker) != 0) text_append_format(&news, "runs on %s now", worker);
    else if (traced->epoch != epoch) text_append_cstr(&news, "was started anew");
    if (traced->worker != NULL && traced->epoch != epoch) take_rest(trace, traced);
    take_counts(trace, traced, answer, traced->epoch == epoch);
    mem_replace(&traced->worker, worker);
    traced->epoch = epoch;
    traced->count = json_u64_or(answer, "count", 0);
    traced->lost_ms = 0;
    if (news.length > 0) say(trace, traced, text_builder_cstr(&news));
    take_inputs(trace, traced, answer);
    command_flush();
}

/* EXIT_DONE also while nobody can answer: that may pass. */
static int ask(struct trace *trace, struct traced *traced)
{
    OWNED(client_answer) answer = { 0 };
    char *reason = NULL;
    int exit_code = call(trace, traced, NULL, &answer, &reason);
    trace->is_other = answer.status == 404;                  /* the group has other pipelines now, or replicas, or is gone */
    bool is_final = exit_code != EXIT_DONE && answer.status >= 400 && answer.status < 500 && !trace->is_other;
    if (exit_code == EXIT_DONE) take_answer(trace, traced, answer.json);
    else if (trace->is_other) exit_code = EXIT_DONE;
    else if (is_final) fputs(reason, stderr);
    else if (traced->lost_ms == 0) {
        traced->lost_ms = clock_monotonic_ms();
        reason[strcspn(reason, "\n")] = '\0';
        say(trace, traced, strncmp(reason, "perun: ", 7) == 0 ? reason + 7 : reason);
        command_flush();
    }
    free(reason);
    return is_final ? exit_code : EXIT_DONE;
}

static void free_pipelines(struct trace *trace)
{
    for (size_t i = 0; i < trace->pipelines_count; i++) {
        free(trace->pipelines[i].name);
        free(trace->pipelines[i].worker);
    }
    free(trace->pipelines);
    trace->pipelines = NULL;
    trace->pipelines_count = 0;
}

static void trace_free(struct trace *trace)
{
    free_pipelines(trace);
    MAP_EACH(entry, &trace->rules) {
        struct rule *rule = entry->value;
        free(rule->text);
        free(rule->field);
        free(rule);
    }
    map_free(&trace->rules);
}

static int follow(struct trace *trace, const char *pipeline)
{
    int exit_code = find_pipelines(trace, pipeline);
    while (exit_code == EXIT_DONE && !is_over(trace)) {
        for (size_t i = 0; i < trace->pipelines_count && exit_code == EXIT_DONE && !trace->is_other && !is_over(trace); i++)
            exit_code = ask(trace, &trace->pipelines[i]);
        if (exit_code == EXIT_DONE && !is_over(trace)) client_pause(trace->client, ASK_MS);
        if (!trace->is_other) continue;
        free_pipelines(trace);
        trace->is_other = false;
        exit_code = find_pipelines(trace, pipeline);
    }
    return exit_code;
}

static int work(struct client *client, char *const *arguments)
{
    const struct trace_options *options = container_of(client->options, struct trace_options, client);
    if (options->fate != NULL && count_unknown_fates(options->fate) > 0)
        return command_usage("trace", "--fate takes passed, held, filtered, rejected, unrouted and failed, each once, with commas between them");
    if (options->seconds < 0) return command_usage("trace", "--for takes seconds, not less than 0");
    struct trace trace = { .client = client, .options = options, .group = arguments[0], .began_ms = clock_monotonic_ms() };
    net_loop_on_signal(client->loop, on_signal, NULL);
    int exit_code = follow(&trace, arguments[1]);
    if (exit_code == EXIT_DONE || trace.shown > 0) print_sum(&trace);
    trace_free(&trace);
    return exit_code;
}

int cmd_trace(int argc, char **argv)
{
    static const struct client_command command = { .name = "trace", .rows = option_rows, .rows_count = ARRAY_COUNT(option_rows), .arguments_count = 2,
                                                   .optional_count = 1, .usage = "name a group, and one of its pipelines if not all are meant", .work = work };
    return client_run(&command, &(struct trace_options){ 0 }, argc, argv);
}
