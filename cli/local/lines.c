/* Reads an input in blocks of complete lines. */
#include "cli/local/lines.h"

#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <sys/stat.h>
#include <unistd.h>

#include "cli/core/input.h"
#include "cli/local/scratch_file.h"
#include "common/base/limits.h"
#include "common/json/validate.h"

static int fail(const struct lines *lines)
{
    fprintf(stderr, "perun: cannot read %s: %s\n", lines->path, strerror(errno));
    return ERR_IO;
}

int lines_open(struct lines *out, const char *path, const volatile sig_atomic_t *is_interrupted)
{
    struct stat status;
    *out = (struct lines){.path = path, .is_interrupted = is_interrupted, .fd = STDIN_FILENO, .copy_fd = -1};
    if (strcmp(path, "-") != 0) out->fd = open(path, O_RDONLY | O_CLOEXEC);
    if (out->fd < 0) return fail(out);
    if (fstat(out->fd, &status) == 0 && S_ISREG(status.st_mode)) out->bytes_total = (uint64_t)status.st_size;
    return 0;
}

void lines_close(struct lines *lines)
{
    if (lines->fd > STDIN_FILENO) close(lines->fd);
    text_builder_free(&lines->buffer);
}

static void drop(struct text_builder *buffer, size_t bytes)
{
    if (bytes == 0) return;
    memmove(buffer->data, buffer->data + bytes, buffer->length - bytes);
    buffer->length -= bytes;
}

/* Discards the remainder of a truncated line. */
static void skip_rest_of_line(struct lines *lines)
{
    const char *end = lines->buffer.length == 0 ? NULL : memchr(lines->buffer.data, '\n', lines->buffer.length);
    if (end == NULL) {
        lines->skipped_bytes += lines->buffer.length;
        lines->buffer.length = 0;
        return;
    }
    drop(&lines->buffer, (size_t)(end + 1 - lines->buffer.data));
    lines->is_in_long_line = false;
    lines->skipped_bytes = 0;
}

/* Drops a byte order mark. Refuses UTF-16 and UTF-32 only, because a recorded payload can contain any bytes. */
static int accept_start(struct lines *lines)
{
    struct text start = text_builder_view(&lines->buffer);
    size_t mark_bytes = start.length - text_without_mark(start).length;
    drop(&lines->buffer, mark_bytes);
    lines->bytes_read -= mark_bytes;
    if (lines->bytes_total > mark_bytes) lines->bytes_total -= mark_bytes;
    if (lines->is_at_end) input_convert_lone_cr(&lines->buffer);
    if (mark_bytes > 0 || !text_is_wide(start)) return 0;
    fprintf(stderr, "perun: cannot read %s: " TEXT_ENCODING_ERROR "\n", lines->path);
    return ERR_IO;
}

static int fill(struct lines *lines)
{
    ssize_t count;
    do {
        if (*lines->is_interrupted) return ERR_CANCELED;
        count = read(lines->fd, text_builder_reserve(&lines->buffer, LINES_BLOCK_BYTES), LINES_BLOCK_BYTES);
    } while (count < 0 && errno == EINTR);
    if (count < 0) return fail(lines);
    if (lines->copy_fd >= 0 && !file_write(lines->copy_fd, lines->buffer.data + lines->buffer.length, (size_t)count))
        return scratch_file_fail("copy");
    lines->is_at_end = count == 0;
    lines->bytes_read += (uint64_t)count;
    lines->buffer.length += (size_t)count;
    if (lines->bytes_read == lines->buffer.length && accept_start(lines) != 0) return ERR_IO;
    if (lines->is_in_long_line) skip_rest_of_line(lines);
    if (lines->skipped_bytes <= LINES_SKIPPED_BYTES_MAX) return 0;
    fprintf(stderr, "perun: cannot read %s: a line is longer than %u MiB\n", lines->path,
            LINES_SKIPPED_BYTES_MAX >> 20);
    return ERR_IO;
}

/* Returns true if the input appears to start with pretty-printed JSON. Such an event must be the only one in its file,
 * so it is buffered until the end of the input. */
static bool starts_multiline_json(const struct lines *lines)
{
    struct text line, rest;
    if (lines->bytes_read != lines->buffer.length || lines->buffer.length > LIMIT_PAYLOAD_BYTES_MAX) return false;
    (void)text_cut(text_builder_view(&lines->buffer), '\n', &line, &rest);
    line = text_trim(line);
    return line.length > 0 && (line.data[0] == '{' || line.data[0] == '[') &&
           strchr("}];", line.data[line.length - 1]) == NULL;
}

/* Joins a valid multi-line JSON value into one line. This is safe because JSON strings cannot contain raw newlines. */
static void join_multiline_json(struct text_builder *buffer)
{
    struct json_error why;
    if (json_validate(text_builder_view(buffer), LIMIT_JSON_NODES_MAX, &why) != 0) return;
    for (size_t i = 0; i < buffer->length; i++)
        if (buffer->data[i] == '\n') buffer->data[i] = ' ';
}

/* Returns the number of buffered bytes up to and including the last newline. Returns the full buffer length at the end
 * of the input or if a line is too long. */
static size_t complete_lines_length(struct lines *lines, size_t searched)
{
    struct text_builder *buffer = &lines->buffer;
    bool is_multiline = starts_multiline_json(lines);
    if (is_multiline && lines->is_at_end) join_multiline_json(buffer);
    if (lines->is_at_end) return buffer->length;
    if (is_multiline) return 0;
    const char *last =
        buffer->length == searched ? NULL : memrchr(buffer->data + searched, '\n', buffer->length - searched);
    if (last != NULL) return (size_t)(last + 1 - buffer->data);
    if (buffer->length < LINES_LINE_BYTES_MAX) return 0;
    lines->is_in_long_line = true;
    return buffer->length;
}

int lines_next(struct lines *lines, struct text *block)
{
    drop(&lines->buffer, lines->block_length);
    lines->block_length = 0;
    while (lines->block_length == 0) {
        if (lines->is_at_end) return ERR_NOT_FOUND;
        size_t searched = lines->buffer.length;
        int rc = fill(lines);
        if (rc != 0) return rc;
        lines->block_length = complete_lines_length(lines, searched < lines->buffer.length ? searched : 0);
        if (lines->is_at_end && lines->block_length == 0) return ERR_NOT_FOUND;
    }
    *block = text_slice(lines->buffer.data, lines->block_length);
    return 0;
}

int lines_mark(struct lines *lines, struct lines *mark, bool may_copy)
{
    *mark = *lines;
    mark->buffer = (struct text_builder){0};
    text_append(&mark->buffer, text_builder_view(&lines->buffer));
    if (lines->bytes_total > 0 || lines->is_at_end) return 0;
    lines->is_at_end = !may_copy;
    return may_copy && (lines->copy_fd = scratch_file_open()) < 0 ? scratch_file_fail("copy") : 0;
}

void lines_rewind(struct lines *lines, struct lines *mark)
{
    if (lines->copy_fd >= 0) mark->fd = lines->copy_fd;
    if (lines->copy_fd < 0)
        text_builder_free(&lines->buffer);
    else
        lines_close(lines);
    if (lines->bytes_read > mark->bytes_read)
        (void)lseek(mark->fd, -(off_t)(lines->bytes_read - mark->bytes_read), SEEK_CUR);
    *lines = *mark;
}
