/* Implements `perun test`, which runs programs on recorded events and compares the output with expected files.
 *
 * For example, hot.vpl is run on hot.evt and must produce exactly the contents of hot.out. The pair hot.night.evt and
 * hot.night.out defines a second test for the same program. A program without an events file is only compiled.
 * Unless there is a site.vpl, site.evt and site.out test all rules of their folder together. */
#include <dirent.h>
#include <errno.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

#include "cli/core/commands.h"
#include "cli/core/input.h"
#include "cli/local/known_connectors.h"
#include "cli/ui/line_diff.h"
#include "cli/commands/simulate.h"
#include "common/base/clock.h"
#include "common/base/mem.h"

#define ARGUMENTS_MAX 64u
#define LINES_SHOWN 5u /* Maximum number of lines printed for each side of a diff. */

struct test_options {
    bool is_update;
    char *junit;
    char *flags;
    struct known_connectors_options known;
};
static const struct option option_rows[] = {
    OPTION_ROW(struct test_options, is_update, "update|u" OPTION_DESTRUCTIVE, BOOL, "false",
               "overwrite the .out files with the actual output")
        OPTION_ROW(struct test_options, junit, "junit", TEXT, NULL, "also write the results to this file as JUnit XML")
            OPTION_ROW(struct test_options, flags, "simulate", TEXT, NULL,
                       "extra simulate flags for all tests, such as \"--restart-every 1\"")
#define X(field, names, kind, fallback, help) OPTION_ROW(struct test_options, field, names, kind, fallback, help)
#include "cli/local/known_connectors.def"
#undef X
};

struct test {
    char *program; /* Path of a program, or of the folder that a site test runs. */
    char *events; /* Path of the events file, or NULL if the program is only compiled. */
    char *expected; /* Path of the .out file, or NULL if there is no events file. */
    bool is_site;
    double seconds;
    struct text_builder failure; /* Failure report. Empty if the test passed. */
};
struct tests {
    struct test *items;
    size_t count;
    bool is_incomplete; /* A path could not be read. The error has been printed. */
};

/* ---- Test discovery ---- */
static bool exists(const char *path)
{
    struct stat info;
    return stat(path, &info) == 0 && S_ISREG(info.st_mode);
}
static char *with_suffix(struct text stem, const char *suffix)
{
    struct text_builder path = {0};
    text_append(&path, stem);
    text_append_cstr(&path, suffix);
    return text_builder_take(&path);
}
static struct text without_extension(const char *path)
{
    return text_slice(path, (size_t)(strrchr(path, '.') - path));
}
static void add_test(struct tests *tests, char *program, const char *events)
{
    tests->items = mem_realloc_array(tests->items, tests->count + 1, sizeof *tests->items);
    tests->items[tests->count++] =
        (struct test){.program = program,
                      .events = events == NULL ? NULL : mem_strdup(events),
                      .expected = events == NULL ? NULL : input_with_extension(without_extension(events), ".out")};
}
/* Returns the path of the program for an events file, or NULL if there is none. For hot.night.evt, tries hot.night.vpl
 * and then hot.vpl. The caller frees the result. */
static char *find_program(const char *events)
{
    struct text stem = without_extension(events);
    while (stem.length > 0 && stem.data[stem.length - 1] != '/') {
        char *program = input_with_extension(stem, ".vpl");
        if (exists(program)) return program;
        free(program);
        do stem.length--;
        while (stem.length > 0 && stem.data[stem.length] != '.' && stem.data[stem.length] != '/');
    }
    return NULL;
}
/* True for site.evt and site.CASE.evt, unless they belong to a program of that name. */
static bool is_site_events(const char *path)
{
    const char *slash = strrchr(path, '/');
    if (!text_starts_with(text_of(slash == NULL ? path : slash + 1), "site.") || !input_has_extension(path, ".evt"))
        return false;
    char *program = find_program(path);
    bool is_site = program == NULL;
    free(program);
    return is_site;
}
static void add_site_test(struct tests *tests, const char *events)
{
    add_test(tests, input_folder_of(events), events);
    tests->items[tests->count - 1].is_site = true;
}
static int is_visible(const struct dirent *entry)
{
    return entry->d_name[0] != '.';
}
static struct dirent **list_directory(const char *directory, int *count)
{
    struct dirent **names = NULL;
    *count = scandir(directory, &names, is_visible, alphasort);
    if (*count < 0) fprintf(stderr, "perun test: %s: %s\n", directory, strerror(errno));
    return names;
}
static void free_names(struct dirent **names, int count)
{
    for (int i = 0; i < count; i++) free(names[i]);
    free(names);
}
/* Adds a test for each events file that belongs to `program`. Returns true if any were found. */
static bool add_program_tests(struct tests *tests, const char *program, struct dirent **names, int count)
{
    const char *slash = strrchr(program, '/');
    struct text stem = without_extension(program),
                directory = text_slice(program, slash == NULL ? 0 : (size_t)(slash + 1 - program));
    size_t before = tests->count;
    for (int i = 0; i < count; i++) {
        struct text name = text_of(names[i]->d_name),
                    base_name = text_slice(stem.data + directory.length, stem.length - directory.length);
        bool is_candidate = name.length > base_name.length &&
                            text_equal(text_slice(name.data, base_name.length), base_name) &&
                            input_has_extension(name.data, ".evt");
        if (!is_candidate) continue;
        char *events = with_suffix(directory, names[i]->d_name), *owner = find_program(events);
        if (owner != NULL && strcmp(owner, program) == 0) add_test(tests, mem_strdup(program), events);
        free(owner);
        free(events);
    }
    return tests->count > before;
}
static void find_tests(struct tests *tests, const char *path);

