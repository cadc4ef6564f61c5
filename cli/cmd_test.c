/* Implements `perun test`, which runs programs on recorded events and compares the output with expected files.
 *
 * For example, hot.vpl is run on hot.evt and must produce exactly the contents of hot.out. The pair hot.night.evt and
 * hot.night.out defines a second test for the same program. A program without an events file is only compiled. */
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

#include "cli/commands.h"
#include "cli/input.h"
#include "cli/known_connectors.h"
#include "cli/line_diff.h"
#include "cli/simulate.h"
#include "common/base/clock.h"
#include "common/base/mem.h"

/* Prefix of a comment at the top of an events file that passes extra flags to simulate. */
#define FLAGS "# simulate: "
#define ARGUMENTS_MAX 64u
#define LINES_SHOWN 5u /* Maximum number of lines printed for each side of a diff. */

struct test_options {
    bool is_update;
    char *junit;
    char *flags;
    struct known_options known;
};
static const struct option option_rows[] = {
    OPTION_ROW(struct test_options, is_update, "update|u", BOOL, "false", "overwrite the .out files with the actual output")
    OPTION_ROW(struct test_options, junit, "junit", TEXT, NULL, "also write the results to this file as JUnit XML")
    OPTION_ROW(struct test_options, flags, "simulate", TEXT, NULL, "extra simulate flags for all tests, such as \"--restart-every 1\"")
#define X(field, names, kind, fallback, help) OPTION_ROW(struct test_options, field, names, kind, fallback, help)
#include "cli/known_connectors.def"
#undef X
};

struct test {
    char *program;
    char *events; /* Path of the events file, or NULL if the program is only compiled. */
    char *expected; /* Path of the .out file, or NULL if there is no events file. */
    double seconds;
    struct text_builder wrong; /* Failure report. Empty if the test passed. */
};
struct tests {
    struct test *items;
    size_t count;
    bool is_incomplete; /* A path could not be read. The error has been printed. */
};

/* ---- Test discovery ---- */
static bool exists(const char *path)
{
    struct stat about;
    return stat(path, &about) == 0 && S_ISREG(about.st_mode);
}
static char *with_ending(struct text stem, const char *ending)
{
    struct text_builder path = { 0 };
    text_append(&path, stem);
    text_append_cstr(&path, ending);
    return text_builder_take(&path);
}
static struct text without_ending(const char *path)
{
    return text_slice(path, (size_t)(strrchr(path, '.') - path));
}
static void add(struct tests *tests, char *program, const char *events)
{
    tests->items = mem_realloc_array(tests->items, tests->count + 1, sizeof *tests->items);
    tests->items[tests->count++] = (struct test){ .program = program, .events = events == NULL ? NULL : mem_strdup(events),
                                                  .expected = events == NULL ? NULL : with_ending(without_ending(events), ".out") };
}
/* Returns the path of the program for an events file, or NULL if there is none. For hot.night.evt, tries hot.night.vpl
 * and then hot.vpl. The caller frees the result. */
