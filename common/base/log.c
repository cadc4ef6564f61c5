/* Formats log events as text or JSON lines. */
#include "common/base/log.h"

#include <ctype.h>
#include <errno.h>
#include <inttypes.h>
#include <pthread.h>
#include <stdio.h>
#include <unistd.h>

#include "common/base/clock.h"
#include "common/base/console.h"
#include "common/base/limits.h"
#include "common/base/text.h"
#include "common/base/utf8.h"

#define LOG_LINE_BYTES 4096
#define LOG_QUOTE_BYTES 512

struct event_info {
    const char *name;
    enum log_level level;
    const char *sentence;
};

static const struct event_info events[EVENT_COUNT] = {
#define X(id, event_name, event_level, event_sentence) \
    [id] = {.name = event_name, .level = event_level, .sentence = event_sentence},
#include "common/base/events.def"
#undef X
};
static const char *const level_names[] = {"error", "warn", "info", "debug"};

static struct log_settings {
    enum log_format format;
    enum log_level level;
    char node[160];
    int fd;
} settings = {.format = LOG_TEXT, .level = LOG_INFO, .node = "-", .fd = 2};

void log_configure(const struct log_options *options)
{
    settings.format = options->format;
    settings.level = options->level;
    settings.fd = options->fd;
    snprintf(settings.node, sizeof settings.node, "%s", options->node == NULL ? "-" : options->node);
}

/* strerror() would take a lock of the C library. See console_skip_fn. */
static void log_skipped_lines(int fd, uint64_t total, int error)
{
    log_event(EVENT_LINES_SKIPPED, "stream=%s total=%" PRIu64 " cause=%s", fd == STDOUT_FILENO ? "stdout" : "stderr",
              total,
              log_quote(error == EAGAIN ? "the terminal or pipe is not reading fast enough" : strerrordesc_np(error)));
}

void log_start_console(void)
{
    console_start(log_skipped_lines);
}

bool log_is_on(enum log_level level)
{
    return level <= settings.level;
}

/* Appends `source` with JSON escaping, truncating it between characters if `out` is nearly full. Malformed UTF-8
 * becomes
 * `?`. */
static size_t escape_json(char *out, size_t at, size_t size, const char *source, size_t length)
{
    for (size_t i = 0; i < length && at + TEXT_ESCAPED_BYTES < size;) {
        unsigned char c = (unsigned char)source[i];
        size_t bytes = utf8_length(source + i, source + length);
        if (text_escape_control(text_slice(source + i, length - i), out + at) > 0) {
            at += strlen(out + at);
        } else if (c == '"' || c == '\\' || c < 0x20) {
            at += text_escape_json(out + at, c).length;
        } else if (bytes == 0) {
            out[at++] = '?';
        } else {
            memcpy(out + at, source + i, bytes);
            at += bytes;
        }
        i += bytes > 0 ? bytes : 1;
    }
    return at;
}

/* Returns the length of the quoted value at `value`, including its quotes, or 0 if it is unquoted or truncated. */
static size_t quoted_length(const char *value)
{
    size_t length = 1;
    if (*value != '"') return 0;
    for (; value[length] != '\0' && value[length] != '"'; length++)
        if (value[length] == '\\' && value[length + 1] != '\0') length++;
    return value[length] == '"' ? length + 1 : 0;
}

/* Converts `key=value key="quoted value"` pairs to JSON fields. Quoted values are already valid JSON strings. */
static size_t fields_to_json(char *out, size_t at, size_t size, const char *fields)
{
    while (*fields != '\0' && at + 64 < size) {
        while (*fields == ' ') fields++;
        size_t key_length = strcspn(fields, "= ");
        if (fields[key_length] != '=') break;
        at += (size_t)snprintf(out + at, size - at, ",\"%.*s\":", (int)(key_length > 40 ? 40 : key_length), fields);
        fields += key_length + 1;
        size_t length = quoted_length(fields);
        if (length > 0 && at + length < size) {
            memcpy(out + at, fields, length);
            at += length;
        } else if (*fields == '"') { /* The value is truncated or does not fit, so it ends the line. */
            out[at++] = '"';
            at = escape_json(out, at, size, fields + 1, length > 0 ? length - 2 : strlen(fields + 1));
            out[at++] = '"';
            break;
        } else {
            length = strcspn(fields, " ");
            out[at++] = '"';
            at = escape_json(out, at, size, fields, length);
            out[at++] = '"';
        }
        fields += length;
    }
    return at;
}

/* Splits "message suffix\tkey=value" at the tab. Returns the pairs and sets *suffix_length to the length of the
 * suffix. */
static const char *split_suffix(const char *fields, size_t *suffix_length)
{
    const char *tab = strchr(fields, '\t');
    *suffix_length = tab == NULL ? 0 : (size_t)(tab - fields);
    return tab == NULL ? fields : tab + 1;
}

