# What the OpenAPI documents say beyond the tables of the code: docs/generate puts both together. Methods, paths, roles and names of query parameters come
# from the `routes.def` tables, errors from common/net/api_errors.def.
#
# Schemas are JSON Schema, written short: `string` is a type, `Worker` a schema of this file, a list are alternatives. An object has all its `properties`
# but those that are `optional`, and no others. `enum: NAME` are the words of coordinator/control/state.def, `wire: NAME` the members of a table of
# common/wire/messages.c, LIMIT_X a number of common/base/limits.h; `{page: workers, of: Worker}` is a page of a list.

info:
  license: {name: Apache-2.0, identifier: Apache-2.0}
  description: >-
    Every answer has the headers x-request-id and x-perun-node, and from a coordinator x-perun-leader and x-perun-index. Without configured keys
    everybody is an administrator. Roles: viewer < operator < admin; worker for the sessions of workers alone.

# Codes that any route may answer; or any that has this flag; `key`: a role; `write`: no GET; `state`: it needs the replicated state.
errors:
  any: [invalid_request, invalid_parameter, request_timeout, length_required, body_too_large, url_too_long, headers_too_large, internal, overloaded,
        shutting_down, forbidden]
  key: [invalid_api_key, forbidden]
  state: [not_ready, not_leader, outcome_unknown]
  write: [rate_limited]
  ROUTE_BODY: [malformed_json, unsupported_media_type]
  ROUTE_BODY_OPTIONAL: [malformed_json, unsupported_media_type]
  ROUTE_WRITE: [storage_full]
  ROUTE_IDEMPOTENT: [idempotency_mismatch]
  ROUTE_STANDALONE: [managed]

parameters:
  active: {schema: boolean, description: only those that have not ended}
  after: {schema: Count, description: "`count` of the last answer"}
  consistency: {schema: {const: strong}, description: "the leader answers, after it has confirmed that it leads"}
  counters: {schema: boolean, description: also what pipelines have counted, each second}
  members: {schema: boolean, description: also the coordinators, each second}
  ended: {schema: boolean, description: "the rest of `epoch`, which has ended here"}
  epoch: {schema: Count, description: "`epoch` of the last answer"}
  dry_run: {schema: boolean, description: "change nothing, and say what would change"}
  fate: {schema: {pattern: "^(out|no|skip|held|rejected|failed)(,(out|no|skip|held|rejected|failed))*$"}, description: only inputs of these fates}
  file: {schema: string, description: name of a file of the dashboard}
  for: {schema: Count, description: "of a trace: seconds until it ends; else the epoch of the worker that asks"}
  force: {schema: boolean, description: "now, whatever it costs"}
  from: {schema: Count, description: byte to go on with}
  group: {schema: string, description: name or id of a pipeline group}
  id: {schema: string, description: "id, of a group also its name"}
  kind: {schema: {enum: history_kind}, description: only events of this kind}
  last: {schema: {type: integer, minimum: 1, maximum: LIMIT_PAGE_MAX}, description: "the newest so many, instead of the oldest"}
  limit: {schema: {type: integer, minimum: 1, maximum: LIMIT_PAGE_MAX}, description: "entries of this page; default 50, of events 100"}
  name: {schema: string, description: name of a connector}
  node_id: {schema: {type: integer, minimum: 1}, description: number of a coordinator}
  offset: {schema: Count, description: entries to leave out before}
  operator: {schema: Count, description: only inputs that end or wait in this line of the program}
  operators: {schema: {type: string, pattern: /}, description: "GROUP/PIPELINE: also what the operators of this one have counted, each second"}
  payload: {schema: boolean, description: "with payloads and values; default: if the role is operator or more"}
  pipeline: {schema: string, description: "name of an instance: px, or px#0 if it has replicas"}
  rate: {schema: Count, description: at most so many inputs a second are shown}
  since: {schema: Count, description: index of the last event that is known}
  status: {schema: {enum: worker_status}, description: only workers of this status}
  subject: {schema: string, description: "only events about this; about a group: also about its pipelines"}
  ticket: {schema: string, description: given by a coordinator}
  version: {schema: Count, description: "only this one, with its content"}
  wait: {schema: {type: number, minimum: 0, maximum: 9}, description: seconds to wait for the effect; default 5}
  # headers
  idempotency-key: {schema: {pattern: "^[A-Za-z0-9._-]{1,128}$"}, description: a repetition with the same key gets the first answer again}
  if-match: {schema: {pattern: '^("[0-9]+"|\*)$'}, description: 'version of the group in quotes, as `etag` had it: "3"'}
  last-event-id: {schema: Count, description: as since}
  x-perun-passphrase: {schema: {type: string, minLength: 8}, description: "with it secrets are in the backup, encrypted"}

