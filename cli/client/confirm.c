/* Lists the state losses of a dry run and prompts on the terminal. */
#include "cli/client/confirm.h"

#include <stdio.h>
#include <strings.h>
#include <unistd.h>

bool confirm_on_terminal(void)
{
    char line[64];
    if (!isatty(STDIN_FILENO) || !isatty(STDERR_FILENO)) return false;
    fputs("A rollback cannot restore this state. Continue? [y/N] ", stderr);
    fflush(stderr);
    return fgets(line, sizeof line, stdin) != NULL && (strcasecmp(line, "y\n") == 0 || strcasecmp(line, "yes\n") == 0);
}

bool confirm_state_reset(const char *group, const struct json *plan)
{
    OWNED(text_builder) losses = {0};
    struct text text;
    for (const struct json *p = json_first(json_get(plan, "pipelines")); p != NULL; p = json_next(p))
        for (const struct json *loss = json_first(json_get(p, "state_losses")); loss != NULL; loss = json_next(loss))
            if (json_as_text(loss, &text) == 0)
                text_append_format(&losses, "  pipeline %s: %.*s\n", json_text_or(p, "name", "?"), TEXT_ARGS(text));
    if (losses.length == 0) return true;
    fprintf(stderr, "perun: group %s: this change discards state:\n%s", group, text_builder_cstr(&losses));
    if (confirm_on_terminal()) return true;
    fprintf(stderr, "perun: group %s was not changed; pass --allow-state-reset to accept the loss\n", group);
    return false;
}
