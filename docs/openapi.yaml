# Descriptions and schemas for the REST APIs. This file is an input to docs/generate, not an OpenAPI document.
# Methods, paths, roles and query parameter names come from the routes.def files. Error codes come from
# common/net/api_errors.def.
#
# Schemas use JSON Schema with the following shorthand:
#
#   string                       A lowercase name is a JSON type.
#   Worker                       A capitalized name refers to a schema in this file.
#   [string, "null"]             A list gives alternatives. Client generators cannot mix objects with other types.
#   {}                           Any JSON value.
#   optional: [a, b]             All other properties are required. Requests and the contract test reject unknown
#                                properties by default. The served document allows them in responses.
#   enum: NAME                   The values of an enum in coordinator/control/state/state.def.
#   wire: NAME                   The fields of a message in common/wire/messages.c.
#   LIMIT_X                      A constant in common/base/limits.h.
#   {page: workers, of: Worker}  A paginated list.

info:
  license: {name: Apache-2.0, identifier: Apache-2.0}
  description: >-
    Send the API key in the x-api-key header. The roles are viewer, operator and admin, in order of increasing
    privilege. The worker role only allows a worker to connect to a coordinator. If no keys are configured, every
    request has admin rights. All responses include the headers x-request-id and x-perun-node. Coordinator responses
    also include x-perun-leader and x-perun-index.

# Error codes that are shared by a class of routes:
#
#   any      All routes.
#   key      Routes that require an API key.
#   state    Routes that use the replicated state.
#   write    Routes that are rate limited.
#   ROUTE_*  Routes that have this flag in routes.def.
errors:
  any: [invalid_request, invalid_parameter, request_timeout, length_required, body_too_large, url_too_long,
        headers_too_large, internal, overloaded, shutting_down, forbidden]
  key: [invalid_api_key, forbidden]
  state: [not_ready, not_leader, outcome_unknown]
  write: [rate_limited]
  ROUTE_BODY: [malformed_json, unsupported_media_type]
  ROUTE_BODY_OPTIONAL: [malformed_json, unsupported_media_type]
  ROUTE_WRITE: [storage_full]
  ROUTE_IDEMPOTENT: [idempotency_mismatch]

parameters:
  active:
    schema: boolean
    description: Return only migrations that are in progress.
  after:
    schema: Count
    description: The `count` from the previous response. Only newer inputs are returned.
  alarm:
    schema: string
    description: Return only the alarms of the stream with this name.
  brokers:
    schema: boolean
    description: Add what is known about the broker of each MQTT connector.
  consistency:
    schema: {const: strong}
    description: Request a strongly consistent read from the leader.
  counters:
    schema: boolean
    description: Also send pipeline counters once per second.
  members:
    schema: boolean
    description: Also send the list of coordinators once per second.
  ended:
    schema: boolean
    description: Return the remaining inputs of an epoch that has ended on this worker.
  epoch:
    schema: Count
    description: Epoch of the pipeline instance. For a trace, use the `epoch` from the previous response.
  allow_duplicates:
    schema: boolean
    description: Accept that a change of shards or of a broker session may process messages twice.
  discard_backlog:
    schema: boolean
    description: Accept that the backlogs of deleted pipelines are lost, and that their alarms may stay raised.
  skip_check:
    schema: boolean
    description: Store the edit without asking the workers to check it.
  dry_run:
    schema: boolean
    description: Report the changes without applying them.
  outcome:
    schema: {pattern: "^(out|filtered|skip|buffered|rejected|failed)(,(out|filtered|skip|buffered|rejected|failed))*$"}
    description: Show only inputs with one of these comma-separated outcomes.
  file:
    schema: string
    description: Name of a dashboard file.
  for:
    schema: Count
    description: Duration of the stream in seconds.
    worker_description: Epoch of the pipeline instance that makes the request.
  force:
    schema: boolean
    description: Remove a worker without draining it, or a coordinator without checking the quorum.
  export:
    schema: Count
    description: A number that the client chooses. Requests with the same number read the same snapshot.
  part:
    schema: Count
    description: The part to download as application/octet-stream, from 0 to `parts` - 1.
  engine_only:
    schema: boolean
    description: Export only the state of the operators, without source positions and queues.
  from:
    schema: Count
    description: Byte offset at which to resume the download.
  group:
    schema: string
    description: Name or id of a pipeline group.
  id:
    schema: string
    description: Id of the object. A pipeline group can also be identified by name.
  kind:
    schema: {enum: history_kind}
    description: Return only events of this kind.
  last:
    schema: {type: integer, minimum: 1, maximum: LIMIT_PAGE_MAX}
    description: Return this many of the newest events instead of starting with the oldest.
  limit:
    schema: {type: integer, minimum: 1, maximum: LIMIT_PAGE_MAX}
    description: Page size. The default is 100 for alarms, events and state, and 50 for other lists.
  name:
    schema: string
    description: Name of a connector.
  node_id:
    schema: {type: integer, minimum: 1}
    description: Node id of a coordinator.
  offset:
    schema: Count
    description: Number of items to skip.
  operator:
    schema: Count
    description: Show only inputs that stop or are buffered at this line of the program.
  operators:
    schema: {type: string, pattern: /}
    description: Also send the operator statistics of this pipeline (GROUP/PIPELINE) once per second.
  payload:
    schema: boolean
    description: Include payloads and field values. Enabled by default for the operator and admin roles.
  pipeline:
    schema: string
    description: Name of a pipeline, such as `px`. Routes that concern one replica take `px#0`.
  rate:
    schema: Count
    description: Maximum number of inputs or outputs to show per second.
  recent:
    schema: boolean
    description: Start with the last 100 outputs of each replica.
  search:
    schema: string
    description: Return only the alarms whose name, key or labels contain this text, ignoring ASCII case.
  since:
    schema: string
    description: For events, the index after which they start. For past inputs, a time or an age such as 24h.
  until:
    schema: string
    description: The end of the period, as a time or an age such as 1h.
  with_state:
    schema: boolean
    description: Start at the last snapshot before the period, and include it.
  status:
    schema: {enum: worker_status}
    description: Return only workers with this status.
  stream:
    schema: string
    description: Show only this stream.
  key:
    schema: string
    description: Show only this partition key, or the composite keys with this component.
  cursor:
    schema: {pattern: "^[0-9a-f]+(-[0-9a-f]+){1,2}$"}
    description: The value of `next` in the previous page.
  subject:
    schema: string
    description: Return only events about this object. For a group, events about its pipelines are included.
  ticket:
    schema: string
    description: Token issued by a coordinator to authorize this request.
  topic:
    schema: string
    description: The MQTT topic for test messages. The default is the topic of the last probe, or `perun/probe`.
  type:
    schema: {enum: condition_type}
    description: Acknowledge only this condition.
  version:
    schema: Count
    description: Return only this version, including its spec.
  wait:
    schema: {type: number, minimum: 0, maximum: 9}
    description: Seconds to wait for the change to take effect. The default is 5.
  # Request headers
  idempotency-key:
    schema: {pattern: "^[A-Za-z0-9._-]{1,128}$"}
    description: A retry with the same key returns the original response and does not repeat the operation.
  if-match:
    schema: {pattern: '^("[0-9]+"|\*)$'}
    description: Expected version of the group, in quotes as in the `etag` header.
  if-none-match:
    schema: {const: "*"}
    description: Fail if the group or pipeline already exists.
  last-event-id:
    schema: Count
    description: Resume the stream after this index. Equivalent to `since`.
  x-perun-passphrase:
    schema: {type: string, minLength: 8}
    description: Include secrets and encrypt the backup with this passphrase.

