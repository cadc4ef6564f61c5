/* The record of which content of its files `perun run` has applied, and the decision what to apply next. It has one
 * entry for each part (cli/client/parts.h). This module reads no files and sends no requests. */
#pragma once

#include "common/base/arena.h"
#include "common/base/map.h"
#include "common/json/value.h"

enum file_state {
    FILE_IN_EFFECT,
    FILE_OVERRIDDEN, /* The cluster was changed after the file, and that change stays. */
    FILE_MISSING, /* A pipeline has no file. */
    FILE_DUE, /* It is applied until the cluster accepts or rejects it. */
    FILE_REJECTED, /* It waits for the next save. */
    FILE_UNWATCHED, /* It was saved after a start without --watch. */
    FILE_STATES
};

struct file_entry { /* A zeroed entry describes a part that was never seen. The hashes are 0 for "none". */
    enum file_state state;
    uint64_t accepted; /* The last content that the cluster accepted, or that a later change has overridden. */
    uint64_t content, deployed; /* The part and its object in the cluster, when they were last compared. */
    uint64_t since_ms; /* The wall time at which the state began. */
    const char *file;
    const char *cause; /* Describes the state for health conditions. NULL if there is nothing to report. */
    const char *removal_fix; /* Set if the file of a pipeline has disappeared. It is not read back from disk. */
};

struct file_record { /* A zeroed struct is empty. */
    struct map entries; /* By a key such as "pipeline site/hot" or "connector plant". */
    /* Maps each group to a pointer to its uint64_t version at the last comparison. Later versions are unexamined. */
    struct map versions;
    bool has_compared; /* False until the files were compared with the cluster for the first time. */
    struct arena arena; /* Owns the entries and the versions. */
};

struct file_facts {
    uint64_t content, deployed; /* As in struct file_entry. */
    bool is_deployed; /* The cluster has this content. */
    bool was_deployed; /* The cluster had this content in an unexamined version. */
    bool is_save, watches; /* See cli/site/reconcile.h. */
};

/* Returns the next state of a part that a file defines. */
enum file_state file_decide(const struct file_entry *before, struct file_facts facts);

/* Returns a zeroed entry if the key is missing. */
const struct file_entry *file_record_get(const struct file_record *record, const char *key);
void file_record_put(struct file_record *record, const char *key, struct file_entry entry); /* Copies the strings. */
uint64_t file_record_version(const struct file_record *record, const char *group); /* 0 if the group is missing. */
void file_record_put_version(struct file_record *record, const char *group, uint64_t version);
/* The coordinator reads the conditions from this JSON text (coordinator/api/file_conditions.h). */
void file_record_write(struct text_builder *out, const struct file_record *record);
/* Fills an empty record. Returns ERR_PARSE and leaves it empty if `text` is not a record. */
MUST_CHECK int file_record_parse(struct file_record *out, struct text text);
void file_record_free(struct file_record *record);
