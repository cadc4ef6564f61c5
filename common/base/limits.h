/* Size, count and time limits. The unit is part of each name. Limits that affect users are also listed in the API and
 * VPL references. */
#pragma once

/* ---- HTTP and WebSocket, coordinator and worker ---- */
#define LIMIT_BODY_BYTES_MAX (1u << 20) /* Default limit for a request body. */
#define LIMIT_BODY_BATCH_BYTES_MAX (16u << 20) /* Body limit for the inject-batch and events-batch routes. */
/* Holds LIMIT_CHECKPOINT_BYTES_MAX in base64, with some escapes. */
#define LIMIT_BODY_CHECKPOINT_BYTES_MAX (64u << 20)
#define LIMIT_URL_BYTES_MAX 4096u
#define LIMIT_HEADER_BYTES_MAX (8u << 10) /* Size of a single header. */
#define LIMIT_HEADERS_BYTES_MAX (16u << 10) /* Total size of all headers. */
#define LIMIT_HEADERS_COUNT_MAX 64u
#define LIMIT_HEADERS_TIMEOUT_MS 5000u
#define LIMIT_BODY_TIMEOUT_MS 10000u
#define LIMIT_KEEPALIVE_TIMEOUT_MS 60000u
#define LIMIT_CONNECT_TIMEOUT_MS 7000u /* Includes a name lookup, which takes 5 s if the first name server is down. */
#define LIMIT_CONNECTIONS_MAX 4096u /* Per process. */
/* The part of LIMIT_CONNECTIONS_MAX that is reserved for workers and peers. */
#define LIMIT_CONNECTIONS_RESERVED 256u
#define LIMIT_CONNECTIONS_PER_IP_MAX 256u
/* Open response streams per worker. On a coordinator this is the limit per API key, and a key must leave as many
 * streams free as it uses. */
#define LIMIT_STREAMS_MAX 64u
/* Pipelines per `perun trace` command. Each uses one stream, so this leaves some of the key's streams for
 * dashboards. */
#define LIMIT_TRACE_PIPELINES_MAX 48u
#define LIMIT_TRACE_FILTERS_MAX 16u /* Different topic filters that trace a pipeline at once. Each needs an engine. */
#define LIMIT_TRIAL_EVENTS_MAX 200u
#define LIMIT_TRIAL_LIVE_EVENTS_MAX 50u /* Events that a trial run samples from a running pipeline. */
/* Time allowed for sampling live events. Sampling plus the trial run must fit within the request deadline. */
#define LIMIT_TRIAL_LIVE_MS 4000u
#define LIMIT_TRIAL_S 5u
/* Viewers get less time, because only one trial runs at a time and operators must not be blocked. */
#define LIMIT_TRIAL_VIEWER_S 1u
/* Time limit for a viewer's /validate or /explain request, which occupies the trial slot. */
#define LIMIT_COMPILE_VIEWER_S 3u
/* Compiler CPU time for a request with the operator role. Fits within the request deadline. */
#define LIMIT_COMPILE_CPU_S 5u
/* Compiler memory for a request with the operator role, in addition to the coordinator's own memory. */
#define LIMIT_COMPILE_MEMORY_BYTES (128u << 20)
/* Limited because the event loop has to copy and send the result. */
#define LIMIT_SANDBOX_RESULT_BYTES_MAX (16u << 20)
/* How long viewer requests may occupy the event loop without a break. Well below the election timeout. */
#define LIMIT_READERS_BURST_MS 50u
#define LIMIT_READERS_WAIT_MS 5000u /* How long a viewer request may wait in the queue. */
/* Memory for a trial run, in addition to the coordinator's own memory. */
#define LIMIT_TRIAL_MEMORY_BYTES (64u << 20)
/* Results per program in a trial run. A single message can contain thousands of events. */
#define LIMIT_TRIAL_RESULTS_MAX 1000u
/* No more trial results are added beyond this size, because the event loop has to encode and send them. */
#define LIMIT_TRIAL_RESULTS_BYTES (512u << 10)
#define LIMIT_WS_MESSAGE_BYTES_MAX (1u << 20)
/* Size of one telemetry message between nodes. Kept small so that pings are not delayed. */
#define LIMIT_TELEMETRY_BYTES 65536u
/* Size of one batch of worker status sent to the leader, or of instance reports sent to a coordinator. */
#define LIMIT_FACTS_BYTES (512u << 10)
#define LIMIT_WS_QUEUE_BYTES_MAX (8u << 20) /* A WebSocket is closed if more than this is queued for sending. */
#define LIMIT_REQUEST_DEADLINE_MS 9500u /* Every response must start within this time. */
#define LIMIT_WAIT_S_MAX 9u /* Maximum of the `wait` query parameter. It must fit within the request deadline. */
#define LIMIT_LEADER_WAIT_MS 3000u /* How long a write waits for a leader to be elected. */
#define LIMIT_OPTION_SECONDS_MAX 2592000.0 /* 30 days, so that the value in milliseconds fits into 32 bits. */

