/* Exit codes, command entry points and the helpers that main.c provides to commands. The commands are listed in
 * commands.def. Each command runs on the main thread, receives the arguments after its name and returns an exit
 * code. */
#pragma once

#include "common/base/map.h"
#include "common/base/options.h"

enum exit_code {
    EXIT_OK = 0,
    EXIT_FAILED = 1, /* The request was rejected or the operation failed. */
    EXIT_USAGE = 2,
    EXIT_NO_COORDINATOR = 3,
    EXIT_TIMEOUT = 4,
    EXIT_SUPERSEDED = 5,
    EXIT_DIFFERENT = 6 /* `perun diff` found changes. */
};

#define X(name, alias, function, group, arguments, summary) int function(int argc, char **argv);
#include "cli/core/commands.def"
#undef X

/* Parses a command's options from its arguments, the environment and the config file. Returns true if the command
 * should run, and the caller must then call options_free() and option_rest_free(). Otherwise prints the help or a usage
 * error, sets *exit_code to EXIT_OK or EXIT_USAGE respectively, and returns false. */
bool command_options(const char *command, const struct option *table, size_t count, void *target, int argc, char **argv,
                     struct option_rest *rest, int *exit_code);
/* Handles --help for a command that has subcommands. Returns true if it printed the help. */
bool command_subcommand_help(const char *command, int argc, char **argv);
/* Prints a usage error with a pointer to --help, and returns EXIT_USAGE. */
int command_usage(const char *command, const char *format, ...) PRINTF_LIKE(2, 3);
/* Flushes stdout. If the write fails, exits the process with EXIT_FAILED. An error is printed unless the cause is a
 * closed pipe. */
void command_flush(void);
/* Returns the settings from the config file, or NULL if no file was given. */
const struct map *command_config(void);
const char *command_config_path(void); /* NULL if no config file was given. */
void command_ignore_config(void); /* For a child process whose options differ from those of its command. */
