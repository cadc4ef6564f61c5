/* Computes the pause and the window after refusals, and selects the previews. */
#include "worker/connectors/mqtt/throttle.h"

#include "worker/connectors/api/data_thread.h"
#include "worker/connectors/api/outbox_record.h"
#include "worker/connectors/mqtt/mqtt_outbox.h"
#include "worker/connectors/mqtt/options.h"

#define PAUSE_MIN_MS 10u
#define PAUSE_MAX_MS 1000u
/* The pause is this fraction of the time for which the broker has refused outputs. That is an exponential backoff
 * which overshoots the end of the refusals by at most 25%. */
#define PAUSE_DIVISOR 4u
/* After ambiguous DISCONNECTs, each attempt costs a connection. The client spends the part of the pause that exceeds
 * PAUSE_MAX_MS connected, so that it receives its inputs. The refusal stays current for that much longer. */
#define DISCONNECTS_PAUSE_MAX_MS 4000u
#define GROW_MS 1000u
#define WINDOW_MAX 1024u /* Throttling ends when the window exceeds this size. */

enum { KEY_IN_TURN, KEY_OVERTAKING }; /* The second key keeps an acceptance from clearing the suspect. */

void throttle_on_refused(struct throttle *throttle, uint64_t now_ms)
{
    throttle->refused++;
    throttle->preview = 0;
    if (throttle->refusing_since_ms == 0) {
        throttle->refusing_since_ms = now_ms;
        throttle->window = throttle->window > 1 ? throttle->window / 2 : 1;
    }
    uint64_t pause_ms = (now_ms - throttle->refusing_since_ms) / (throttle->disconnects ? 1 : PAUSE_DIVISOR);
    uint64_t pause_max_ms = throttle->disconnects ? DISCONNECTS_PAUSE_MAX_MS : PAUSE_MAX_MS;
    if (pause_ms < PAUSE_MIN_MS) pause_ms = PAUSE_MIN_MS;
    if (pause_ms > pause_max_ms) pause_ms = pause_max_ms;
    throttle->resume_ms = now_ms + pause_ms;
    throttle->grow_ms = throttle->resume_ms + GROW_MS;
}

void throttle_on_accepted(struct throttle *throttle, uint64_t now_ms)
{
    throttle->refusing_since_ms = 0;
    if (throttle->window == 0 || now_ms < throttle->grow_ms) return;
    throttle->window = throttle->window < WINDOW_MAX ? throttle->window * 2 : 0;
    throttle->grow_ms = now_ms + GROW_MS;
    throttle->disconnects &= throttle->window != 0;
}

/* ---- Ambiguous refusals ---- */

static uint64_t suspect_rank(const struct throttle *throttle)
{
    return refusals_of(&throttle->refusals, KEY_IN_TURN).rank;
}

static bool is_pending(const struct outbox *outbox, uint64_t rank)
{
    return rank > outbox->base + outbox->head && record_should_send(record_at(outbox, rank - 1 - outbox->base));
}

static uint64_t choose_preview(struct throttle *throttle, const struct outbox *outbox, uint64_t now_ms)
{
    struct refusals_choices choices = {0};
    const struct refusals_streak *streak = &throttle->refusals.streak;
    uint64_t series = record_at(outbox, outbox->head)->output_id.series;
    for (size_t at = outbox->head; at < outbox->end; at += record_at(outbox, at)->length) {
        uint64_t rank = outbox->base + at + 1;
        if (rank <= suspect_rank(throttle) || rank <= streak->scanned_rank || !is_pending(outbox, rank)) continue;
        struct outbox_item item;
        outbox_get(outbox, rank - 1, &item);
        if (outbox_item_is_expired(&item)) continue;
        bool was_previewed = throttle_was_previewed(throttle, rank - 1);
        if (!was_previewed || streak->has_scouted) choices.newest = rank;
        if (was_previewed) continue;
        if (choices.unscanned == 0) choices.unscanned = rank;
        if (record_at(outbox, at)->output_id.series != series) choices.corrected = rank; /* An edit starts a series. */
        series = record_at(outbox, at)->output_id.series;
    }
    throttle->has_only_scout = streak->has_scouted && choices.unscanned == 0;
    return refusals_choose_preview(&throttle->refusals, choices, now_ms);
}

static bool on_ambiguous(struct throttle *throttle, const struct outbox *outbox, uint64_t position, uint64_t now_ms)
{
    struct refusals *refusals = &throttle->refusals;
    struct refusals_output output = {position + 1, KEY_IN_TURN};
    uint64_t request = ++refusals->requests;
    bool is_oldest = output.rank != throttle->preview && throttle->refused == 0;
    if (is_oldest && refusals_on_refused(refusals, output, request, REFUSAL_OF_CONTENT, now_ms)) {
        throttle->refusing_since_ms = throttle->resume_ms = 0;
        throttle->window = throttle->disconnects ? 1 : 0; /* The refusal was no sign of an overload. */
        return true;
    }
    /* The broker responds in order, so the outputs in flight amount to a scan. */
    if (!refusals_is_singled_out(refusals, output.rank) || !is_oldest)
        refusals_on_preview_refused(refusals, output.rank, request);
    throttle_on_refused(throttle, now_ms);
    throttle->window = 1;
    uint64_t retry_at_ms = refusals_of(refusals, KEY_IN_TURN).retry_at_ms;
    bool is_singled_out = refusals_is_singled_out(refusals, suspect_rank(throttle));
    if (!refusals_is_due(refusals, (struct refusals_output){suspect_rank(throttle), KEY_IN_TURN}, throttle->resume_ms))
        throttle->resume_ms = retry_at_ms;
    throttle->preview =
        outbox->sent == throttle->refused && !is_singled_out ? choose_preview(throttle, outbox, now_ms) : 0;
    return false;
}