/* ---- JSON on the control plane ---- */
#define LIMIT_JSON_DEPTH_MAX 64u
#define LIMIT_JSON_NODES_MAX 100000u
#define LIMIT_JSON_NODES_BATCH_MAX 4000000u /* For bodies up to LIMIT_BODY_BATCH_BYTES_MAX. */

/* ---- Names and objects ---- */
#define LIMIT_CONNECTOR_NAME_BYTES_MAX 64u
#define LIMIT_NAME_BYTES_MAX 128u /* Names of groups, pipelines, workers and keys. */
#define LIMIT_REQUEST_ID_BYTES_MAX 128u
#define LIMIT_VPL_SOURCE_BYTES_MAX (64u << 10)
/* Total size of a pipeline's data files as JSON strings. They must fit into one request and one assignment. */
#define LIMIT_BUNDLE_BYTES_MAX (900u << 10)
#define LIMIT_BUNDLE_FILES_MAX 256u
/* The data files of a group, counted once for each pipeline that uses them. A group stores equal files once, but each
 * pipeline compiles its own tables, and all of them must fit within LIMIT_COMPILE_CPU_S and LIMIT_COMPILE_MEMORY_BYTES.
 */
#define LIMIT_GROUP_LOADED_BYTES_MAX (32u << 20)
#define LIMIT_TABLE_FILE_ROWS_MAX 200000u
/* Total size of a program's table rows as JSON objects, each of which repeats the column names. */
#define LIMIT_TABLE_FILE_ROW_BYTES_MAX (24u << 20)
#define LIMIT_TABLE_FILE_INDEXES_MAX 8u /* Different sets of lookup keys per file. Each needs its own index. */
#define LIMIT_TABLE_LOAD_BYTES_MAX (256u << 20) /* Retained messages that one connection buffers for lookup tables. */
#define LIMIT_PIPELINES_PER_GROUP_MAX 1000u
#define LIMIT_ROUTES_PER_GROUP_MAX 1000u
#define LIMIT_REPLICAS_MAX 64u
#define LIMIT_SHARDS_MAX LIMIT_REPLICAS_MAX /* Per pipeline. */
/* During an update, removed shards still have their numbers. */
#define LIMIT_SHARD_NUMBERS_MAX (2 * LIMIT_SHARDS_MAX)
#define LIMIT_SHARD_BYTES_MAX 1024u /* The topic filter of a shard. */
/* The session records of an instance (common/catalog/session_list.h). Every assignment includes all of them. One record
 * fits about 1,500 subscriptions. */