static char *program_of(const char *events)
{
    struct text stem = without_ending(events);
    while (stem.length > 0 && stem.data[stem.length - 1] != '/') {
        char *program = with_ending(stem, ".vpl");
        if (exists(program)) return program;
        free(program);
        do stem.length--;
        while (stem.length > 0 && stem.data[stem.length] != '.' && stem.data[stem.length] != '/');
    }
    return NULL;
}
static int is_wanted(const struct dirent *entry)
{
    return entry->d_name[0] != '.';
}
static struct dirent **names_in(const char *folder, int *count)
{
    struct dirent **names = NULL;
    *count = scandir(folder, &names, is_wanted, alphasort);
    if (*count < 0) fprintf(stderr, "perun test: %s: %s\n", folder, strerror(errno));
    return names;
}
static void free_names(struct dirent **names, int count)
{
    for (int i = 0; i < count; i++) free(names[i]);
    free(names);
}
/* Adds a test for each events file that belongs to `program`. Returns true if any were found. */
static bool add_tests_of(struct tests *tests, const char *program, struct dirent **names, int count)
{
    const char *slash = strrchr(program, '/');
    struct text stem = without_ending(program), folder = text_slice(program, slash == NULL ? 0 : (size_t)(slash + 1 - program));
    size_t before = tests->count;
    for (int i = 0; i < count; i++) {
        struct text name = text_of(names[i]->d_name), own = text_slice(stem.data + folder.length, stem.length - folder.length);
        bool is_near = name.length > own.length && text_equal(text_slice(name.data, own.length), own) && text_ends_with(name, ".evt");
        if (!is_near) continue;
        char *events = with_ending(folder, names[i]->d_name), *of = program_of(events);
        if (of != NULL && strcmp(of, program) == 0) add(tests, mem_strdup(program), events);
        free(of);
        free(events);
    }
    return tests->count > before;
}
static void find(struct tests *tests, const char *path);

static void find_in_folder(struct tests *tests, const char *folder)
{
    int count;
    struct dirent **names = names_in(folder, &count);
    tests->is_incomplete |= count < 0;
    for (int i = 0; i < count; i++) {
        struct text_builder path = { 0 };
        struct stat about;
        text_append_format(&path, "%s%s%s", strcmp(folder, ".") == 0 ? "" : folder, strcmp(folder, ".") == 0 || text_ends_with(text_of(folder), "/") ? "" : "/",
                           names[i]->d_name);
        const char *at = text_builder_cstr(&path);
        bool is_program = text_ends_with(text_of(at), ".vpl");
        if (is_program && !add_tests_of(tests, at, names, count)) add(tests, mem_strdup(at), NULL);
        /* Do not follow symbolic links, which could form a cycle. */
        else if (!is_program && lstat(at, &about) == 0 && S_ISDIR(about.st_mode)) find_in_folder(tests, at);
        text_builder_free(&path);
    }
    free_names(names, count);
}
static void find_of_program(struct tests *tests, const char *program)
{
    const char *slash = strrchr(program, '/');
    char *folder = slash == NULL ? mem_strdup(".") : mem_strndup(program, (size_t)(slash + 1 - program));
    int count;
    struct dirent **names = names_in(folder, &count);
    if (!add_tests_of(tests, program, names, count)) add(tests, mem_strdup(program), NULL);
    free_names(names, count);
    free(folder);
}
static void find(struct tests *tests, const char *path)
{
    struct stat about;
    char *program = NULL;
    if (stat(path, &about) != 0) {
        fprintf(stderr, "perun test: %s: %s\n", path, strerror(errno));
        tests->is_incomplete = true;
    } else if (S_ISDIR(about.st_mode)) {
        find_in_folder(tests, path);
    } else if (text_ends_with(text_of(path), ".vpl")) {
        find_of_program(tests, path);
    } else if (text_ends_with(text_of(path), ".evt") && (program = program_of(path)) != NULL) {
        add(tests, program, path);
    } else {
        fprintf(stderr, "perun test: %s: expected a .vpl file, an .evt file next to its program, or a directory\n", path);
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
        if (text_trim(word).length > 0) to->items[to->count++] = mem_strndup(text_trim(word).data, text_trim(word).length);
    }
}
static void add_arguments_of_events(struct arguments *to, const char *path)
{
    OWNED(text_builder) events = { 0 };
    if (input_read(path, INPUT_BYTES_MAX, &events) != 0) return;
    struct text line, rest = text_builder_view(&events);
    if (text_starts_with(rest, "\xef\xbb\xbf")) rest = text_slice(rest.data + 3, rest.length - 3);
    while (rest.length > 0) {
        (void)text_cut(rest, '\n', &line, &rest);
        bool is_comment = text_trim(line).length == 0 || text_starts_with(line, "#") || text_starts_with(line, "//");
        if (!is_comment) return;
        if (text_starts_with(line, FLAGS)) add_arguments(to, text_slice(line.data + sizeof FLAGS - 1, line.length - (sizeof FLAGS - 1)));
    }
}
static int open_memory(void)
{
    int fd = memfd_create("perun-test", MFD_CLOEXEC);
    INVARIANT(fd >= 0);
    return fd;
}
static void read_memory(int fd, struct text_builder *out)
{
    OWNED(text_builder) why = { 0 };
    (void)lseek(fd, 0, SEEK_SET);
    int rc = file_read(fd, SIZE_MAX / 2, out, &why);
    INVARIANT(rc == 0);
}
static int simulate_apart(struct arguments *arguments, const struct simulated *as, struct text_builder *out, struct text_builder *said)
{
    int stdout_fd = open_memory(), stderr_fd = open_memory(), status = 0;
    (void)fflush(NULL);
    pid_t child = fork();
    if (child == 0) {
        (void)prctl(PR_SET_PDEATHSIG, SIGKILL);
        (void)dup2(stdout_fd, STDOUT_FILENO);
        (void)dup2(stderr_fd, STDERR_FILENO);
        exit(simulate_with(arguments->count, arguments->items, as));
    }
    while (child > 0 && waitpid(child, &status, 0) < 0 && errno == EINTR) continue;
    read_memory(stdout_fd, out);
    read_memory(stderr_fd, said);
    if (child < 0) text_append_format(said, "cannot start a process: %s\n", strerror(errno));
    else if (WIFSIGNALED(status)) text_append_format(said, "terminated by signal %d\n", WTERMSIG(status));
    return child > 0 && WIFEXITED(status) ? WEXITSTATUS(status) : EXIT_FAILED;
}

