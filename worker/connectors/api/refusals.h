/* Decides whether a refusal concerns one output or all of them. The HTTP status 400 and the MQTT reason code 0x83 can
 * mean a malformed output, but also a deleted webhook or a failed database. No I/O.
 *
 * An output becomes a dead letter only if the peer accepts a later output, the witness, and still refuses this one. The
 * output is then "singled out", and each further refusal is a strike against it. The witness stops counting when the
 * peer begins to refuse an output that was sent after it, or accepts an output that it has refused.
 *
 * The outputs of a key are sent in order, so they may all wait behind a refused one. A preview sends one of them out of
 * turn, directly after a refusal. If only dead letters precede it, an accepted preview was in order and is delivered.
 * Otherwise it is sent again in its turn, so that the receiver ends with the newest value of the key. */
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#define REFUSALS_KEYS 4096u /* Keys with equal hashes modulo this number are treated as a single key. */
#define REFUSALS_PREVIEWS_MAX 8u /* Beyond this number, the oldest accepted preview is sent again in its turn. */

struct refusals_output {
    uint64_t rank; /* The output's place in the order of the sink, from 1. */
    uint16_t key; /* Below REFUSALS_KEYS. */
};

struct refusal { /* The refusals of one key since its last accepted output. */
    uint64_t rank; /* The last refused output, or 0. */
    uint64_t request; /* The request that contained it. */
    uint64_t retry_at_ms;
    uint64_t covered_rank; /* The witness of the last dead letter, which also counts against the outputs before it. */
    uint32_t strikes;
};

struct refusals { /* A zeroed struct is empty. */
    struct refusal *by_key; /* Owned. NULL before the first refusal. */
    uint64_t requests; /* The number of started requests. The caller increments it, and numbers them from 1. */
    struct refusals_streak { /* The unexplained refusals since the last acceptance or dead letter. */
        uint64_t scanned_rank; /* The last output that was previewed in sequence. */
        uint64_t since_ms, next_round_ms;
        uint32_t count;
        uint32_t scans; /* This and the two flags are the previews that remain in the current round. */
        bool wants_next, wants_newest;
    } streak;
    /* The remaining fields are private. */
    uint64_t suspect_request; /* The latest request whose output was refused for the first time. */
    struct refusals_witness {
        uint64_t rank, request;
        uint64_t covered_rank; /* An accepted preview counts against all earlier outputs, also those not yet sent. */
        uint32_t dead_letters;
        bool is_confirmed; /* The peer has accepted a second request. */
    } witness;
    uint64_t selective_until_ms; /* Until this time, the peer is known to refuse single outputs. */
    struct refusals_preview { /* An accepted preview. An unused item has the rank 0. */
        struct refusals_output output;
        uint64_t identity; /* A full buffer can give the rank of a queued output to another one. */
    } previews[REFUSALS_PREVIEWS_MAX];
    uint32_t previews_count;
};

static inline struct refusal refusals_of(const struct refusals *all, uint16_t key)
{
    return all->by_key == NULL ? (struct refusal){0} : all->by_key[key];
}
bool refusals_is_singled_out(const struct refusals *all, uint64_t rank);
/* True if the oldest output of a key may be sent now. */
bool refusals_is_due(const struct refusals *all, struct refusals_output output, uint64_t now_ms);
/* True if the peer seems to refuse everything, so that the sink must report that and back off. */
bool refusals_is_outage(const struct refusals *all, uint64_t now_ms);

/* These two record the response for the oldest output of a key. */
void refusals_on_accepted(struct refusals *all, struct refusals_output output, uint64_t request);
/* Returns true if the output must become a dead letter. `blames_key` is true if the refusal is more likely to concern
 * the key, such as a recipient, than the content. */
bool refusals_on_refused(struct refusals *all, struct refusals_output output, uint64_t request, bool blames_key,
                         uint64_t now_ms);

/* ---- Previews ---- */

struct refusals_choices { /* The ranks of outputs that could be previewed. Each is 0 if there is none. */
    uint64_t next; /* The first that waits behind a refused output. */
    uint64_t unscanned; /* The first after streak.scanned_rank. */
    uint64_t newest;
};
/* Returns the rank of the output to preview now, or 0. Call it only directly after a refusal. */
uint64_t refusals_choose_preview(struct refusals *all, struct refusals_choices choices);
/* `is_after_edit` is true if the output may come from another version of the program than the oldest refused one. */
void refusals_on_preview_accepted(struct refusals *all, struct refusals_preview preview, uint64_t request,
                                  bool is_after_edit);
/* Records the refusal of a preview, or with the rank 0, that of a request with several outputs. */
void refusals_on_inconclusive(struct refusals *all, uint64_t rank, uint64_t request, uint64_t now_ms);
/* True if the output was accepted as a preview, and no earlier output of its key has been accepted since. In its turn,
 * it is delivered without being sent. */
bool refusals_was_previewed(const struct refusals *all, uint64_t rank, uint64_t identity);

void refusals_free(struct refusals *all);
