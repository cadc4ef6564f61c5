/* Identifies the account at the other end of a TCP connection within this machine. Private to common/net. */
#pragma once

#include "common/base/err.h"

/* Returns 0 if the peer of `fd` is a socket of this process's account, of root, or of the user in $SUDO_UID. Returns
 * ERR_BUSY if the process lacks the descriptors or the memory to find out, and otherwise ERR_FORBIDDEN. */
MUST_CHECK int local_account_check(int fd);
