/* Prepares a new shard for its predecessors, and imports their state. */
#include "worker/runtime/state/reshard.h"

#include "common/base/clock.h"
#include "common/base/mem.h"
#include "common/vpl/program/program_key.h"
#include "worker/connectors/api/activity.h"
#include "worker/replication/standby.h"
#include "worker/runtime/output/output_queue.h"
#include "worker/runtime/runner.h"
#include "worker/runtime/runner_data.h"
#include "worker/runtime/sessions/channel.h"
#include "worker/runtime/state/snapshot.h"

/* ---- Setup ---- */

static enum shard_overlap overlap_of(const struct runner *runner, const char *shard,
                                     const struct run_predecessor *predecessor)
{
    const struct program_from *from = program_first_event_source(runner->program);
    const struct topic_syntax *syntax =
        from == NULL ? connector_topic_syntax(TEXT("")) : runner->program->connectors[from->connector].topics;
    return shard_overlap_of(syntax, shard, predecessor->shard);
}

/* True for exactly one of the successors that overlap the predecessor. */
static bool is_heir(const struct runner *runner, const struct run_assignment *spec,
                    const struct run_predecessor *predecessor)
{
    struct shard_partitions own = shard_partitions_of(spec->shard);
    if (own.count > 0) return shard_partitions_of(predecessor->shard).index % own.count == own.index;
    for (uint32_t i = 0; i < spec->reshard.filters_count; i++)
        if (overlap_of(runner, spec->reshard.filters[i], predecessor) != SHARD_DISJOINT)
            return text_is(text_of(spec->shard), spec->reshard.filters[i]);
    return spec->replica == 0;
}

static void add_share(struct runner *runner, const struct run_assignment *spec,
                      const struct run_predecessor *predecessor)
{
    struct reshard *reshard = &runner->reshard;
    enum shard_overlap overlap = overlap_of(runner, reshard->shard, predecessor);
    /* Replicas on a shared subscription own no keys, so the first one takes all state. */
    if (!predecessor->has_state || overlap == SHARD_DISJOINT || (runner->is_load_balanced && spec->replica > 0)) return;
    bool takes_all = overlap == SHARD_COVERS || spec->reshard.filters_count == 1;
    reshard->shares[reshard->shares_count++] = (struct reshard_share){
        .name = mem_strdup(predecessor->shard != NULL ? predecessor->shard : "the undivided pipeline"),
        .url = predecessor->url == NULL ? NULL : mem_strdup(predecessor->url),
        .standby_url = predecessor->standby_url == NULL ? NULL : mem_strdup(predecessor->standby_url),
        .is_awaited = predecessor->is_awaited,
        .is_heir = is_heir(runner, spec, predecessor),
        .keys = {.kind = takes_all ? SHARD_NONE : shard_kind_of(spec->shard),
                 .filter = text_of(reshard->shard),
                 .is_first = spec->reshard.filters_count > 0 && text_is(text_of(spec->shard), spec->reshard.filters[0]),
                 .has_all_decoders = shard_kind_of(predecessor->shard) == SHARD_HASH}};
}

static void adapt_session(const struct runner *runner, const struct run_assignment *spec,
                          struct source_session *session)
{
    struct text_builder readers = {0};
    bool overlaps = false, is_same_program = false;
    for (uint32_t i = 0; i < spec->reshard.predecessors_count; i++) {
        const struct run_predecessor *predecessor = &spec->reshard.predecessors[i];
        text_append_format(&readers, "%s%s", i == 0 ? "" : " ", predecessor->pipeline_id);
        overlaps |= overlap_of(runner, runner->reshard.shard, predecessor) != SHARD_DISJOINT;
        is_same_program |= predecessor->is_same_program;
    }
    if (spec->history.readers != NULL)
        text_append_format(&readers, "%s%s", readers.length == 0 ? "" : " ", spec->history.readers);
    session->readers = readers.data;
    for (uint32_t i = 0; i < session->filters_count; i++) {
        struct connection_filter *filter = &session->filters[i];
        filter->has_read_stored = overlaps && runner->reshard.phase == RUN_RESHARD_WAITING;
        /* A filter shard can have topics that its predecessors did not read, and so can a changed program. */
        filter->expects_commits = is_same_program && !spec->has_run && shard_kind_of(spec->shard) != SHARD_FILTER;
        if (filter->start_ms == 0 && spec->history.is_inherited) filter->start_ms = (int64_t)spec->history.since_ms;
    }
}