static void write_line(enum log_level level, enum event event, const char *all)
{
    char line[LOG_LINE_BYTES];
    size_t suffix_length;
    const char *fields = split_suffix(all, &suffix_length), *blank = suffix_length == 0 ? "" : " ";
    char time[CLOCK_RFC3339_BYTES];
    clock_format_rfc3339((int64_t)clock_wall_ms(), time);
    size_t length;
    if (settings.format == LOG_TEXT) {
        length = (size_t)snprintf(line, sizeof line, "%s %s %s %s %s%s%.*s%s%s", time, level_names[level],
                                  settings.node, events[event].name, events[event].sentence, blank, (int)suffix_length,
                                  all, fields[0] == '\0' ? "" : " ", fields);
        if (length > sizeof line - 2) length = sizeof line - 2;
    } else {
        length = (size_t)snprintf(
            line, sizeof line, "{\"ts\":\"%s\",\"level\":\"%s\",\"node\":\"%s\",\"event\":\"%s\",\"msg\":\"%s%s", time,
            level_names[level], settings.node, events[event].name, events[event].sentence, blank);
        length = escape_json(line, length, sizeof line - 4, all, suffix_length);
        line[length++] = '"';
        length = fields_to_json(line, length, sizeof line - 4, fields);
        line[length++] = '}';
    }
    line[length++] = '\n';
    console_print(settings.fd, text_slice(line, length));
}

void log_event(enum event event, const char *format, ...)
{
    if (!log_is_on(events[event].level)) return;
    char fields[LOG_LINE_BYTES - 512];
    va_list args;
    va_start(args, format);
    vsnprintf(fields, sizeof fields, format, args);
    va_end(args);
    write_line(events[event].level, event, fields);
}

void log_event_at(enum log_level level, enum event event, const char *format, ...)
{
    /* Reducing the log to warnings must not turn off the audit log. */
    if (!log_is_on(event == EVENT_AUDIT ? LOG_WARN : level)) return;
    char fields[LOG_LINE_BYTES - 512];
    va_list args;
    va_start(args, format);
    vsnprintf(fields, sizeof fields, format, args);
    va_end(args);
    write_line(level, event, fields);
}

/* ---- Repeated lines ---- */

#define LOSS_REPEAT_MS 120000u /* Exceeds the interval at which a continuing loss of data is reported. */

static struct {
    pthread_mutex_t lock;
    struct logged_line {
        enum event event;
        uint64_t pipeline, content; /* Hashes. */
        uint64_t forget_at_ms;
    } lines[LIMIT_LOG_REPEATS_MAX];
    uint32_t count;
} logged = {.lock = PTHREAD_MUTEX_INITIALIZER};

static bool is_one_of(struct text key, const char *const *names)
{
    while (*names != NULL && !text_is(key, *names)) names++;
    return *names != NULL;
}

/* True for a count or a time, as opposed to an IP address, a status code or a name such as `w2`. `previous` is the
 * preceding word. */
static bool is_quantity(struct text previous, struct text word)
{
    static const char *const labels[] = {"HTTP", "status", "code", "error", "port", NULL};
    size_t dots = 0;
    for (size_t i = 0; i < word.length; i++) dots += word.data[i] == '.';
    return isdigit((unsigned char)word.data[0]) && dots < 3 && !is_one_of(previous, labels);
}

static uint64_t hash_without_quantities(uint64_t hash, struct text key, struct text value)
{
    struct text previous = key;
    for (size_t start = 0, end = 0; start < value.length; start = ++end) {
        while (end < value.length && strchr(" \"\\()[],=/", value.data[end]) == NULL) end++;
        if (end == start) continue;
        struct text word = text_slice(value.data + start, end - start);
        if (word.data[0] == '-' && word.length > 1) word = text_slice(word.data + 1, word.length - 1);
        if (!is_quantity(previous, word)) hash = text_hash(hash, word);
        previous = word;
    }
    return hash;
}

/* Reads the next `key=value` pair, and advances *fields. Returns false at the end. */
static bool next_field(const char **fields, struct text *key, struct text *value)
{
    const char *equals = strchr(*fields, '=');
    if (equals == NULL) return false;
    size_t quoted = quoted_length(equals + 1);
    *key = text_trim(text_slice(*fields, (size_t)(equals - *fields)));
    *value = text_slice(equals + 1, quoted > 0 ? quoted : strcspn(equals + 1, " "));
    *fields = value->data + value->length;
    return true;
}

uint64_t log_problem_hash(const char *fields)
{
    static const char *const ignored[] = {"pipeline", "stream", "operator", "line", "payload", NULL};
    static const char *const names[] = {"connector", "topic", "last_topic", NULL};
    uint64_t hash = 0;
    for (struct text key, value; next_field(&fields, &key, &value);)
        if (!is_one_of(key, ignored))
            hash = is_one_of(key, names) ? text_hash(hash, value) : hash_without_quantities(hash, key, value);
    return hash;
}

