/* Every limit of perun, with its unit and the reason. The public ones are section 1.4 of docs/api.md. */
#pragma once

/* ---- HTTP and WebSocket, coordinator and worker ---- */
#define LIMIT_BODY_BYTES_MAX (1u << 20)                  /* one request body */
#define LIMIT_BODY_BATCH_BYTES_MAX (16u << 20)           /* inject-batch, events-batch, restore */
#define LIMIT_URL_BYTES_MAX 4096u
#define LIMIT_HEADER_BYTES_MAX (8u << 10)                /* one header */
#define LIMIT_HEADERS_BYTES_MAX (16u << 10)              /* all headers */
#define LIMIT_HEADERS_COUNT_MAX 64u
#define LIMIT_HEADERS_TIMEOUT_MS 5000u
#define LIMIT_BODY_TIMEOUT_MS 10000u
#define LIMIT_KEEPALIVE_TIMEOUT_MS 60000u
#define LIMIT_CONNECTIONS_MAX 4096u                      /* per process */
#define LIMIT_CONNECTIONS_RESERVED 256u                  /* of these, kept for workers and peers */
#define LIMIT_CONNECTIONS_PER_IP_MAX 256u
#define LIMIT_STREAMS_MAX 64u                            /* of a worker; of one key at a coordinator, which leaves as many free as it holds */
#define LIMIT_TRACE_PIPELINES_MAX 48u                    /* of one `perun trace`, a stream each: its key keeps some for dashboards */
#define LIMIT_TRIAL_EVENTS_MAX 200u
#define LIMIT_TRIAL_LIVE_EVENTS_MAX 50u                  /* taken from a pipeline that runs, */
#define LIMIT_TRIAL_LIVE_MS 4000u                        /* within so long: with the trial itself a request is answered in time */
#define LIMIT_TRIAL_S 5u
#define LIMIT_TRIAL_VIEWER_S 1u                          /* there is one trial at a time, and operators need it, too */
#define LIMIT_COMPILE_VIEWER_S 3u                        /* /validate and /explain of a viewer take the place of a trial */
#define LIMIT_COMPILE_CPU_S 5u                           /* per request of an operator; fits the request deadline */
#define LIMIT_COMPILE_MEMORY_BYTES (128u << 20)          /* per request of an operator, beyond the coordinator's own */
#define LIMIT_SANDBOX_RESULT_BYTES_MAX (16u << 20)       /* the event loop copies and sends the result */
#define LIMIT_READERS_BURST_MS 50u                       /* so long viewers may hold the loop on end: far less than an election timeout */
#define LIMIT_READERS_WAIT_MS 5000u                      /* for their turn */
#define LIMIT_TRIAL_MEMORY_BYTES (64u << 20)             /* beyond what the coordinator has */
#define LIMIT_TRIAL_RESULTS_MAX 1000u                    /* of a program: a message may hold thousands of events */
#define LIMIT_TRIAL_RESULTS_BYTES (512u << 10)           /* no further one behind these: the loop packs and sends them */
#define LIMIT_WS_MESSAGE_BYTES_MAX (1u << 20)
#define LIMIT_TELEMETRY_BYTES 65536u                     /* one message of counters between nodes: signs of life wait behind no more */
#define LIMIT_FACTS_BYTES (512u << 10)                   /* one message of facts to the leader, or of running instances to a coordinator */
#define LIMIT_WS_QUEUE_BYTES_MAX (8u << 20)              /* unsent bytes to one worker; beyond it the socket is closed */
#define LIMIT_REQUEST_DEADLINE_MS 9500u                  /* every answer starts within this */
#define LIMIT_WAIT_S_MAX 9u                              /* ?wait: what a write may spend of that, waiting for its effect */
#define LIMIT_LEADER_WAIT_MS 3000u                       /* a write waits this long for a leader */
#define LIMIT_OPTION_SECONDS_MAX 2592000.0               /* 30 days: milliseconds of it fit into 32 bits */

/* ---- JSON on the control plane ---- */
#define LIMIT_JSON_DEPTH_MAX 64u
#define LIMIT_JSON_NODES_MAX 100000u
#define LIMIT_JSON_NODES_BATCH_MAX 4000000u              /* bodies of the 16 MiB class */

