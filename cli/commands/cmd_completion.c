/* Implements `perun completion`, which prints a completion script for bash or zsh. The script reads flags from each
 * command's --help and object names from the cluster. */
#include <stdio.h>
#include <string.h>

#include "cli/core/commands.h"
#include "common/base/macros.h"

static const struct {
    const char *name, *section;
} commands[] = {
#define X(name, alias, function, group, arguments, summary) {name, group},
#include "cli/core/commands.def"
#undef X
};

static const char functions[] =
    "_perun_names() { perun get \"$1\" 2>/dev/null | awk -v of=\"$2\" 'NR > 1 && (of == \"\" || $1 == of) { print $(of "
    "== \"\" ? 1 : 2) }'; }\n"
    "_perun() {\n"
    "    local word=${COMP_WORDS[COMP_CWORD]} command=${COMP_WORDS[1]} second=${COMP_WORDS[2]} choices=\n"
    "    case $COMP_CWORD:$command in\n"
    "    1:*) choices=$_perun_commands ;;\n"
    "    2:get) choices=\"alarms workers groups pipelines connectors migrations members events scaling\" ;;\n"
    "    2:describe) choices=\"worker group pipeline connector migration member\" ;;\n"
    "    2:delete) choices=\"group pipeline connector worker alarm\" ;;\n"
    "    2:members) choices=\"list add promote remove\" ;;\n"
    "    2:leader) choices=transfer ;;\n"
    "    2:backup) choices=\"save inspect restore\" ;;\n"
    "    2:completion) choices=\"bash zsh\" ;;\n"
    "    2:help) choices=$_perun_commands ;;\n"
    "    2:trace | 2:tail | 2:state | 2:why | 2:migrate | 2:release | 2:history | 2:rollback | 2:pause | 2:resume | "
    "2:reset-state | 2:export) choices=$(_perun_names "
    "groups) ;;\n"
    "    2:drain) choices=$(_perun_names workers) ;;\n"
    "    3:trace | 3:tail | 3:state | 3:why | 3:migrate | 3:release | 3:pause | 3:resume | 3:reset-state) "
    "choices=$(_perun_names pipelines \"$second\") ;;\n"
    "    3:describe | 3:delete) choices=$(_perun_names \"$second\")\n"
    "        [ \"$second\" != pipeline ] || choices=$(perun get pipelines 2>/dev/null | awk 'NR > 1 { print $1 \"/\" "
    "$2 }') ;;\n"
    "    esac\n"
    "    case $COMP_CWORD:$command in 2:*) second= ;; *:members | *:leader | *:backup) ;; *) second= ;; esac\n"
    "    [[ $word != -* ]] || choices=$(perun \"$command\" $second --help 2>/dev/null | grep -oE -- '--[a-z-]+')\n"
    "    if [ -n \"$choices\" ]; then COMPREPLY=($(compgen -W \"$choices\" -- \"$word\")); else COMPREPLY=($(compgen "
    "-f -- \"$word\")); fi\n"
    "}\n"
    "complete -o filenames -F _perun perun\n";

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
    printf("\"\n%s", functions);
    return EXIT_OK;
}