/* ---- Failure reports ---- */
/* Appends the simulation's stderr output to the failure report. */
static void add_said(struct text_builder *wrong, struct text said)
{
    struct text line;
    while (said.length > 0) {
        (void)text_cut(said, '\n', &line, &said);
        if (line.length > 0) text_append_format(wrong, "  %.*s\n", TEXT_ARGS(line));
    }
}
static void add_lines(struct text_builder *wrong, const char *what, const struct text *lines, size_t count)
{
    for (size_t i = 0; i < count && i < LINES_SHOWN; i++) text_append_format(wrong, "  %s %.*s\n", what, TEXT_ARGS(lines[i]));
    if (count > LINES_SHOWN) text_append_format(wrong, "  %s %zu more\n", what, count - LINES_SHOWN);
}
/* Appends the differing lines to the failure report, omitting the common prefix and suffix. */
static void add_difference(struct text_builder *wrong, const char *path, struct text expected, struct text got)
{
    struct line_list a = lines_of(expected), b = lines_of(got);
    struct same_ends same = lines_same_ends(a, b);
    text_append_format(wrong, "  %s:%zu: output differs (- expected, + actual)\n", path, same.head + 1);
    add_lines(wrong, "-", a.items + same.head, a.count - same.head - same.tail);
    add_lines(wrong, "+", b.items + same.head, b.count - same.head - same.tail);
    free(a.items);
    free(b.items);
}
static void write_expected(struct test *test, struct text got)
{
    FILE *file = fopen(test->expected, "we");
    bool is_written = file != NULL && fwrite(got.data, 1, got.length, file) == got.length;
    if (file != NULL) is_written &= fclose(file) == 0;
    if (is_written) printf("wrote %s\n", test->expected);
    else text_append_format(&test->wrong, "  %s: %s\n", test->expected, strerror(errno));
}
/* Reruns the test with --why and appends the reasons for the first few events that were filtered out, for example "t >
 * 80 is false (t = 72)". */