coordinator:
  health: {summary: Get cluster health (always returns 200), responses: {200: ClusterHealth}}
  ready: {summary: Check whether the coordinator can serve reads, responses: {200: Ready, 503: Ready}}
  livez: {summary: Check liveness, responses: {200: Checks, 503: Checks}}
  readyz: {summary: Check readiness for traffic, responses: {200: Checks, 503: Checks}}
  raft_metrics: {summary: Get the Raft role and log position, responses: {200: RaftMetrics}}
  metrics_text: {summary: Get Prometheus metrics, responses: {200: text/plain}}
  prometheus: {summary: Get Prometheus metrics (alias of /metrics), responses: {200: text/plain}}
  root: {summary: Redirect from the root path to the dashboard, responses: {308: text/plain}}
  dashboard_moved: {summary: Redirect to the dashboard, responses: {308: text/plain}}
  dashboard: {summary: Get the dashboard page, responses: {200: text/html, 304: text/html}}
  dashboard_file: {summary: Get a dashboard file, responses: {200: "*/*", 304: "*/*"}, errors: [not_found]}
  openapi: {summary: Get the OpenAPI description, responses: {200: object}}

  worker_register:
    summary: Register a worker over REST
    request: {wire: identity, required: [address, capacity]}
    responses: {201: {wire: welcome, properties: {worker_id: string, status: {const: registered}}}}
    errors: [stale_incarnation, incompatible_version, worker_in_use, worker_deleted, not_leader, outcome_unknown]
  worker_heartbeat:
    summary: Send a worker heartbeat over REST
    request: {wire: heartbeat}
    responses: {200: {wire: response, properties: {acknowledged: {const: true}}}}
    errors: [worker_not_found, worker_deleted]
  workers_list: {summary: List workers, responses: {200: {page: workers, of: Worker}}}
  worker_get: {summary: Get a worker, responses: {200: Worker}, errors: [worker_not_found]}
  worker_delete:
    summary: Drain and delete a worker
    responses: {200: WorkerDeletion, 202: WorkerDeletion}
    errors: [worker_not_found]
  worker_drain:
    summary: Migrate all pipelines off a worker
    request: {properties: {timeout_secs: [number, "null"]}, optional: [timeout_secs]}
    responses: {200: Drain, 202: Drain}
    errors: [worker_not_found]
  worker_undrain:
    summary: Allow a drained worker to receive pipelines again
    responses: {200: Worker}
    errors: [worker_not_found]

  group_create:
    summary: Create a pipeline group
    request: Spec
    responses: {200: Group, 201: Group}
    errors: [group_exists, deletion_pending, superseded, invalid_spec, invalid_vpl, no_workers_available]
  groups_list: {summary: List pipeline groups, responses: {200: {page: pipeline_groups, of: Group}}}
  group_get: {summary: Get a pipeline group, responses: {200: Group}, errors: [group_not_found]}
  group_put:
    summary: Create or update a pipeline group
    headers: [if-match, if-none-match]
    request: SpecUpdate
    responses: {200: [Group, Plan], 201: [Group, Plan]}
    errors: [superseded, confirmation_required, deletion_pending, shards_busy, version_mismatch, invalid_spec, invalid_vpl, check_failed, check_unavailable]
  group_delete:
    summary: Delete a pipeline group
    headers: [if-match]
    responses: {200: GroupDeletion, 202: GroupDeletion}
    errors: [group_not_found, confirmation_required, version_mismatch]
  group_history:
    summary: List the versions of a pipeline group
    responses: {200: [Versions, Version]}
    errors: [group_not_found, version_not_found]
  group_rollback:
    summary: Roll a pipeline group back to an earlier version
    headers: [if-match]
    request: {properties: {version: integer}, additionalProperties: true}
    responses: {200: [Group, Plan]}
    errors: [group_not_found, version_not_found, superseded, confirmation_required, deletion_pending, shards_busy, version_mismatch, invalid_spec, invalid_vpl, check_failed, check_unavailable]
  group_pause:
    summary: Pause a group or one of its pipelines, and keep its state
    responses: {200: Group}
    errors: [group_not_found, pipeline_not_found]
  group_resume:
    summary: Resume a paused group or pipeline
    responses: {200: Group}
    errors: [group_not_found, pipeline_not_found, group_paused]
  group_reset_state:
    summary: Discard the operator state of a group or one of its pipelines
    responses: {200: Group}
    errors: [group_not_found, pipeline_not_found, group_busy]
  group_inject:
    summary: Inject an event into a pipeline group
    request: Event
    responses: {200: {properties: {routed_to: string, worker_id: string, worker_response: InjectionResult}}}
    errors: [group_not_found, group_paused, routing_failed]
  group_inject_batch:
    summary: Inject a batch of events into a pipeline group
    request: {properties: {events: {items: Event}, events_text: string}, optional: [events, events_text]}
    responses:
      200:
        properties:
          events_sent: integer
          events_failed: integer
          output_events: {items: FlatEvent}
          errors: {items: string}
          processing_time_us: integer
    errors: [group_not_found, group_paused, invalid_events, routing_failed]
  validate:
    summary: Validate a program without deploying it
    request: {properties: {source: string, files: {additionalProperties: string}, against: string}, optional: [files, against], additionalProperties: true}
    responses: {200: {properties: {valid: boolean, diagnostics: {items: Diagnostic}}}}
    errors: [pipeline_not_found, invalid_spec]
  explain:
    summary: Preview the changes and placements of a deployment
    request: Spec
    responses: {200: Plan}
    errors: [invalid_spec, invalid_vpl]
  trial:
    summary: Run a program on sample events without publishing outputs
    request:
      properties: {source: string, files: {additionalProperties: string}, against: string, events: [{items: Message}, {const: live}]}
      optional: [files, against]
    responses:
      200:
        properties:
          after: Trial
          before: [Trial, "null"]
          live: {properties: {events: {items: Message}, too_long: Count}}
          differences: {properties: {messages: {items: Count}, timers: boolean}}
        optional: [live, differences]
    errors: [pipeline_not_found, invalid_events, routing_failed]

  conditions_list:
    summary: List the health conditions of all pipelines and connectors
    responses:
      200:
        properties:
          conditions: {items: Condition}
          health: PipelineHealth
          pipelines: {properties: {healthy: integer, degraded: integer, failing: integer}}
          short_keys: {items: [string, "null"]}
        optional: [short_keys]
  alarms_list:
    summary: List the active alarms (newest first)
    responses: {200: AlarmPage}
    errors: [group_not_found, pipeline_not_found]
  alarm_get: {summary: Get an active alarm, responses: {200: Alarm}, errors: [alarm_not_found, routing_failed]}
  alarm_delete: {summary: Remove an active alarm, responses: {200: Alarm}, errors: [alarm_not_found, routing_failed]}
  group_acknowledge:
    summary: Acknowledge the past losses of a pipeline group
    responses: {200: Group}
    errors: [group_not_found, pipeline_not_found]
  topology: {summary: Get the placement of all pipelines, responses: {200: Topology}}
  rebalance:
    summary: Distribute pipelines evenly across the workers
    request: {properties: {}, additionalProperties: true}
    responses: {200: {properties: {migrations_started: integer, migration_ids: {items: string}}}}
  pipeline_get:
    summary: Get a pipeline and its operator statistics
    responses: {200: Pipeline}
    errors: [group_not_found, pipeline_not_found]
  pipeline_put:
    summary: Add or replace one pipeline of a group
    headers: [if-match, if-none-match]
    request: SpecPipelineUpdate
    responses: {200: [Group, Plan], 201: [Group, Plan]}
    errors: [superseded, confirmation_required, deletion_pending, shards_busy, version_mismatch, invalid_spec, invalid_vpl, check_failed, check_unavailable]
  pipeline_delete:
    summary: Delete one pipeline of a group
    headers: [if-match]
    responses: {200: [Group, Plan]}
    errors: [group_not_found, pipeline_not_found, superseded, confirmation_required, deletion_pending, shards_busy, version_mismatch, invalid_spec, invalid_vpl]
  pipeline_trace:
    summary: Stream the inputs of a pipeline and their outcomes
    responses: {200: text/event-stream}
    errors: [group_not_found, pipeline_not_found]
  pipeline_tail:
    summary: Stream the outputs of all replicas of a pipeline
    responses: {200: text/event-stream}
    errors: [group_not_found, pipeline_not_found]
  pipeline_state:
    summary: List the state of a pipeline by key
    responses: {200: StatePage}
    errors: [group_not_found, pipeline_not_found, superseded]
  pipeline_inputs:
    summary: Stream the past inputs of a pipeline
    responses: {200: application/vnd.perun.history}
    errors: [group_not_found, pipeline_not_found, no_history, outside_history, not_ready]
  pipeline_operators:
    summary: List the operators of a pipeline with source positions and event counts
    responses: {200: Operators}
    errors: [group_not_found, pipeline_not_found]
  pipeline_backtest:
    summary: Compare a program with the deployed one on the pipeline's past inputs
    request: {properties: {source: string, files: {additionalProperties: string}, since: string}, optional: [files]}
    responses: {200: text/event-stream}
    errors: [group_not_found, pipeline_not_found, no_history, outside_history, not_ready]
  pipeline_export:
    summary: Export the state of a pipeline's operators in parts
    responses: {200: Export}
    errors: [group_not_found, pipeline_not_found, routing_failed]
  pipeline_checkpoint:
    summary: Take a checkpoint of a pipeline's state
    responses: {200: Checkpoint}
    errors: [group_not_found, pipeline_not_found, routing_failed]
  pipeline_discard_queue:
    summary: Discard the outputs that a pipeline has queued for a connector
    request: {properties: {connector: string}}
    responses: {200: DiscardedQueue}
    errors: [group_not_found, pipeline_not_found, connector_not_found, routing_failed]
  migrate:
    summary: Migrate a pipeline to another worker
    request: {properties: {target_worker_id: string}, additionalProperties: true}
    responses: {200: MigrationStart, 202: MigrationStart}
    errors: [group_not_found, pipeline_not_found, worker_not_found, worker_draining, worker_not_ready, worker_full,
             move_in_progress, update_in_progress]
  release:
    summary: End a pipeline's quarantine or its wait for state
    responses: {200: {properties: {pipeline: string, group_id: string, status: {enum: instance_status}}}}
    errors: [group_not_found, pipeline_not_found]
  migrations_list: {summary: List migrations (newest first), responses: {200: {page: migrations, of: Migration}}}
  migration_get: {summary: Get a migration, responses: {200: Migration}, errors: [migration_not_found]}

  connectors_list: {summary: List connectors, responses: {200: {page: connectors, of: ListedConnector}}}
  connector_get: {summary: Get a connector, responses: {200: Connector}, errors: [connector_not_found]}
  connector_create:
    summary: Create a connector
    request: ConnectorSpec
    responses: {200: Connector, 201: Connector}
    errors: [connector_validation, connector_exists, superseded]
  connector_put:
    summary: Update a connector and the pipelines that use it
    request: ConnectorSpecUpdate
    responses: {200: ChangedConnector}
    errors: [connector_validation, connector_not_found, confirmation_required, superseded, check_failed, check_unavailable]
  connector_test:
    summary: Test a saved or unsaved connector
    request: ConnectorToTest
    responses: {200: ConnectorTest}
    errors: [connector_validation, connector_not_found, no_workers_available, routing_failed, superseded]
  connector_sample:
    summary: Sample the topics and payloads of a connector
    request:
      properties:
        topic: string
        seconds: {type: integer, minimum: 1, maximum: 8}
        limit: {type: integer, minimum: 1, maximum: 1000}
      optional: [topic, seconds, limit]
    responses: {200: ConnectorSample}
    errors: [connector_not_found, no_workers_available, routing_failed]
  connector_delete:
    summary: Delete an unused connector
    responses: {200: {properties: {deleted: {const: true}}}}
    errors: [connector_not_found, connector_in_use]

  members_list:
    summary: List coordinators
    responses:
      200:
        properties:
          members: {items: Member}
          total: integer
          leader_id: [integer, "null"]
          term: integer
          quorum: integer
          failures_tolerated: integer
  member_get: {summary: Get a coordinator, responses: {200: Member}, errors: [member_not_found]}
  member_add:
    summary: Add a coordinator to the Raft cluster
    request:
      properties:
        address: string
        node_id: {type: integer, minimum: 1, maximum: LIMIT_RAFT_NODES_MAX}
        raft_address: string
        spare: boolean
      optional: [node_id, raft_address, spare]
    responses:
      202:
        properties:
          <<: &member_address {node_id: integer, address: string, raft_address: string}
          role: {const: spare}
          members: {items: MemberAddress}
    errors: [member_exists, no_raft_port]
  member_promote: {summary: Promote a spare coordinator to voter, responses: {200: Member}, errors: [member_not_found]}
  member_remove:
    summary: Remove a coordinator from the Raft cluster
    responses: {200: {properties: {removed: {const: true}}}}
    errors: [member_not_found, quorum_at_risk]
  leader_transfer:
    summary: Transfer leadership to another coordinator
    request: {properties: {node_id: [integer, "null"]}, optional: [node_id]}
    responses: {200: {properties: {leader_id: integer, term: integer}}}
    errors: [member_not_found, quorum_at_risk]
  raft:
    summary: Get the current Raft leader and members
    responses:
      200:
        properties:
          enabled: boolean
          this_node_id: integer
          leader_id: [integer, "null"]
          term: integer
          commit_index: integer
          nodes: {items: RaftNode}

  events_list:
    summary: List history events
    responses:
      200:
        properties:
          events: {items: HistoryEvent}
          next_since: integer
          first_index: integer
          last_index: integer
          truncated: boolean
  events_stream: {summary: Stream history events, headers: [last-event-id], responses: {200: text/event-stream}}
  rates: {summary: Get the event rates of the last 15 minutes, responses: {200: Rates}}
  pipeline_rates:
    summary: Get a pipeline's event rates of the last 15 minutes
    responses: {200: Rates}
    errors: [group_not_found, pipeline_not_found]
  graph:
    summary: List the sources and sinks of all pipelines
    responses: {200: {properties: {pipelines: {items: GraphPipeline}}}}
  connector_types:
    summary: List the connector types and their parameters
    responses: {200: {properties: {types: {items: CatalogType}}}}
  scaling_policy_get: {summary: Get the scaling policy, responses: {200: ScalingPolicy}}
  scaling_policy_put:
    summary: Set the scaling policy
    request: ScalingPolicyUpdate
    responses: {200: ScalingPolicy}
    errors: [invalid_spec]
  scaling_get: {summary: Get the recommended number of workers, responses: {200: ScalingAdvice}}
  nodes:
    summary: List the clocks, certificates and disks of all nodes
    responses: {200: {properties: {nodes: {items: Node}}}}
  summary: {summary: Get cluster totals, responses: {200: Summary}}
  pipeline_metrics:
    summary: Get statistics for each pipeline
    responses: {200: {properties: {pipelines: {items: PipelineMetrics}}}}
  backup:
    summary: Download a backup of the cluster state
    headers: [x-perun-passphrase]
    responses: {200: application/octet-stream}
  backup_state:
    summary: Export a pipeline's state and queues for a backup, in parts
    responses: {200: Export}
    errors: [pipeline_not_found, routing_failed]
  backup_restored:
    summary: Download a part of the state in a restored backup (used by workers)
    responses: {200: application/octet-stream}
    errors: [pipeline_not_found]
  ws:
    summary: Open a worker's WebSocket control connection
    responses: {101: null}
    errors: [not_leader, upgrade_required]

