#include "raft/message_codec.h"

#include <string.h>

#include "common/base/err.h"
#include "common/base/mem.h"

#define INDEX_MAX (UINT64_MAX >> 2) /* Far above any real term or index. Prevents overflow in sums. */
/* libraft's encoding is a format byte and a count, then each server's id, NUL-terminated address and role. */
#define CONFIGURATION_FORMAT 1u

enum { PHASE_PRE_VOTE = 1, PHASE_VOTE = 2 }; /* Stored in the flags of a vote result. A ping may have 0. */

struct head { /* Header of every message. The meaning of a, b, c and d depends on the type. */
    uint8_t type, flags;
    uint16_t unused;
    uint32_t count; /* Number of entries, or size of the configuration in bytes. */
    uint64_t a, b, c, d;
};

struct entry_head { /* All entry headers of a message come first, followed by all payloads. */
    uint64_t term;
    uint32_t length, type;
};

/* ---- Configurations ---- */

struct raft_configuration configuration_of_one(raft_id voter, const char *address)
{
    struct raft_configuration configuration;
    raft_configuration_init(&configuration);
    INVARIANT(raft_configuration_add(&configuration, voter, address, RAFT_VOTER) == 0);
    return configuration;
}

struct raft_configuration configuration_copy(const struct raft_configuration *from)
{
    struct raft_configuration copy = {0};
    for (unsigned i = 0; i < from->n; i++) {
        const struct raft_server *server = &from->servers[i];
        INVARIANT(raft_configuration_add(&copy, server->id, server->address, server->role) == 0);
    }
    return copy;
}

void configuration_encode(struct bytes_buffer *out, const struct raft_configuration *configuration)
{
    struct raft_buffer encoded;
    INVARIANT(raft_configuration_encode(configuration, &encoded) == 0);
    bytes_buffer_append(out, encoded.base, encoded.len);
    raft_free(encoded.base);
}

static int take_server(struct bytes *in, struct raft_configuration *out)
{
    uint64_t id;
    uint8_t role;
    struct bytes address;
    if (!bytes_take(in, &id, sizeof id) || id == 0 || in->length == 0) return ERR_PROTOCOL;
    const uint8_t *end = memchr(in->data, 0, in->length);
    if (end == NULL || !bytes_cut(in, (size_t)(end - in->data) + 1, &address) || !bytes_take(in, &role, 1) ||
        role > RAFT_SPARE)
        return ERR_PROTOCOL;
    return raft_configuration_add(out, id, (const char *)address.data, role) == 0 ? 0 : ERR_PROTOCOL;
}

int configuration_decode(struct raft_configuration *out, struct bytes in)
{
    uint8_t format;
    uint64_t count;
    raft_configuration_init(out);
    if (!bytes_take(&in, &format, 1) || format != CONFIGURATION_FORMAT || !bytes_take(&in, &count, sizeof count) ||
        count == 0)
        return ERR_PROTOCOL;
    int rc = 0;
    for (uint64_t i = 0; rc == 0 && i < count; i++) rc = take_server(&in, out);
    if (rc == 0 && in.length >= 8) rc = ERR_PROTOCOL;
    if (rc != 0) raft_configuration_close(out);
    return rc;
}

/* ---- Encoding ---- */

static void encode_entries(struct bytes_buffer *out, const struct raft_entry *entries, unsigned count)
{
    for (unsigned i = 0; i < count; i++) {
        struct entry_head head = {
            .term = entries[i].term, .length = (uint32_t)entries[i].buf.len, .type = entries[i].type};
        bytes_buffer_append(out, &head, sizeof head);
    }
    for (unsigned i = 0; i < count; i++) bytes_buffer_append(out, entries[i].buf.base, entries[i].buf.len);
}

static struct head head_of_append_entries(const struct raft_append_entries *m, unsigned from, unsigned to)
{
    struct head head = {.count = to - from, .a = m->term, .b = m->prev_log_index + from};
    head.c = from == 0 ? m->prev_log_term : m->entries[from - 1].term;
    head.d = m->leader_commit < head.b + head.count ? m->leader_commit : head.b + head.count;
    return head;
}