/* ---- names and objects ---- */
#define LIMIT_CONNECTOR_NAME_BYTES_MAX 64u
#define LIMIT_NAME_BYTES_MAX 128u                        /* groups, pipelines, workers, keys */
#define LIMIT_REQUEST_ID_BYTES_MAX 128u
#define LIMIT_VPL_SOURCE_BYTES_MAX (64u << 10)
#define LIMIT_PIPELINES_PER_GROUP_MAX 1000u
#define LIMIT_ROUTES_PER_GROUP_MAX 1000u
#define LIMIT_REPLICAS_MAX 64u
#define LIMIT_FORMER_PROGRAMS_MAX 4u      /* of an instance since it last ran: an order carries them all */
#define LIMIT_INSTANCES_PER_GROUP_MAX 10000u             /* replicas of all its pipelines: their placements fit into one command */
#define LIMIT_GROUPS_MAX 10000u
#define LIMIT_CONNECTORS_MAX 1000u
#define LIMIT_WORKERS_MAX 1000u
#define LIMIT_CLOCK_AHEAD_MS (24u * 3600u * 1000u)       /* of a worker, compared with the cluster's: it is refused then */
#define LIMIT_CONNECTOR_PARAMS_MAX 32u
#define LIMIT_CONNECTOR_PARAM_BYTES_MAX 4096u
#define LIMIT_LABELS_MAX 32u
#define LIMIT_HEIRS_MAX 4u                               /* workers that may have fetched the state of an instance, but never ran it */
#define LIMIT_UNREACHED_MAX 100u                         /* connectors that a worker did not reach, remembered for each */
#define LIMIT_CHECKPOINT_BYTES_MAX (11u << 20)           /* base64 of it fits into LIMIT_BODY_BATCH_BYTES_MAX */
#define LIMIT_REPORTS_EARLY_MAX 1000u                    /* of instances that a coordinator does not know yet; more are not taken */
#define LIMIT_HISTORY_EVENTS_MAX 10000u
#define LIMIT_WAITING_NAMED_MAX 20u      /* pipelines that the event at the end of a failover names */
#define LIMIT_VERSIONS_PER_GROUP_MAX 20u
#define LIMIT_MIGRATIONS_MAX 10000u                      /* finished ones kept at most, however young */
#define LIMIT_REMOVED_WORKERS_MAX 1000u                  /* deleted incarnations remembered */
#define LIMIT_INPUTS_PASSED_MAX 1000u                    /* wait for a sink that is away while other sinks go on; a mosquitto queues as many */
#define LIMIT_CROSSING_FILTERS_MAX 32u                   /* of a pipeline on one connector: each has a connection of its own */
#define LIMIT_STOPPED_PIPELINES_MAX 1000u                /* a worker remembers their epochs, against orders that come late */
#define LIMIT_MIGRATION_KEPT_MS (24u * 3600u * 1000u)
#define LIMIT_IDEMPOTENCY_KEYS_MAX 10000u                /* the newest are kept */
#define LIMIT_IDEMPOTENCY_KEPT_MS (24u * 3600u * 1000u)
#define LIMIT_IDEMPOTENCY_BODY_BYTES_MAX (256u << 10)    /* a larger answer is derived again instead of being kept */
#define LIMIT_IDEMPOTENCY_BYTES_MAX (16u << 20)          /* of all bodies kept: they are part of each snapshot */
#define LIMIT_PAGE_DEFAULT 50u
#define LIMIT_PAGE_MAX 1000u
#define LIMIT_PAGE_BYTES_MAX (8u << 20)                  /* a page ends behind the item that reaches this */
#define LIMIT_EVENTS_PAGE_DEFAULT 100u
#define LIMIT_RATE_LIMIT_IPS_MAX 10000u
#define LIMIT_RATE_LIMIT_MAX 1000000u           /* a second and client address */

/* ---- Raft ---- */
#define LIMIT_BACKUP_BYTES_MAX (1u << 30)                /* a file of `perun backup`: it is read and written in one piece */
#define LIMIT_COMMAND_BYTES_MAX (4u << 20)               /* a group of 1 MiB, its placements and room */
#define LIMIT_RAFT_NODES_MAX 16u
#define LIMIT_STORAGE_FREE_BYTES_MIN (16u << 20)         /* two segments of the log: with less, writes of clients are refused */