static void add_reasons(struct text_builder *wrong, struct arguments *arguments, const struct simulated *as)
{
    OWNED(text_builder) out = { 0 }, said = { 0 };
    struct text line, fate, reason, rest;
    arguments->items[arguments->count++] = mem_strdup("--why");
    (void)simulate_apart(arguments, as, &out, &said);
    rest = text_builder_view(&said);
    for (uint32_t shown = 0; rest.length > 0 && shown < LINES_SHOWN;) {
        (void)text_cut(rest, '\n', &line, &rest);
        if (!text_starts_with(line, "event ") || !text_cut(line, ':', &fate, &reason) || !text_cut(reason, ':', &fate, &reason)) continue;
        /* Skip events that produced output and were not filtered out by any stream. */
        if (text_is(fate, " out") && memchr(reason.data, ';', reason.length) == NULL) continue;
        text_append_format(wrong, "  %.*s\n", TEXT_ARGS(line));
        shown++;
    }
}
/* Converts CRLF to LF and adds a final newline, because editors and version control may change line endings. */
static void end_lines_alike(struct text_builder *text)
{
    size_t to = 0;
    for (size_t i = 0; i < text->length; i++)
        if (text->data[i] != '\r' || i + 1 == text->length || text->data[i + 1] != '\n') text->data[to++] = text->data[i];
    text->length = to;
    if (to > 0 && text->data[to - 1] != '\n') text_append_char(text, '\n');
}
/* Compares the output with the .out file, or rewrites that file with --update. Returns true only if the contents
 * differ. */
static bool judge(struct test *test, struct text got, struct text said, bool is_update)
{
    OWNED(text_builder) expected = { 0 };
    bool has_expected = test->events != NULL && exists(test->expected);
    if (test->events == NULL) return false;
    if (has_expected && !is_update && input_read(test->expected, INPUT_BYTES_MAX, &expected) != 0) {
        text_append_format(&test->wrong, "  cannot read %s\n", test->expected);
        return false;
    }
    end_lines_alike(&expected);
    if (has_expected && !is_update && text_equal(text_builder_view(&expected), got)) return false;
    if (is_update) {
        write_expected(test, got);
    } else if (!has_expected) {
        text_append_format(&test->wrong, "  %s is missing; use --update to create it from the actual output\n", test->expected);
    } else {
        add_difference(&test->wrong, test->expected, text_builder_view(&expected), got);
        add_said(&test->wrong, said);
        return true;
    }
    return false;
}
static void run(struct test *test, const struct test_options *options, const struct simulated *as)
{
    OWNED(text_builder) out = { 0 }, said = { 0 };
    struct arguments arguments = { 0 };
    add_arguments(&arguments, TEXT("--topic"));
    if (test->events != NULL) add_arguments_of_events(&arguments, test->events);
    add_arguments(&arguments, text_of(options->flags));
    arguments.items[arguments.count++] = mem_strdup("--program");
    arguments.items[arguments.count++] = mem_strdup(test->program);
    arguments.items[arguments.count++] = mem_strdup("--events");
    arguments.items[arguments.count++] = mem_strdup(test->events == NULL ? "/dev/null" : test->events);
    uint64_t began_ns = clock_monotonic_ns();
    int exit_code = simulate_apart(&arguments, as, &out, &said);
    test->seconds = (double)(clock_monotonic_ns() - began_ns) / 1e9;
    if (!options->is_update) end_lines_alike(&out); /* A raw payload may contain CRLF. */
    if (exit_code != EXIT_DONE) add_said(&test->wrong, text_builder_view(&said));
    else if (judge(test, text_builder_view(&out), text_builder_view(&said), options->is_update)) add_reasons(&test->wrong, &arguments, as);
    for (int i = 0; i < arguments.count; i++) free(arguments.items[i]);
}

