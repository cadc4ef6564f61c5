/* Writes CSV (RFC 4180) for spreadsheets. A file starts with a byte order mark, because Excel otherwise assumes a local
 * code page. */
#include "worker/connectors/file/report.h"

#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#include "common/base/csv.h"
#include "common/base/limits.h"
#include "common/base/mem.h"
#include "common/json/scan.h"

#define MARK "\xef\xbb\xbf"
#define HEAD_BYTES 65536u /* The part of a file that is searched for the header. */
#define HEADER_BYTES_MAX (HEAD_BYTES / 2)
#define COPY_NAME ".perun-report" /* No sink can write a hidden file. */

/* ---- Cells ---- */

static bool is_one_of(char c, const char *set)
{
    return c != '\0' && strchr(set, c) != NULL;
}

/* Replaces *out with the text of a cell. An apostrophe keeps a spreadsheet from evaluating a string as a formula. Names
 * that start with an apostrophe get another, so that they stay distinct. */
static struct text cell_text(struct text_builder *out, struct scan_value value, bool is_name)
{
    text_builder_clear(out);
    char *text = text_builder_reserve(out, value.text.length + 1) + 1;
    bool is_string = value.kind == SCAN_STRING || value.kind == SCAN_ESCAPED;
    size_t length = is_string ? scan_unescape(value.text, text) : scan_compact(value.text, text);
    for (size_t i = 0; i < length; i++) text[i] = text[i] == '\0' ? '?' : text[i];
    text[length] = '\0';
    text[-1] = '\'';
    bool is_guarded = (is_string && is_one_of(text[strspn(text, " \n")], "=+-@\t\r")) ||
                      (is_name && (length == 0 || text[0] == '\''));
    return text_slice(text - is_guarded, length + is_guarded);
}

/* Also quotes what a reader could take for another delimiter, for padding, for a missing value or for a preamble. */
static void append_quoted(struct text_builder *out, struct text text)
{
    bool needs_quotes =
        text_trim(text).length < text.length || text_equal_ignore_case(text, TEXT("null")) || text_is(text, "NaN");
    for (size_t i = 0; i < text.length; i++) needs_quotes |= is_one_of(text.data[i], ",;|\t\"\r\n\\#=");
    if (needs_quotes) text_append_char(out, '"');
    for (size_t i = 0; i < text.length; i++) {
        if (text.data[i] == '"') text_append_char(out, '"');
        text_append_char(out, text.data[i]);
    }
    if (needs_quotes) text_append_char(out, '"');
}

/* ---- Rows ---- */

const char *report_add_columns(struct report *report, struct text object)
{
    OWNED(text_builder) scratch = {0};
    struct scan_value key, value;
    uint32_t count = 0, added_count = 0;
    size_t header_bytes = report->header_bytes + report->added.length;
    if (scan_large_document(object, &value) != SCAN_OK || value.kind != SCAN_OBJECT) object = TEXT("{}");
    for (struct scan_cursor at = scan_cursor_of(object); scan_next_member(&at, &key, &value); count++) {
        if (map_get(&report->columns, cell_text(&scratch, key, true)) != NULL) continue;
        added_count++;
        header_bytes += key.text.length + strlen(",\"'\"");
    }
    if (count == 0) return "a row of a CSV file must be a map with at least one field";
    if (added_count == 0) return NULL;
    if (report->columns_count + added_count > LIMIT_PAYLOAD_FIELDS_MAX || header_bytes > HEADER_BYTES_MAX)
        return "the header would exceed 1,024 columns or 32 KiB; list the columns in `.emit`";
    for (struct scan_cursor at = scan_cursor_of(object); scan_next_member(&at, &key, &value);) {
        struct text name = cell_text(&scratch, key, true);
        if (map_get(&report->columns, name) != NULL) continue;
        if (report->columns_count > 0) text_append_char(&report->added, report->delimiter);
        append_quoted(&report->added, name);
        map_put(&report->columns, name, (void *)(uintptr_t)++report->columns_count);
    }
    return NULL;
}

