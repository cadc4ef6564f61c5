/* Asks for confirmation before an update or rollback discards operator state. */
#pragma once

#include "cli/client/client.h"

#define CONFIRM_RESET_HELP "do not ask for confirmation if operator state would be reset"

/* `plan` is the response to a dry run for `group`. Returns true if it discards no state, or if the user accepts the
 * listed losses on the terminal. Otherwise prints how to proceed. */
bool confirm_state_reset(const char *group, const struct json *plan);
/* Asks whether to discard state. Returns false if the user declines or there is no terminal. */
bool confirm_on_terminal(void);