void reshard_init(struct runner *runner, const struct run_assignment *spec)
{
    struct reshard *reshard = &runner->reshard;
    reshard->phase = spec->reshard.phase;
    mem_replace(&reshard->shard, spec->shard);
    reshard->shares = mem_zalloc_array(spec->reshard.predecessors_count + 1, sizeof *reshard->shares);
    for (uint32_t i = 0; reshard->phase == RUN_RESHARD_IMPORTING && i < spec->reshard.predecessors_count; i++)
        add_share(runner, spec, &spec->reshard.predecessors[i]);
    for (uint32_t i = 0; i < runner->channels_count; i++) {
        struct channel_data *data = runner->channels[i]->data;
        adapt_session(runner, spec, &data->session);
        /* An earlier epoch may have drained and deleted the session. The successors notice a loss at the broker. */
        if (reshard->phase == RUN_RESHARD_EXPORTING) data->has_session = false;
    }
    if (reshard->phase != RUN_RESHARD_WAITING) return;
    runner->has_feed = false;
    runner->data->is_frozen = true;
}

void reshard_free(struct reshard *reshard)
{
    for (uint32_t i = 0; i < reshard->shares_count; i++) {
        free(reshard->shares[i].name);
        free(reshard->shares[i].url);
        free(reshard->shares[i].standby_url);
    }
    free(reshard->shares);
    free(reshard->shard);
    text_builder_free(&reshard->failure);
    text_builder_free(&reshard->reset_streams);
}

/* ---- Importing ---- */

static void skip_share(struct reshard *reshard, const char *why)
{
    if (reshard->failure.length == 0)
        text_append_format(&reshard->failure, "the shards changed without the state of \"%s\": %s",
                           reshard->shares[reshard->imported].name, why);
    reshard->imported++;
}

void reshard_skip(struct runner *runner, const char *why)
{
    struct reshard_share *share = &runner->reshard.shares[runner->reshard.imported];
    if (share->standby_url == NULL) {
        skip_share(&runner->reshard, why);
        return;
    }
    free(share->url);
    share->url = share->standby_url;
    share->standby_url = NULL;
}

void reshard_import(struct runner *runner, struct bytes snapshot)
{
    struct reshard *reshard = &runner->reshard;
    const struct reshard_share *share = &reshard->shares[reshard->imported];
    struct bytes state;
    if (!snapshot_engine_state(snapshot, &state) ||
        pipeline_import_share(runner->pipeline, state, share->keys, &reshard->reset_streams) != 0) {
        skip_share(reshard, "the state cannot be read");
        return;
    }
    snapshot_inherit(runner, snapshot, share->is_heir);
    reshard->imported++;
}

void reshard_finish(struct runner *runner)
{
    /* The start of a standby would empty the queues, which have the outputs of feed_import_share. */
    struct output_queues queues = runner->data->queues;
    runner->data->queues = (struct output_queues){0};
    standby_start(runner->replication);
    runner->data->queues = queues;
    runner->data->last_output_id = (struct output_id){.series = rng_seed_from_system()};
    runner->data->logged_ms = clock_wall_ms(); /* The import can fire timers, whose outputs need a time to expire. */
    if (runner->reshard.failure.length > 0) pipeline_miss_share(runner->pipeline, runner->data->logged_ms);
    activity_begin(&runner->data->owner);
    pipeline_finish_import(runner->pipeline);
    activity_end();
    standby_stop(runner->replication);
    replication_claim_state(runner->replication);
    if (!runner->is_member) return;
    runner_write_state(runner, &runner->handoff.state);
    output_queues_clear(runner);
}
