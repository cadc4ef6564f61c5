/* During an exchange, each old filter causes one QoS 0 copy of its messages. If a message was published with QoS 0, the
 * copy of the new filter looks the same and is next to them. In a run of equal copies, one is therefore kept after as
 * many as old filters match.
 *
 * While the broker's window is full, the QoS 0 copies of equal QoS 1 messages overtake them and form such a run too.
 * Each copy that was kept then replaces one of the QoS 1 messages that follow. */
#include "worker/connectors/mqtt/replaced_filters.h"

#include "common/base/fold_hash.h"
#include "common/base/mem.h"
#include "common/base/topic.h"
#include "worker/connectors/mqtt/options.h"

#define KEPT_MAX 1024u /* Beyond this, the oldest run is forgotten. */

static void free_filters(struct replaced_filters *replaced)
{
    while (replaced->count > 0) free(replaced->items[--replaced->count].filter);
    replaced->discarded_count = 0;
}

void replaced_filters_add(struct replaced_filters *replaced, const char *filter, uint64_t position)
{
    if (replaced->count > 0 && replaced->items[replaced->count - 1].until <= position) free_filters(replaced);
    replaced->items = mem_realloc_array(replaced->items, replaced->count + 1, sizeof *replaced->items);
    replaced->items[replaced->count++] = (struct replaced_filter){mem_strdup(filter), UINT64_MAX, UINT64_MAX};
}

void replaced_filters_on_suback(struct replaced_filters *replaced, uint64_t position)
{
    for (uint32_t i = 0; i < replaced->count; i++)
        if (replaced->items[i].after == UINT64_MAX) replaced->items[i].after = position;
}

void replaced_filters_on_unsuback(struct replaced_filters *replaced, uint64_t position)
{
    for (uint32_t i = 0, left = MQTT_FILTERS_PER_REQUEST; i < replaced->count && left > 0; i++) {
        if (replaced->items[i].until != UINT64_MAX) continue;
        replaced->items[i].until = position;
        left--;
    }
}

static uint32_t count_copies(const struct replaced_filters *replaced, struct text topic, uint64_t position)
{
    uint32_t count = 0;
    for (uint32_t i = 0; i < replaced->count; i++) {
        const struct replaced_filter *old = &replaced->items[i];
        count += old->after < position && position <= old->until && topic_matches(text_of(old->filter), topic);
    }
    return count;
}

/* The same message is inspected again if it had to wait in the buffer. */
static void note_kept(struct replaced_filters *replaced, uint64_t hash, uint64_t position)
{
    if (position == replaced->kept_position) return;
    replaced->kept_position = position;
    if (replaced->kept == NULL) replaced->kept = mem_zalloc_array(KEPT_MAX, sizeof *replaced->kept);
    if (replaced->kept[replaced->kept_runs % KEPT_MAX].hash != hash)
        replaced->kept[++replaced->kept_runs % KEPT_MAX] = (struct kept_run){.hash = hash};
    replaced->kept[replaced->kept_runs % KEPT_MAX].count++;
}

static bool take_kept(struct replaced_filters *replaced, uint64_t hash)
{
    for (uint32_t i = 0; replaced->kept != NULL && i < KEPT_MAX && i <= replaced->kept_runs; i++) {
        if (replaced->kept[i].hash != hash || replaced->kept[i].count == 0) continue;
        replaced->kept[i].count--;
        return true;
    }
    return false;
}

bool replaced_filters_inspect(struct replaced_filters *replaced, const struct mqtt_publish *publish, uint64_t position)
{
    if (publish->subscriptions_count > 1) return false; /* Several identifiers mean one copy. */
    if (publish->subscription == MQTT_SUBSCRIPTION_TEST) return publish->qos == 0;
    struct text payload = text_slice((const char *)publish->payload.data, publish->payload.length);
    uint64_t hash = fold_hash(payload, 0, fold_hash(publish->topic, 0, 0));
    if (publish->qos > 0) return take_kept(replaced, hash);
    if (hash != replaced->discarded_hash || position != replaced->discarded_position + 1) replaced->discarded_count = 0;
    if (replaced->discarded_count >= count_copies(replaced, publish->topic, position)) {
        if (replaced->discarded_count > 0) note_kept(replaced, hash, position);
        return false;
    }
    replaced->discarded_hash = hash;
    replaced->discarded_position = position;
    replaced->discarded_count++;
    return true;
}

void replaced_filters_free(struct replaced_filters *replaced)
{
    free_filters(replaced);
    free(replaced->kept);
    free(replaced->items);
    *replaced = (struct replaced_filters){0};
}