#define LIMIT_SESSION_RECORD_BYTES_MAX (192u << 10)
#define LIMIT_SESSION_LIST_BYTES_MAX (2 * LIMIT_SESSION_RECORD_BYTES_MAX + 2)
#define LIMIT_SESSION_RECORDS_MAX 32u
/* Total replicas in a pipeline group. Their placements must fit into one Raft command. */
#define LIMIT_INSTANCES_PER_GROUP_MAX 10000u
#define LIMIT_GROUPS_MAX 10000u
#define LIMIT_CONNECTORS_MAX 1000u
#define LIMIT_WORKERS_MAX 1000u
/* A worker is rejected if its clock is this far ahead of the cluster's. */
#define LIMIT_CLOCK_AHEAD_MS (24u * 3600u * 1000u)
#define LIMIT_CONNECTOR_PARAMS_MAX 32u
#define LIMIT_CONNECTOR_PARAM_BYTES_MAX 4096u
/* Size of a certificate, key or credentials file. A bundle of all public CAs has about 220 KiB. */
#define LIMIT_CREDENTIAL_FILE_BYTES_MAX (4u << 20)
#define LIMIT_LABELS_MAX 32u
#define LIMIT_UNREACHABLE_CONNECTORS_MAX 100u /* Unreachable connectors tracked per worker. */
#define LIMIT_CHECKPOINT_BYTES_MAX (45u << 20) /* A checkpoint is one JSON response. Exports have no limit. */
/* Buffered reports for instances that are not yet in the coordinator's state. Further reports are dropped. */
#define LIMIT_REPORTS_EARLY_MAX 1000u
#define LIMIT_HISTORY_EVENTS_MAX 10000u
#define LIMIT_WAITING_NAMED_MAX 20u /* Waiting pipelines listed in the history event that ends a failover. */
#define LIMIT_VERSIONS_PER_GROUP_MAX 20u
#define LIMIT_VERSIONS_BYTES_MAX (4u << 20) /* The specs in a group's versions. The last two are always retained. */
#define LIMIT_RULE_BYTES_MAX 1024u /* The setting `rule` of a pipeline, which has up to three file names. */
#define LIMIT_FILE_RECORD_BYTES_MAX (64u << 20) /* `perun run` records less than 1 KiB for each rule and connector. */
#define LIMIT_AUDIT_FILE_BYTES_MAX (64 << 20) /* `perun run` then rotates audit.log, and keeps one old file. */
#define LIMIT_LOG_REPEAT_MS 3600000u /* A problem that returns after this time is logged again. */
#define LIMIT_LOG_REPEATS_MAX 4096u /* Distinct problems whose repeats a process recognizes. */
#define LIMIT_MIGRATIONS_MAX 10000u /* Finished migrations that are retained, regardless of age. */
#define LIMIT_REMOVED_WORKERS_MAX 1000u /* Deleted worker incarnations that are retained. */
/* The series of outputs whose rows a database sink checks for losses. Each start of a replica begins a series. */
#define LIMIT_SINK_POSITIONS_MAX 1000u
/* Per worker and connector. PostgreSQL accepts 100 connections by default, which other clients need too. */
#define LIMIT_DATABASE_CONNECTIONS_MAX 8u
/* A pipeline's buffer holds its backlogs (worker/buffer/README.md). */
#define LIMIT_BUFFER_DEFAULT_BYTES (UINT64_C(1) << 30) /* For a history, and for a buffer that never discards. */
#define LIMIT_BUFFER_MIN_BYTES (UINT64_C(1) << 20) /* Four segments, which are the unit of a discard. */
#define LIMIT_BUFFER_MAX_BYTES (UINT64_C(64) << 30) /* Each segment is a file, and is listed in every snapshot. */
#define LIMIT_BUFFER_MEMORY_BYTES (UINT64_C(64) << 20) /* In memory, for all buffers that cannot be written. */
#define LIMIT_BUFFER_FREE_DISK_BYTES (UINT64_C(256) << 20) /* Backlogs leave this much for journals and the system. */
/* Overlapping topic filters per pipeline and connector. Each needs its own connection. */
#define LIMIT_OVERLAPPING_FILTERS_MAX 32u
/* The outputs that a feed sends on an MQTT connection beyond the last one whose delivery it has committed. A reader
 * stores as many identities per series, so that it recognizes every repeat. */