coordinator:
  health: {summary: How the cluster is; always 200, answers: {200: ClusterHealth}}
  ready: {summary: "Can it answer reads?", answers: {200: Ready, 503: Ready}}
  livez: {summary: "Does the process work?", answers: {200: Checks, 503: Checks}}
  readyz: {summary: "Shall it get traffic?", answers: {200: Checks, 503: Checks}}
  raft_metrics: {summary: Position in the replicated log, answers: {200: RaftMetrics}}
  metrics_text: {summary: Figures of this process for Prometheus, answers: {200: text/plain}}
  prometheus: {summary: The same as /metrics, answers: {200: text/plain}}
  dashboard_moved: {summary: Leads to the dashboard, answers: {308: text/plain}}
  dashboard: {summary: The dashboard, answers: {200: text/html, 304: text/html}}
  dashboard_file: {summary: A file of the dashboard, answers: {200: "*/*", 304: "*/*"}, errors: [not_found]}
  openapi: {summary: This API as OpenAPI, answers: {200: application/json}}

  worker_register:
    summary: A worker without WebSocket registers
    request: {wire: identity, required: [address, capacity]}
    answers: {201: {wire: welcome, properties: {worker_id: string, status: {const: registered}}}}
    errors: [stale_incarnation, worker_in_use, worker_deleted, not_leader, outcome_unknown]
  worker_heartbeat:
    summary: Heartbeat of a worker without WebSocket
    request: {wire: heartbeat}
    answers: {200: {wire: answer, properties: {acknowledged: {const: true}}}}
    errors: [worker_not_found, worker_deleted]
  workers_list: {summary: Workers, answers: {200: {page: workers, of: Worker}}}
  worker_get: {summary: A worker, answers: {200: Worker}, errors: [worker_not_found]}
  worker_delete:
    summary: Removes a worker; its pipelines move away first
    answers:
      200: {properties: {deleted: {const: true}}}
      202: {properties: {deleted: {const: false}, status: {const: draining}, pipelines_left: integer}}
    errors: [worker_not_found]
  worker_drain:
    summary: Moves all pipelines away from a worker
    request: {properties: {timeout_secs: [number, "null"]}, optional: [timeout_secs]}
    answers:
      200: {properties: {worker_id: string, pipelines_migrated: integer, status: {const: drained}}}
      202: {properties: {worker_id: string, pipelines_migrated: integer, status: {const: draining}, pipelines_left: integer}}
    errors: [worker_not_found]
  worker_undrain: {summary: A drained worker gets pipelines again, answers: {200: Worker}, errors: [worker_not_found]}

  group_create:
    summary: Deploys a pipeline group
    request: Spec
    answers: {200: Group, 201: Group}
    errors: [group_exists, superseded, invalid_spec, invalid_vpl, no_workers_available]
  groups_list: {summary: Pipeline groups, answers: {200: {page: pipeline_groups, of: Group}}}
  group_get: {summary: A pipeline group, answers: {200: Group}, errors: [group_not_found]}
  group_put:
    summary: Updates a pipeline group, or creates it
    headers: [if-match]
    request: SpecOfPath
    answers: {200: [Group, Plan], 201: Group}
    errors: [superseded, version_mismatch, invalid_spec, invalid_vpl]
  group_delete:
    summary: Removes a pipeline group
    headers: [if-match]
    answers: {200: {properties: {torn_down: {const: true}}}}
    errors: [group_not_found, version_mismatch]
  group_history: {summary: Versions of a pipeline group, answers: {200: [Versions, Version]}, errors: [group_not_found, version_not_found]}
  group_rollback:
    summary: Makes an earlier version the newest
    headers: [if-match]
    request: {properties: {version: integer}, additionalProperties: true}
    answers: {200: Group}
    errors: [group_not_found, version_not_found, superseded, version_mismatch, invalid_spec, invalid_vpl]
  group_inject:
    summary: Gives an event to a pipeline of the group
    request: Event
    answers: {200: {properties: {routed_to: string, worker_id: string, worker_response: Injected}}}
    errors: [group_not_found, routing_failed]
  group_inject_batch:
    summary: Gives many events to the pipelines of the group
    request: {properties: {events: {items: Event}, events_text: string}, optional: [events, events_text]}
    answers:
      200:
        properties: {events_sent: integer, events_failed: integer, output_events: {items: FlatEvent}, errors: {items: string}, processing_time_us: integer}
    errors: [group_not_found, invalid_events, routing_failed]
  validate:
    summary: Compiles a program and stores nothing
    request: {properties: {source: string, against: string}, optional: [against], additionalProperties: true}
    answers: {200: {properties: {valid: boolean, diagnostics: {items: Diagnostic}}}}
    errors: [pipeline_not_found, invalid_spec]
  explain:
    summary: Says what a group would change and where it would go
    request: Spec
    answers: {200: Plan}
    errors: [invalid_spec, invalid_vpl]
  trial:
    summary: "What a program would do with some events; nothing is published"
    request:
      properties: {source: string, against: string, events: [{items: Message}, {const: live}]}
      optional: [against]
    answers:
      200: {properties: {after: Trial, before: [Trial, "null"], live: {properties: {events: {items: Message}, too_long: Count}}}, optional: [live]}
    errors: [pipeline_not_found, invalid_events, routing_failed]

  topology: {summary: Who runs what, answers: {200: Topology}}
  rebalance:
    summary: Spreads pipelines evenly over the workers
    request: {properties: {}, additionalProperties: true}
    answers: {200: {properties: {migrations_started: integer, migration_ids: {items: string}}}}
  pipeline_get: {summary: "A pipeline, and what its operators remember", answers: {200: Pipeline}, errors: [group_not_found, pipeline_not_found]}
  pipeline_trace:
    summary: What becomes of the inputs of a pipeline, and why
    answers: {200: text/event-stream}
    errors: [group_not_found, pipeline_not_found]
  pipeline_operators:
    summary: The program of a pipeline, with places and counts of its operators
    answers: {200: Operators}
    errors: [group_not_found, pipeline_not_found]
  pipeline_checkpoint:
    summary: What a pipeline remembers now
    answers: {200: Checkpoint}
    errors: [group_not_found, pipeline_not_found, routing_failed]
  migrate:
    summary: Moves a pipeline to another worker
    request: {properties: {target_worker_id: string}, additionalProperties: true}
    answers:
      200: {properties: {migration_id: "null", pipeline: string, group_id: string, status: {const: unchanged}}}
      202: {properties: {migration_id: string, pipeline: string, group_id: [string, "null"], status: {const: started}}}
    errors: [group_not_found, pipeline_not_found, worker_not_found, worker_draining, worker_not_ready, worker_full, move_in_progress]
  release:
    summary: Ends the quarantine of a pipeline
    answers: {200: {properties: {pipeline: string, group_id: string, status: {enum: instance_status}}}}
    errors: [group_not_found, pipeline_not_found]
  migrations_list: {summary: "Migrations, newest first", answers: {200: {page: migrations, of: Migration}}}
  migration_get: {summary: A migration, answers: {200: Migration}, errors: [migration_not_found]}

  connectors_list: {summary: Connectors, answers: {200: {page: connectors, of: Connector}}}
  connector_get: {summary: A connector, answers: {200: Connector}, errors: [connector_not_found]}
  connector_create:
    summary: Creates a connector
    request: ConnectorSpec
    answers: {200: Connector, 201: Connector}
    errors: [connector_validation, connector_exists, superseded]
  connector_put:
    summary: Changes a connector; pipelines that use it are updated
    request: ConnectorSpecOfPath
    answers: {200: ChangedConnector}
    errors: [connector_validation, connector_not_found, superseded]
  connector_delete:
    summary: Removes a connector that no group uses
    answers: {200: {properties: {deleted: {const: true}}}}
    errors: [connector_not_found, connector_in_use]

  members_list:
    summary: Coordinators
    answers:
      200:
        properties: {members: {items: Member}, total: integer, leader_id: [integer, "null"], term: integer, quorum: integer, failures_tolerated: integer}
  member_get: {summary: A coordinator, answers: {200: Member}, errors: [member_not_found]}
  member_add:
    summary: Takes a coordinator into the group
    request:
      properties: {address: string, node_id: {type: integer, minimum: 1, maximum: LIMIT_RAFT_NODES_MAX}, raft_address: string, spare: boolean}
      optional: [node_id, raft_address, spare]
    answers: {202: {properties: {<<: &place {node_id: integer, address: string, raft_address: string}, role: {const: spare}, members: {items: Place}}}}
    errors: [member_exists, no_raft_port]
  member_promote: {summary: Lets a spare vote, answers: {200: Member}, errors: [member_not_found]}
  member_remove:
    summary: Removes a coordinator from the group
    answers: {200: {properties: {removed: {const: true}}}}
    errors: [member_not_found, quorum_at_risk]
  leader_transfer:
    summary: Lets another coordinator lead
    request: {properties: {node_id: [integer, "null"]}, optional: [node_id]}
    answers: {200: {properties: {leader_id: integer, term: integer}}}
    errors: [member_not_found, quorum_at_risk]
  raft:
    summary: Who leads
    answers:
      200:
        properties: {enabled: boolean, this_node_id: integer, leader_id: [integer, "null"], term: integer, commit_index: integer, nodes: {items: RaftNode}}

  events_list:
    summary: The history
    answers: {200: {properties: {events: {items: HistoryEvent}, next_since: integer, first_index: integer, last_index: integer, truncated: boolean}}}
  events_stream: {summary: The history as it happens, headers: [last-event-id], answers: {200: text/event-stream}}
  scaling_policy_get: {summary: The scaling policy, answers: {200: ScalingPolicy}}
  scaling_policy_put: {summary: Sets the scaling policy, request: ScalingPolicyToSet, answers: {200: ScalingPolicy}, errors: [invalid_spec]}
  scaling_get: {summary: Advice on the number of workers, answers: {200: ScalingAdvice}}
  summary: {summary: Figures of the cluster, answers: {200: Summary}}
  pipeline_metrics: {summary: Figures of each pipeline, answers: {200: {properties: {pipelines: {items: PipelineMetrics}}}}}
  backup: {summary: The replicated state as a file, headers: [x-perun-passphrase], answers: {200: application/octet-stream}}
  ws: {summary: WebSocket of a worker, answers: {101: null}, errors: [invalid_api_key, forbidden, not_leader, upgrade_required]}

