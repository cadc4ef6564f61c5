/* Writes to standard output and standard error without waiting for their reader.
 *
 * A terminal, a pipe or a socket can stop accepting data for any length of time. After console_start, a thread for each
 * stream therefore does the writing, from a queue of LIMIT_CONSOLE_QUEUE_BYTES. Regular files are written directly, so
 * that a crash loses no line. Any thread may call these functions. `fd` is STDOUT_FILENO or STDERR_FILENO. */
#pragma once

#include <stdint.h>

#include "common/base/text.h"

/* Called when a stream begins to skip lines, when it has caught up, and at exit if it has not. `total` counts all lines
 * that the stream has skipped. `error` is the errno of the last failure, or EAGAIN if the reader was too slow. It runs
 * on a writer thread while another thread may fork, so it must take no lock other than those of malloc and this file.
 */
typedef void (*console_skip_fn)(int fd, uint64_t total, int error);

/* Call it before the process has other threads, and after it has redirected its streams. The queues are flushed at
 * exit. A forked child writes directly until it calls this function itself. */
void console_start(console_skip_fn on_skip);
/* Copies `text`, which is later written in one piece. Skips and counts its lines if the queue is full or the write
 * fails. Other descriptors are written directly. */
void console_print(int fd, struct text text);
/* Appends a copy of `text` that cannot control a terminal. ASCII control characters and invalid UTF-8 become "?", and
 * other controls become escapes. Text for a terminal on standard output passes through this function by itself. */
void console_append_sanitized(struct text_builder *out, struct text text, bool keep_whitespace);
uint64_t console_skipped_lines(void); /* The sum of both streams. */
/* Waits until the queues are empty, but not for a stream that accepts nothing for a second. */
void console_flush(void);

/* ---- For a caller that keeps its text until it is written ---- */
bool console_is_queued(int fd); /* False if the caller can write to `fd` directly. */
/* Copies `text`, and returns a ticket for console_status, or 0 if the queue is full. Requires console_is_queued. */
uint64_t console_submit(int fd, struct text text);
/* Returns 0 if the text was written, EAGAIN if it is still queued, or the errno of a write that may have lost it. */
int console_status(int fd, uint64_t ticket);