#define LIMIT_REPEATED_OUTPUTS_MAX 4096u
#define LIMIT_ORIGIN_SERIES_MAX 1024u /* The series of which one source stores identities. */
#define LIMIT_ORIGINS_MAX (1u << 19) /* The identities of one source. Each takes 8 bytes of every snapshot. */
/* Stopped pipelines whose epochs a worker retains in order to reject late commands. */
#define LIMIT_STOPPED_PIPELINES_MAX 1000u
#define LIMIT_MIGRATION_RETENTION_MS (24u * 3600u * 1000u)
#define LIMIT_IDEMPOTENCY_KEYS_MAX 10000u /* The oldest keys are evicted first. */
#define LIMIT_IDEMPOTENCY_RETENTION_MS (24u * 3600u * 1000u)
/* A larger response is regenerated on replay instead of being stored. */
#define LIMIT_IDEMPOTENCY_BODY_BYTES_MAX (256u << 10)
/* Total size of stored responses, which are part of every Raft snapshot. */
#define LIMIT_IDEMPOTENCY_BYTES_MAX (1u << 20)
/* Total size of the outputs that a pipeline stores for retried injections. They are part of every snapshot. */
#define LIMIT_INJECTION_OUTPUTS_BYTES_MAX (1u << 20)
#define LIMIT_PAGE_DEFAULT 50u
#define LIMIT_ALARMS_PAGE_DEFAULT 100u
/* A key is blind after this many consecutive events that an alarm cannot judge. Fewer are usually partial messages. */
#define LIMIT_BLIND_EVENTS 10u
#define LIMIT_BLIND_KEYS_MAX 1000u /* The blind keys that one alarm stores, and that one response lists. */
#define LIMIT_PAGE_MAX 1000u
#define LIMIT_PAGE_BYTES_MAX (8u << 20) /* A page ends after the item that reaches this size. */
#define LIMIT_EVENTS_PAGE_DEFAULT 100u
#define LIMIT_RATE_LIMIT_IPS_MAX 10000u
#define LIMIT_RATE_LIMIT_MAX 1000000u /* Requests per second for each client address. */

/* ---- Raft ---- */
#define LIMIT_BACKUP_BYTES_MAX (1u << 30) /* The configuration in a backup, which is read and written as a whole. */
#define LIMIT_STATE_PART_BYTES (3u << 19) /* One part of exported state. A multiple of 3, for base64. */
#define LIMIT_ASIDE_LISTED_MAX 50u /* Journals set aside that a worker lists. Others appear as these are deleted. */
#define LIMIT_COMMAND_BYTES_MAX (4u << 20) /* Fits a 1 MiB pipeline group and its placements, with a margin. */
#define LIMIT_COUNTED_PIPELINES_MAX 1000u /* The pipelines that one command gives a feed. Further commands follow. */
#define LIMIT_CHAINS_CPU_S 300u /* For compiling the pipelines of all groups, to find the readers of their outputs. */
#define LIMIT_RAFT_NODES_MAX 16u
/* Client writes are rejected below this much free disk space, which equals two log segments and their mirrors. */
#define LIMIT_STORAGE_FREE_BYTES_MIN (16u << 20)

/* ---- VPL programs ---- */
#define LIMIT_VPL_NESTING_MAX 64u
/* Programs of other groups that are checked for feedback loops. */
#define LIMIT_FEEDBACK_PROGRAMS_MAX 256u
/* Total size of the outlines of those programs (coordinator/api/compile/outline.h). */
#define LIMIT_FEEDBACK_OUTLINE_BYTES_MAX (512u << 10)
#define LIMIT_GROUP_OUTLINE_BYTES_MAX (128u << 10) /* Total size of the outlines stored for one group. */
/* Steps in one search for feedback loops, which compares every sink with every source. */
#define LIMIT_FEEDBACK_STEPS_MAX 2000000u
#define LIMIT_VPL_DIAGNOSTICS_MAX 20u
#define LIMIT_VPL_EXPANDED_BYTES_MAX (1u << 20) /* Source size after expanding declaration loops and imports. */
#define LIMIT_VPL_LOOP_VALUES_MAX 10000u /* Iterations of a declaration loop. */
#define LIMIT_VPL_LOOPS_NESTED_MAX 10u
#define LIMIT_VPL_IMPORTS_NESTED_MAX 8u
#define LIMIT_WINDOW_MONTHS_MAX 1200 /* Keeps calendar arithmetic far from overflow. */
#define LIMIT_VPL_ZONES_MAX 64u /* Time zones per program. Each adds up to 6 KiB to a deployment. */
#define LIMIT_TZDATA_FILE_BYTES_MAX (1u << 20) /* The largest file of the time zone database has about 110 KiB. */
#define LIMIT_VPL_REGEXES_MAX 256u /* Different regular expressions per program. Each compiles to at most 64 KiB. */
#define LIMIT_REGEX_GROUPS_MAX 64u /* Capture groups per pattern. Every backtracking step copies all of them. */
#define LIMIT_REGEX_STACK_BYTES_MAX (4u << 20) /* Backtracking memory of one search. A pipeline keeps it for reuse. */
/* These limits bound the memory of `.tap` metrics and the cardinality that inputs can cause in Prometheus. */
#define LIMIT_TAP_METRICS_MAX 32u /* Metric names per program. */
#define LIMIT_TAP_LABELS_MAX 8u /* Labels per metric. */
#define LIMIT_TAP_LABEL_BYTES_MAX 128u /* Length of a label value. */
#define LIMIT_TAP_SERIES_MAX 1000u /* Label combinations per metric and pipeline. */
#define LIMIT_TAP_WORKER_SERIES_MAX 50000u /* Series in one scrape, which runs on the worker's control loop. */
#define LIMIT_VPL_STREAMS_MAX 256u
#define LIMIT_VPL_OPERATORS_MAX 64u /* Per stream. */
/* Operators along a chain of streams. Each may use over 1 KiB of stack. */
#define LIMIT_VPL_CHAIN_OPERATORS_MAX 1024u
#define LIMIT_VPL_ITEMS_MAX 256u /* Per list. */
/* References to earlier items are expanded. These limits bound the added expression nodes per program, and the depth of
 * a referenced expression, which the compiler visits recursively. */
