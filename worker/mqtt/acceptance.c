/* Applies the broker's limits to outputs and finds the outputs that make the broker disconnect. */
#include "worker/mqtt/acceptance.h"


#define CUT_MS 1000u /* A disconnect is attributed only to outputs sent within this time. */
/* Initial search length, doubled after each failed search. The broker reads in order, so the offender is among the
 * first outputs. */
#define ALONE_MIN 16u
#define ALONE_MAX 4096u
/* A resent offender causes a disconnect within this time. Later disconnects suggest a broker shutdown or a takeover. */
#define SOON_MS 500u
#define LATE_CUTS_MAX 8u /* Consecutive late disconnects that start a search anyway. */
#define SETTLED_MS 10000u /* A connection that lasts this long resets the search. */

/* ---- Announced limits ---- */
void acceptance_on_up(struct acceptance *a, const struct acceptance_limits *limits, uint64_t now_ms)
{
    a->limits = *limits;
    a->up_ms = now_ms;
    a->sent_ms = a->unnamed_ms = 0;
    a->refused.told = NULL;
    a->is_lone = false;
}
static void tell_once(const char **lack, bool *has_told, const char *what)
{
    if (*lack != NULL || *has_told) return;
    *has_told = true;
    *lack = what;
}
const char *acceptance_fit(struct acceptance *a, struct outbox_item *item)
{
    const char *lack = NULL;
    if (item->qos > a->limits.qos_max) {
        item->qos = a->limits.qos_max;
        tell_once(&lack, &a->has_told_qos, item->qos == 0 ? "QoS 1" : "QoS 2");
    }
    if (item->retain && !a->limits.has_retain) {
        item->retain = false;
        tell_once(&lack, &a->has_told_retain, "retained messages");
    }
    return lack;
}

/* ---- Suspects ---- */
static uint64_t hash_of(const struct outbox_item *item)
{
    uint64_t hash = UINT64_C(14695981039346656037) ^ item->qos ^ (uint64_t)item->retain << 8;      /* FNV-1a */
    for (const char *c = item->topic; *c != '\0'; c++) hash = (hash ^ (uint8_t)*c) * UINT64_C(1099511628211);
    return hash;
}
static struct acceptance_suspect *suspect_find(struct acceptance *a, uint64_t hash)
{
    for (uint32_t i = 0; i < a->suspects_count; i++)
        if (a->suspects[i].hash == hash) return &a->suspects[i];
    return NULL;
}
static void suspect_forget(struct acceptance *a, struct acceptance_suspect *suspect)
{
    struct acceptance_suspect *end = a->suspects + a->suspects_count--;
    memmove(suspect, suspect + 1, (size_t)(end - suspect - 1) * sizeof *suspect);
}
static void accuse(struct acceptance *a, const struct acceptance_suspect *culprit)
{
    struct acceptance_suspect *suspect = suspect_find(a, culprit->hash);
    if (suspect != NULL && culprit->bytes < suspect->bytes) {
        suspect_forget(a, suspect);
        suspect = NULL;
    }
    if (suspect == NULL) {
        if (a->suspects_count == ACCEPTANCE_SUSPECTS_MAX) suspect_forget(a, a->suspects);
        suspect = &a->suspects[a->suspects_count++];
        *suspect = *culprit;
    }
    bool is_clear = culprit->told != NULL || suspect->given_up > 0;
    suspect->told = culprit->told;
    suspect->cuts = is_clear ? ACCEPTANCE_CUTS : suspect->cuts + 1;
}
static enum acceptance_verdict give_up(struct acceptance *a, const struct acceptance_suspect *suspect)
{
    a->reason = suspect->told != NULL ? suspect->told : "the broker disconnects on this output; check that its topic, size, QoS and retain flag are allowed";
    a->searched = 0;
    return ACCEPTANCE_GIVE_UP;
}
static enum acceptance_verdict suspect_ask(struct acceptance *a, struct acceptance_suspect *suspect, uint32_t under_way, uint64_t now_ms)
{
    if (suspect->given_up >= ACCEPTANCE_BARRED_AFTER && now_ms < suspect->barred_until_ms) return give_up(a, suspect);
    if (suspect->cuts >= ACCEPTANCE_CUTS) {
        suspect->cuts = 0;
        suspect->given_up++;
        suspect->barred_until_ms = now_ms + ACCEPTANCE_BARRED_MS;
        return give_up(a, suspect);
    }
    return under_way == 0 && now_ms - a->up_ms >= ACCEPTANCE_STOOD_MS ? ACCEPTANCE_SEND_ALONE : ACCEPTANCE_WAIT;
}