/* ---- Test results ---- */
static const char *name_of(const struct test *test)
{
    return test->events == NULL ? test->program : test->events;
}
static void put_escaped(FILE *file, struct text text)
{
    bool is_utf8 = text_is_utf8(text);
    for (size_t i = 0; i < text.length; i++) {
        unsigned char c = (unsigned char)text.data[i];
        if (c == '<') fputs("&lt;", file);
        else if (c == '>') fputs("&gt;", file);
        else if (c == '&') fputs("&amp;", file);
        else if (c == '"') fputs("&quot;", file);
        else if (c < 0x80 ? c >= ' ' || c == '\n' || c == '\t' : is_utf8) fputc(c, file);
        else fputs("?", file); /* This byte is not allowed in XML. */
    }
}
static int write_junit(const char *path, const struct tests *tests, size_t failed)
{
    FILE *file = fopen(path, "we");
    if (file != NULL) {
        fprintf(file, "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<testsuite name=\"perun\" tests=\"%zu\" failures=\"%zu\">\n", tests->count, failed);
        for (size_t i = 0; i < tests->count; i++) {
            const struct test *test = &tests->items[i];
            fprintf(file, "<testcase time=\"%.3f\" classname=\"", test->seconds);
            put_escaped(file, text_of(test->program));
            fputs("\" name=\"", file);
            put_escaped(file, text_of(name_of(test)));
            fputs("\">", file);
            if (test->wrong.length > 0) fputs("<failure>", file);
            put_escaped(file, text_builder_view(&test->wrong));
            fputs(test->wrong.length > 0 ? "</failure></testcase>\n" : "</testcase>\n", file);
        }
        fputs("</testsuite>\n", file);
    }
    if (file != NULL && fclose(file) == 0) return EXIT_DONE;
    fprintf(stderr, "perun test: %s: %s\n", path, strerror(errno));
    return EXIT_FAILED;
}
static int run_all(struct tests *tests, const struct test_options *options, const struct simulated *as)
{
    size_t failed = 0;
    int exit_code = tests->is_incomplete ? EXIT_FAILED : EXIT_DONE;
    for (size_t i = 0; i < tests->count; i++) {
        struct test *test = &tests->items[i];
        run(test, options, as);
        failed += test->wrong.length > 0;
        if (test->wrong.length > 0) printf("FAIL %s\n%s", name_of(test), text_builder_cstr(&test->wrong));
        else printf("ok   %s%s\n", name_of(test), test->events == NULL ? " (compiled only, no events file)" : "");
    }
    printf("%zu passed, %zu failed\n", tests->count - failed, failed);
    if (options->junit != NULL && write_junit(options->junit, tests, failed) != EXIT_DONE) exit_code = EXIT_FAILED;
    return failed > 0 ? EXIT_FAILED : exit_code;
}

/* ---- Command entry point ---- */
static int test_files(const struct test_options *options, const struct option_rest *rest)
{
    OWNED(known_connectors) known = { 0 };
    struct simulated as = { 0 };
    struct tests tests = { 0 };
    int exit_code = known_connectors_load(&known, &options->known, &as.vpl);
    if (exit_code != EXIT_DONE) return exit_code;
    for (size_t i = 0; i < rest->positional_count; i++) find(&tests, rest->positional[i]);
    if (rest->positional_count == 0) find(&tests, ".");
    if (tests.count == 0 && !tests.is_incomplete) fprintf(stderr, "perun test: no programs (*.vpl) found\n");
    exit_code = tests.count == 0 ? EXIT_FAILED : run_all(&tests, options, &as);
    for (size_t i = 0; i < tests.count; i++) {
        free(tests.items[i].program);
        free(tests.items[i].events);
        free(tests.items[i].expected);
        text_builder_free(&tests.items[i].wrong);
    }
    free(tests.items);
    return exit_code;
}
int cmd_test(int argc, char **argv)
{
    struct test_options options = { 0 };
    OWNED(option_rest) rest = { 0 };
    int exit_code = EXIT_DONE;
    if (!command_options("test", option_rows, ARRAY_COUNT(option_rows), &options, argc, argv, &rest, &exit_code)) return exit_code;
    exit_code = test_files(&options, &rest);
    options_free(option_rows, ARRAY_COUNT(option_rows), &options);
    return exit_code;
}
