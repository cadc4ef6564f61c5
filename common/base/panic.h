/* Handles a violated invariant by printing one line to standard error and calling abort(). */
#pragma once

__attribute__((noreturn, cold)) void panic_at(const char *file, int line, const char *message);
