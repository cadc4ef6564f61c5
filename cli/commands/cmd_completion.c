/* Implements `perun completion`, which prints a completion script for bash or zsh. The script reads flags from each
 * command's --help and object names from the cluster. */
#include <stdio.h>
#include <string.h>

#include "cli/core/commands.h"
#include "common/base/macros.h"

static const struct {
    const char *name, *section, *arguments;
} commands[] = {
#define X(name, alias, function, group, arguments, summary) {name, group, arguments},
#include "cli/core/commands.def"
#undef X
};

static const char functions[] =
    "_perun_names() { for kind; do perun get \"$kind\" 2>/dev/null | awk 'NR > 1 { print $1 }'; done; }\n"
    "_perun() {\n"
    "    local word=${COMP_WORDS[COMP_CWORD]} command=${COMP_WORDS[1]} second=${COMP_WORDS[2]} choices=\n"
    "    case $COMP_CWORD:$command in\n"
    "    1:* | 2:help) choices=$_perun_commands ;;\n"
    "    2:get) choices=\"alarms workers groups pipelines shards conditions backlogs connectors migrations members\"\n"
    "        choices+=\" events scaling\" ;;\n"
    "    2:describe) choices=\"worker group pipeline connector migration member $(_perun_names pipelines)\" ;;\n"
    "    2:delete) choices=\"group pipeline connector worker alarm $(_perun_names pipelines)\" ;;\n"
    "    2:members) choices=\"list add promote remove\" ;;\n"
    "    2:leader) choices=transfer ;;\n"
    "    2:backup) choices=\"save inspect restore\" ;;\n"
    "    2:completion) choices=\"bash zsh\" ;;\n"
    "    2:*) choices=$(_perun_arguments \"$command\") ;;\n"
    "    3:describe | 3:delete) choices=$(_perun_names \"$second\") ;;\n"
    "    esac\n"
    "    case $COMP_CWORD:$command in 2:*) second= ;; *:members | *:leader | *:backup) ;; *) second= ;; esac\n"
    "    [[ $word != -* ]] || choices=$(perun \"$command\" $second --help 2>/dev/null | grep -oE -- '^  --[a-z-]+')\n"
    "    if [ -n \"$choices\" ]; then COMPREPLY=($(compgen -W \"$choices\" -- \"$word\")); else COMPREPLY=($(compgen "
    "-f -- \"$word\")); fi\n"
    "    [[ $COMP_CWORD:$command != 2:simulate ]] || COMPREPLY+=($(compgen -W \"$(_perun_names pipelines)\" -- "
    "\"$word\"))\n"
    "}\n"
    "complete -o filenames -F _perun perun\n";

/* Returns the kinds of `perun get` that list the values of a command's first argument, or NULL. */
static const char *kinds_of(const char *arguments)
{
    static const char *const kinds[][2] = {{"GROUP[/PIPELINE]", "groups pipelines"},
                                           {"GROUP", "groups"},
                                           {"[GROUP]", "groups"},
                                           {"WORKER", "workers"},
                                           {"CONNECTOR", "connectors"}};
    for (size_t i = 0; i < ARRAY_COUNT(kinds); i++)
        if (text_starts_with(text_of(arguments), kinds[i][0])) return kinds[i][1];
    return NULL;
}

int cmd_completion(int argc, char **argv)
{
    bool is_zsh = argc == 1 && strcmp(argv[0], "zsh") == 0;
    if (command_subcommand_help("completion", argc, argv)) return EXIT_OK;
    if (argc != 1 || (!is_zsh && strcmp(argv[0], "bash") != 0))
        return command_usage("completion", "expected a shell name: bash or zsh");
    if (is_zsh) printf("autoload -Uz compinit bashcompinit && compinit && bashcompinit\n");
    printf("_perun_commands=\"help version");
    for (size_t i = 0; i < ARRAY_COUNT(commands); i++)
        if (commands[i].section[0] != '\0') printf(" %s", commands[i].name);
    printf("\"\n_perun_arguments() {\n    case $1 in\n");
    for (size_t i = 0; i < ARRAY_COUNT(commands); i++) {
        const char *kinds = kinds_of(commands[i].arguments);
        if (kinds != NULL) printf("    %s) _perun_names %s ;;\n", commands[i].name, kinds);
    }
    printf("    esac\n}\n%s", functions);
    return EXIT_OK;
}
