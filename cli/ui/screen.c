/* Implements terminal output with ANSI escape sequences and termios. */
#include "cli/ui/screen.h"

#include <locale.h>
#include <signal.h>
#include <stdlib.h>
#include <sys/ioctl.h>
#include <termios.h>
#include <time.h>
#include <unistd.h>
#include <wchar.h>

#include "common/base/console.h"
#include "common/base/file.h"
#include "common/base/mem.h"
#include "common/base/utf8.h"

#define ENTER_FULL_SCREEN "\x1b[?1049h\x1b[?25l" /* Switches to the alternate screen and hides the cursor. */
#define LEAVE_FULL_SCREEN "\x1b[?25h\x1b[?1049l"

static const int exit_signals[] = {SIGINT, SIGTERM, SIGHUP, SIGQUIT};

void screen_size(size_t *rows, size_t *columns)
{
    struct winsize size = {0};
    bool is_known = ioctl(STDOUT_FILENO, TIOCGWINSZ, &size) == 0 && size.ws_row > 0 && size.ws_col > 0;
    *rows = is_known ? size.ws_row : 24;
    *columns = is_known ? size.ws_col : 80;
}

bool screen_has_unicode(void)
{
    static const char *const names[] = {"LC_ALL", "LC_CTYPE", "LANG"};
    for (size_t i = 0; i < ARRAY_COUNT(names); i++) {
        const char *locale = getenv(names[i]);
        if (locale != NULL && locale[0] != '\0') return strcasestr(locale, "utf") != NULL;
    }
    return false;
}

size_t screen_fit(struct text text, size_t columns, size_t *used)
{
    static locale_t utf8; /* The process uses the C locale, which has no widths for non-ASCII characters. */
    if (utf8 == (locale_t)0) utf8 = newlocale(LC_CTYPE_MASK, "C.UTF-8", (locale_t)0);
    locale_t previous_locale = uselocale(utf8);
    size_t at = 0;
    for (*used = 0; at < text.length;) {
        wchar_t character = 0;
        size_t bytes = (unsigned char)text.data[at] < 0x80
                           ? 1
                           : mbrtowc(&character, text.data + at, text.length - at, &(mbstate_t){0});
        int width = character == 0 ? 1 : wcwidth(character);
        if (bytes > text.length - at) bytes = 1; /* Invalid UTF-8. */
        if (*used + (size_t)(width < 0 ? 1 : width) > columns) break;
        *used += (size_t)(width < 0 ? 1 : width);
        at += bytes;
    }
    (void)uselocale(previous_locale);
    return at;
}

void screen_sanitize(struct text_builder *line)
{
    OWNED(text_builder) original = *line;
    *line = (struct text_builder){0};
    console_append_sanitized(line, text_builder_view(&original), false);
}

/* ---- Sanitizing wrappers for stdout and stderr ---- */
struct sanitizer {
    int fd;
    FILE *file; /* The wrapper stream, or NULL if `fd` is not a terminal. */
    struct text_builder pending; /* The first bytes of a character that the next write will complete. */
};
static struct sanitizer sanitizers[] = {{.fd = STDOUT_FILENO}, {.fd = STDERR_FILENO}};

/* Returns the number of trailing bytes that form an incomplete UTF-8 character or CRLF pair. */
static size_t unfinished_bytes(struct text text)
{
    for (size_t count = 1; count <= 3 && count <= text.length; count++) {
        unsigned char byte = (unsigned char)text.data[text.length - count];
        if (byte < 0x80) return count == 1 && byte == '\r';
        if (byte >= 0xc0) return count < (byte >= 0xf0 ? 4u : byte >= 0xe0 ? 3u : 2u) ? count : 0;
    }
    return 0;
}

/* Commands check standard output for write errors. Standard error must not block `perun run` or a daemon. */
static bool write_text(int fd, struct text text)
{
    if (fd == STDOUT_FILENO) return file_write(fd, text.data, text.length);
    console_print(fd, text);
    return true;
}

