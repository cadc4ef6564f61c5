/* Decides whether a refusal concerns one output or all of them. The HTTP status 400 and the MQTT reason code 0x83 can
 * mean a malformed output, but also a deleted webhook or a failed database. No I/O.
 *
 * An output becomes a dead letter only if the peer refuses it, then accepts a later output, and then refuses it again.
 * After the acceptance, the output is "singled out", and each refusal is a strike against it. If the peer accepts an
 * output that it has refused, all evidence is void.
 *
 * The outputs of a key are sent in order, so they may all wait behind a refused one. A preview sends one of them out of
 * turn, directly after a refusal. There are two kinds:
 * - A scan previews the outputs in order. The first that is accepted singles out those before it.
 * - A scout skips ahead if a scan is too short. Its acceptance singles out nothing, but lifts the limit of the scan.
 *
 * If only dead letters precede an accepted preview, it was in order and is delivered. Otherwise it is sent again in its
 * turn, so that the receiver ends with the newest value of the key. */
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#define REFUSALS_KEYS 4096u /* Keys with equal hashes modulo this number are treated as a single key. */
#define REFUSALS_EXPIRING_S 10u
#define REFUSALS_PREVIEWS_MAX 8u /* Beyond this number, the oldest accepted preview is sent again in its turn. */

struct refusals_output {
    uint64_t rank; /* The output's place in the order of the sink, from 1. */
    uint16_t key; /* Below REFUSALS_KEYS. */
};

struct refusal { /* The refusals of one key since its last accepted output. */
    uint64_t rank; /* The last refused output, or 0. */
    uint64_t request; /* The request that contained it. */
    uint64_t retry_at_ms;
    /* Nonzero if the key itself was blamed for a dead letter. The evidence also applies to its outputs below this rank.
     */
    uint64_t blamed_rank;
    uint32_t strikes;
};

struct refusals { /* A zeroed struct is empty. */
    struct refusal *by_key; /* Owned. NULL before the first refusal. */
    uint64_t requests; /* The number of started requests. The caller increments it, and numbers them from 1. */
    struct refusals_streak { /* The unexplained refusals since the last acceptance or dead letter. */
        uint64_t scanned_rank; /* All pending outputs up to this one were refused in the current round. */
        uint64_t scout_rank; /* The latest scout. */
        uint64_t since_ms, round_ms, scan_until_ms;
        uint32_t count, scans, scans_max;
        bool wants_scout; /* The round has not had its scout. */
        bool has_scouted; /* A scout was accepted. */
    } streak;
    /* The remaining fields are private. */
    uint64_t suspect_request; /* The latest request whose output was refused for the first time. */
    uint64_t accepted_rank; /* The latest output that was sent and accepted after all first refusals. */
    uint64_t accused_rank; /* A scan has singled out the pending outputs up to this one. */
    uint64_t selective_until_ms; /* Until this time, the peer is known to refuse single outputs. */
    uint64_t erratic_until_ms; /* Until this time, the peer is known to refuse good outputs. */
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
static inline bool refusals_is_singled_out(const struct refusals *all, uint64_t rank)
{
    return rank < all->accepted_rank || rank <= all->accused_rank;
}
/* True if the oldest output of a key may be sent now. */
bool refusals_is_due(const struct refusals *all, struct refusals_output output, uint64_t now_ms);
/* True if the peer seems to refuse everything, so that the sink must report that and back off. */
bool refusals_is_outage(const struct refusals *all, uint64_t now_ms);

/* These two record the response for the oldest output of a key. */
void refusals_on_accepted(struct refusals *all, struct refusals_output output, uint64_t request, uint64_t now_ms);
enum refusal_kind {
    REFUSAL_OF_CONTENT,
    REFUSAL_OF_KEY, /* The key, such as a recipient, is the more likely cause. */
    REFUSAL_OF_EXPIRING, /* The output expires within REFUSALS_EXPIRING_S, which leaves no time for pauses. */
};
/* Returns true if the output must become a dead letter. */
bool refusals_on_refused(struct refusals *all, struct refusals_output output, uint64_t request, enum refusal_kind kind,
                         uint64_t now_ms);
void refusals_on_batch_refused(struct refusals *all, uint64_t now_ms); /* For a request with several outputs. */

/* ---- Previews ---- */

struct refusals_choices { /* The ranks of outputs that could be previewed. Each is 0 if there is none. */
    uint64_t unscanned; /* The first after streak.scanned_rank. */
    uint64_t corrected; /* The first of those that a newer version of the program may have produced. */
    uint64_t newest;
};
/* Returns the rank of the output to preview now, or 0. Call it only directly after a refusal. */
uint64_t refusals_choose_preview(struct refusals *all, struct refusals_choices choices, uint64_t now_ms);
void refusals_on_preview_accepted(struct refusals *all, struct refusals_preview preview, uint64_t request);
/* Also call it for an output that was in flight behind refused ones, if the peer responds in order. */
void refusals_on_preview_refused(struct refusals *all, uint64_t rank, uint64_t request);
/* True if the output was accepted as a preview, and no earlier output of its key has been accepted since. In its turn,
 * it is delivered without being sent. */
bool refusals_was_previewed(const struct refusals *all, uint64_t rank, uint64_t identity);

void refusals_free(struct refusals *all);
