/* The `struct raft_io` that the core of libraft gets, on our own store. Its contract with the disk:
 *  - appends are told strictly in order, each after all before it are on disk; nothing is cancelled;
 *  - one batch at a time is written, by a thread of libuv's pool: everything that waits meanwhile becomes the next one, one write and one flush;
 *  - what fails says so, and everything behind it fails too.
 * And what the core of libraft 0.15.0 leaves to its caller:
 *  - a failed disk operation is final: nothing passes afterwards, and the owner is told once (the core would go on);
 *  - time is ours: it may be moved forward, which makes an election due at once;
 *  - after everything that may have changed the core's state the owner is called, outside of the core;
 *  - sending never fails: the core would free the same memory twice, or stop;
 *  - the rules of Raft that the core breaks are kept (core_rules.h);
 *  - the election timeout is never shorter than the disk needs to keep votes;
 *  - a tick that comes late is skipped once, so that messages which waited meanwhile are read before anybody is given up. */
#pragma once

#include <raft.h>
#include <stdbool.h>
#include <stdint.h>
#include <uv.h>

#include "common/base/text.h"

struct log_io;

struct log_io_options {                  /* the functions may be NULL, but for send */
    uv_loop_t *loop;                     /* borrowed */
    const char *directory;               /* borrowed for the call */
    bool is_new;                         /* an empty directory is a beginning, not a loss */
    bool has_others;                     /* other members are known, though a damaged log may name only this node */
    uint64_t file_bytes;                 /* of a file of the log; 0: LOG_FILE_BYTES */
    uint32_t check_ms;                   /* between two closed files or snapshots that are read once more */
    uint64_t seed;
    void *self;
    /* req->cb runs later, never in this call; false: it cannot be sent, and is not told. */
    bool (*send)(void *self, struct raft_io_send *req, const struct raft_message *message);
    /* Before the core sees a message; true: the owner has dealt with it (then it has no payload). */
    bool (*on_message)(void *self, const struct raft_message *message);
    void (*on_step)(void *self);         /* the core may have changed; called outside of it */
    void (*on_fail)(void *self);         /* once; log_io_failure says what */
    void (*on_written)(void *self, double seconds);      /* log entries are on disk, so long after they were handed over */
    /* The next file of the log cannot be made: the disk is full or fails, while there is still room in the present one. `why` NULL: it can
     * again. */
    void (*on_scarce)(void *self, const char *why);
    /* Such a file is damaged, says `what`. The next entry that is applied makes a snapshot that does without it; NULL: then all is sound again. */
    void (*on_damage)(void *self, const char *what);
};

/* ERR_IO with a sentence. */
MUST_CHECK int log_io_open(struct log_io **out, const struct log_io_options *options, struct text_builder *why);
struct raft_io *log_io_of_core(struct log_io *log);          /* for raft_init; borrowed until closed */
/* What has come from another member. Takes the payload. */
void log_io_receive(struct log_io *log, struct raft_message *message);
/* As the core sends. */
void log_io_send(struct log_io *log, struct raft_io_send *req, const struct raft_message *message, raft_io_send_cb cb);
/* Moves time forward by more than any election timeout and ticks: a follower becomes a candidate, a candidate starts over.
 * Muted: nothing is sent meanwhile, the node only stops believing in its leader and will grant votes. */
void log_io_expire(struct log_io *log, bool is_muted);
void log_io_step(struct log_io *log);                        /* after the core was changed from outside */
bool log_io_may_elect(struct log_io *log);
bool log_io_is_late(const struct log_io *log);               /* the loop was not served for a while */
/* It has never voted, nor followed anybody: it may begin a group. Once the core is initialised. */
bool log_io_is_blank(const struct log_io *log);
/* From on_damage to on_damage. */
bool log_io_is_damaged(const struct log_io *log);
/* What was found damaged at the start; nothing is appended if all was sound. false: it has lost what it had acknowledged, and does not vote until
 * it has that again. */
bool log_io_explain(const struct log_io *log, struct text_builder *out);
/* Nothing passes any more, because of `what`, unless it has failed before. */
void log_io_fail(struct log_io *log, const char *what);
const char *log_io_failure(const struct log_io *log);        /* a sentence; "" while nothing has failed */
/* After the core was closed (or never initialised). NULL is fine. */
void log_io_free(struct log_io *log);