static ssize_t write_sanitized(void *arg, const char *data, size_t length)
{
    struct sanitizer *sanitizer = arg;
    /* `perun test` and `perun run` redirect the descriptor after the wrapper is installed. */
    if (!isatty(sanitizer->fd)) return write_text(sanitizer->fd, text_slice(data, length)) ? (ssize_t)length : 0;
    OWNED(text_builder) all = sanitizer->pending, shown = {0};
    text_append(&all, text_slice(data, length));
    size_t whole = all.length - unfinished_bytes(text_builder_view(&all));
    sanitizer->pending = (struct text_builder){0};
    if (whole < all.length) text_append(&sanitizer->pending, text_slice(all.data + whole, all.length - whole));
    console_append_sanitized(&shown, text_slice(all.data, whole), true);
    return write_text(sanitizer->fd, text_builder_view(&shown)) ? (ssize_t)length : 0;
}

static void wrap_stream(struct sanitizer *sanitizer, FILE **file, int buffering)
{
    *file = fopencookie(sanitizer, "w", (cookie_io_functions_t){.write = write_sanitized});
    INVARIANT(*file != NULL);
    if (isatty(sanitizer->fd)) sanitizer->file = *file;
    (void)setvbuf(*file, NULL, buffering, 0);
}

void screen_install_sanitizer(void)
{
    if (isatty(STDOUT_FILENO)) wrap_stream(&sanitizers[0], &stdout, _IOLBF);
    wrap_stream(&sanitizers[1], &stderr, _IONBF);
}

bool screen_is_terminal(FILE *out)
{
    return out == sanitizers[0].file || out == sanitizers[1].file;
}

void screen_write_raw(const char *text, FILE *out)
{
    if (!screen_is_terminal(out))
        fputs(text, out);
    else if (fflush(out) == 0)
        (void)write_text(sanitizers[out == sanitizers[1].file].fd, text_of(text));
}

size_t screen_width(struct text text)
{
    size_t width;
    (void)screen_fit(text, SIZE_MAX, &width);
    return width;
}

void screen_append_truncated(struct text_builder *out, struct text text, size_t columns)
{
    size_t used;
    bool is_truncated = screen_fit(text, columns, &used) < text.length && columns > 0;
    text_append(out, text_slice(text.data, screen_fit(text, columns - is_truncated, &used)));
    if (is_truncated) text_append_cstr(out, screen_has_unicode() ? "…" : ">");
}

void screen_append_coloured(struct text_builder *out, enum screen_colour colour, struct text text)
{
    const char *no_color = getenv("NO_COLOR"), *terminal = getenv("TERM");
    bool is_enabled = (no_color == NULL || no_color[0] == '\0') && (terminal == NULL || strcmp(terminal, "dumb") != 0);
    if (colour != SCREEN_PLAIN && is_enabled && isatty(STDOUT_FILENO))
        text_append_format(out, "\x1b[%dm%.*s\x1b[0m", (int)colour, TEXT_ARGS(text));
    else
        text_append(out, text);
}

/* Returns the offset of the last cell in a table row. Cells are separated by at least two spaces. */
static size_t last_column(struct text line)
{
    size_t column = 0;
    for (size_t i = 2; i < line.length; i++)
        if (line.data[i - 2] == ' ' && line.data[i - 1] == ' ' && line.data[i] != ' ') column = i;
    return column;
}

void screen_append_wrapped(struct text_builder *out, struct text line, size_t columns)
{
    size_t indent = last_column(line) <= columns / 2 ? last_column(line) : 4, available = columns, end, used;
    while ((end = screen_fit(line, available, &used)) < line.length && end > 0) {
        size_t blank = end;
        while (blank > 0 && line.data[blank] != ' ') blank--;
        /* Break at the last space, unless a single word is longer than the line. */
        if (text_trim(text_slice(line.data, blank)).length > 0) end = blank;
        text_append_format(out, "%.*s\n%*s", (int)end, line.data, (int)indent, "");
        line = text_trim(text_slice(line.data + end, line.length - end));
        available = columns - indent;
    }
    text_append_format(out, "%.*s\n", TEXT_ARGS(line));
}

void screen_print(struct text text, FILE *out)
{
    size_t rows, columns = SIZE_MAX;
    struct text line;
    OWNED(text_builder) lines = {0};
    if (screen_is_terminal(out)) screen_size(&rows, &columns);
    while (text.length > 0) {
        (void)text_cut(text, '\n', &line, &text);
        screen_append_wrapped(&lines, line, columns);
    }
    fputs(text_builder_cstr(&lines), out);
}

static struct termios saved_termios; /* Terminal settings of stdin, restored on exit. */
static bool has_saved_termios;
static struct text_builder drawn; /* The frame currently on the screen. */
static size_t drawn_rows, drawn_columns; /* Terminal size when the last frame was drawn. */

