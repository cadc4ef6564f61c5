#include "cli/screen.h"

#include <locale.h>
#include <signal.h>
#include <stdlib.h>
#include <sys/ioctl.h>
#include <termios.h>
#include <unistd.h>
#include <wchar.h>

#include "common/base/mem.h"

#define ENTER "\x1b[?1049h\x1b[?25l"     /* the other screen, no cursor */
#define LEAVE "\x1b[?25h\x1b[?1049l"

static const int ending_signals[] = { SIGINT, SIGTERM, SIGHUP, SIGQUIT };

void screen_size(size_t *rows, size_t *columns)
{
    struct winsize size = { 0 };
    bool is_known = ioctl(STDOUT_FILENO, TIOCGWINSZ, &size) == 0 && size.ws_row > 0 && size.ws_col > 0;
    *rows = is_known ? size.ws_row : 24;
    *columns = is_known ? size.ws_col : 80;
}

bool screen_has_symbols(void)
{
    static const char *const names[] = { "LC_ALL", "LC_CTYPE", "LANG" };
    for (size_t i = 0; i < ARRAY_COUNT(names); i++) {
        const char *locale = getenv(names[i]);
        if (locale != NULL && locale[0] != '\0') return strcasestr(locale, "utf") != NULL;
    }
    return false;
}

size_t screen_fit(struct text text, size_t columns, size_t *used)
{
    static locale_t utf8;                    /* the process keeps the C locale, which knows no letters */
    if (utf8 == (locale_t)0) utf8 = newlocale(LC_CTYPE_MASK, "C.UTF-8", (locale_t)0);
    locale_t own = uselocale(utf8);
    size_t at = 0;
    for (*used = 0; at < text.length;) {
        wchar_t letter = 0;
        size_t bytes = (unsigned char)text.data[at] < 0x80 ? 1 : mbrtowc(&letter, text.data + at, text.length - at, &(mbstate_t){ 0 });
        int width = letter == 0 ? 1 : wcwidth(letter);
        if (bytes > text.length - at) bytes = 1;             /* no UTF-8 */
        if (*used + (size_t)(width < 0 ? 1 : width) > columns) break;
        *used += (size_t)(width < 0 ? 1 : width);
        at += bytes;
    }
    (void)uselocale(own);
    return at;
}

void screen_make_harmless(struct text_builder *line)
{
    for (size_t i = 0; i < line->length; i++) {
        unsigned char byte = (unsigned char)line->data[i];
        bool is_c1 = byte == 0xc2 && i + 1 < line->length && (unsigned char)line->data[i + 1] < 0xa0;
        if (byte < 0x20 || byte == 0x7f) line->data[i] = '?';
        if (is_c1) line->data[i] = line->data[i + 1] = '?';
    }
}

size_t screen_width(struct text text)
{
    size_t width;
    (void)screen_fit(text, SIZE_MAX, &width);
    return width;
}

void screen_append_cut(struct text_builder *out, struct text text, size_t columns)
{
    size_t used;
    bool is_cut = screen_fit(text, columns, &used) < text.length && columns > 0;
    text_append(out, text_slice(text.data, screen_fit(text, columns - is_cut, &used)));
    if (is_cut) text_append_cstr(out, screen_has_symbols() ? "…" : ">");
}

void screen_append_coloured(struct text_builder *out, enum screen_colour colour, struct text text)
{
    const char *refusal = getenv("NO_COLOR"), *terminal = getenv("TERM");
    bool is_wanted = (refusal == NULL || refusal[0] == '\0') && (terminal == NULL || strcmp(terminal, "dumb") != 0);
    if (colour != SCREEN_PLAIN && is_wanted && isatty(STDOUT_FILENO)) text_append_format(out, "\x1b[%dm%.*s\x1b[0m", (int)colour, TEXT_ARGS(text));
    else text_append(out, text);
}

/* Where its last column begins: behind two blanks. */
static size_t last_column(struct text line)
{
    size_t column = 0;
    for (size_t i = 2; i < line.length; i++)
        if (line.data[i - 2] == ' ' && line.data[i - 1] == ' ' && line.data[i] != ' ') column = i;
    return column;
}

void screen_print(struct text text, FILE *out)
{
    size_t rows, columns, used;
    struct text line;
    screen_size(&rows, &columns);
    while (text.length > 0) {
        (void)text_cut(text, '\n', &line, &text);
        size_t indent = last_column(line) <= columns / 2 ? last_column(line) : 4, room = columns, end;
        while (isatty(fileno(out)) && (end = screen_fit(line, room, &used)) < line.length && end > 0) {
            size_t blank = end;
            while (blank > 0 && line.data[blank] != ' ') blank--;
            if (text_trim(text_slice(line.data, blank)).length > 0) end = blank;        /* else a word that is longer than the line */
            fprintf(out, "%.*s\n%*s", (int)end, line.data, (int)indent, "");
            line = text_trim(text_slice(line.data + end, line.length - end));
            room = columns - indent;
        }
        fprintf(out, "%.*s\n", TEXT_ARGS(line));
    }
}

static struct termios former;            /* of the terminal that keys come from */
static bool has_former;

static void leave(void)
{
    ssize_t written = write(STDOUT_FILENO, LEAVE, sizeof LEAVE - 1);
    (void)written;
    if (has_former) (void)tcsetattr(STDIN_FILENO, TCSANOW, &former);
}

static void on_end(int signal_number)
{
    leave();
    (void)raise(signal_number);              /* SA_RESETHAND: this one ends the process */
}

void screen_open(void)
{
    struct sigaction action = { .sa_handler = on_end, .sa_flags = (int)SA_RESETHAND };
    for (size_t i = 0; i < ARRAY_COUNT(ending_signals); i++) (void)sigaction(ending_signals[i], &action, NULL);
    has_former = tcgetattr(STDIN_FILENO, &former) == 0;
    if (has_former) {
        struct termios silent = former;
        silent.c_lflag &= ~(tcflag_t)(ICANON | ECHO);
        silent.c_cc[VMIN] = silent.c_cc[VTIME] = 0;          /* reading does not wait */
        (void)tcsetattr(STDIN_FILENO, TCSANOW, &silent);
    }
    fputs(ENTER, stdout);
}

void screen_close(void)
{
    fflush(stdout);
    leave();
}

int screen_key(void)
{
    unsigned char key;
    return has_former && read(STDIN_FILENO, &key, 1) == 1 ? key : 0;
}

/* Cleared first: behind a line of full width the cursor still stands on its last character. A text of the cluster may hold anything: nothing of
 * it reaches the terminal as a command. */
static void append_line(struct text_builder *out, struct text line, size_t columns)
{
    size_t used, bytes = screen_fit(line, columns, &used);
    text_append_cstr(out, "\x1b[K");
    for (size_t i = 0; i < bytes; i++) {
        unsigned char byte = (unsigned char)line.data[i];
        text_append_char(out, byte < 0x20 || byte == 0x7f ? '?' : (char)byte);
    }
}

void screen_draw(struct text picture)
{
    size_t rows, columns;
    struct text line;
    OWNED(text_builder) out = { 0 };
    screen_size(&rows, &columns);
    text_append_cstr(&out, "\x1b[H");
    size_t row = 0;
    for (bool has_more = true; row < rows && has_more; row++) {
        has_more = text_cut(picture, '\n', &line, &picture) && picture.length > 0;
        if (row > 0) text_append_char(&out, '\n');
        append_line(&out, line, columns);
    }
    if (row < rows) text_append_cstr(&out, "\n\x1b[J");
    fputs(text_builder_cstr(&out), stdout);
    fflush(stdout);
}