static void find_in_directory(struct tests *tests, const char *directory)
{
    int count;
    struct dirent **names = list_directory(directory, &count);
    tests->is_incomplete |= count < 0;
    for (int i = 0; i < count; i++) {
        struct text_builder path = {0};
        struct stat info;
        text_append_format(&path, "%s%s%s", strcmp(directory, ".") == 0 ? "" : directory,
                           strcmp(directory, ".") == 0 || text_ends_with(text_of(directory), "/") ? "" : "/",
                           names[i]->d_name);
        const char *at = text_builder_cstr(&path);
        bool is_program = input_has_extension(at, ".vpl");
        if (is_program && !add_program_tests(tests, at, names, count))
            add_test(tests, mem_strdup(at), NULL);
        else if (is_site_events(at))
            add_site_test(tests, at);
        /* Do not follow symbolic links, which could form a cycle. */
        else if (!is_program && lstat(at, &info) == 0 && S_ISDIR(info.st_mode))
            find_in_directory(tests, at);
        text_builder_free(&path);
    }
    free_names(names, count);
}
static void find_program_tests(struct tests *tests, const char *program)
{
    const char *slash = strrchr(program, '/');
    char *directory = slash == NULL ? mem_strdup(".") : mem_strndup(program, (size_t)(slash + 1 - program));
    int count;
    struct dirent **names = list_directory(directory, &count);
    if (!add_program_tests(tests, program, names, count)) add_test(tests, mem_strdup(program), NULL);
    free_names(names, count);
    free(directory);
}
static void find_tests(struct tests *tests, const char *path)
{
    struct stat info;
    char *program = NULL;
    if (stat(path, &info) != 0) {
        fprintf(stderr, "perun test: %s: %s\n", path, strerror(errno));
        tests->is_incomplete = true;
    } else if (S_ISDIR(info.st_mode)) {
        find_in_directory(tests, path);
    } else if (input_has_extension(path, ".vpl")) {
        find_program_tests(tests, path);
    } else if (input_has_extension(path, ".evt") && (program = find_program(path)) != NULL) {
        add_test(tests, program, path);
    } else if (is_site_events(path)) {
        add_site_test(tests, path);
    } else {
        fprintf(stderr,
                "perun test: %s: expected a .vpl file, an .evt file next to its program, site.evt or a directory\n",
                path);
        tests->is_incomplete = true;
    }
}

