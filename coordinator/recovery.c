/* Recovers from a damaged log or a loss of quorum (docs/operations/cluster.md).
 *
 * If entries may be missing, the workers can have pipelines and epochs that the log lacks. The readable state then
 * moves to a new cluster like a restored backup, so that it releases no unknown copy and reuses no epoch. */
#include "coordinator/recovery.h"

#include <errno.h>
#include <inttypes.h>
#include <netdb.h>
#include <poll.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "common/base/clock.h"
#include "common/base/log.h"
#include "common/base/rng.h"
#include "common/base/shell.h"
#include "common/base/url.h"
#include "coordinator/control/apply/apply.h"
#include "coordinator/control/apply/new_cluster.h"
#include "coordinator/control/state/snapshot.h"
#include "raft/replog.h"

#define PEER_WAIT_MS 1500 /* Several times the interval at which a member reconnects to another. */

/* ---- Advice ---- */

static void print_command(FILE *out, const char *data_dir)
{
    OWNED(text_builder) quoted = {0};
    fprintf(out, "  perun coordinator recover --data-dir %s --accept-loss\n", shell_append_word(&quoted, data_dir));
}

uint32_t coordinator_stored_id(const char *data_dir)
{
    return replog_stored_id(data_dir);
}

uint32_t coordinator_stored_members(const char *data_dir)
{
    OWNED(text_builder) ignored = {0};
    struct replog_inspection found;
    int rc = replog_inspect(data_dir, NULL, &found, &ignored);
    text_builder_free(&found.damage);
    return rc == 0 ? found.members : 0;
}

void recovery_print_advice(const struct coordinator_options *options)
{
    uint32_t members = coordinator_stored_members(options->data_dir);
    if (members == 1 || (options->is_in_site && options->join.count == 0))
        fprintf(stderr, "To recover, run this command, and then start the %s again:\n",
                options->is_in_site ? "site" : "coordinator");
    else
        fprintf(stderr,
                "%s, move the data directory away. Then start this coordinator with --raft-peers or --join, so that "
                "it copies the log.\n%s, run this command instead:\n",
                members == 0 ? "If the cluster has other coordinators" : "If the other coordinators are intact",
                members == 0 ? "If this is the only coordinator" : "If a majority is permanently lost");
    print_command(stderr, options->data_dir);
    fputs(
        "It keeps the damaged files and the workers' journals. Without --accept-loss, it only reports what is lost.\n",
        stderr);
}

/* ---- The report ---- */

struct reading {
    struct replog_inspection found;
    struct control *control;
    uint64_t intact_until_ms; /* The time of the last command before the damage, or 0. */
};

static void print_loss(const struct reading *r)
{
    const struct control *control = r->control;
    char time[CLOCK_RFC3339_BYTES];
    clock_format_rfc3339((int64_t)r->intact_until_ms, time);
    printf("Lost entries: %" PRIu64 " of the %" PRIu64 " known to follow it.", r->found.lost_count,
           r->found.later_count);
    if (r->intact_until_ms != 0) printf(" All changes up to %s are intact.", time);
    printf("\nRemaining groups:%s\n", control->groups.count == 0 ? " none" : "");
    MAP_EACH (entry, &control->groups_by_name) {
        const struct group *group = entry->value;
        printf("  %s (version %u):", group->name, group->version);
        for (uint32_t i = 0; i < group->spec->pipelines.count; i++) printf(" %s", group->spec->pipelines.items[i].name);
        putchar('\n');
    }
    puts("These pipelines continue from the workers' journals. A lost edit is undone, which resets the state that it "
         "changed.\nApply the lost changes again with 'perun apply'. 'perun run' applies its files when it starts.\n"
         "A pipeline that is not listed then starts with empty state and a new broker session.");
}

static void print_report(const char *data_dir, const struct reading *r)
{
    const struct replog_inspection *found = &r->found;
    printf("The log of coordinator %u in %s is intact up to entry %" PRIu64 " of term %" PRIu64 ".\n", found->id,
           data_dir, found->index, found->term);
    if (found->damage.length > 0) printf("Damage: %s.\n", found->damage.data);
    if (found->is_complete)
        puts("No entry that this directory has recorded is lost.");
    else
        print_loss(r);
}