worker:
  worker_api_health: {summary: How the worker is, answers: {200: WorkerHealth}}
  worker_api_ready: {summary: "Does it take pipelines?", answers: {200: WorkerReady, 503: WorkerNotReady}}
  worker_api_livez: {summary: "Does the process work?", answers: {200: Checks, 503: Checks}}
  worker_api_readyz: {summary: "Shall it get traffic?", answers: {200: Checks, 503: Checks}}
  worker_api_metrics: {summary: Figures of this process for Prometheus, answers: {200: text/plain}}
  worker_api_openapi: {summary: This API as OpenAPI, answers: {200: application/json}}
  worker_api_pipelines_list: {summary: Pipelines of this worker, answers: {200: {page: pipelines, of: RunningPipeline}}}
  worker_api_pipelines_create:
    summary: Starts a pipeline
    request: {properties: {name: string, source: string}, additionalProperties: true}
    answers: {200: StartedPipeline, 201: StartedPipeline}
    errors: [pipeline_exists, pipeline_not_found, invalid_vpl, invalid_spec]
  worker_api_pipeline_get: {summary: A pipeline, answers: {200: RunningPipeline}, errors: [pipeline_not_found]}
  worker_api_pipeline_delete: {summary: Ends a pipeline, answers: {200: {properties: {deleted: {const: true}}}}, errors: [pipeline_not_found]}
  worker_api_pipeline_reload:
    summary: Gives a pipeline another program
    request: {properties: {source: string}, additionalProperties: true}
    answers: {200: {properties: {reloaded: {const: true}}}}
    errors: [pipeline_not_found, invalid_vpl, invalid_spec]
  worker_api_pipeline_event: {summary: Gives an event to a pipeline, request: Event, answers: {200: Injected}, errors: [pipeline_not_found, not_ready]}
  worker_api_pipeline_events:
    summary: Gives many events to a pipeline
    request: {properties: {events: {items: [Event, {description: "what is no event is left out, and not counted in `accepted`"}]}}}
    answers: {200: {properties: {accepted: integer, output_events: {items: FlatEvent}, processing_time_us: integer}}}
    errors: [pipeline_not_found, not_ready]
  worker_api_pipeline_checkpoint: {summary: What a pipeline remembers now, answers: {200: Checkpoint}, errors: [pipeline_not_found, not_ready]}
  worker_api_pipeline_restore:
    summary: Lets a pipeline go on with what another one remembered
    request: {properties: {checkpoint: CheckpointState}, additionalProperties: true}
    answers: {200: {properties: {pipeline_id: string, restored: {const: true}, events_restored: integer}}}
    errors: [pipeline_not_found, invalid_checkpoint, not_ready]
  worker_api_pipeline_state:
    summary: "Between workers: what a pipeline remembered when it stopped here"
    answers: {200: application/octet-stream}
    errors: [invalid_api_key, pipeline_not_found, state_given, not_ready]
  worker_api_pipeline_standby:
    summary: "Between workers: the inputs of a pipeline, for its standby"
    answers: {101: null}
    errors: [invalid_api_key, pipeline_not_found, upgrade_required, not_ready]
  worker_api_pipeline_metrics: {summary: Figures of a pipeline, answers: {200: Numbers}, errors: [pipeline_not_found]}
  worker_api_pipeline_trace:
    summary: "What becomes of the inputs of a pipeline, and why"
    answers: {200: Trace}
    errors: [pipeline_not_found, not_ready]
  worker_api_pipeline_logs: {summary: Outputs of a pipeline as they come, answers: {200: text/event-stream}, errors: [pipeline_not_found]}