worker:
  worker_api_health: {summary: Get worker health, responses: {200: WorkerHealth}}
  worker_api_ready:
    summary: Check whether the worker can accept pipelines
    responses: {200: WorkerReady, 503: WorkerNotReady}
  worker_api_livez: {summary: Check liveness, responses: {200: Checks, 503: Checks}}
  worker_api_readyz: {summary: Check readiness for traffic, responses: {200: Checks, 503: Checks}}
  worker_api_metrics: {summary: Get Prometheus metrics, responses: {200: text/plain}}
  worker_api_openapi: {summary: Get the OpenAPI description, responses: {200: object}}
  worker_api_pipelines_list:
    summary: List the pipelines on this worker
    responses: {200: {page: pipelines, of: RunningPipeline}}
  worker_api_pipeline_get: {summary: Get a pipeline, responses: {200: RunningPipeline}, errors: [pipeline_not_found]}
  worker_api_pipeline_event:
    summary: Inject an event into a pipeline
    request: Event
    responses: {200: InjectionResult}
    errors: [pipeline_not_found, not_ready, routing_failed]
  worker_api_pipeline_events:
    summary: Inject a batch of events into a pipeline
    request:
      properties:
        events: {items: [Event, {description: "Invalid events are skipped and are not counted in `accepted`."}]}
    responses: {200: {properties: {accepted: integer, output_events: {items: FlatEvent}, processing_time_us: integer}}}
    errors: [pipeline_not_found, not_ready, routing_failed]
  worker_api_pipeline_restore:
    summary: Restore a pipeline's state from a checkpoint
    request: {properties: {checkpoint: CheckpointState}, additionalProperties: true}
    responses: {200: {properties: {pipeline_id: string, restored: {const: true}, events_restored: integer}}}
    errors: [pipeline_not_found, invalid_checkpoint, not_ready]
  worker_api_pipeline_export:
    summary: Export a pipeline's state in parts (used by coordinators)
    responses: {200: Export}
    errors: [pipeline_not_found, not_ready, overloaded]
  worker_api_pipeline_discard_queue:
    summary: Discard the outputs that a pipeline has queued for a connector
    request: {properties: {connector: string}, additionalProperties: true}
    responses: {200: DiscardedQueue}
    errors: [pipeline_not_found, connector_not_found, not_ready]
  worker_api_pipeline_state:
    summary: Download the state of a replaced shard (used between workers)
    responses: {200: application/octet-stream}
    errors: [invalid_api_key, pipeline_not_found, not_ready]
  worker_api_pipeline_standby:
    summary: Open a replication connection to a standby (used between workers)
    responses: {101: null}
    errors: [invalid_api_key, pipeline_not_found, upgrade_required, not_ready]
  worker_api_pipeline_metrics:
    summary: Get pipeline statistics
    responses: {200: PipelineStatistics}
    errors: [pipeline_not_found]
  worker_api_pipeline_trace:
    summary: Poll the traced inputs of a pipeline and their outcomes
    responses: {200: Trace}
    errors: [pipeline_not_found, not_ready]
  worker_api_pipeline_tail:
    summary: Poll the outputs of a pipeline
    request: {properties: {reader: string, stream: string, key: string, rate: Count, recent: boolean}, optional: [reader, stream, key, rate, recent]}
    responses:
      200:
        properties:
          {polls: integer, skipped: integer, events: string, streams: {items: string}, is_open: boolean, events_out: integer}
        optional: [streams]
    errors: [pipeline_not_found]
  worker_api_pipeline_inspect:
    summary: Read a page of the state of a pipeline
    request:
      properties: {stream: string, key: string, skips_replicated: boolean, limit: Count, position: Count}
      optional: [stream, key, skips_replicated, limit, position]
    responses:
      200:
        properties:
          epoch: integer
          streams: {items: string}
          operators: {items: StateOperator}
          entries: {items: StateEntry}
          next: integer
        optional: [next]
    errors: [pipeline_not_found, not_ready]
  worker_api_alarms:
    summary: List the active alarms of pipelines on this worker
    request:
      properties:
        {pipelines: {additionalProperties: string}, id: string, alarm: string, key: string, search: string, limit: Count,
         cursor: string, omits_events: boolean}
      optional: [pipelines, id, alarm, key, search, limit, cursor, omits_events]
    responses: {200: AlarmPage}
  worker_api_pipeline_remove_alarm:
    summary: Remove an active alarm
    request: {properties: {id: AlarmId}}
    responses: {200: {properties: {removed: boolean}}}
    errors: [pipeline_not_found, not_ready]
  worker_api_connector_try:
    summary: Test a connector or sample its messages
    request:
      properties: {connector: object, scratch_topic: string, topic: string, seconds: Count, limit: Count}
      optional: [connector, scratch_topic, topic, seconds, limit]
    responses: {200: [ConnectorTest, ConnectorSample]}
    errors: [forbidden]
  worker_api_check:
    summary: Check edits of pipelines before they are stored
    request:
      properties: {cluster_id: string, edits: {items: object}}
      optional: [cluster_id]
      additionalProperties: true
    responses: {200: {properties: {complete: boolean, failures: {items: CheckFailure}}}}
    errors: [forbidden]
  worker_api_pipeline_inputs:
    summary: Read a page of the past inputs of a pipeline
    request:
      properties: {reader: string, since_ms: Count, until_ms: Count, is_only_injected: boolean, wants_state: boolean}
      optional: [since_ms, until_ms, is_only_injected, wants_state]
    responses: {200: application/vnd.perun.history}
    errors: [pipeline_not_found, no_history, not_ready]
  worker_api_pipeline_logs:
    summary: Stream the outputs of a pipeline
    responses: {200: text/event-stream}
    errors: [pipeline_not_found]

