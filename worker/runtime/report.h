/* Messages from a runner to the control loop. */
#pragma once

#include "common/model/backlog.h"
#include "common/model/condition.h"
#include "worker/connectors/api/connector.h"

struct channel;
struct feed;
struct runner;

enum report_kind {
    REPORT_READY, /* The channel is connected and subscribed. */
    REPORT_DOWN, /* The channel disconnected or failed to connect. Sets `end` and `text`. */
    REPORT_TAKEN_OVER, /* The broker is reachable after the channel's disconnect, which suggests a session takeover. */
    REPORT_UNREACHABLE, /* The broker is unreachable after the channel's disconnect. */
    REPORT_RECOVERED, /* The channel's broker has been reachable for a while. See runner_await_brokers. */
    REPORT_SLOW, /* The channel's connection attempt has had no response for a while. Sets `text`. */
    REPORT_CATCHING_UP, /* The channel receives inputs, but is not subscribed yet. `text` replaces its last error. */
    REPORT_DRAINED, /* All broker sessions of the runner are empty. */
    REPORT_RETIRED_FINISHED, /* The session of a retired channel was drained, adopted or abandoned. */
    /* `text` is a traced input as JSON. `number` is 1 if the input was counted as buffered, but its result was filtered
     * out. */
    REPORT_TRACED,
    REPORT_TRACED_DELIVERY, /* `text` is a traced output and the response of its sink, as JSON. */
    REPORT_HAS_STATE, /* The operators have state for the first time. */
    REPORT_VOLATILE_INPUTS, /* The runner would lose inputs while it is disconnected. Sent once. */
    REPORT_LOAD_MARK, /* channel_shared.load_mark has changed. */
    REPORT_ALARMS_REMOVED, /* The outputs of runner_remove_alarms and all earlier ones are delivered. */
    REPORT_STANDBY_IN_SYNC, /* The standby with epoch `number` is in sync. */
    /* The standby with epoch `number` was lost. Outputs are deferred until it is removed. */
    REPORT_STANDBY_LOST,
    REPORT_INPUT_WAITING, /* The first input has arrived while the input gate is closed. */
    REPORT_PAUSED, /* runner_pause has taken effect. */
    REPORT_RESUMED, /* runner_resume has taken effect. */
    REPORT_STALLED, /* Nothing is committed until the journal can be written. See journal.h. */
    REPORT_UNSTALLED, /* The stalled journal was written or marked as incomplete. */
    /* `condition` appeared or changed. `number` is its count. `text` has the cause and the fix, one per line. */
    REPORT_CONDITION,
    REPORT_CONDITION_CLEARED, /* Sets `condition` and `number`. */
    /* `text` is the result of field_watch_save. `number` is 1 if the digest has changed. */
    REPORT_FIELD_HISTORY,
    REPORT_BACKLOGS, /* `backlogs` replaces the previous list. */
    REPORT_CONVERTING, /* The engine has no state until REPORT_CONVERTED. */
    /* The engine has the state of the previous runner, if any. Unless `text` is empty, it describes what was lost. */
    REPORT_CONVERTED,
    REPORT_REPLACED, /* The edit has taken effect, so the next runner is open. See runner_edit. */
    REPORT_CLOSED, /* The data thread no longer uses the runner. */
};

struct backlog_list { /* Owns the array and the names of the connectors. */
    struct backlog *items;
    uint32_t count;
};
void backlog_list_free(struct backlog_list *list);

struct runner_report {
    struct thread_task task;
    enum report_kind kind;
    struct runner *runner;
    struct channel *channel; /* NULL unless the report concerns one. */
    enum connection_end end;
    enum condition_type condition;
    struct drop_readings drops;
    /* For REPORT_DOWN, true if the failure would occur on any worker, such as a client id conflict or a rejected
     * output. */
    bool is_worker_independent;
    uint64_t number;
    uint64_t selection_id; /* For REPORT_TRACED, the id of the tracer's selection. */
    struct text_builder text; /* Owned. */
    struct backlog_list backlogs;
};

void runner_report(struct runner *runner, struct runner_report *report); /* Takes ownership of the report. */
void runner_report_kind(struct runner *runner, enum report_kind kind); /* Sends a report without data. */
void feed_send_reports(struct feed *feed); /* Sends the reports that have waited for a sync of the journal. */