void message_encode_snapshot_head(struct bytes_buffer *out, const struct raft_install_snapshot *m)
{
    struct head head = {
        .type = RAFT_INSTALL_SNAPSHOT, .a = m->term, .b = m->last_index, .c = m->last_term, .d = m->conf_index};
    size_t at = out->length;
    bytes_buffer_append(out, &head, sizeof head);
    configuration_encode(out, &m->conf);
    head.count = (uint32_t)(out->length - at - sizeof head);
    memcpy(out->data + at, &head, sizeof head);
}

void message_encode(struct bytes_buffer *out, const struct raft_message *message, unsigned from, unsigned to)
{
    struct head head = {0};
    if (message->type == RAFT_INSTALL_SNAPSHOT) {
        message_encode_snapshot_head(out, &message->install_snapshot);
        bytes_buffer_append(out, message->install_snapshot.data.base, message->install_snapshot.data.len);
        return;
    }
    if (message->type == RAFT_APPEND_ENTRIES) {
        head = head_of_append_entries(&message->append_entries, from, to);
    } else if (message->type == RAFT_APPEND_ENTRIES_RESULT) {
        const struct raft_append_entries_result *m = &message->append_entries_result;
        head = (struct head){.a = m->term, .b = m->rejected, .c = m->last_log_index};
    } else if (message->type == RAFT_REQUEST_VOTE) {
        const struct raft_request_vote *m = &message->request_vote;
        head = (struct head){.flags = (uint8_t)(m->disrupt_leader | m->pre_vote << 1),
                             .a = m->term,
                             .b = m->candidate_id,
                             .c = m->last_log_index,
                             .d = m->last_log_term};
    } else if (message->type == RAFT_REQUEST_VOTE_RESULT) {
        const struct raft_request_vote_result *m = &message->request_vote_result;
        head = (struct head){.flags = (uint8_t)(m->vote_granted | (m->pre_vote ? PHASE_PRE_VOTE : PHASE_VOTE) << 1),
                             .a = m->term};
    } else {
        const struct raft_timeout_now *m = &message->timeout_now;
        head = (struct head){.a = m->term, .b = m->last_log_index, .c = m->last_log_term};
    }
    head.type = (uint8_t)message->type;
    bytes_buffer_append(out, &head, sizeof head);
    if (message->type == RAFT_APPEND_ENTRIES) encode_entries(out, message->append_entries.entries + from, to - from);
}

/* ---- Decoding ---- */

/* Checks that terms never decrease and that configuration entries can be decoded. libraft checks neither. */
static bool is_entry_valid(const struct entry_head *head, raft_term term_before, raft_term term_of_leader,
                           struct bytes *payloads)
{
    struct bytes payload;
    struct raft_configuration configuration;
    if (head->term == 0 || head->term < term_before || head->term > term_of_leader || head->type < RAFT_COMMAND ||
        head->type > RAFT_CHANGE)
        return false;
    if (!bytes_cut(payloads, head->length, &payload)) return false;
    if (head->type != RAFT_CHANGE) return true;
    if (configuration_decode(&configuration, payload) != 0) return false;
    raft_configuration_close(&configuration);
    return true;
}

static int decode_entries(struct raft_append_entries *m, struct bytes in)
{
    struct bytes heads;
    struct entry_head head;
    raft_term term = m->prev_log_term;
    if (m->n_entries > in.length / sizeof head || !bytes_cut(&in, m->n_entries * sizeof head, &heads))
        return ERR_PROTOCOL;
    struct bytes left = heads, payloads = in;
    while (bytes_take(&left, &head, sizeof head)) {
        if (!is_entry_valid(&head, term, m->term, &payloads)) return ERR_PROTOCOL;
        term = head.term;
    }
    if (payloads.length != 0) return ERR_PROTOCOL;
    /* One allocation holds the entries, followed by their payloads. */
    m->entries = mem_alloc(m->n_entries * sizeof *m->entries + in.length);
    uint8_t *copy = (uint8_t *)(m->entries + m->n_entries);
    if (in.length > 0) memcpy(copy, in.data, in.length);
    for (size_t i = 0, used = 0; bytes_take(&heads, &head, sizeof head); used += head.length, i++)
        m->entries[i] = (struct raft_entry){.term = head.term, .type = head.type, .buf = {copy + used, head.length}};
    return 0;
}