static void print_steps(const char *data_dir, const struct replog_inspection *found)
{
    if (found->members == 1)
        puts("\nNothing was changed. To recover, run:");
    else
        puts("\nUse recovery only if a majority of the coordinators and their disks are permanently lost.\n"
             "Recovery turns this coordinator into a single-node cluster. Writes missing from its log are lost.\n"
             "  1. Run this command on each surviving coordinator.\n"
             "  2. Choose the coordinator with the highest term. On a tie, choose the highest entry.\n"
             "  3. Stop all other coordinators. Move their data directories away before restarting them.\n"
             "  4. On the chosen coordinator, run:");
    print_command(stdout, data_dir);
}

/* ---- Recovering ---- */

/* A GROUP_PUT has the whole spec and all ids, so it needs neither lost versions nor the state that was checked. */
static int on_apply(void *self, uint64_t index, struct bytes bytes)
{
    struct reading *r = self;
    struct command *command;
    int rc = command_decode(&command, bytes);
    if (rc != 0) return rc;
    if (index <= r->found.index) r->intact_until_ms = command->at_ms;
    if (index > r->found.index && command->kind == COMMAND_GROUP_PUT) {
        const struct group *group = control_group(r->control, command->group_put.id);
        uint32_t next = group == NULL ? 1 : group->last_version + 1;
        if (command->group_put.version > next) command->group_put.version = next;
        command->group_put.checked_hash = command->group_put.checked.count = 0;
    }
    rc = control_apply(r->control, index, command);
    command_free(command);
    return rc;
}

static int on_restore(void *self, struct bytes snapshot)
{
    struct reading *r = self;
    int rc = control_restore(r->control, snapshot);
    r->intact_until_ms = r->control->applied_at_ms;
    return rc;
}

/* With its record, `perun run` would take the lost changes for later changes through the API, and keep them undone. */
static int set_file_record_aside(const char *data_dir, struct text_builder *why)
{
    OWNED(text_builder) path = {0}, old = {0};
    text_append_format(&path, "%s/" COORDINATOR_FILE_RECORD, data_dir);
    text_append_format(&old, "%s.old-%" PRIu64, path.data, clock_wall_ms());
    if (rename(path.data, old.data) == 0 || errno == ENOENT) return 0;
    text_append_format(why, "cannot rename %s: %s", path.data, strerror(errno));
    return ERR_IO;
}

/* The directory of a single-node cluster may be an outdated copy, even if its log is complete. */
static int recover(const char *data_dir, const char *raft_address, const struct replog_inspection *found,
                   struct control *control, struct text_builder *why)
{
    OWNED(bytes_buffer) state = {0};
    if (!found->is_complete || found->members <= 1) {
        struct rng rng;
        char id[RNG_UUID_BYTES];
        rng_init(&rng, rng_seed_from_system());
        rng_uuid(&rng, id);
        if (!found->is_complete) control_assume_lost_progress(control);
        /* The log of one of several members can lack entries that the others have committed. */
        if (found->is_complete && found->members == 1) control_assume_complete_log(control);
        /* Without members, this is a restored backup that has never run. Another move would discard its states. */
        if (!found->is_complete || control->members_count > 0)
            control_move_to_new_cluster(control, id, clock_wall_ms());
        control_snapshot(control, &state);
    }
    int rc = found->is_complete ? 0 : set_file_record_aside(data_dir, why);
    return rc != 0 ? rc
                   : replog_recover(data_dir, raft_address, bytes_buffer_view(&state), control->applied_index, why);
}

