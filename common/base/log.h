/* Process-wide structured logging. Each line is one event from events.def. Daemons log to standard output, and local
 * commands log to standard error. Any thread may log, because each line is written with a single write(2). */
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "common/base/macros.h"

enum log_level { LOG_ERROR, LOG_WARN, LOG_INFO, LOG_DEBUG };
enum log_format { LOG_TEXT, LOG_JSON };

enum event {
#define X(id, name, level, sentence) id,
#include "common/base/events.def"
#undef X
    EVENT_COUNT
};

struct log_options {
    enum log_format format;
    enum log_level level; /* The least severe level that is logged. */
    const char *node; /* Node name in each line, such as "c1" or the worker id. Copied. */
    int fd; /* Standard output or standard error. The logger never closes it. */
};

void log_configure(const struct log_options *options);
/* Calls console_start, so that printing never blocks. Skipped lines are logged. For processes that run for long. */
void log_start_console(void);
bool log_is_on(enum log_level level);
/* Logs an event. `format` must produce zero or more space-separated `key=value` pairs. Pass values through log_quote if
 * they may contain spaces, quotes, "=" or control characters. Text before a tab is appended to the event's message, as
 * in "'w-7' at http://c1\tkey=value". */
void log_event(enum event event, const char *format, ...) PRINTF_LIKE(2, 3);
/* Like log_event, but overrides the event's level. */
void log_event_at(enum log_level level, enum event event, const char *format, ...) PRINTF_LIKE(3, 4);
/* Like log_event, for a problem that is detected again and again. A line that repeats an earlier one is logged at debug
 * level, unless the problem has not occurred for LIMIT_LOG_REPEAT_MS. Counts, times and examples such as `topic` and
 * `payload` are ignored in the comparison. */
void log_once(enum event event, const char *format, ...) PRINTF_LIKE(2, 3);
/* Makes log_once log this event again. Call it when the problem has ended. EVENT_COUNT selects all events. `pipeline`
 * is the value of the lines' `pipeline` field, or NULL for lines without that field. */
void log_once_reset(enum event event, const char *pipeline);
/* Returns a hash of the `key=value` pairs of a line. It is the same for all pipelines that log one problem, because it
 * ignores counts, times, and the names of pipelines and their parts. */
uint64_t log_problem_hash(const char *fields);
/* Quotes and escapes `value` if necessary, truncating it to 511 bytes. NULL becomes "-". The result may be one of four
 * rotating per-thread buffers, so use it immediately and at most four times per log call. */
const char *log_quote(const char *value);
/* Parses "error", "warn", "info" or "debug". Returns false for any other name. */
bool log_level_parse(const char *name, enum log_level *out);
bool log_format_parse(const char *name, enum log_format *out);
