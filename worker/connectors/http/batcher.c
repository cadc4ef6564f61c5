/* Selects the outputs of the next request. There is no timer, so a batch contains whatever has accumulated. */
#include "worker/connectors/http/batcher.h"

#include "common/base/mem.h"
#include "common/codec/codec.h"

#define BATCH_BYTES_MAX 1000000u /* Below the default request limit of nginx. A larger output is sent alone. */
#define ID_GAPS_MAX 200u /* Keeps the perun-id header below the 8 KB that servers commonly allow. */
#define CANDIDATES_PER_REQUEST 16u /* Bounds the search for an output whose key is not in flight. */

static void batch_append(struct batch *batch, struct batch_member member)
{
    if (batch->count == batch->capacity) {
        batch->capacity = 2 * batch->capacity + 1;
        batch->members = mem_realloc_array(batch->members, batch->capacity, sizeof member);
    }
    batch->members[batch->count++] = member;
}

static enum payload_kind kind_of(const struct outbox_item *item)
{
    const struct codec_ops *codec = codec_encoder(item->traits.format);
    if (codec != NULL) return text_starts_with(text_of(codec->content_type), "text/") ? PAYLOAD_TEXT : PAYLOAD_BINARY;
    if (connector_payload_is_json(item->payload)) return PAYLOAD_JSON;
    struct text payload = text_slice((const char *)item->payload.data, item->payload.length);
    return text_is_utf8_without_nul(payload) ? PAYLOAD_TEXT : PAYLOAD_BINARY;
}

static uint16_t key_of(const struct batcher *batcher, const struct outbox_item *item)
{
    if (batcher->parallel == 1) return 1;
    return item->traits.key_hash == 0 ? 0 : (uint16_t)(1 + item->traits.key_hash % (BATCHER_KEYS - 1));
}

static void add_candidates(struct batcher *batcher)
{
    struct outbox_item item;
    uint32_t count_max = batcher->batch_max + (batcher->parallel - 1) * CANDIDATES_PER_REQUEST;
    while (batcher->candidates.count < count_max && batcher->candidate_bytes < BATCH_BYTES_MAX &&
           outbox_peek(batcher->outbox, &item)) {
        batch_append(&batcher->candidates, (struct batch_member){.position = item.position,
                                                                 .key = key_of(batcher, &item),
                                                                 .kind = (uint8_t)kind_of(&item)});
        batcher->candidate_bytes += item.payload.length;
        outbox_sent(batcher->outbox);
    }
}

struct filling {
    struct batch *batch;
    struct outbox_item last;
    size_t bytes;
    uint32_t id_gaps;
};

static bool fits(const struct filling *filling, struct batch_member candidate, const struct outbox_item *item)
{
    const struct outbox_item *last = &filling->last;
    return candidate.kind != PAYLOAD_BINARY && candidate.kind == filling->batch->members[0].kind &&
           filling->bytes + item->payload.length <= BATCH_BYTES_MAX && filling->id_gaps < ID_GAPS_MAX &&
           item->output_id.series == last->output_id.series && (item->reason == 0) == (last->reason == 0) &&
           item->traits.format == last->traits.format && strcmp(item->topic, last->topic) == 0;
}

static bool try_add(const struct batcher *batcher, struct filling *filling, struct batch_member candidate)
{
    struct outbox_item item;
    outbox_get(batcher->outbox, candidate.position, &item);
    if (filling->batch->count > 0 && !fits(filling, candidate, &item)) return false;
    batch_append(filling->batch, candidate);
    filling->id_gaps += item.output_id.count != 0 && item.output_id.count != filling->last.output_id.count + 1;
    filling->bytes += item.payload.length;
    filling->last = item;
    return true;
}

static void set_held(struct batcher *batcher, const struct batch *batch, bool is_held)
{
    for (uint32_t i = 0; i < batch->count; i++) batcher->is_held[batch->members[i].key] = is_held;
}

bool batcher_fill(struct batcher *batcher, struct batch *batch)
{
    struct batch *candidates = &batcher->candidates;
    struct filling filling = {.batch = batch};
    bool was_skipped[BATCHER_KEYS] = {0};
    uint32_t kept = 0;
    add_candidates(batcher);
    for (uint32_t i = 0; i < candidates->count; i++) {
        struct batch_member candidate = candidates->members[i];
        bool must_wait = candidate.key != 0 && (batcher->is_held[candidate.key] || was_skipped[candidate.key]);
        if (!must_wait && batch->count < batcher->batch_max && try_add(batcher, &filling, candidate)) continue;
        was_skipped[candidate.key] = true;
        candidates->members[kept++] = candidate;
    }
    candidates->count = kept;
    batcher->candidate_bytes -= filling.bytes;
    set_held(batcher, batch, true);
    batch->to = batch->count;
    return batch->count > 0;
}

void batcher_finish_part(struct batcher *batcher, struct batch *batch)
{
    if (batch->to == batch->count) {
        set_held(batcher, batch, false);
        batch->count = batch->from = batch->to = 0;
        return;
    }
    batch->from = batch->to++;
    while (batch->to < batch->count && !batch->members[batch->to - 1].ends_part) batch->to++;
}

void batch_split_part(struct batch *batch)
{
    batch->members[batch->to - 1].ends_part = true;
    batch->to = batch->from + (batch->to - batch->from) / 2;
}

void batch_free(struct batch *batch)
{
    free(batch->members);
}