bool coordinator_is_awaited(const char *raft_bind, struct text_builder *caller)
{
    char host[URL_HOST_BYTES], service[8];
    uint16_t port;
    struct sockaddr_storage peer;
    socklen_t length = sizeof peer;
    struct addrinfo hints = {.ai_flags = AI_NUMERICHOST, .ai_socktype = SOCK_STREAM}, *address;
    if (raft_bind == NULL || url_split_address(raft_bind, host, &port) != 0) return false;
    (void)snprintf(service, sizeof service, "%u", port);
    if (getaddrinfo(host, service, &hints, &address) != 0) return false;
    int fd = socket(address->ai_family, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0), accepted = -1;
    if (setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &(int){1}, sizeof(int)) == 0 &&
        bind(fd, address->ai_addr, address->ai_addrlen) == 0 && listen(fd, 1) == 0 &&
        poll(&(struct pollfd){.fd = fd, .events = POLLIN}, 1, PEER_WAIT_MS) > 0)
        accepted = accept4(fd, (void *)&peer, &length, SOCK_CLOEXEC);
    (void)close(fd);
    freeaddrinfo(address);
    if (accepted < 0) return false;
    (void)close(accepted);
    bool has_name = getnameinfo((void *)&peer, length, host, sizeof host, NULL, 0, NI_NUMERICHOST) == 0;
    text_append_cstr(caller, has_name ? host : "another machine");
    return true;
}

/* A copy cannot show whether its cluster has grown since. The new cluster never exchanges entries with that one, but
 * both would run the same pipelines. */
static int check_alone(const struct node_config *config, struct text_builder *why)
{
    OWNED(text_builder) caller = {0};
    bool has_peers = node_config_has_peers(config->options);
    if (!has_peers && !coordinator_is_awaited(config->raft_bind, &caller)) return 0;
    text_append_format(why,
                       "the data directory %s is a copy of a single coordinator's, but %s. If the cluster has grown "
                       "since the copy was made, move the directory away and start this coordinator with --join. "
                       "Otherwise run 'perun coordinator recover' with the same --data-dir",
                       config->options->data_dir,
                       has_peers ? "the options name other coordinators" : "another coordinator is connecting to it");
    return ERR_CONFLICT;
}

int recovery_adopt(const struct node_config *config, struct text_builder *why)
{
    const char *data_dir = config->options->data_dir;
    if (!replog_needs_recovery(data_dir)) return 0;
    struct reading r = {.control = control_new()};
    struct replog_machine machine = {.self = &r, .apply = on_apply, .restore = on_restore};
    int rc = replog_inspect(data_dir, &machine, &r.found, why);
    if (rc == 0 && r.found.is_complete && r.found.members == 1) {
        rc = check_alone(config, why);
        if (rc == 0) rc = recover(data_dir, config->raft_address, &r.found, r.control, why);
        if (rc == 0) log_event(EVENT_DIRECTORY_ADOPTED, "directory=%s", log_quote(data_dir));
        if (rc == 0) log_event(EVENT_DIRECTORY_COPIED, "directory=%s", log_quote(data_dir));
    }
    text_builder_free(&r.found.damage);
    control_free(r.control);
    return rc;
}

int coordinator_recover(const char *data_dir, const char *raft_address, bool is_loss_accepted)
{
    OWNED(text_builder) why = {0};
    struct reading r = {.control = control_new()};
    struct replog_machine machine = {.self = &r, .apply = on_apply, .restore = on_restore};
    int rc = replog_inspect(data_dir, &machine, &r.found, &why);
    if (rc == 0) print_report(data_dir, &r);
    if (rc == 0 && is_loss_accepted) rc = recover(data_dir, raft_address, &r.found, r.control, &why);
    if (rc != 0)
        fprintf(stderr, "perun coordinator recover: %s\n", text_builder_cstr(&why));
    else if (!is_loss_accepted)
        print_steps(data_dir, &r.found);
    else
        printf("This coordinator now forms a single-node cluster. Start it as before.\n%s"
               "The previous files are kept in %s/*.old-*.\n",
               r.found.members == 1 ? ""
                                    : "The other coordinators join when they start with an empty data directory.\n",
               data_dir);
    text_builder_free(&r.found.damage);
    control_free(r.control);
    return rc != 0 ? 1 : is_loss_accepted ? 0 : 2;
}
