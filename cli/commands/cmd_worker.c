/* Implements `perun worker` (alias `perun server`), which parses the options and starts the worker daemon. */
#include "cli/core/commands.h"
#include "worker/node.h"

int cmd_worker(int argc, char **argv)
{
    struct worker_options options = {0};
    OWNED(option_rest) rest = {0};
    int exit_code = EXIT_OK;
    if (!command_options("worker", worker_option_table, worker_option_count, &options, argc, argv, &rest, &exit_code))
        return exit_code;
    if (rest.positional_count > 0)
        exit_code = command_usage("worker", "unexpected argument '%s'", rest.positional[0]);
    else
        exit_code = worker_main(&options);
    options_free(worker_option_table, worker_option_count, &options);
    return exit_code;
}