/* ---- Running a test in a forked child with captured output ---- */
struct arguments {
    char *items[ARGUMENTS_MAX]; /* Owned. */
    int count;
};
static void add_arguments(struct arguments *to, struct text words)
{
    struct text word;
    /* Leave space for the arguments that the test runner appends. */
    while (words.length > 0 && to->count < (int)ARGUMENTS_MAX - 8) {
        (void)text_cut(words, ' ', &word, &words);
        if (text_trim(word).length > 0)
            to->items[to->count++] = mem_strndup(text_trim(word).data, text_trim(word).length);
    }
}
static void add_flags_from_events(struct arguments *to, const char *path)
{
    OWNED(text_builder) events = {0};
    if (input_read_bytes(path, INPUT_BYTES_MAX, &events) != 0) return;
    input_convert_lone_cr(&events);
    struct text line, rest = text_without_mark(text_builder_view(&events));
    while (rest.length > 0) {
        (void)text_cut(rest, '\n', &line, &rest);
        bool is_comment = text_trim(line).length == 0 || text_starts_with(line, "#") || text_starts_with(line, "//");
        if (!is_comment) return;
        if (text_starts_with(line, SIMULATE_FLAGS_PREFIX))
            add_arguments(to, text_slice(line.data + sizeof SIMULATE_FLAGS_PREFIX - 1,
                                         line.length - (sizeof SIMULATE_FLAGS_PREFIX - 1)));
    }
}
static int open_memfd(void)
{
    int fd = memfd_create("perun-test", MFD_CLOEXEC);
    INVARIANT(fd >= 0);
    return fd;
}
static void read_memfd(int fd, struct text_builder *out)
{
    OWNED(text_builder) why = {0};
    (void)lseek(fd, 0, SEEK_SET);
    int rc = file_read(fd, SIZE_MAX / 2, out, &why);
    INVARIANT(rc == 0);
}
static int simulate_in_child(struct arguments *arguments, const struct simulate_context *context,
                             struct text_builder *out, struct text_builder *messages)
{
    int stdout_fd = open_memfd(), stderr_fd = open_memfd(), status = 0;
    (void)fflush(NULL);
    pid_t child = fork();
    if (child == 0) {
        (void)prctl(PR_SET_PDEATHSIG, SIGKILL);
        (void)dup2(stdout_fd, STDOUT_FILENO);
        (void)dup2(stderr_fd, STDERR_FILENO);
        exit(simulate_with(arguments->count, arguments->items, context));
    }
    while (child > 0 && waitpid(child, &status, 0) < 0 && errno == EINTR) continue;
    read_memfd(stdout_fd, out);
    read_memfd(stderr_fd, messages);
    if (child < 0)
        text_append_format(messages, "cannot start a process: %s\n", strerror(errno));
    else if (WIFSIGNALED(status))
        text_append_format(messages, "terminated by signal %d\n", WTERMSIG(status));
    return child > 0 && WIFEXITED(status) ? WEXITSTATUS(status) : EXIT_FAILED;
}

/* ---- Failure reports ---- */
/* Appends the simulation's stderr output to the failure report. */
static void add_messages(struct text_builder *failure, struct text messages)
{
    struct text line;
    while (messages.length > 0) {
        (void)text_cut(messages, '\n', &line, &messages);
        if (line.length > 0) text_append_format(failure, "  %.*s\n", TEXT_ARGS(line));
    }
}
static void add_lines(struct text_builder *failure, const char *marker, const struct text *lines, size_t count)
{
    for (size_t i = 0; i < count && i < LINES_SHOWN; i++)
        text_append_format(failure, "  %s %.*s\n", marker, TEXT_ARGS(lines[i]));
    if (count > LINES_SHOWN) text_append_format(failure, "  %s %zu more\n", marker, count - LINES_SHOWN);
}
/* Appends the differing lines to the failure report, omitting the common prefix and suffix. */
static void add_difference(struct text_builder *failure, const char *path, struct text expected, struct text actual)
{
    struct line_list a = line_list_split(expected), b = line_list_split(actual);
    struct common_ends same = line_list_common_ends(a, b);
    text_append_format(failure, "  %s:%zu: output differs (- expected, + actual)\n", path, same.head + 1);
    add_lines(failure, "-", a.items + same.head, a.count - same.head - same.tail);
    add_lines(failure, "+", b.items + same.head, b.count - same.head - same.tail);
    free(a.items);
    free(b.items);
}
static void write_expected(struct test *test, struct text actual)
{
    FILE *file = fopen(test->expected, "we");
    bool is_written = file != NULL && fwrite(actual.data, 1, actual.length, file) == actual.length;
    if (file != NULL) is_written &= fclose(file) == 0;
    if (is_written)
        printf("wrote %s\n", test->expected);
    else
        text_append_format(&test->failure, "  %s: %s\n", test->expected, strerror(errno));
}
/* Reruns the test with --why and appends the reasons for the first few events that were filtered out, for example "t >
 * 80 is false (t = 72)". */