void report_add_row(struct report *report, struct text object)
{
    OWNED(text_builder) scratch = {0};
    struct text_builder *out = &report->text;
    struct scan_value key, value, cells[LIMIT_PAYLOAD_FIELDS_MAX];
    size_t start = out->length;
    memset(cells, 0, report->columns_count * sizeof *cells);
    for (struct scan_cursor at = scan_cursor_of(object); scan_next_member(&at, &key, &value);)
        cells[(uintptr_t)map_get(&report->columns, cell_text(&scratch, key, true)) - 1] = value;
    for (uint32_t i = 0; i < report->columns_count; i++) {
        if (i > 0) text_append_char(out, report->delimiter);
        if (cells[i].kind == SCAN_MISSING || cells[i].kind == SCAN_NULL) continue;
        struct text text = cell_text(&scratch, cells[i], false);
        char *point = cells[i].kind == SCAN_NUMBER ? strchr(scratch.data, '.') : NULL;
        if (point != NULL && report->delimiter == ';') *point = ',';
        if (point != NULL && report->columns_count > 1)
            text_append(out, text);
        else
            append_quoted(out, text);
    }
    text_append_cstr(out, out->length == start ? "\"\"\r\n" : "\r\n");
}

/* ---- The file ---- */

/* True for a blank file, and for one whose first write was interrupted before the end of the header. */
static bool is_unused(struct text content)
{
    size_t mark = strspn(content.data, MARK);
    struct text rest = text_slice(content.data + mark, content.length - mark);
    return text_trim(rest).length == 0 ||
           (text_starts_with(content, MARK) && strcspn(rest.data, "\r\n") == rest.length);
}

static void collect_names(struct map *names, struct text object)
{
    OWNED(text_builder) scratch = {0};
    struct scan_value key, value;
    if (scan_large_document(object, &value) != SCAN_OK || value.kind != SCAN_OBJECT) return;
    for (struct scan_cursor at = scan_cursor_of(object); scan_next_member(&at, &key, &value);)
        map_put(names, cell_text(&scratch, key, true), names);
}

/* Returns why rows with these names cannot be appended to a file that another program has saved, or NULL. */
static const char *problem_of_foreign(const struct csv_reader *csv, struct text head, const struct map *names)
{
    if (!text_is_utf8(head)) return TEXT_ENCODING_ERROR;
    for (uint32_t i = 0; i < csv->columns_count; i++)
        if (map_get(names, csv->columns[i].name) != NULL) return NULL;
    return names->count == 0 ? NULL : "its first row names none of the rule's fields";
}

int report_open(struct report *report, struct workdir_file *file, struct text first, struct text_builder *why)
{
    OWNED(text_builder) buffer = {0};
    ssize_t length = pread(file->fd, text_builder_reserve(&buffer, HEAD_BYTES), HEAD_BYTES, 0);
    if (length < 0) return workdir_fail(why);
    buffer.data[length] = '\0';
    struct text head = text_slice(buffer.data, (size_t)length);
    if (length < HEAD_BYTES && is_unused(head)) {
        file->status.st_size = 0;
        return length == 0 || ftruncate(file->fd, 0) == 0 ? 0 : workdir_fail(why);
    }
    const char *last = length == HEAD_BYTES ? memrchr(head.data, '\n', head.length) : NULL;
    struct text lines =
        text_without_mark(text_slice(head.data, last == NULL ? head.length : (size_t)(last - head.data)));
    OWNED(map) names = {0};
    collect_names(&names, first);
    OWNED(csv_reader) csv = {.rest = lines, .has_more = last != NULL, .expected = &names};
    report->needs_mark = lines.data == head.data;
    int rc = csv_read_header(&csv);
    const char *problem = rc == ERR_PARSE      ? csv.error
                          : rc != 0            ? "it is too long"
                          : report->needs_mark ? problem_of_foreign(&csv, lines, &names)
                                               : NULL;
    if (problem != NULL) {
        text_append_format(why, "correct or rename the file, because its header cannot be read: %s", problem);
        return ERR_IO;
    }
    for (uint32_t i = 0; i < csv.columns_count; i++)
        map_put(&report->columns, csv.columns[i].name, (void *)(uintptr_t)(i + 1));
    report->columns_count = report->stored_count = csv.columns_count;
    if (csv.columns_count > 1) report->delimiter = csv.delimiter;
    report->header_bytes = (size_t)(csv.rest.data - head.data);
    while (report->header_bytes > 0 && is_one_of(head.data[report->header_bytes - 1], "\r\n")) report->header_bytes--;
    return 0;
}

