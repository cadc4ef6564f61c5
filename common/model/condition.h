/* The health model. A pipeline is as healthy as its most severe condition. conditions.def lists the conditions. */
#pragma once

#include "common/base/text.h"

#define CONDITION_TEXT_BYTES_MAX 400u /* A longer cause or fix is truncated. */
#define CONDITION_REPORTS_MAX 200u /* Per heartbeat. Further reports follow in the next heartbeats. */

/* Starts the reason for a state reset that is the expected effect of an update. */
#define CONDITION_UPDATE_PREFIX "the update changed "
/* These end a pipeline's error while its connection attempt is still in progress. Coordinators recognize them in the
 * reports of workers, so the texts must not change between versions. */
#define CONDITION_CONNECTING "no response yet"
#define CONDITION_CATCHING_UP "still receiving the queued inputs"
/* Starts the reason for a wait or a state reset that is the expected effect of a restore. */
#define CONDITION_RESTORE_PREFIX "the backup was restored; "
/* Starts the last part of a fix if that part discards data or undoes a change. Notifications omit it. */
#define CONDITION_LAST_RESORT "; only if "

/* A row of conditions.def, which is a condition or a further cause of one. */
enum condition_type {
#define X(TYPE, ...) CONDITION_##TYPE,
#define CAUSE X
#include "common/model/conditions.def"
#undef CAUSE
#undef X
    CONDITION_TYPES
};

enum severity { SEVERITY_INFO, SEVERITY_DEGRADED, SEVERITY_FAILING, SEVERITIES };

enum condition_kind {
    CONDITION_KIND_ONGOING, /* Clears when its cause ends. */
    CONDITION_KIND_RECURRING, /* Counts occurrences. Clears when they stop or are acknowledged. */
    CONDITION_KIND_LOSS, /* Counts occurrences. Clears only when they are acknowledged. */
};

struct condition_def { /* The strings are static. */
    const char *key; /* Identifies the row in heartbeats and in the Raft log. */
    const char *name; /* The name that users see. The causes of a condition share it. */
    enum severity severity;
    enum condition_kind kind;
    const char *alert, *unit, *problem, *impact, *fix;
};
struct condition_def condition_def(enum condition_type type);

/* Readings of a counter that outlasts an epoch, which is a broker's count of dropped messages or a pipeline's count of
 * discarded records. The coordinators store the latest reading, and compare it with the first one of the next epoch to
 * find the drops that no worker reported. */
struct drop_readings {
    uint64_t first; /* 0 if the pipeline cannot have been affected before this epoch. */
    uint64_t latest;
};

/* A worker's latest observation of one condition of one instance. */
struct condition_report {
    const char *pipeline_id;
    const char *type; /* See condition_def.key. */
    uint64_t epoch;
    uint64_t seq; /* Increases with each change within the epoch. */
    uint64_t count; /* Occurrences in this epoch. */
    struct drop_readings drops; /* Only for broker drops, lost outputs and lost inputs. */
    bool is_active;
    const char *cause; /* May be NULL. */
    const char *fix; /* NULL selects the fix in the table. */
};

enum condition_type condition_find(const char *key); /* Returns CONDITION_TYPES for NULL or an unknown key. */
/* True if `name` is NULL, or is the row's name or key. */
bool condition_is_named(enum condition_type type, const char *name);
/* True if the occurrences are invalid inputs that need no action yet, so that their severity is SEVERITY_INFO.
 * `span_ms` is the time from the first to the last one. `fix` is that of the report, and may be NULL. */
bool condition_is_minor(enum condition_type type, uint64_t count, uint64_t span_ms, const char *fix);
const char *severity_name(enum severity severity); /* "info", "degraded" or "failing". */
const char *severity_health(enum severity worst); /* "healthy", "degraded" or "failing". */
/* Appends the fix from the table with its placeholders expanded. */
void condition_append_fix(struct text_builder *out, enum condition_type type, const char *group, const char *pipeline);