static void restore_terminal(void)
{
    ssize_t written = write(STDOUT_FILENO, LEAVE_FULL_SCREEN, sizeof LEAVE_FULL_SCREEN - 1);
    (void)written;
    if (has_saved_termios) (void)tcsetattr(STDIN_FILENO, TCSANOW, &saved_termios);
}

static void on_exit_signal(int signal_number)
{
    restore_terminal();
    (void)raise(signal_number); /* SA_RESETHAND has restored the default action, so this terminates the process. */
}

void screen_open(void)
{
    struct sigaction action = {.sa_handler = on_exit_signal, .sa_flags = (int)SA_RESETHAND};
    for (size_t i = 0; i < ARRAY_COUNT(exit_signals); i++) (void)sigaction(exit_signals[i], &action, NULL);
    has_saved_termios = tcgetattr(STDIN_FILENO, &saved_termios) == 0;
    if (has_saved_termios) {
        struct termios raw = saved_termios;
        raw.c_lflag &= ~(tcflag_t)(ICANON | ECHO);
        raw.c_cc[VMIN] = raw.c_cc[VTIME] = 0; /* Make reads non-blocking. */
        (void)tcsetattr(STDIN_FILENO, TCSANOW, &raw);
    }
    screen_write_raw(ENTER_FULL_SCREEN, stdout);
}

void screen_close(void)
{
    fflush(stdout);
    text_builder_free(&drawn);
    restore_terminal();
}

int screen_key(void)
{
    unsigned char key;
    return has_saved_termios && read(STDIN_FILENO, &key, 1) == 1 ? key : 0;
}

static bool is_continuation_byte(struct text line, size_t at)
{
    return at < line.length && ((unsigned char)line.data[at] & 0xc0) == 0x80;
}

/* Appends the output that redraws the changed part of a row. A row that becomes shorter is erased before writing.
 * Erasing afterwards could delete the last character, because the cursor stays on it when a row fills the width. */
static void append_change(struct text_builder *out, size_t row, struct text old, struct text new)
{
    size_t same = 0, same_end = 0;
    if (text_equal(old, new)) return;
    while (same < old.length && same < new.length &&old.data[same] == new.data[same]) same++;
    while (same > 0 && is_continuation_byte(new, same)) same--;
    while (screen_width(old) == screen_width(new) && same + same_end < old.length &&
           same + same_end < new.length &&old.data[old.length - 1 - same_end] == new.data[new.length - 1 - same_end])
        same_end++;
    while (is_continuation_byte(new, new.length - same_end)) same_end--;
    text_append_format(out, "\x1b[%zu;%zuH%s", row + 1, screen_width(text_slice(new.data, same)) + 1,
                       screen_width(new) < screen_width(old) ? "\x1b[K" : "");
    text_append(out, text_slice(new.data + same, new.length - same_end - same));
}

void screen_draw(struct text frame)
{
    size_t rows, columns, used;
    struct text line, old;
    struct text_builder next = {0};
    OWNED(text_builder) out = {0}, new = {0};
    screen_size(&rows, &columns);
    if (rows != drawn_rows || columns != drawn_columns) {
        text_append_cstr(&out, "\x1b[2J");
        text_builder_clear(&drawn);
    }
    struct text before = text_of(text_builder_cstr(&drawn));
    for (size_t row = 0; row < rows; row++) {
        (void)text_cut(frame, '\n', &line, &frame);
        (void)text_cut(before, '\n', &old, &before);
        text_builder_clear(&new);
        console_append_sanitized(&new, line, false);
        line = text_slice(text_builder_cstr(&new), screen_fit(text_builder_view(&new), columns, &used));
        append_change(&out, row, old, line);
        text_append_format(&next, "%.*s\n", TEXT_ARGS(line));
    }
    text_builder_free(&drawn);
    drawn = next;
    drawn_rows = rows;
    drawn_columns = columns;
    screen_write_raw(text_builder_cstr(&out), stdout);
    fflush(stdout);
}

void screen_log(const char *format, ...)
{
    char now[16], message[4096];
    va_list args;
    va_start(args, format);
    vsnprintf(message, sizeof message, format, args);
    va_end(args);
    strftime(now, sizeof now, "%T", localtime_r(&(time_t){time(NULL)}, &(struct tm){0}));
    fprintf(stderr, "%s %s\n", now, message);
}