/* Ignores counts, times and the fields that show an example. */
static struct logged_line identify(enum event event, const char *fields)
{
    static const char *const examples[] = {"topic", "last_topic", "payload", "first", "id", "request_id", NULL};
    static const char *const names[] = {"pipeline", "connector", "group", "stream", "line", "table",
                                        "metric",   "peer",      "url",   "path",   NULL};
    struct logged_line line = {.event = event};
    for (struct text key, value; next_field(&fields, &key, &value);) {
        bool is_name = is_one_of(key, names) || (event == EVENT_TABLE_ROW_REJECTED && text_is(key, "topic"));
        if (!is_name && is_one_of(key, examples)) continue;
        if (text_is(key, "pipeline")) line.pipeline = text_hash(0, value);
        line.content = is_name ? text_hash(line.content, value) : hash_without_quantities(line.content, key, value);
    }
    return line;
}

/* Returns how long a problem must be absent before it counts as a new one. */
static uint64_t quiet_ms(enum event event)
{
    switch (event) {
    case EVENT_BROKER_DROPS:
    case EVENT_INPUT_GAP:
    case EVENT_INPUTS_DISCARDED:
    case EVENT_INPUTS_DROPPED:
    case EVENT_OUTPUTS_DISCARDED:
    case EVENT_STANDBY_DIVERGED:
    case EVENT_STATE_BUDGET_REACHED: return LOSS_REPEAT_MS;
    default: return LIMIT_LOG_REPEAT_MS;
    }
}

/* Records the line. If the table is full, it replaces the line that has not been repeated for the longest time. */
static bool is_repeat(struct logged_line line)
{
    uint64_t now_ms = clock_monotonic_ms();
    (void)pthread_mutex_lock(&logged.lock);
    struct logged_line *same = logged.lines, *oldest = logged.lines, *end = logged.lines + logged.count;
    for (; same < end; same++) {
        if (same->event == line.event && same->content == line.content) break;
        if (same->forget_at_ms < oldest->forget_at_ms) oldest = same;
    }
    bool is_known = same < end && now_ms < same->forget_at_ms;
    if (same == end) same = logged.count < ARRAY_COUNT(logged.lines) ? &logged.lines[logged.count++] : oldest;
    *same = line;
    same->forget_at_ms = now_ms + quiet_ms(line.event);
    (void)pthread_mutex_unlock(&logged.lock);
    return is_known;
}

void log_once(enum event event, const char *format, ...)
{
    if (!log_is_on(events[event].level)) return;
    char fields[LOG_LINE_BYTES - 512];
    va_list args;
    va_start(args, format);
    vsnprintf(fields, sizeof fields, format, args);
    va_end(args);
    enum log_level level = is_repeat(identify(event, fields)) ? LOG_DEBUG : events[event].level;
    if (log_is_on(level)) write_line(level, event, fields);
}

void log_once_reset(enum event event, const char *pipeline)
{
    uint64_t hash = pipeline == NULL ? 0 : text_hash(0, text_of(log_quote(pipeline)));
    (void)pthread_mutex_lock(&logged.lock);
    for (struct logged_line *line = logged.lines; line < logged.lines + logged.count; line++)
        if (line->pipeline == hash && (event == EVENT_COUNT || line->event == event)) line->forget_at_ms = 0;
    (void)pthread_mutex_unlock(&logged.lock);
}

/* ---- Values and names ---- */

const char *log_quote(const char *value)
{
    static _Thread_local char ring[4][LOG_QUOTE_BYTES];
    static _Thread_local unsigned next;
    char escaped[TEXT_ESCAPED_BYTES];
    if (value == NULL) return "-";
    bool is_plain = value[0] != '\0' && strlen(value) < LOG_QUOTE_BYTES;
    for (const unsigned char *c = (const unsigned char *)value; is_plain && *c != '\0'; c++)
        is_plain = *c > 0x20 && *c != '"' && *c != '\\' && *c != '=' && *c != 0x7f &&
                   (*c < 0x80 || text_escape_control(text_of((const char *)c), escaped) == 0);
    if (is_plain) return value;
    char *out = ring[next++ % 4];
    size_t at = 0;
    out[at++] = '"';
    at = escape_json(out, at, LOG_QUOTE_BYTES - 2, value, strlen(value));
    out[at++] = '"';
    out[at] = '\0';
    return out;
}

static bool name_parse(const char *name, const char *const *names, size_t count, unsigned *out)
{
    for (unsigned i = 0; i < count; i++) {
        if (strcmp(name, names[i]) != 0) continue;
        *out = i;
        return true;
    }
    return false;
}

bool log_level_parse(const char *name, enum log_level *out)
{
    unsigned found = 0;
    if (!name_parse(name, level_names, ARRAY_COUNT(level_names), &found)) return false;
    *out = (enum log_level)found;
    return true;
}

bool log_format_parse(const char *name, enum log_format *out)
{
    static const char *const names[] = {"text", "json"};
    unsigned found = 0;
    if (!name_parse(name, names, ARRAY_COUNT(names), &found)) return false;
    *out = (enum log_format)found;
    return true;
}