/* ---- VPL (section 11 of docs/vpl.md) ---- */
#define LIMIT_VPL_NESTING_MAX 64u
#define LIMIT_FEEDBACK_PROGRAMS_MAX 256u                  /* of other groups, looked at for circles: compiling them takes some 10 ms */
#define LIMIT_FEEDBACK_SOURCE_BYTES_MAX (1u << 20)       /* expanded; other groups must not use up the compile limits */
#define LIMIT_FEEDBACK_STEPS_MAX 2000000u                /* of one search for circles: each sink against each source has no other bound */
#define LIMIT_VPL_DIAGNOSTICS_MAX 20u
#define LIMIT_VPL_EXPANDED_BYTES_MAX (1u << 20)          /* with declaration loops written out and files imported */
#define LIMIT_VPL_LOOP_VALUES_MAX 10000u                  /* of a declaration loop */
#define LIMIT_VPL_LOOPS_NESTED_MAX 10u
#define LIMIT_VPL_IMPORTS_NESTED_MAX 8u
#define LIMIT_VPL_STREAMS_MAX 256u
#define LIMIT_VPL_OPERATORS_MAX 64u                      /* per stream */
#define LIMIT_VPL_CHAIN_OPERATORS_MAX 1024u              /* along a chain of streams; each may use over 1 KiB of stack */
#define LIMIT_VPL_ITEMS_MAX 256u                         /* per list */
#define LIMIT_VPL_FUNCTIONS_MAX 256u
#define LIMIT_VPL_CONNECTORS_MAX 32u
#define LIMIT_VPL_STEPS_MAX 32u
#define LIMIT_VPL_DURATION_MS_MAX (INT64_C(3650000) * 86400000)             /* 10,000 years, more than there are times: time + duration never overflows */
#define LIMIT_VPL_STRING_BYTES_MAX (8u << 10)
#define LIMIT_SEQUENCE_TOPICS_MAX 10000u                 /* numbered streams that a connection watches for gaps */
#define LIMIT_VPL_IDENTIFIER_BYTES_MAX 128u

/* ---- events (section 11 of docs/vpl.md) ---- */
#define LIMIT_PAYLOAD_BYTES_MAX (1u << 20)
#define LIMIT_PAYLOAD_DEPTH_MAX 64u
#define LIMIT_PAYLOAD_MEMBERS_MAX 1024u
#define LIMIT_PAYLOAD_EVENTS_MAX 10000u                  /* in an array */
#define LIMIT_EXPRESSION_BYTES_MAX (64u << 10)           /* string made by an expression */
#define LIMIT_EXPRESSION_ELEMENTS_MAX 10000u
#define LIMIT_CALL_DEPTH_MAX 32u
#define LIMIT_PARTITIONS_MAX 1000000u                     /* and other keys, of an operator */
#define LIMIT_STATE_BYTES_MAX (256u << 20)               /* of a pipeline: each of its operators may have an equal part */
#define LIMIT_STATE_WRITTEN_BYTES_MAX (512u << 20)       /* the same in bytes that go to the next worker */
#define LIMIT_STATES_KEPT_BYTES_MAX (1u << 30)           /* of these by a worker, until their next owners have them: the oldest make room */
#define LIMIT_OPERATORS_SHOWN_MAX 1000u                  /* of a pipeline in one answer, and of a worker in its metrics */
#define LIMIT_STATE_PIECE_BYTES (8u << 20)               /* one answer: what is between two pieces waits no longer than that takes */
#define LIMIT_WINDOW_EVENTS_MAX 100000u
#define LIMIT_WINDOW_RESULTS_MAX 10000000                /* that one event may bring out of a window of time, while nothing else comes */
#define LIMIT_WAITING_EVENTS_MAX 100000u                 /* for event time */
#define LIMIT_TIME_AHEAD_MS 60000                        /* that an event's own time may be after its arrival: so long it makes others late */
#define LIMIT_PREV_EVENTS_MAX 1000u                      /* that prev(e, n) looks back */
#define LIMIT_TIMER_EVENTS_MAX 100000                    /* of a timer(d), when the clock jumps */
#define LIMIT_MATCH_RUNS_MAX 10000u                      /* of a partition of a sequence */
#define LIMIT_MATCH_LOOP_EVENTS_MAX 1000u                /* of a loop in a run */
#define LIMIT_MATCH_LOOP_BYTES_MAX (16u << 20)           /* of the loops of all matches that one event completes: else 10,000 runs times 1,000 events */
#define LIMIT_LOOP_TURNS_MAX 10000u
#define LIMIT_PROCESS_EVENTS_MAX 10000u                  /* emitted by one `.process` for one event */
#define LIMIT_EVALUATION_STEPS_MAX 1000000u              /* of each stream, per input or timer */
#define LIMIT_OUTPUT_BYTES_MAX (16u << 20)               /* that one input may cause */
#define LIMIT_OUTPUT_RESERVE_BYTES (16u << 20)           /* beyond these, a payload for each stream: one that runs away silences no other */
#define LIMIT_LOG_LINES_PER_S 100u                       /* .print and .log, per pipeline */
