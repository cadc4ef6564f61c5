/* Detects edits that replace a broker session, or move a subscription to another one. The broker then delivers the
 * messages of that moment and its retained messages to both subscriptions, so the user must confirm such an edit. */
#pragma once

#include "common/vpl/program/program.h"
#include "coordinator/control/state/state.h"

#define SESSION_CHANGE_WARNING "the broker session changes, so messages may be processed twice or lost"
#define DUPLICATES_FIX ". Accept that with allow_duplicates=true (--allow-duplicates in the CLI)"

/* True if `after` cannot continue the sessions of `before`. `instance` runs `before`. */
bool session_change_in_program(const struct instance *instance, const struct program *before,
                               const struct program *after);
/* True if `instance` cannot continue its sessions when the cluster connector `before` is replaced by `after`. */
bool session_change_in_connector(const struct instance *instance, const struct connector_spec *before,
                                 const struct connector_spec *after);