static void add_reasons(struct text_builder *failure, struct arguments *arguments,
                        const struct simulate_context *context)
{
    OWNED(text_builder) out = {0}, messages = {0};
    struct text line, outcome, reason, rest;
    arguments->items[arguments->count++] = mem_strdup("--why");
    (void)simulate_in_child(arguments, context, &out, &messages);
    rest = text_builder_view(&messages);
    for (uint32_t shown = 0; rest.length > 0 && shown < LINES_SHOWN;) {
        (void)text_cut(rest, '\n', &line, &rest);
        if (!(text_starts_with(line, "event ") || text_starts_with(line, "line ")) ||
            !text_cut(line, ':', &outcome, &reason) || !text_cut(reason, ':', &outcome, &reason))
            continue;
        /* Skip events that produced output and were not filtered out by any stream. */
        if (text_is(outcome, " out") && memchr(reason.data, ';', reason.length) == NULL) continue;
        text_append_format(failure, "  %.*s\n", TEXT_ARGS(line));
        shown++;
    }
}
/* Converts CRLF to LF and adds a final newline, because editors and version control may change line endings. */
static void normalize_line_endings(struct text_builder *text)
{
    size_t to = 0;
    for (size_t i = 0; i < text->length; i++)
        if (text->data[i] != '\r' || i + 1 == text->length || text->data[i + 1] != '\n')
            text->data[to++] = text->data[i];
    text->length = to;
    if (to > 0 && text->data[to - 1] != '\n') text_append_char(text, '\n');
}
/* Compares the output with the .out file, or rewrites that file with --update. Returns true only if the contents
 * differ. */
static bool compare_output(struct test *test, struct text actual, struct text messages, bool is_update)
{
    OWNED(text_builder) expected = {0}, why = {0};
    bool has_expected = test->events != NULL && exists(test->expected);
    if (test->events == NULL) return false;
    if (has_expected && !is_update && input_read_bytes(test->expected, INPUT_BYTES_MAX, &expected) != 0) {
        text_append_format(&test->failure, "  cannot read %s\n", test->expected);
        return false;
    }
    normalize_line_endings(&expected);
    /* The expected output of a raw sink can contain any bytes. */
    if (has_expected && !is_update && text_equal(text_builder_view(&expected), actual)) return false;
    if (file_accept_text(&expected, &why) != 0 && text_is_utf8_without_nul(actual)) {
        text_append_format(&test->failure, "  cannot read %s: %s\n", test->expected, why.data);
        return false;
    }
    if (has_expected && !is_update && text_equal(text_builder_view(&expected), actual)) return false;
    if (is_update) {
        write_expected(test, actual);
    } else if (!has_expected) {
        text_append_format(&test->failure, "  %s is missing; use --update to create it from the actual output\n",
                           test->expected);
    } else {
        add_difference(&test->failure, test->expected, text_builder_view(&expected), actual);
        add_messages(&test->failure, messages);
        return true;
    }
    return false;
}
static void run(struct test *test, const struct test_options *options, const struct simulate_context *context)
{
    OWNED(text_builder) out = {0}, messages = {0};
    struct arguments arguments = {0};
    add_arguments(&arguments, TEXT("--topic"));
    if (test->events != NULL) add_flags_from_events(&arguments, test->events);
    add_arguments(&arguments, text_of(options->flags));
    arguments.items[arguments.count++] = mem_strdup("--program");
    arguments.items[arguments.count++] = mem_strdup(test->program);
    arguments.items[arguments.count++] = mem_strdup("--events");
    arguments.items[arguments.count++] = mem_strdup(test->events == NULL ? "/dev/null" : test->events);
    uint64_t start_ns = clock_monotonic_ns();
    int exit_code = simulate_in_child(&arguments, context, &out, &messages);
    test->seconds = (double)(clock_monotonic_ns() - start_ns) / 1e9;
    if (!options->is_update) normalize_line_endings(&out); /* A raw payload may contain CRLF. */
    if (exit_code != EXIT_OK)
        add_messages(&test->failure, text_builder_view(&messages));
    else if (compare_output(test, text_builder_view(&out), text_builder_view(&messages), options->is_update))
        add_reasons(&test->failure, &arguments, context);
    for (int i = 0; i < arguments.count; i++) free(arguments.items[i]);
}

/* The connectors in the folder show which rules share a broker, unless the flags name other connectors. */
static void run_site(struct test *test, const struct test_options *options, struct simulate_context context)
{
    OWNED(known_connectors) known = {0};
    struct known_connectors_options folder = {.checked = test->program};
    context.is_site = true;
    if (!context.vpl.has_all_connectors && known_connectors_load(&known, &folder, &context.vpl) != EXIT_OK) {
        text_append_format(&test->failure, "  cannot read the connectors in %s\n", test->program);
        return;
    }
    context.vpl.has_all_connectors |= known.count > 0; /* Any other name is an error, as in `perun run`. */
    run(test, options, &context);
}

