/* Implements `perun coordinator`, which starts the coordinator daemon, and `perun coordinator recover`, which recovers
 * from a damaged log or a loss of quorum. */
#include <string.h>

#include "cli/core/commands.h"
#include "coordinator/node.h"

struct recover_options {
    char *data_dir, *raft_address;
    bool accept_loss;
};
static const struct option recover_rows[] = {
    OPTION_ROW(struct recover_options, data_dir, "data-dir", TEXT, "./perun-data",
               "data directory of the damaged or surviving coordinator")
        OPTION_ROW(struct recover_options, raft_address, "raft-address", TEXT, "",
                   "Raft address of this coordinator as host:port (default: announced automatically)")
            OPTION_ROW(struct recover_options, accept_loss, "accept-loss" OPTION_DESTRUCTIVE, BOOL, "false",
                       "perform the recovery; without this flag, only report what could be lost")};

static int recover(int argc, char **argv)
{
    struct recover_options options = {0};
    struct option_rest rest;
    int exit_code = EXIT_OK;
    if (!command_options("coordinator recover", recover_rows, ARRAY_COUNT(recover_rows), &options, argc, argv, &rest,
                         &exit_code))
        return exit_code;
    if (rest.positional_count > 0)
        exit_code = command_usage("coordinator recover", "unexpected argument '%s'", rest.positional[0]);
    else
        exit_code = coordinator_recover(options.data_dir, options.raft_address, options.accept_loss);
    options_free(recover_rows, ARRAY_COUNT(recover_rows), &options);
    option_rest_free(&rest);
    return exit_code;
}

int cmd_coordinator(int argc, char **argv)
{
    struct coordinator_options options = {0};
    OWNED(option_rest) rest = {0};
    int exit_code = EXIT_OK;
    if (argc > 0 && strcmp(argv[0], "recover") == 0) return recover(argc - 1, argv + 1);
    if (!command_options("coordinator", coordinator_option_table, coordinator_option_count, &options, argc, argv, &rest,
                         &exit_code))
        return exit_code;
    if (rest.positional_count > 0)
        exit_code = command_usage("coordinator", "unexpected argument '%s'", rest.positional[0]);
    else
        exit_code = coordinator_main(&options);
    options_free(coordinator_option_table, coordinator_option_count, &options);
    return exit_code;
}