schemas:
  Time: {type: string, format: date-time}
  Count: {type: integer, minimum: 0}
  Error:
    properties:
      error: string
      code: string
      request_id: string
      diagnostics: {items: Diagnostic}
      pipeline: string
      failures: {items: CheckFailure}
      used_by: {items: string}
      migration_id: [string, "null"]
      current_version: [integer, "null"]
      limit_bytes: integer
      retry_after_seconds: integer
    optional: [diagnostics, pipeline, failures, used_by, migration_id, current_version, limit_bytes, retry_after_seconds]
  CheckFailure:
    properties: {pipeline: string, error: string}
  Diagnostic:
    properties:
      code: string
      severity: {enum: [error, warning, info]}
      line: integer
      column: integer
      end_column: integer
      message: string
      hint: string
      fix: {properties: {from: integer, to: integer, text: string}}
      pipeline: string
    optional: [code, end_column, hint, fix, pipeline]
  Page: {properties: {total: integer, limit: integer, offset: integer, has_more: boolean}}

  # Health
  Ready:
    properties: {status: {enum: [ready, not_ready]}, role: {const: coordinator}, reason: string}
    optional: [reason]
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
      host: Host
    optional: [host]
  Host:
    properties: {time_ms: integer, certificate_expires_ms: integer, disk_free_bytes: integer, log_damaged: boolean}
    optional: [certificate_expires_ms, disk_free_bytes, log_damaged]
  Node:
    properties:
      role: {enum: [coordinator, worker]}
      id: string
      address: [string, "null"]
      error: string
      clock_offset_ms: number
      clock_error_ms: integer
      certificate_expires_ms: integer
      disk_free_bytes: integer
      log_damaged: boolean
    optional: [error, clock_offset_ms, clock_error_ms, certificate_expires_ms, disk_free_bytes, log_damaged]
  WorkerHealth:
    properties:
      status: {const: healthy}
      uptime_seconds: number
      version: string
      worker_id: string
      coordinator: [string, "null"]
      transport: {enum: worker_transport}
      host: Host
    optional: [host]
  WorkerReady:
    properties:
      status: {const: ready}
      engine_loaded: {const: true}
      streams_count: integer
      events_processed: integer
      output_events_emitted: integer
  WorkerNotReady: {properties: {status: {const: not_ready}, engine_loaded: {const: false}, reason: string}}
  RaftMetrics:
    properties:
      id: integer
      state: {enum: [Leader, Follower, Candidate, Learner, Shutdown]}
      current_term: integer
      current_leader: [integer, "null"]
      last_applied: [{properties: {leader_id: {properties: {term: integer, node_id: [integer, "null"]}},
                     index: integer}}, "null"]
      last_log_index: [integer, "null"]
      membership: string
      commit_index: integer
      snapshot_index: integer

  # Workers
  Worker:
    properties:
      id: string
      address: [string, "null"]
      status: {enum: worker_status}
      pipelines_running: integer
      max_pipelines: integer
      capacity_used: integer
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
  Drain:
    properties: {worker_id: string, status: {enum: [drained, draining]}, pipelines_migrated: integer, pipelines_left: integer}
    optional: [pipelines_left]
  WorkerDeletion:
    properties: {deleted: boolean, status: {const: draining}, pipelines_left: integer}
    optional: [status, pipelines_left]

  # Pipeline groups
  Spec: &spec
    properties: &spec_properties
      name: &name {pattern: "^[A-Za-z0-9][A-Za-z0-9_.-]{0,127}$"}
      pipelines: {items: SpecPipeline, minItems: 1, maxItems: LIMIT_PIPELINES_PER_GROUP_MAX}
      routes: [{items: Route, maxItems: LIMIT_ROUTES_PER_GROUP_MAX}, "null"]
      dead_letter: [{properties: {connector: string, topic: string}, optional: [topic]}, "null"]
    optional: [routes, dead_letter]
  SpecUpdate: {properties: *spec_properties, optional: [name, routes, dead_letter]}
  SpecPipeline:
    properties: &pipeline_properties
      name: *name
      source: string
      files: [{additionalProperties: string}, "null"]
      worker_affinity: [string, "null"]
      worker_selector: [{additionalProperties: string}, "null"]
      replicas: [{type: integer, minimum: 0, maximum: LIMIT_REPLICAS_MAX}, "null"]
      partition_key: [string, "null"]
      shards: [{items: string, minItems: 1}, {type: integer, minimum: 1, maximum: LIMIT_REPLICAS_MAX}, "null"]
      state: [{properties: {disk: [{enum: [lazy, sync, "off"]}, "null"], wait: [integer, string, "null"], budget: [{type: string, pattern: "^[0-9]+ ?[KMG]iB$"}, "null"]}, optional: [disk, wait, budget]}, "null"]
      buffer: [{type: string, pattern: "^[0-9]+ ?[KMG]iB$"}, "null"]
      on_full: [{enum: [discard, block]}, "null"]
      history: [string, {const: false}, "null"]
      feed: [string, "null"]
      rule: [string, "null"]
    optional: [files, worker_affinity, worker_selector, replicas, partition_key, shards, state, buffer, on_full, history, feed, rule]
  SpecPipelineUpdate:
    properties: *pipeline_properties
    optional: [name, files, worker_affinity, worker_selector, replicas, partition_key, shards, state, buffer, on_full, history, feed, rule]
  Route: {properties: {from_pipeline: string, to_pipeline: string, event_types: {items: string, minItems: 1}}}
  Group:
    properties:
      id: string
      name: string
      status: {enum: group_status}
      version: integer
      health: PipelineHealth
      pipeline_count: integer
      placements: {items: Placement}
      sources: {additionalProperties: string}
      rules: {additionalProperties: string}
      rollout: [Rollout, "null"]
      diagnostics: {items: Diagnostic}
      created_at: Time
      updated_at: Time
      paused: boolean
      paused_since: Time
      notes: {items: string}
      warning: string
    optional: [rules, paused_since, notes, warning]
  GroupDeletion: {properties: {torn_down: boolean, warning: string}, optional: [warning]}
  Placement:
    properties: &placement
      pipeline_name: string
      shard: string
      worker_id: string
      worker_address: string
      pipeline_id: string
      status: {enum: instance_status}
      epoch: integer
      version: integer
      since: Time
      target_worker_id: [string, "null"]
      feed_id: [string, "null"]
      error: [string, "null"]
      has_state: boolean
      paused: boolean
      pause_pending: boolean
      states_lost: integer
      health: PipelineHealth
      conditions: {items: Condition}
      standby: [Standby, "null"]
    optional: [shard, pause_pending]
  Pipeline:
    properties:
      <<: *placement
      group: string
      events_late: [integer, "null"]
      operators_total: [integer, "null"]
      operators: [{items: Operator}, "null"]
      backlogs: {items: Backlog}
      client_ids: {items: string}
    optional: [shard, pause_pending, backlogs, client_ids]
  Operator:
    properties:
      stream: string
      operator: string
      position: integer
      line: integer
      condition: string
      events_in: integer
      events_out: integer
      partitions: integer
      state_bytes: integer
      rejected: integer
      late: integer
      mistyped: integer
      unknown: integer
      counter_drops: integer
      expired: integer
      impossible_rises: integer
    optional: [condition, impossible_rises]
  Operators:
    properties:
      version: integer
      source: string
      operators: {items: OperatorLocation}
      operators_total: integer
      diagnostics: {items: Diagnostic}
  OperatorLocation:
    properties:
      id: integer
      stream: string
      name: string
      position: integer
      line: integer
      column: integer
      end_line: integer
      end_column: integer
      in: [integer, "null"]
      out: [integer, "null"]
  Standby: {properties: {worker_id: [string, "null"], in_sync: boolean, reason: [string, "null"]}}
  Rollout:
    properties:
      version: integer
      state: {enum: [rolling, done]}
      done: integer
      total: integer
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
      version: integer
      changes: boolean
      compares_passwords: boolean
      pipelines: {items: PlannedChange}
      feasible: boolean
      placements: {items: PlannedPlacement}
      diagnostics: {items: Diagnostic}
  PlannedChange:
    properties:
      name: string
      change: [{enum: [new, program, settings, connector, gone]}, "null"]
      restarts: boolean
      moves: boolean
      has_state: boolean
      keeps_state: boolean
      state_losses: {items: string}
      may_duplicate: boolean
      worker_id: [string, "null"]
    optional: [restarts, moves, has_state, keeps_state, state_losses, may_duplicate, worker_id]
  PlannedPlacement:
    properties: {pipeline_name: string, worker_id: string, reason: string, candidates: {items: Candidate}}
  Candidate:
    properties:
      worker_id: string
      eligible: boolean
      score: [number, "null"]
      unreachable_connectors: {items: {properties: {connector: string, since: Time, error: string}}}
      reason: string
  Topology:
    properties:
      connector_conditions: {items: Condition}
      file_conditions: {items: Condition}
      workers:
        items:
          properties:
            id: string
            address: [string, "null"]
            status: {enum: worker_status}
            pipeline_groups: {items: string}
      routes:
        items:
          properties:
            source_worker: string
            source_pipeline: string
            target_worker: string
            target_pipeline: string
            route_type: string
      groups:
        items:
          properties:
            group_id: string
            group_name: string
            health: PipelineHealth
            paused: boolean
            routes: {items: Route}
            pipelines: {items: TopologyPipeline}
    optional: [file_conditions]
  TopologyPipeline:
    properties:
      name: string
      worker_id: string
      worker_address: string
      pipeline_id: string
      status: {enum: instance_status}
      epoch: integer
      error: [string, "null"]
      paused: boolean
      standby: [Standby, "null"]
      health: PipelineHealth
      conditions: {items: Condition}
      shard: string
    optional: [shard]
  PipelineHealth: {enum: [healthy, degraded, failing]}
  Condition:
    properties:
      type: {enum: condition_type}
      group: [string, "null"]
      pipeline: [string, "null"]
      connector: string
      file: string
      affected: {items: {properties: {group: string, pipeline: string}}}
      severity: {enum: [info, degraded, failing]}
      since: Time
      count: integer
      unit: [string, "null"]
      problem: string
      cause: [string, "null"]
      impact: string
      fix: string
      acknowledgeable: boolean
      alert: [string, "null"]
    optional: [connector, file, affected]
  MigrationStart:
    properties:
      migration_id: [string, "null"]
      pipeline: string
      group_id: [string, "null"]
      status: {enum: [started, unchanged]}
      moves_with: {items: string}
    optional: [moves_with]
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

  # Events
  Event: {properties: {event_type: {type: string, minLength: 1}, fields: [object, "null"]}, optional: [fields]}
  FlatEvent: {properties: {event_type: string}, additionalProperties: true}
  InjectionResult: {properties: {accepted: boolean, reason: string, output_events: {items: Event}}, optional: [reason]}
  HistoryEvent:
    properties:
      index: integer
      at: Time
      kind: {enum: history_kind}
      subject: {properties: {type: {enum: subject_type}, id: string}}
      why: [string, "null"]
      detail: object
      actor: string
      node: integer
      request_id: [string, "null"]

  # Connectors
  Connector:
    properties: &connector
      name: string
      connector_type: string
      params: {additionalProperties: string}
      description: string
    optional: [description]
  ListedConnector:
    properties:
      <<: *connector
      broker:
        properties:
          <<: &broker_traits {verified: boolean, traits: {additionalProperties: string}}
          stateful_pipelines: boolean
    optional: [description, broker]
  ChangedConnector:
    properties:
      <<: *connector
      rolled_pipelines: {items: string}
      not_running: {items: {properties: {pipeline: string, status: string, error: [string, "null"]}}}
      may_duplicate: boolean
    optional: [description, may_duplicate]
  ConnectorSpec:
    properties: &connector_spec
      name: {pattern: "^[A-Za-z_][A-Za-z0-9_]{0,63}$"}
      connector_type: {enum: [mqtt, http, alertmanager, postgres, nats, kafka, file, console]}
      params: [{additionalProperties: [string, number, boolean, "null"]}, "null"]
      description: [string, "null"]
    optional: [params, description]
  ConnectorSpecUpdate: {properties: *connector_spec, optional: [name, params, description]}
  ConnectorToTest: {properties: *connector_spec, optional: [connector_type, params, description]}
  ConnectorTest:
    properties:
      <<: &connector_test
        {ok: boolean, error: [string, "null"], address: [string, "null"], worker_id: string, elapsed_ms: integer}
      broker:
        properties:
          <<: *broker_traits
          problem: [string, "null"]
          topic: string
          version: string
          limits: {additionalProperties: [integer, boolean]}
    optional: [broker]
  SampledTopic:
    properties:
      <<: &preview {topic: string, payload: string, encoding: {enum: [utf8, base64]}, bytes: integer, truncated: boolean}
      count: integer
      has_retained: boolean
      at: [Time, "null"]
  ConnectorSample:
    properties:
      <<: *connector_test
      received: integer
      topics: {items: SampledTopic}
      topics_truncated: boolean
      messages: {items: {properties: {<<: *preview, at: [Time, "null"], retained: boolean}}}
  StateOperator:
    properties:
      <<: &state_operator {stream: string, operator: string, position: integer, line: integer}
      keys: integer
  StateEntry:
    properties:
      <<: *state_operator
      replica: integer
      key: {}
      due: [Time, "null"]
      incomplete: boolean
      rows: {items: object}
      rows_total: integer
  StatePage:
    properties:
      operators: {items: StateOperator}
      entries: {items: StateEntry}
      next: [string, "null"]
      unavailable: {items: {properties: {replica: integer, error: string}}}

  # Alarms
  AlarmId: {pattern: "^[0-9a-f]{16}$"}
  Alarm:
    properties:
      id: AlarmId
      group: string
      pipeline: string
      alarm: string
      line: integer
      key: {}
      state: {enum: [active, clearing]}
      since: Time
      labels: {}
      event_age_ms: [integer, "null"]
      topic: [string, "null"]
      event: {}
    optional: [topic, event]
  AlarmPage:
    properties:
      alarms: {items: Alarm}
      total: integer
      next: [string, "null"]
      counts: {items: {properties: {group: string, pipeline: string, alarm: string, active: integer}}}
      unavailable: {items: {properties: {group: string, pipeline: string, error: string}}}
      blind:
        items:
          properties:
            group: string
            pipeline: string
            alarm: string
            line: integer
            key: {}
    optional: [blind]

  # Coordinators
  MemberAddress: {properties: *member_address}
  Member:
    properties:
      <<: *member_address
      role: {enum: [voter, spare]}
      is_leader: boolean
      status: {enum: [HEALTHY, CATCHING_UP, UNREACHABLE]}
      match_index: [integer, "null"]
      lag: [integer, "null"]
      last_contact_ms: [integer, "null"]
      version: [string, "null"]
  RaftNode:
    properties: {id: integer, address: [string, "null"], role: {enum: [leader, follower, unknown]}, is_current: boolean}

  # Statistics and scaling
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
      state_rejected: integer
      connector_health: {items: ConnectorHealth}
      backlogs: {items: Backlog}
    optional: [state_rejected, backlogs]
  Backlog:
    properties:
      connector: [string, "null"]
      records: integer
      bytes: integer
      age_ms: integer
      peak_records: integer
      buffer_percent: integer
      full_in_ms: [integer, "null"]
      caught_up_in_ms: [integer, "null"]
      summary: string
  ConnectorHealth:
    properties:
      connector_name: string
      connector_type: string
      connected: boolean
      source: boolean
      has_live_message: boolean
      last_error: [string, "null"]
      messages_received: integer
      seconds_since_last_message: integer
  ScalingPolicy:
    properties: &scaling_policy
      min_workers: integer
      max_workers: integer
      up_threshold: number
      down_threshold: number
      cooldown_secs: integer
      webhook_url: [string, "null"]
  ScalingPolicyUpdate: {properties: *scaling_policy, optional: [webhook_url], additionalProperties: true}
  ScalingAdvice:
    properties:
      action: {enum: scaling_action}
      current_workers: integer
      target_workers: integer
      reason: string
      avg_pipelines_per_worker: number
      total_pipelines: integer
      lagging_pipelines: integer
      timestamp: Time

  # Worker API
  RunningPipeline:
    properties:
      id: string
      name: string
      status: {enum: run_state}
      source: string
      uptime_secs: integer
      group: [string, "null"]
      epoch: integer
      error: [string, "null"]
      backlogs: {items: Backlog}
    optional: [backlogs]
  PipelineStatistics:
    properties:
      pipeline_id: string
      events_processed: integer
      output_events_emitted: integer
      events_filtered: integer
      events_late: integer
      errors: integer
      dead_lettered: integer
      client_ids: {items: string}
      operators_total: integer
      operators: {items: Operator}
    optional: [client_ids]
  Export:
    properties:
      {pipeline_id: string, parts: integer, epoch: integer, index: integer, taken_at_ms: integer, events_processed: integer}

  Checkpoint: {properties: {pipeline_id: string, checkpoint: CheckpointState, events_processed: integer}}
  DiscardedQueue: {properties: {discarded: integer, remaining: integer}}
  CheckpointState: {properties: {version: integer, events_processed: integer, state: string}}
  Trace:
    properties:
      worker_id: string
      epoch: integer
      count: integer
      events_in: integer
      events_passed: integer
      events_filtered: integer
      events_rejected: integer
      events_failed: integer
      outcomes: {additionalProperties: Count}
      inputs: {items: TracedInput}
      deliveries: {items: object}
  Message:
    properties: {topic: string, payload: string, retained: boolean, headers: string, after_ms: Count}
    optional: [retained, headers, after_ms]
    additionalProperties: true
  Rates:
    properties: {step_ms: Count, age_ms: Count, in: {items: number}, out: {items: number}, errors: {items: number}}
  GraphEndpoint:
    properties: {connector: string, inline: boolean, topic: string, table_only: boolean}
    optional: [table_only]
  GraphPipeline:
    properties: {group: string, pipeline: string, complete: boolean, sources: {items: GraphEndpoint}, sinks: {items: GraphEndpoint}, shards: [{items: string}, integer], feed: string, feed_id: string}
    optional: [shards, feed, feed_id]
  CatalogType:
    properties:
      name: string
      source: boolean
      requires_one_of: {items: string}
      params: {items: CatalogParam}
  CatalogParam:
    properties:
      name: string
      kind: {enum: [text, number, choice, user, secret]}
      expected: string
      help: string
      default: string
      default_note: string
      multiline: boolean
      min: integer
      max: integer
      choices: {items: string}
    optional: [default, default_note, multiline, min, max, choices]
  Trial:
    properties:
      valid: boolean
      diagnostics: {items: Diagnostic}
      results: {items: TrialResult}
      timer_outputs: {items: {properties: {stream: string, topic: string, payload: string}}}
      omitted: Count
  TrialResult:
    properties:
      message: Count
      outcome: {enum: [out, filtered, skip, buffered, rejected, failed]}
      operator: [integer, "null"]
      text: string
      reasons:
        items:
          properties:
            stream: string
            line: integer
            outcome: string
            text: string
            rule: string
            field: string
            value: number
          optional: [field, value]
      outputs: {items: string}
      payloads: {items: string}
  TracedInput:
    optional: [retained, headers, decoded, resolved]
    properties:
      at: Time
      topic: string
      payload: string
      decoded: string
      resolved: [string, "null"]
      truncated: boolean
      retained: boolean
      headers: string
      outcome: [{enum: [out, filtered, skip, buffered, rejected, failed]}, "null"]
      operator: [integer, "null"]
      rule: string
      text: string
      reasons:
        items:
          properties:
            stream: string
            line: integer
            outcome: string
            text: string
            rule: string
            field: string
            value: number
          optional: [field, value]
      outputs: {items: string}