/* Copies the file with the new columns. Every row gets a cell for each column, a closing quote and a line break. */
static void copy_widened(const struct report *report, FILE *in, FILE *out)
{
    if (report->needs_mark) fputs(MARK, out);
    for (size_t i = 0; i < report->header_bytes; i++) putc_unlocked(getc_unlocked(in), out);
    fprintf(out, "%s\r\n", text_builder_cstr(&report->added));
    uint32_t cells = 0;
    bool is_quoted = false, may_quote = true; /* A quote within an unquoted cell is an ordinary character. */
    for (int c = 0; c != EOF;) {
        c = getc_unlocked(in);
        if (c != EOF && (is_quoted || (c != '\r' && c != '\n'))) {
            bool is_delimiter = !is_quoted && c == report->delimiter, is_quote = c == '"' && (is_quoted || may_quote);
            cells = (cells == 0 ? 1 : cells) + is_delimiter;
            is_quoted ^= is_quote;
            may_quote = is_delimiter || is_quote || (may_quote && c == ' ');
            putc_unlocked(c, out);
        } else if (cells > 0) {
            if (is_quoted) putc_unlocked('"', out);
            for (; cells < report->columns_count; cells++) putc_unlocked(report->delimiter, out);
            fputs("\r\n", out);
            cells = 0;
            may_quote = true;
        }
    }
}

/* The copy replaces the file only when it is on the disk, so a crash leaves one complete version. */
static int rewrite(const struct report *report, struct workdir_file *file, struct text_builder *why)
{
    (void)unlinkat(file->folder, COPY_NAME, 0);
    int fd = openat(file->folder, COPY_NAME, O_RDWR | O_APPEND | O_CREAT | O_EXCL | O_CLOEXEC, 0600);
    if (fd < 0) return workdir_fail(why);
    FILE *in = fdopen(dup(file->fd), "r"), *out = fdopen(dup(fd), "a");
    if (in != NULL && out != NULL) copy_widened(report, in, out);
    bool is_done = in != NULL && out != NULL && !ferror(in) && fflush(out) == 0 && !ferror(out) && fsync(fd) == 0;
    /* Some file systems have no owners or modes. */
    if (is_done && fchown(fd, file->status.st_uid, file->status.st_gid) != 0)
        (void)!fchown(fd, (uid_t)-1, file->status.st_gid);
    (void)fchmod(fd, file->status.st_mode & 0777);
    is_done = is_done && renameat(file->folder, COPY_NAME, file->folder, file->name) == 0;
    int rc = is_done && fstat(fd, &file->status) == 0 ? 0 : workdir_fail(why);
    if (in != NULL) (void)fclose(in);
    if (out != NULL) (void)fclose(out);
    if (!is_done) (void)unlinkat(file->folder, COPY_NAME, 0);
    (void)close(file->fd);
    file->fd = fd;
    return rc;
}

int report_prepare(struct report *report, struct workdir_file *file, struct text_builder *why)
{
    char end[2] = {0};
    if (report->stored_count == 0) {
        if (report->columns_count > 0) text_append_format(&report->text, MARK "%s\r\n", report->added.data);
        return 0;
    }
    if (file->status.st_size >= 2 && pread(file->fd, end, 2, file->status.st_size - 2) < 0) return workdir_fail(why);
    if (report->added.length == 0 && !report->needs_mark && memcmp(end, "\r\n", 2) == 0) return 0;
    int rc = workdir_check_space(file, (size_t)file->status.st_size, why);
    return rc != 0 ? rc : rewrite(report, file, why);
}

void report_free(struct report *report)
{
    map_free(&report->columns);
    text_builder_free(&report->text);
    text_builder_free(&report->added);
}