#define LIMIT_VPL_ITEM_NODES_MAX 100000u
#define LIMIT_VPL_ITEM_DEPTH_MAX 256u
#define LIMIT_VPL_FUNCTIONS_MAX 256u
#define LIMIT_VPL_CONNECTORS_MAX 32u
#define LIMIT_VPL_STEPS_MAX 32u
/* About 10,000 years. This covers the range of timestamps, and adding it to a timestamp cannot overflow. */
#define LIMIT_VPL_DURATION_MS_MAX (INT64_C(3650000) * 86400000)
#define LIMIT_VPL_STRING_BYTES_MAX (8u << 10)
#define LIMIT_SEQUENCE_TOPICS_MAX 100000u /* Topics per connection whose sequence numbers are checked for gaps. */
#define LIMIT_VPL_IDENTIFIER_BYTES_MAX 128u

/* ---- Event processing ---- */
#define LIMIT_PAYLOAD_BYTES_MAX (1u << 20)
#define LIMIT_PAYLOAD_DEPTH_MAX 64u
#define LIMIT_PAYLOAD_FIELDS_MAX 1024u
#define LIMIT_PAYLOAD_EVENTS_MAX 10000u /* Events in one JSON array payload. */
/* Events in one Sparkplug message. It is higher, because a node cannot split its birth into several messages. */
#define LIMIT_SPARKPLUG_EVENTS_MAX 100000u
#define LIMIT_EXPRESSION_BYTES_MAX (64u << 10) /* Size of a string built by an expression. */
#define LIMIT_EXPRESSION_ELEMENTS_MAX 10000u
#define LIMIT_CALL_DEPTH_MAX 32u
/* The state budget, which all operators of a pipeline replica share. */
#define LIMIT_STATE_BYTES_DEFAULT (256u << 20)
#define LIMIT_STATE_BYTES_MAX (2u << 30)
/* The versions of a table row that start at or before the clock. Late events read them. */
#define LIMIT_ROW_PAST_VERSIONS_MAX 100u
#define LIMIT_ROW_DELETED_MS 604800000 /* A deleted row keeps them for seven days. */
/* A larger event can be reduced to the fields that the program names. An alarm always does that. */
#define LIMIT_STORED_EVENT_BYTES_MAX (64u << 10)
/* Near the state budget, larger keys are rejected first, and larger stored values are evicted. */
#define LIMIT_STATE_VALUE_BYTES_SMALL (4u << 10)
/* Size of a snapshot. It must exceed the largest state, which is 110% of the budget, and fit into 32 bits. */
#define LIMIT_STATE_SERIALIZED_BYTES_MAX (3u << 30)
/* Operators listed in one API response for a pipeline, and in the metrics of one worker. */
#define LIMIT_OPERATORS_SHOWN_MAX 1000u
/* Chunk size for the state of a replaced shard. It bounds how long the download delays other work. */
#define LIMIT_STATE_CHUNK_BYTES (8u << 20)
#define LIMIT_WINDOW_EVENTS_MAX 100000u /* Maximum n in window(n). */
/* Results that a single event may produce in a time window, which is the window length divided by its step. */
#define LIMIT_WINDOW_RESULTS_MAX 10000000
/* After an outage, the watermark stands still for at most this long, so that devices can deliver their backlog. */
#define LIMIT_OUTAGE_GRACE_MS 10000
#define LIMIT_CLOCK_STEP_MS 1000 /* A larger jump of the wall clock is a clock step. */
/* A step back repeats no window and no time of a timer that lies at most this far ahead of the new time. */
#define LIMIT_CLOCK_HOLD_MS 10000
#define LIMIT_TIMER_HOLD_MS (15 * 60 * 1000) /* Replaces LIMIT_CLOCK_HOLD_MS for a timer, up to its period. */
/* An event that is at most this far ahead of the wall clock moves the watermark. It can make other events late for this
 * long. */
