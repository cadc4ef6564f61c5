/* Implements `perun run`, which runs one program against its brokers without a cluster. It runs only the pipeline host
 * on an event loop. */
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#include "cli/core/commands.h"
#include "cli/local/program_file.h"
#include "common/base/log.h"
#include "common/base/rng.h"
#include "common/base/state_budget.h"
#include "common/net/loop.h"
#include "worker/host/host.h"

struct run_options {
#define X(field, names, kind, fallback, help) OPTION_FIELD(field, kind)
#include "cli/commands/run_options.def"
#undef X
};
static const struct option option_rows[] = {
#define X(field, names, kind, fallback, help) OPTION_ROW(struct run_options, field, names, kind, fallback, help)
#include "cli/commands/run_options.def"
#undef X
};

struct run {
    struct net_loop *loop;
    struct host *host;
    char pipeline_id[RNG_UUID_BYTES];
    bool keeps_session; /* A connector sets client_id, so the MQTT session must persist for the next run. */
    bool has_run;
    bool is_stopping;
    int exit_code;
};

/* ---- Shutdown: stop the pipeline, then the host, then the event loop ---- */
static void run_stop(struct run *run, int exit_code)
{
    run->is_stopping = true;
    run->exit_code = exit_code;
    (void)host_stop(run->host, run->pipeline_id, 1, !run->keeps_session);
}
static void on_host_closed(void *arg)
{
    struct run *run = arg;
    net_loop_stop(run->loop);
}
static void on_state(void *self, const struct run_report *report, bool needs_confirm)
{
    struct run *run = self;
    (void)needs_confirm;
    if (report->state == RUN_STOPPED) host_close(run->host, on_host_closed, run);
    run->has_run |= report->state == RUN_RUNNING;
    if (report->state != RUN_FAILED || run->has_run || run->is_stopping) return;
    /* A failure at startup needs a fix from the user, so exit instead of retrying. */
    (void)fprintf(stderr, "perun run: %s\n", report->error);
    run_stop(run, EXIT_FAILED);
}
static void on_signal(void *arg, int signal_number)
{
    struct run *run = arg;
    (void)signal_number;
    if (run->is_stopping) _exit(EXIT_FAILED); /* Exit immediately on the second signal. */
    run_stop(run, EXIT_OK);
}

/* ---- Startup ---- */
static int run_start(struct run *run, const struct run_options *flags, const struct program_file *file)
{
    struct host_options options = {.worker_id = "run",
                                   .workdir = flags->workdir,
                                   .secrets_dir = flags->secrets_dir,
                                   .link = HOST_LINK_STANDALONE,
                                   .files = &file->imports,
                                   .is_local = true,
                                   .events = {.self = run, .on_state = on_state}};
    struct run_assignment spec = {.pipeline_id = run->pipeline_id,
                                  .group = "",
                                  .name = "run",
                                  .epoch = 1,
                                  .state_budget_bytes = state_budget_parse(flags->state_budget),
                                  .source = file->files[0].source.data};
    int rc = host_open(&run->host, net_loop_uv(run->loop), &options);
    if (rc == 0) rc = host_start(run->host, &spec);
    return rc;
}
static int configure_log(const struct run_options *options)
{
    struct log_options log = {.node = "run", .fd = STDERR_FILENO};
    if (!log_format_parse(options->log_format, &log.format))
        return command_usage("run", "--log-format must be text or json");
    if (!log_level_parse(options->log_level, &log.level))
        return command_usage("run", "--log-level must be error, warn, info or debug");
    log_configure(&log);
    return EXIT_OK;
}
static int run_program(const struct program_file *file, const struct run_options *options)
{
    struct run run = {0};
    struct rng rng;
    rng_init(&rng, rng_seed_from_system());
    rng_uuid(&rng, run.pipeline_id);
    for (uint32_t i = 0; i < file->program->connectors_count; i++)
        for (uint32_t k = 0; k < file->program->connectors[i].params_count; k++)
            run.keeps_session |= text_is(file->program->connectors[i].params[k].name, "client_id");
    if (net_loop_open(&run.loop, &(struct net_loop_options){0}) != 0 || run_start(&run, options, file) != 0) {
        fprintf(stderr, "perun run: cannot start the pipeline\n");
        return EXIT_FAILED;
    }
    net_loop_on_signal(run.loop, on_signal, &run);
    net_loop_run(run.loop);
    net_loop_close(run.loop);
    return run.exit_code;
}
static bool has_source(const struct program *program)
{
    for (uint32_t i = 0; i < program->types_count; i++)
        if (program->types[i].has_from) return true;
    for (uint32_t i = 0; i < program->streams_count; i++)
        if (program->streams[i].inputs[0].kind == PROGRAM_INPUT_TIMER) return true;
    return false;
}
static int run(const struct run_options *options)
{
    OWNED(program_file) file = {0};
    struct pipeline_options pipeline = {0};
    struct vpl_options vpl = {.mode = VPL_RUN};
    int exit_code = EXIT_FAILED;
    if (options->text != NULL)
        program_file_compile(&file, "-c", text_of(options->text), &vpl, &pipeline);
    else if (!program_file_load(&file, options->file, &vpl, &pipeline))
        return EXIT_FAILED;
    program_file_print(&file);
    if (file.pipeline != NULL && !has_source(file.program)) {
        puts("No stream has a source, so the program would receive no events. Add .from(connector, topic: \"...\"), or "
             "test the program with"
             " perun simulate.");
        exit_code = EXIT_OK;
    } else if (file.pipeline != NULL) {
        exit_code = run_program(&file, options);
    }
    return exit_code;
}
int cmd_run(int argc, char **argv)
{
    struct run_options options = {0};
    OWNED(option_rest) rest = {0};
    int exit_code = EXIT_OK;
    if (!command_options("run", option_rows, ARRAY_COUNT(option_rows), &options, argc, argv, &rest, &exit_code))
        return exit_code;
    option_rest_take(&rest, &options.file);
    if (rest.positional_count > 0)
        exit_code = command_usage("run", "unexpected argument '%s'", rest.positional[0]);
    else if ((options.file == NULL) == (options.text == NULL))
        exit_code = command_usage("run", "specify either a program file or --text");
    else if (state_budget_parse(options.state_budget) == 0)
        exit_code = command_usage("run", "--state-budget " STATE_BUDGET_SYNTAX);
    else if ((exit_code = configure_log(&options)) == EXIT_OK)
        exit_code = run(&options);
    options_free(option_rows, ARRAY_COUNT(option_rows), &options);
    return exit_code;
}
