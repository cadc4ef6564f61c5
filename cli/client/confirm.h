/* Asks for confirmation before an update or rollback discards operator state or may process messages twice. */
#pragma once

#include "cli/client/client.h"

#define CONFIRM_RESET_HELP "do not ask for confirmation if operator state would be reset"
#define CONFIRM_DUPLICATES_HELP "do not ask for confirmation if a change may process messages twice"
#define CONFIRM_BACKLOG_HELP "proceed even if a backlog or the end of an alarm is then lost"
#define CONFIRM_SKIP_CHECK_HELP "store edits without checking that their brokers, databases and secrets work"

struct confirmations { /* The consequences that the user has accepted. */
    bool allows_state_reset, allows_duplicates, discards_backlog;
    bool allows_removal; /* Pipelines may be removed with their state. */
    bool skips_check; /* Edits are stored although no worker has checked them. */
    uint64_t losses_hash; /* Identifies the losses of state that were accepted on the terminal. */
};

/* `plan` is the response to a dry run for `group`. Returns true if *accepted covers its consequences, or if the user
 * accepts them on the terminal, which updates *accepted. Otherwise prints how to proceed. */
bool confirm_plan(const char *group, const struct json *plan, struct confirmations *accepted);

enum consequence { CONSEQUENCE_NONE, CONSEQUENCE_REMOVAL, CONSEQUENCE_STATE_RESET, CONSEQUENCE_DUPLICATES };
/* Like confirm_plan, but returns the first consequence that is not accepted. With `prunes`, the pipelines that the plan
 * removes need a confirmation even if they have no state. */
enum consequence confirm_consequences(const char *group, const struct json *plan, bool prunes,
                                      struct confirmations *accepted);
/* True if an element of the plan's `pipelines` has the consequence. */
bool confirm_affects(enum consequence consequence, const struct json *pipeline, struct confirmations accepted);
const char *confirm_advice(enum consequence consequence); /* Names the flag that accepts it. */

/* Returns true if `response` refuses a change of a connector for lack of a confirmation, and the user then gives it on
 * the terminal. */
bool confirm_session_change(const struct client_response *response);
/* Sends an edit of `group` as client_call does. `path` must have a query. If the coordinator refuses to discard state,
 * asks about the losses that `accepted` does not cover, and repeats the edit with the consent. The consent is never
 * sent unasked, because it covers all losses and a coordinator of 0.6.0 rejects it. */
int confirm_edit(struct client *client, const char *group, enum http_method method, const char *path, const char *body,
                 struct confirmations accepted, struct client_response *out);
/* Returns the query parameters that pass the other confirmations on. Each starts with "&". The string is valid until
 * the next call. */
const char *confirm_query(struct confirmations accepted);
bool confirm_has_terminal(void);
/* Asks a question. Returns false if the user declines or there is no terminal. */
bool confirm_prompt(const char *question);
/* Asks whether to discard state. Returns false if the user declines or there is no terminal. */
bool confirm_on_terminal(void);
