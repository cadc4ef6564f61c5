/* The commands that the Raft log replicates. The proposer generates all ids and timestamps, so that apply is
 * deterministic. A command is encoded as one JSON object, and unknown fields are ignored:
 *     {"kind":"WORKER_LOST","at_ms":..,"actor":..,"request_id":..,"node":..,"claim":{..},"data":{..}}
 *
 * To build a command:
 *     struct command *cmd = command_new(COMMAND_WORKER_UNDRAINED, wall_ms, node);
 *     cmd->actor = command_text(cmd, TEXT("ci"));
 *     cmd->worker_undrained.id = command_text(cmd, id);
 *     command_encode(cmd, &buffer);
 *     command_free(cmd); */
#pragma once

#include "common/base/arena.h"
#include "common/base/bytes.h"
#include "coordinator/control/state/state.h"

enum command_kind {
#define COMMAND(KIND, name) COMMAND_##KIND,
#include "coordinator/control/state/command.def"
    COMMAND_KIND_COUNT
};

/* Whether a joining worker stores pipeline state on disk. */
enum state_disk {
    STATE_DISK_UNSPECIFIED = 0, /* Keep the previous setting. */
    STATE_DISK_NONE = 1,
    STATE_DISK_PERSISTENT = 2
};

/* Generates a struct for each list item (such as command_move) and each command (such as command_worker_lost). */
#define ITEM(name) struct command_##name {
#define ITEM_END(name) \
    } \
    ;
#define COMMAND(KIND, name) struct command_##name {
#define COMMAND_END(name) \
    } \
    ;
#define STR(field) char *field; /* NULL if absent. */
#define JSON(field) char *field; /* Serialized JSON value, or NULL if absent. */
#define STRS(field) struct text_list field;
#define U64(field) uint64_t field;
#define U32(field) uint32_t field;
#define F64(field) double field;
#define BOOL(field) bool field;
#define ENUM(type, field) enum type field;
#define LIST(item, field) \
    struct { \
        struct command_##item *items; \
        uint32_t count; \
    } field;
#include "coordinator/control/state/command.def"

struct json;

/* All pointers in a command refer to `memory`, or are borrowed until the command is encoded or applied. */
struct command {
    enum command_kind kind;
    uint64_t at_ms; /* The proposer's wall-clock time. */
    char *actor; /* NULL means "system". */
    char *request_id; /* May be NULL. */
    uint32_t node; /* Node id of the proposer. */
    /* Optional idempotency key. The command fails with ERR_REPEATED if the key was already used. */
    struct command_claim claim;
    union {
#define COMMAND(KIND, name) struct command_##name name;
#include "coordinator/control/state/command.def"
    };
    struct arena memory;
    struct json *tree; /* Parsed JSON of a decoded command, otherwise NULL. */
};

struct command_list { /* Owns its commands. A zeroed struct is empty. */
    struct command **items;
    uint32_t count;
    uint32_t capacity;
};

/* Creates a command with all other fields zeroed. Free it with command_free. */
struct command *command_new(enum command_kind kind, uint64_t at_ms, uint32_t node);
/* Copies a string into the command's arena. Returns NULL for an empty string. */
char *command_text(struct command *cmd, struct text value);
/* Allocates `count` zeroed elements in the command's arena. */
void *command_items(struct command *cmd, uint32_t count, size_t size_bytes);
void command_encode(const struct command *cmd, struct bytes_buffer *out);
/* Decodes a command, which the caller then owns. Returns ERR_PARSE, ERR_TYPE or ERR_TOO_BIG for malformed input, and
 * ERR_UNSUPPORTED for a command from a newer version. */
MUST_CHECK int command_decode(struct command **out, struct bytes encoded);
const char *command_kind_name(enum command_kind kind); /* For example "WORKER_LOST". */
void command_free(struct command *cmd); /* Accepts NULL. */

void command_list_add(struct command_list *list, struct command *cmd); /* Takes ownership of `cmd`. */
void command_list_free(struct command_list *list); /* Also frees the commands. */