/* ---- Sending ---- */
enum acceptance_verdict acceptance_ask(struct acceptance *a, const struct outbox_item *item, size_t bytes, uint32_t under_way, uint64_t now_ms)
{
    if (bytes > a->limits.packet_bytes_max) {
        a->reason = "exceeds the broker's maximum packet size";
        return ACCEPTANCE_GIVE_UP;
    }
    if (a->alone == 0 && a->suspects_count == 0) return ACCEPTANCE_SEND;
    if (a->is_lone) return ACCEPTANCE_WAIT;
    struct acceptance_suspect *suspect = suspect_find(a, hash_of(item));
    if (suspect != NULL && bytes >= suspect->bytes) return suspect_ask(a, suspect, under_way, now_ms);
    if (a->alone == 0) return ACCEPTANCE_SEND;
    return under_way == 0 ? ACCEPTANCE_SEND_ALONE : ACCEPTANCE_WAIT;
}
void acceptance_on_sent(struct acceptance *a, const struct outbox_item *item, size_t bytes, bool is_alone, uint64_t now_ms)
{
    a->sent_ms = now_ms;
    if (item->qos == 0 || !a->limits.names_refused) a->unnamed_ms = now_ms;
    if (!is_alone) return;
    a->is_lone = true;
    a->lone = (struct acceptance_suspect){ .hash = hash_of(item), .bytes = bytes };
}
void acceptance_on_refused(struct acceptance *a, const struct outbox_item *item, const char *told)
{
    struct outbox_item sent = *item;
    (void)acceptance_fit(a, &sent);
    a->refused = (struct acceptance_suspect){ .hash = hash_of(&sent), .told = told };
}
void acceptance_on_answer(struct acceptance *a)
{
    a->sent_ms = a->unnamed_ms = 0;
    acceptance_on_survived(a);
    if (!a->is_lone) return;
    struct acceptance_suspect *suspect = suspect_find(a, a->lone.hash);
    a->is_lone = false;
    if (a->alone > 0) a->alone--;
    if (suspect != NULL && a->lone.bytes >= suspect->bytes) suspect_forget(a, suspect);
}
static bool was_just_now(uint64_t then_ms, uint64_t now_ms)
{
    return then_ms != 0 && now_ms - then_ms <= CUT_MS;
}
/* Starts sending outputs one at a time after a disconnect that cannot be attributed to a specific output. */
static void search(struct acceptance *a, const char *told, uint64_t now_ms)
{
    if (now_ms - a->up_ms >= SETTLED_MS) a->searched = a->late_cuts = 0;
    if (told == NULL && now_ms - a->up_ms >= SOON_MS && ++a->late_cuts < LATE_CUTS_MAX) return;
    a->searched = a->searched == 0 ? ALONE_MIN : a->searched < ALONE_MAX ? a->searched * 2 : ALONE_MAX;
    a->alone = a->searched;
}
bool acceptance_on_cut(struct acceptance *a, const char *told, uint64_t now_ms)
{
    if (a->refused.told != NULL) {
        accuse(a, &a->refused);
        return true;
    }
    if (!was_just_now(a->sent_ms, now_ms)) return false;
    if (a->is_lone) {
        a->lone.told = told;
        accuse(a, &a->lone);
        return true;
    }
    search(a, told, now_ms);
    /* Without any of this evidence, the cause may be a session takeover by another client. */
    return told != NULL || a->suspects_count > 0 || was_just_now(a->unnamed_ms, now_ms);
}
bool acceptance_is_wary(const struct acceptance *a, uint64_t now_ms)
{
    return a->is_lone || (a->late_cuts > 0 && now_ms - a->up_ms < SETTLED_MS);
}
void acceptance_on_away(struct acceptance *a)
{
    a->alone = a->searched = a->late_cuts = 0;
    for (uint32_t i = 0; i < a->suspects_count; i++) a->suspects[i].cuts = 0;
}