/* ---- Test results ---- */
static const char *test_name(const struct test *test)
{
    return test->events == NULL ? test->program : test->events;
}
static void put_escaped(FILE *file, struct text text)
{
    bool is_utf8 = text_is_utf8(text);
    for (size_t i = 0; i < text.length; i++) {
        unsigned char c = (unsigned char)text.data[i];
        if (c == '<')
            fputs("&lt;", file);
        else if (c == '>')
            fputs("&gt;", file);
        else if (c == '&')
            fputs("&amp;", file);
        else if (c == '"')
            fputs("&quot;", file);
        else if (c < 0x80 ? c >= ' ' || c == '\n' || c == '\t' : is_utf8)
            fputc(c, file);
        else
            fputs("?", file); /* This byte is not allowed in XML. */
    }
}
static int write_junit(const char *path, const struct tests *tests, size_t failed)
{
    FILE *file = fopen(path, "we");
    if (file != NULL) {
        fprintf(
            file,
            "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<testsuite name=\"perun\" tests=\"%zu\" failures=\"%zu\">\n",
            tests->count, failed);
        for (size_t i = 0; i < tests->count; i++) {
            const struct test *test = &tests->items[i];
            fprintf(file, "<testcase time=\"%.3f\" classname=\"", test->seconds);
            put_escaped(file, text_of(test->program));
            fputs("\" name=\"", file);
            put_escaped(file, text_of(test_name(test)));
            fputs("\">", file);
            if (test->failure.length > 0) fputs("<failure>", file);
            put_escaped(file, text_builder_view(&test->failure));
            fputs(test->failure.length > 0 ? "</failure></testcase>\n" : "</testcase>\n", file);
        }
        fputs("</testsuite>\n", file);
    }
    if (file != NULL && fclose(file) == 0) return EXIT_OK;
    fprintf(stderr, "perun test: %s: %s\n", path, strerror(errno));
    return EXIT_FAILED;
}
static int run_all(struct tests *tests, const struct test_options *options, const struct simulate_context *context)
{
    size_t failed = 0;
    int exit_code = tests->is_incomplete ? EXIT_FAILED : EXIT_OK;
    for (size_t i = 0; i < tests->count; i++) {
        struct test *test = &tests->items[i];
        if (test->is_site)
            run_site(test, options, *context);
        else
            run(test, options, context);
        failed += test->failure.length > 0;
        if (test->failure.length > 0)
            printf("FAIL %s\n%s", test_name(test), text_builder_cstr(&test->failure));
        else
            printf("ok   %s%s\n", test_name(test), test->events == NULL ? " (compiled only, no events file)" : "");
    }
    printf("%zu passed, %zu failed\n", tests->count - failed, failed);
    if (options->junit != NULL && write_junit(options->junit, tests, failed) != EXIT_OK) exit_code = EXIT_FAILED;
    return failed > 0 ? EXIT_FAILED : exit_code;
}

/* ---- Command entry point ---- */
static int test_files(const struct test_options *options, const struct option_rest *rest)
{
    OWNED(known_connectors) known = {0};
    struct simulate_context context = {.is_test = true};
    struct tests tests = {0};
    int exit_code = known_connectors_load(&known, &options->known, &context.vpl);
    if (exit_code != EXIT_OK) return exit_code;
    for (size_t i = 0; i < rest->positional_count; i++) find_tests(&tests, rest->positional[i]);
    if (rest->positional_count == 0) find_tests(&tests, ".");
    if (tests.count == 0 && !tests.is_incomplete) fprintf(stderr, "perun test: no programs (*.vpl) found\n");
    exit_code = tests.count == 0 ? EXIT_FAILED : run_all(&tests, options, &context);
    for (size_t i = 0; i < tests.count; i++) {
        free(tests.items[i].program);
        free(tests.items[i].events);
        free(tests.items[i].expected);
        text_builder_free(&tests.items[i].failure);
    }
    free(tests.items);
    return exit_code;
}
int cmd_test(int argc, char **argv)
{
    struct test_options options = {0};
    OWNED(option_rest) rest = {0};
    int exit_code = EXIT_OK;
    if (!command_options("test", option_rows, ARRAY_COUNT(option_rows), &options, argc, argv, &rest, &exit_code))
        return exit_code;
    exit_code = test_files(&options, &rest);
    options_free(option_rows, ARRAY_COUNT(option_rows), &options);
    return exit_code;
}
