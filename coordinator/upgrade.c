/* Refuses the data that an upgrade cannot continue from, and explains the fix (docs/operations/upgrade.md). */
#include <stdio.h>

#include "common/base/mem.h"
#include "coordinator/node.h"
#include "raft/replog.h"

/* The last release that restores the backups of an older format. This version continues from its data directories. */
#define BRIDGE_RELEASE "0.4.1"
#define SAVE_COMMAND "perun backup save upgrade.backup --passphrase-file FILE"
#define RESTORE_COMMAND "perun backup restore upgrade.backup --passphrase-file FILE --data-dir"

static void print_cluster_steps(const char *data_dir)
{
    fprintf(stderr,
            "  1. Run the cluster with the previous version. Write a passphrase to FILE, and save a backup:\n"
            "       " SAVE_COMMAND "\n"
            "  2. Stop all coordinators, and move each data directory away:\n"
            "       mv %s %s.old\n"
            "  3. With perun " BRIDGE_RELEASE ", restore the backup on the first coordinator only:\n"
            "       " RESTORE_COMMAND " %s\n"
            "  4. Start all coordinators with perun " BRIDGE_RELEASE ".\n"
            "  5. Restart all workers with perun " BRIDGE_RELEASE ". Keep their state directories.\n"
            "  6. Once all pipelines run, upgrade to this version one node at a time.\n",
            data_dir, data_dir, data_dir);
}

static void print_site_steps(const char *data_dir)
{
    fprintf(stderr,
            "  1. Start the site with the previous version. Write a passphrase to FILE, and save a backup:\n"
            "       " SAVE_COMMAND "\n"
            "  2. Stop the site, and move only this directory away:\n"
            "       mv %s %s.old\n"
            "  3. With perun " BRIDGE_RELEASE ", restore the backup:\n"
            "       " RESTORE_COMMAND " %s\n"
            "  4. Start the site with perun " BRIDGE_RELEASE ". Its rules continue with their state.\n"
            "  5. Once all rules run, stop the site gracefully, and start it with this version.\n",
            data_dir, data_dir, data_dir);
}

bool coordinator_check_data_dir(const char *data_dir, bool is_lone_site)
{
    OWNED(text_builder) why = {0}, path = {0};
    int rc = replog_check_format(data_dir, &why);
    if (rc == 0) return true;
    fprintf(stderr, "perun: %s.\n", text_builder_cstr(&why));
    if (rc != ERR_OBSOLETE) return false;
    text_append_cstr(&path, data_dir);
    while (text_ends_with(text_builder_view(&path), "/")) path.data[--path.length] = '\0';
    fputs("To upgrade with a backup, you also need perun " BRIDGE_RELEASE ":\n", stderr);
    (is_lone_site ? print_site_steps : print_cluster_steps)(text_builder_cstr(&path));
    fputs("See docs/operations/upgrade.md for the details.\n"
          "With Docker Compose, follow its section \"Upgrade with Compose\" instead of these steps.\n",
          stderr);
    return false;
}