static int decode_append_entries(struct raft_append_entries *m, const struct head *head, struct bytes in)
{
    *m = (struct raft_append_entries){.term = head->a,
                                      .prev_log_index = head->b,
                                      .prev_log_term = head->c,
                                      .leader_commit = head->d,
                                      .n_entries = head->count};
    if ((head->b == 0) != (head->c == 0) || head->c > head->a || head->d > head->b + head->count) return ERR_PROTOCOL;
    if (head->count > 0) return decode_entries(m, in);
    return in.length == 0 ? 0 : ERR_PROTOCOL;
}

static int decode_snapshot(struct raft_install_snapshot *m, const struct head *head, struct bytes in)
{
    struct bytes configuration;
    *m = (struct raft_install_snapshot){
        .term = head->a, .last_index = head->b, .last_term = head->c, .conf_index = head->d};
    if (head->b == 0 || head->c == 0 || head->c > head->a || head->d > head->b ||
        !bytes_cut(&in, head->count, &configuration))
        return ERR_PROTOCOL;
    if (configuration_decode(&m->conf, configuration) != 0) return ERR_PROTOCOL;
    m->data = (struct raft_buffer){.base = raft_malloc(in.length + 1), .len = in.length};
    INVARIANT(m->data.base != NULL);
    if (in.length > 0) memcpy(m->data.base, in.data, in.length);
    return 0;
}

static int decode_plain(struct raft_message *out, const struct head *head)
{
    switch (head->type) {
    case RAFT_APPEND_ENTRIES_RESULT:
        out->append_entries_result =
            (struct raft_append_entries_result){.term = head->a, .rejected = head->b, .last_log_index = head->c};
        return 0;
    case RAFT_REQUEST_VOTE:
        out->request_vote = (struct raft_request_vote){.term = head->a,
                                                       .candidate_id = head->b,
                                                       .last_log_index = head->c,
                                                       .last_log_term = head->d,
                                                       .disrupt_leader = head->flags & 1,
                                                       .pre_vote = head->flags >> 1 & 1};
        return 0;
    case RAFT_REQUEST_VOTE_RESULT:
        if (head->flags >> 1 > PHASE_VOTE) return ERR_PROTOCOL;
        /* libraft ignores `pre_vote` before version 2, and would count a late pre-vote as a vote. */
        out->request_vote_result = (struct raft_request_vote_result){.version = 2,
                                                                     .term = head->a,
                                                                     .vote_granted = head->flags & 1,
                                                                     .pre_vote = head->flags >> 1 == PHASE_PRE_VOTE};
        return 0;
    case RAFT_TIMEOUT_NOW:
        out->timeout_now =
            (struct raft_timeout_now){.term = head->a, .last_log_index = head->b, .last_log_term = head->c};
        return 0;
    }
    return ERR_PROTOCOL;
}

int message_decode(struct raft_message *out, struct bytes in)
{
    struct head head;
    if (!bytes_take(&in, &head, sizeof head)) return ERR_PROTOCOL;
    /* A vote result with term 0 is a ping (see replog_peers.c). */
    bool has_term = head.a > 0 || head.type == RAFT_REQUEST_VOTE_RESULT;
    if (!has_term || head.a > INDEX_MAX || head.b > INDEX_MAX || head.c > INDEX_MAX || head.d > INDEX_MAX)
        return ERR_PROTOCOL;
    out->type = head.type;
    if (head.type == RAFT_APPEND_ENTRIES) return decode_append_entries(&out->append_entries, &head, in);
    if (head.type == RAFT_INSTALL_SNAPSHOT) return decode_snapshot(&out->install_snapshot, &head, in);
    return in.length == 0 && head.count == 0 ? decode_plain(out, &head) : ERR_PROTOCOL;
}

void message_free_payload(struct raft_message *message)
{
    if (message->type == RAFT_APPEND_ENTRIES && message->append_entries.n_entries > 0) {
        free(message->append_entries.entries);
    } else if (message->type == RAFT_INSTALL_SNAPSHOT) {
        raft_configuration_close(&message->install_snapshot.conf);
        raft_free(message->install_snapshot.data.base);
    }
}