schemas:
  Time: {type: string, format: date-time}
  Count: {type: integer, minimum: 0}
  Error:
    properties:
      {error: string, code: string, request_id: string, diagnostics: {items: Diagnostic}, pipeline: string, used_by: {items: string},
       migration_id: [string, "null"], current_version: [integer, "null"], limit_bytes: integer, retry_after_seconds: integer}
    optional: [diagnostics, pipeline, used_by, migration_id, current_version, limit_bytes, retry_after_seconds]
  Diagnostic:
    properties: {code: string, severity: {enum: [error, warning, info]}, line: integer, column: integer, end_column: integer, message: string, hint: string,
      fix: {properties: {from: integer, to: integer, text: string}}, pipeline: string}
    optional: [code, end_column, hint, fix, pipeline]
  Page: {properties: {total: integer, limit: integer, offset: integer, has_more: boolean}}

  # ---- health ----
  Ready: {properties: {status: {enum: [ready, not_ready]}, role: {const: coordinator}, reason: string}, optional: [reason]}
  Checks:
    properties:
      status: {enum: [ok, failed, ready, not_ready]}
      role: {enum: [coordinator, worker]}
      checks: {items: {properties: {name: string, ok: boolean, detail: [string, "null"]}}}
  ClusterHealth:
    properties:
      status: {enum: [no_workers, healthy, degraded, critical, not_ready, no_leader]}
      role: {const: coordinator}
      version: string
      node_id: integer
      leader_id: [integer, "null"]
      cluster_id: [string, "null"]
      uptime_seconds: number
      workers: {properties: {total: integer, healthy: integer, unhealthy: integer, draining: integer, dead: integer}}
      ws_connections: integer
      pipeline_groups: integer
      active_migrations: integer
      total_events_processed: integer
      last_health_sweep: [{properties: {workers_checked: integer, workers_marked_unhealthy: integer}}, "null"]
  WorkerHealth:
    properties:
      {status: {const: healthy}, uptime_seconds: number, version: string, worker_id: string, coordinator: [string, "null"], transport: {enum: worker_transport}}
  WorkerReady:
    properties: {status: {const: ready}, engine_loaded: {const: true}, streams_count: integer, events_processed: integer, output_events_emitted: integer}
  WorkerNotReady: {properties: {status: {const: not_ready}, engine_loaded: {const: false}, reason: string}}
  RaftMetrics:
    properties:
      id: integer
      state: {enum: [Leader, Follower, Candidate, Learner, Shutdown]}
      current_term: integer
      current_leader: [integer, "null"]
      last_applied: [{properties: {leader_id: {properties: {term: integer, node_id: [integer, "null"]}}, index: integer}}, "null"]
      last_log_index: [integer, "null"]
      membership: string
      commit_index: integer
      snapshot_index: integer

  # ---- workers ----
  Worker:
    properties:
      id: string
      address: [string, "null"]
      status: {enum: worker_status}
      pipelines_running: integer
      max_pipelines: integer
      cpu_cores: integer
      assigned_pipelines: {items: string}
      events_processed: integer
      memory_used_bytes: integer
      memory_limit_bytes: integer
      status_reason: {enum: worker_reason}
      status_since: Time
      flapping: boolean
      incarnation: integer
      coordinator: [integer, "null"]
      transport: {enum: worker_transport}
      labels: {additionalProperties: string}
      version: [string, "null"]
      registered_at: Time

  # ---- pipeline groups ----
  Spec: &spec
    properties: &spec_properties
      name: &name {pattern: "^[A-Za-z0-9][A-Za-z0-9_.-]{0,127}$"}
      pipelines: {items: SpecPipeline, minItems: 1, maxItems: LIMIT_PIPELINES_PER_GROUP_MAX}
      routes: [{items: Route, maxItems: LIMIT_ROUTES_PER_GROUP_MAX}, "null"]
      dead_letter: [{properties: {connector: string, topic: string}}, "null"]
    optional: [routes, dead_letter]
  SpecOfPath: {properties: *spec_properties, optional: [name, routes, dead_letter]}
  SpecPipeline:
    properties:
      name: *name
      source: string
      worker_affinity: [string, "null"]
      worker_selector: [{additionalProperties: string}, "null"]
      replicas: [{type: integer, minimum: 0, maximum: LIMIT_REPLICAS_MAX}, "null"]
      partition_key: [string, "null"]
      state: [{properties: {disk: [{enum: [lazy, sync, "off"]}, "null"]}, optional: [disk]}, "null"]
    optional: [worker_affinity, worker_selector, replicas, partition_key, state]
  Route: {properties: {from_pipeline: string, to_pipeline: string, event_types: {items: string, minItems: 1}}}
  Group:
    properties:
      id: string
      name: string
      status: {enum: group_status}
      version: integer
      pipeline_count: integer
      placements: {items: Placement}
      sources: {additionalProperties: string}
      rollout: [Rollout, "null"]
      diagnostics: {items: Diagnostic}
      created_at: Time
      updated_at: Time
  Placement:
    properties: &placement
      pipeline_name: string
      worker_id: string
      worker_address: string
      pipeline_id: string
      status: {enum: instance_status}
      epoch: integer
      version: integer
      since: Time
      target_worker_id: [string, "null"]
      error: [string, "null"]
      has_state: boolean
      states_lost: integer
      standby: [Standby, "null"]
  Pipeline: {properties: {<<: *placement, group: string, events_late: [integer, "null"], operators_total: [integer, "null"],
    operators: [{items: Operator}, "null"]}}
  Operator:
    properties:
      {stream: string, operator: string, position: integer, line: integer, condition: string, events_in: integer, events_out: integer,
       partitions: integer, state_bytes: integer, evicted: integer, late: integer}
    optional: [condition]
  Operators: {properties: {version: integer, source: string, operators: {items: PlacedOperator}, operators_total: integer, diagnostics: {items: Diagnostic}}}
  PlacedOperator:
    properties:
      {id: integer, stream: string, name: string, position: integer, line: integer, column: integer, end_line: integer, end_column: integer,
       in: [integer, "null"], out: [integer, "null"]}
  Standby: {properties: {worker_id: [string, "null"], in_sync: boolean, reason: [string, "null"]}}
  Rollout:
    properties:
      {version: integer, state: {enum: rollout_state}, done: integer, total: integer, failed_pipeline: [string, "null"], error: [string, "null"]}
  Versions: {properties: {name: string, current: integer, versions: {items: Version}}}
  Version:
    properties:
      version: integer
      action: {enum: version_action}
      state: {enum: version_state}
      actor: [string, "null"]
      request_id: [string, "null"]
      at: Time
      spec: Spec
    optional: [spec]
  Plan:
    properties:
      {version: integer, changes: boolean, compares_passwords: boolean, pipelines: {items: PlannedChange}, feasible: boolean,
       placements: {items: PlannedPlacement}, diagnostics: {items: Diagnostic}}
  PlannedChange:
    properties:
      {name: string, change: [{enum: [new, program, settings, connector, gone]}, "null"], restarts: boolean, moves: boolean, has_state: boolean,
       keeps_state: boolean, worker_id: [string, "null"]}
    optional: [restarts, moves, has_state, keeps_state, worker_id]
  PlannedPlacement: {properties: {pipeline_name: string, worker_id: string, reason: string, candidates: {items: Candidate}}}
  Candidate:
    properties:
      worker_id: string
      eligible: boolean
      score: [number, "null"]
      unreached: {items: {properties: {connector: string, since: Time, error: string}}}
      reason: string
  Topology:
    properties:
      workers: {items: {properties: {id: string, address: [string, "null"], status: {enum: worker_status}, pipeline_groups: {items: string}}}}
      routes: {items: {properties: {source_worker: string, source_pipeline: string, target_worker: string, target_pipeline: string, route_type: string}}}
      groups: {items: {properties: {group_id: string, group_name: string, routes: {items: Route}, pipelines: {items: TopologyPipeline}}}}
  TopologyPipeline:
    properties:
      {name: string, worker_id: string, worker_address: string, pipeline_id: string, status: {enum: instance_status}, epoch: integer, error: [string, "null"],
       standby: [Standby, "null"]}
  Migration:
    properties:
      id: string
      pipeline_name: string
      group_id: string
      group_name: string
      source_worker: [string, "null"]
      target_worker: [string, "null"]
      status: [{enum: migration_status}, {pattern: "^failed: "}]
      reason: {enum: move_reason}
      elapsed_ms: integer
      epoch: integer
      created_at: Time
      finished_at: [Time, "null"]

  # ---- events ----
  Event: {properties: {event_type: {type: string, minLength: 1}, fields: [object, "null"]}, optional: [fields]}
  FlatEvent: {properties: {event_type: string}, additionalProperties: true}
  Injected: {properties: {accepted: boolean, reason: string, output_events: {items: Event}}, optional: [reason]}
  HistoryEvent:
    properties:
      index: integer
      at: Time
      kind: {enum: history_kind}
      subject: {properties: {type: {enum: subject_type}, id: string}}
      why: [string, "null"]
      detail: {type: object}
      actor: string
      node: integer
      request_id: [string, "null"]

  # ---- connectors ----
  Connector: {properties: &connector {name: string, connector_type: string, params: {additionalProperties: string}, description: string}, optional: [description]}
  ChangedConnector:
    properties:
      <<: *connector
      rolled_pipelines: {items: string}
      not_running: {items: {properties: {pipeline: string, status: string, error: [string, "null"]}}}
    optional: [description]
  ConnectorSpec:
    properties: &connector_spec
      name: {pattern: "^[A-Za-z_][A-Za-z0-9_]{0,63}$"}
      connector_type: {enum: [mqtt, http, file, console]}
      params: [{additionalProperties: [string, number, boolean, "null"]}, "null"]
      description: [string, "null"]
    optional: [params, description]
  ConnectorSpecOfPath: {properties: *connector_spec, optional: [name, params, description]}

  # ---- coordinators ----
  Place: {properties: *place}
  Member:
    properties:
      <<: *place
      role: {enum: [voter, spare]}
      is_leader: boolean
      status: {enum: [HEALTHY, CATCHING_UP, UNREACHABLE]}
      match_index: [integer, "null"]
      lag: [integer, "null"]
      last_contact_ms: [integer, "null"]
      version: [string, "null"]
  RaftNode: {properties: {id: integer, address: [string, "null"], role: {enum: [leader, follower, unknown]}, is_current: boolean}}

  # ---- figures ----
  Summary:
    properties:
      total_workers: integer
      healthy_workers: integer
      unhealthy_workers: integer
      draining_workers: integer
      total_pipeline_groups: integer
      active_pipeline_groups: integer
      total_events_processed: integer
      events_per_second: number
      events_in: integer
      events_out: integer
      events_filtered: integer
      errors: integer
      rejected: integer
      missing: integer
      unaccounted: integer
      repeated: integer
      lost: integer
  PipelineMetrics:
    properties:
      pipeline_name: string
      group: [string, "null"]
      worker_id: string
      events_in: integer
      events_out: integer
      events_filtered: integer
      errors: integer
      rejected: integer
      missing: integer
      unaccounted: integer
      repeated: integer
      lost: integer
      sessions_lost: integer
      connector_health: {items: ConnectorHealth}
  ConnectorHealth:
    properties:
      {connector_name: string, connector_type: string, connected: boolean, last_error: [string, "null"], messages_received: integer,
       seconds_since_last_message: integer, outputs_lack: string}
    optional: [outputs_lack]
  ScalingPolicy:
    properties: &scaling_policy
      {min_workers: integer, max_workers: integer, up_threshold: number, down_threshold: number, cooldown_secs: integer, webhook_url: [string, "null"]}
  ScalingPolicyToSet: {properties: *scaling_policy, optional: [webhook_url], additionalProperties: true}
  ScalingAdvice:
    properties:
      {action: {enum: scaling_action}, current_workers: integer, target_workers: integer, reason: string, avg_pipelines_per_worker: number,
       total_pipelines: integer, timestamp: Time}

  # ---- what a worker answers ----
  RunningPipeline:
    properties:
      {id: string, name: string, status: {enum: run_state}, source: string, uptime_secs: integer, group: [string, "null"], epoch: integer, error: [string, "null"]}
  StartedPipeline: {properties: {id: string, name: string, status: {enum: run_state}}}
  Numbers:
    properties:
      {pipeline_id: string, events_processed: integer, output_events_emitted: integer, events_filtered: integer, events_late: integer, errors: integer,
       dead_lettered: integer, operators_total: integer, operators: {items: Operator}}
  Checkpoint: {properties: {pipeline_id: string, checkpoint: CheckpointState, events_processed: integer}}
  CheckpointState: {properties: {version: integer, events_processed: integer, state: string}}
  Trace:
    properties:
      {worker_id: string, epoch: integer, count: integer, events_in: integer, events_passed: integer, events_filtered: integer, events_rejected: integer,
       events_failed: integer, fates: {additionalProperties: Count}, inputs: {items: TracedInput}}
  Message: {properties: {topic: string, payload: string}, additionalProperties: true}
  Trial: {properties: {valid: boolean, diagnostics: {items: Diagnostic}, results: {items: TriedEvent}, left_out: Count}}
  TriedEvent:
    properties:
      message: Count
      fate: {enum: [out, "no", skip, held, rejected, failed]}
      operator: [integer, "null"]
      text: string
      reasons: {items: {properties: {stream: string, line: integer, fate: string, text: string, rule: string, field: string, value: number}, optional: [field, value]}}
      outputs: {items: string}
      payloads: {items: string}
  TracedInput:
    properties:
      at: Time
      topic: string
      payload: string
      truncated: boolean
      fate: [{enum: [out, "no", skip, held, rejected, failed]}, "null"]
      operator: [integer, "null"]
      rule: string
      text: string
      reasons: {items: {properties: {stream: string, line: integer, fate: string, text: string, rule: string, field: string, value: number}, optional: [field, value]}}
      outputs: {items: string}