#define LIMIT_TIME_AHEAD_MS 60000
#define LIMIT_MAX_AHEAD_DEFAULT_MS (7 * 24 * 3600 * 1000) /* Allows prices or forecasts a week in advance. */
#define LIMIT_PREV_EVENTS_MAX 1000u /* Maximum n in prev(e, n). */
#define LIMIT_CHANGED_ABSENT_FIELDS_MAX 256u /* Fields of earlier events that `.changed()` stores for each key. */
#define LIMIT_OUTAGES_MAX 16u /* The latest outages that postpone the timers of alarms on event time. */
/* A key of a condition alarm rejoins the watermark after this silence plus its longest delay. Slow clocks cause false
 * alarms without this margin. */
#define LIMIT_ALARM_REJOIN_MS 900000
/* A gap or a marked input marks the results of `latest_by` for at most this long. Most ids have reported again by then,
 * and an alarm cannot clear during the mark. */
#define LIMIT_LATEST_MARK_MS 900000
#define LIMIT_UNMARKED_OUTAGE_MS 2000 /* A shorter outage, such as a reconnect or a planned move, marks no total. */
/* An input with QoS 0 shows for this long that outages lose inputs. That covers a device that reports once a day. */
#define LIMIT_VOLATILE_INPUT_MS UINT64_C(90000000)
/* If the clock of a key jumps, an alarm that reads now() is tested for the minutes of at most the last 31 days. */
#define LIMIT_ALARM_CATCH_UP_MS INT64_C(2678400000)
#define LIMIT_EXPECT_COLUMNS_MAX 8u /* Parts of the key of an alarm with `expect`. */
#define LIMIT_ALARM_LABEL_BYTES_MAX 1024u /* Longer label values are truncated, because they are never evicted. */
#define LIMIT_TIMER_EVENTS_MAX 1000 /* If more periods of timer(d) are due at once, only the last one fires. */
#define LIMIT_SIMULATED_TIMER_EVENTS_MAX 10000000u /* The same limit between two samples of a file. */
#define LIMIT_TRIAL_TIMER_EVENTS_MAX 100000u /* The same limit in a trial run, which has less time. */
#define LIMIT_VPL_STEP_COUNT_MAX 1000u /* Maximum n and m in the sequence step B{n,m}. */
#define LIMIT_LOOP_ITERATIONS_MAX 10000u
#define LIMIT_PROCESS_EVENTS_MAX 10000u /* Events that a `.process` operator may emit per input event. */
#define LIMIT_EVALUATION_STEPS_MAX 1000000u /* Evaluation steps per stream for each input or timer. */
#define LIMIT_OUTPUT_BYTES_MAX (16u << 20) /* Total output size caused by one input. */
/* Reserve that lets each stream emit one payload after LIMIT_OUTPUT_BYTES_MAX is used up, so that a runaway stream
 * cannot suppress the others. */
#define LIMIT_OUTPUT_RESERVE_BYTES (16u << 20)
#define LIMIT_CONSOLE_QUEUE_BYTES (4u << 20) /* Text that waits for the reader of stdout, and again of stderr. */
#define LIMIT_LOG_LINES_PER_S 100u /* Lines from .print and .log, per pipeline. */