bool throttle_on_code(struct throttle *throttle, struct connection *connection, int code, uint64_t *position)
{
    const struct outbox *outbox = connection->outbox;
    uint64_t now_ms = uv_now(&connection->options.thread->loop);
    bool is_ambiguous = mqtt_reason_class(code) == MQTT_EITHER, is_disconnect = *position == UINT64_MAX;
    if (is_ambiguous && is_disconnect) {
        throttle->disconnects = true;
        throttle->window = 1;
        bool was_alone = outbox->sent == throttle->refused + 1 && is_pending(outbox, throttle->last_sent);
        if (was_alone) *position = throttle->last_sent - 1;
    }
    bool is_discarded = false;
    if (is_ambiguous && *position != UINT64_MAX)
        is_discarded = on_ambiguous(throttle, outbox, *position, now_ms);
    else
        throttle_on_refused(throttle, now_ms);
    uint64_t excess_ms = throttle->resume_ms > now_ms + PAUSE_MAX_MS ? throttle->resume_ms - now_ms - PAUSE_MAX_MS : 0;
    connection->last_refusal =
        (struct connection_refusal){mqtt_reason_text(code), is_discarded ? 0 : now_ms + excess_ms};
    if (is_disconnect && throttle->preview == 0) connection->not_before_ms = throttle->resume_ms - excess_ms;
    return is_discarded;
}

bool throttle_on_delivered(struct throttle *throttle, struct outbox *outbox, uint64_t position, uint64_t now_ms)
{
    struct refusals *refusals = &throttle->refusals;
    struct refusals_output output = {position + 1, KEY_IN_TURN};
    bool is_preview = output.rank == throttle->preview, is_overtaking = throttle->refused > 0;
    throttle_on_accepted(throttle, now_ms);
    if (is_preview) {
        refusals_on_preview_accepted(refusals, (struct refusals_preview){output, 0}, ++refusals->requests);
        throttle->preview = 0;
        if (output.rank > throttle->last_previewed) throttle->last_previewed = output.rank;
    } else if (UNLIKELY(refusals->by_key != NULL)) {
        if (is_overtaking) output.key = KEY_OVERTAKING;
        uint64_t scanned_rank = refusals->streak.scanned_rank;
        refusals_on_accepted(refusals, output, ++refusals->requests, now_ms);
        /* A gateway can refuse later outputs before the broker behind it has accepted this one. */
        if (is_overtaking && scanned_rank > output.rank) refusals->streak.scanned_rank = scanned_rank;
    }
    if (LIKELY(!is_overtaking)) return true;
    if (is_pending(outbox, suspect_rank(throttle)) &&
        refusals_is_due(refusals, (struct refusals_output){suspect_rank(throttle), KEY_IN_TURN}, now_ms))
        throttle->resume_ms = 0;
    bool stays = is_preview && record_at(outbox, position - outbox->base)->delivery != DELIVERY_EXACTLY_ONCE;
    throttle->refused += stays;
    if (!stays) mqtt_outbox_supersede(outbox, position);
    return !stays;
}

void throttle_on_down(struct throttle *throttle)
{
    throttle->disconnects |= throttle->refused > 0 && throttle->window != 0 && suspect_rank(throttle) != 0;
    throttle->refused = 0;
}

bool throttle_needs_outputs(const struct throttle *throttle)
{
    return throttle->disconnects || suspect_rank(throttle) != 0;
}

/* ---- Sending ---- */

bool throttle_admits(struct throttle *throttle, struct outbox *outbox, uint64_t now_ms)
{
    if (throttle->refused > 0) {
        if (outbox->sent > throttle->refused) return false;
        outbox_rewind(outbox);
        throttle->refused = 0;
    }
    if (throttle->preview != 0 && !is_pending(outbox, throttle->preview)) throttle->preview = 0;
    if (throttle->preview != 0) return outbox->sent == 0;
    /* Whether a preview must be sent again depends on the responses to all earlier outputs. */
    if (outbox->sent > 0 && outbox->base + outbox->next < throttle->last_previewed) return false;
    return throttle->window == 0 || (outbox->sent < throttle->window && now_ms >= throttle->resume_ms);
}

bool throttle_peek(const struct throttle *throttle, const struct outbox *outbox, struct outbox_item *out)
{
    if (!outbox_peek(outbox, out)) return false;
    if (throttle->preview != 0) outbox_get(outbox, throttle->preview - 1, out);
    if ((throttle->disconnects || throttle->preview != 0) && out->delivery == 0) out->delivery = 1;
    return true;
}

void throttle_seek(struct throttle *throttle, struct outbox *outbox, uint64_t position)
{
    for (; outbox->base + outbox->next < position; throttle->refused++) {
        struct outbox_record *skipped = record_at(outbox, outbox->next);
        bool was_sent = skipped->was_sent;
        outbox_sent(outbox);
        skipped->was_sent = was_sent;
    }
    throttle->last_sent = position + 1;
}
