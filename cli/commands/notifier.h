/* Sends the findings of `perun doctor` to the URLs of --notify and --heartbeat, for `perun doctor` and `perun run`.
 * monitor/notices.h decides what is sent and when. The URLs are secrets, and are never printed. Main thread only. */
#pragma once

#include "cli/monitor/doctor.h"

#define NOTIFIER_NOTIFY_HELP \
    "URL that receives {\"text\": ...} when a problem needs action and when it ends; accepts env:NAME and file:PATH"
#define NOTIFIER_HEARTBEAT_HELP \
    "URL that is requested each minute unless a problem is critical; accepts env:NAME and file:PATH"

struct notifier_url { /* Owns its strings. */
    char *url; /* NULL means off. */
    char *file; /* The file that the URL was read from, or NULL. */
};

struct notifier_urls {
    struct notifier_url notify, heartbeat;
};

/* Resolves and validates the values of the two flags, which may be NULL or empty. A relative `file:` path is in
 * `secrets_dir` unless that is NULL. Prints a usage error of `command` and returns false on failure. The caller frees
 * *out in either case. */
MUST_CHECK bool notifier_urls_read(struct notifier_urls *out, const char *command, const char *notify,
                                   const char *heartbeat, const char *secrets_dir);
bool notifier_is_on(const struct notifier_urls *urls);
void notifier_urls_free(struct notifier_urls *urls);

/* Checks the cluster until SIGINT or SIGTERM ends the process. The messages name the site by `site_url`. */
_Noreturn void notifier_watch(struct client *client, const struct notifier_urls *urls, const char *site_url);
/* Runs one check into *d, which must be zeroed, and sends its result. Prints the outcome, and returns false if a
 * request failed. The caller frees *d. */
bool notifier_send_once(struct client *client, const struct notifier_urls *urls, struct doctor *d);
