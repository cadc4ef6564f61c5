# Descriptions and schemas for the REST APIs. This file is an input to docs/tools/generate, not an OpenAPI document.
# Methods, paths, roles and query parameter names come from the routes.def files. Error codes come from
# common/net/api_errors.def.
#
# Schemas use JSON Schema with the following shorthand:
#
#   string                       A lowercase name is a JSON type.
#   Worker                       A capitalized name refers to a schema in this file.
#   [string, "null"]             A list gives alternatives.
#   {}                           Any JSON value.
#   optional: [a, b]             All other properties are required. Requests and the contract test reject unknown
#                                properties by default. The served document allows them in responses.
#   enum: NAME                   The values of an enum in coordinator/control/state/state.def.
#   without: [a, b]              Values of that enum that perun never produces.
#   wire: NAME                   The fields of a message in common/wire/messages.c.
#   LIMIT_X                      A constant in common/base/limits.h.
#   {page: workers, of: Worker}  A paginated list.
#   extends: Worker              The properties of that schema, and those that follow.
#   describe: {"a, b": Text.}    Descriptions of properties. In an operation, they apply to its unnamed bodies.
#
# The REST reference is generated from the result. Describe only what a name does not explain. Descriptions are Markdown,
# with links relative to docs/reference/api. An operation's `tag` selects its page, and its `summary` is the heading.
# Operations with `internal: true` get one line in the reference and are omitted from generated clients.

info:
  license: {name: Apache-2.0, identifier: Apache-2.0}
  description: >-
    Send the API key in the x-api-key header. The roles are viewer, operator and admin, in order of increasing
    privilege. The worker role only allows a worker to connect to a coordinator. If no keys are configured, every
    request has admin rights. All responses include the headers x-request-id and x-perun-node. Coordinator responses
    also include x-perun-leader and x-perun-index.

tags:
  pipeline-groups:
    title: Pipeline groups
    description: Deploy, update and delete pipelines. See also [how groups run and are updated](../groups.md).
  testing:
    title: Testing programs
    description: Inject events, and try a program or a spec before you deploy it.
  inspection:
    title: Inspecting pipelines
    description: Read the statistics, inputs, outputs and state of a running pipeline.
  alarms:
    title: Alarms
    description: Read and remove active alarms. They do not affect the health of a pipeline.
  connectors:
    title: Connector endpoints
    description: Manage and test [connectors](../connectors/README.md).
  workers:
    title: Workers and placement
    description: Manage workers, and move pipelines between them.
  monitoring:
    title: Monitoring
    description: Read health probes, conditions, history events and statistics.
  cluster:
    title: Coordinators, scaling and backup
    description: Manage the Raft cluster and the scaling policy, and download a backup.
  worker-api:
    title: Worker API
    description: >-
      Each worker serves these routes for its own pipelines. `{id}` is the `pipeline_id` of an instance. A worker
      accepts only the key in its `--api-key`, which has the admin role.

# Error codes that are shared by a class of routes:
#
#   any      All routes.
#   key      Routes that require an API key.
#   state    Routes that use the replicated state.
#   write    Routes that are rate limited.
#   ROUTE_*  Routes that have this flag in routes.def.
errors:
  any: [invalid_request, invalid_parameter, request_timeout, length_required, body_too_large, url_too_long,
        headers_too_large, internal, overloaded, shutting_down, forbidden, account_not_allowed]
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
    description: >-
      Also send a `counters` event every second, with the `applied_index`, the statistics of the `pipelines` and the
      memory of the `workers` that have changed. The first is complete. `conditions_hash` changes with the conditions.
  members:
    schema: boolean
    description: Also send the list of coordinators in a `members` event every second.
  ended:
    schema: boolean
    description: Return the remaining inputs of an epoch that has ended on this worker.
  epoch:
    schema: Count
    description: Epoch of the pipeline instance. For a trace, use the `epoch` from the previous response.
  allow_duplicates:
    schema: boolean
    description: Accept that a change of shards or of a broker session may process messages twice.
  allow_state_reset:
    schema: boolean
    description: Accept that the edit [discards state](../groups.md#edits-and-state).
  discard_backlog:
    schema: boolean
    description: >-
      Accept the loss of the records that [an edit strands](../groups.md#edits-and-backlogs). For deleted pipelines,
      accept that their backlogs are lost, and that their alarms may stay raised.
  skip_check:
    schema: boolean
    description: Store the edit without [checking it](../groups.md#checking-edits).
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
    description: Selects a pipeline group by name or id.
  id:
    schema: string
    description: Id of the object. A pipeline group can also be identified by name.
  kind:
    schema: EventKind
    description: Return only events of this kind.
  last:
    schema: {type: integer, minimum: 1, maximum: LIMIT_PAGE_MAX}
    description: Return this many of the newest events instead of starting with the oldest.
  limit:
    schema: {type: integer, minimum: 1, maximum: LIMIT_PAGE_MAX}
    description: Page size. The default is 100, or 50 for a list that accepts `offset`.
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
    description: Also send the statistics of this `GROUP/PIPELINE` in an `operators` event every second.
  payload:
    schema: boolean
    description: Include payloads and field values. Enabled by default for the operator and admin roles.
  pipeline:
    schema: string
    description: Selects one pipeline, such as `hot`. Routes that concern one replica take `hot#0`.
  rate:
    schema: Count
    description: Maximum number of inputs or outputs to show per second.
  recent:
    schema: boolean
    description: Start with the last 100 outputs of each replica, cut to 2 KiB. A restart or a move clears them.
  search:
    schema: string
    description: Return only the alarms whose name, key or labels contain this text, ignoring ASCII case.
  since:
    schema: string
    description: For events, the index after which they start. For past inputs, a time or an age such as 24h.
  transitions:
    schema: boolean
    description: >-
      List the transitions among the last 100 outputs of each pipeline instead of the active alarms. A transition counts
      if it has caused an output at once. `counts` and `blind` are then empty.
  until:
    schema: string
    description: The end of the period, as a time or an age such as 1h. It is exclusive, and defaults to now.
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
    description: Show only this key, or the composite keys with this component. `7` matches the number and the string.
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
    description: >-
      For a trace, the MQTT topic filter of the inputs to sample and count, which also matches NATS subjects. Encode `+`
      as `%2B` and `#` as `%23`. A filtered trace has no deliveries. For a probe, the topic of the test messages, by
      default that of the last probe or `perun/probe`.
  type:
    schema: {enum: condition_type}
    description: Acknowledge only this condition.
  version:
    schema: Count
    description: Return only this version, including its spec.
  wait:
    schema: {type: number, minimum: 0, maximum: 9}
    description: Seconds to [wait](README.md#waiting-and-deadlines) for the change to take effect. The default is 5.
  # Request headers
  idempotency-key:
    schema: {pattern: "^[A-Za-z0-9._-]{1,128}$"}
    description: Up to 128 letters, digits and `._-` that make the request [safe to retry](README.md#idempotent-retries).
  if-match:
    schema: {pattern: '^("[0-9]+"|\*)$'}
    description: Expected version of the group, in quotes as in the `etag` header.
  if-none-match:
    schema: {const: "*"}
    description: With `*`, fail if the group or pipeline already exists.
  last-event-id:
    schema: Count
    description: Resume the stream after this index. Equivalent to `since`.
  x-perun-passphrase:
    schema: {type: string, minLength: 8}
    description: Include secrets and encrypt the backup with this passphrase of at least 8 characters.

coordinator:
  health:
    summary: Get cluster health
    tag: monitoring
    description: Responds from memory, and always with status 200.
    responses: {200: ClusterHealth}
  ready:
    summary: Check whether the coordinator can serve reads
    tag: monitoring
    description: >-
      Returns 503 until the coordinator has [caught up after a restart](README.md#reads). A leader is not required.
    responses: {200: Ready, 503: Ready}
  livez:
    summary: Check liveness
    tag: monitoring
    description: Status 503 means that the process should be restarted.
    responses: {200: Checks, 503: Checks}
  readyz:
    summary: Check readiness
    tag: monitoring
    description: |-
      Returns 503 unless all checks pass:

      - `storage`: At least 16 MiB of disk space is free. With less, a leader accepts only deletions (`storage_full`).
        The check also fails while the disk does not store entries that the other coordinators have committed.
      - `leader`: A leader is known.
      - `applied`: The coordinator has caught up with the Raft log since it started.
      - `stopping`: The coordinator is not shutting down.
      - `standbys`, only with `?standbys=true`: Every running stateful pipeline has an in-sync standby, unless no second
        ready worker matches its selector. A standby that lacks a secret, file or library counts only if its worker has
        started after that of the pipeline.

      To restart workers one at a time, wait for the restarted worker's `/readyz` and then for `/readyz?standbys=true`.
    responses: {200: Checks, 503: Checks}
  metrics_text:
    summary: Get Prometheus metrics
    tag: monitoring
    description: Returns the [metrics](../metrics.md) in the Prometheus text format.
    responses: {200: text/plain}
  prometheus:
    summary: Get Prometheus metrics under the API prefix
    tag: monitoring
    responses: {200: text/plain}
  root:
    summary: Redirect from the root path to the dashboard
    tag: monitoring
    internal: true
    responses: {308: text/plain}
  dashboard_moved:
    summary: Redirect to the dashboard
    tag: monitoring
    internal: true
    responses: {308: text/plain}
  dashboard:
    summary: Get the dashboard page
    tag: monitoring
    internal: true
    responses: {200: text/html, 304: text/html}
  dashboard_file:
    summary: Get a dashboard file
    tag: monitoring
    internal: true
    description: The MIT license of the chart library is `dygraphs-license.txt`.
    responses: {200: "*/*", 304: "*/*"}
    errors: [not_found]

  worker_register:
    summary: Register a worker over REST
    tag: workers
    internal: true
    description: The body has the fields of [Identify](../../internals/control-protocol.md#identify).
    request: {wire: identity, required: [address, capacity]}
    responses: {201: {wire: welcome, properties: {worker_id: string, status: {const: registered}}}}
    errors: [stale_incarnation, incompatible_version, worker_in_use, worker_deleted, not_leader, outcome_unknown]
  worker_heartbeat:
    summary: Send a worker heartbeat over REST
    tag: workers
    internal: true
    request: {wire: heartbeat}
    responses: {200: {wire: response, properties: {acknowledged: {const: true}}}}
    errors: [worker_not_found, worker_deleted]
  workers_list:
    summary: List workers
    tag: workers
    responses: {200: {page: workers, of: Worker}}
  worker_get:
    summary: Get a worker
    tag: workers
    responses: {200: Worker}
    errors: [worker_not_found]
  worker_delete:
    summary: Drain and delete a worker
    tag: workers
    description: >-
      If the drain outlasts `wait`, the response is 202 and the deletion continues. A deleted worker stops its
      pipelines, and cannot rejoin until it is restarted.
    responses: {200: WorkerDeletion, 202: WorkerDeletion}
    errors: [worker_not_found]
  worker_drain:
    summary: Drain a worker
    tag: workers
    description: >-
      Migrates all pipelines off the worker, which keeps the status `draining`. If the drain outlasts `wait`, the
      response is 202.
    request: {properties: {timeout_secs: [number, "null"]}, optional: [timeout_secs]}
    responses: {200: Drain, 202: Drain}
    errors: [worker_not_found]
    describe:
      timeout_secs: After this time, an unfinished drain is canceled and the worker becomes `ready` again.
    example:
      response: {"worker_id": "w1", "status": "drained", "pipelines_migrated": 2}
  worker_undrain:
    summary: Undrain a worker
    tag: workers
    responses: {200: Worker}
    errors: [worker_not_found]

  group_create:
    summary: Create a pipeline group
    tag: pipeline-groups
    description: >-
      Waits until every pipeline runs or has failed, so check `status` in the response. If an identical spec is already
      deployed, the response is 200 and nothing restarts.
    request: Spec
    responses: {200: Group, 201: Group}
    errors: [group_exists, deletion_pending, superseded, invalid_spec, invalid_vpl, no_workers_available]
    example:
      request: {"name": "ovens", "pipelines": [{"name": "hot", "source": "stream Hot = Oven.where(celsius > 80)"}]}
  groups_list:
    summary: List pipeline groups
    tag: pipeline-groups
    responses: {200: {page: pipeline_groups, of: Group}}
  group_get:
    summary: Get a pipeline group
    tag: pipeline-groups
    responses: {200: Group}
    errors: [group_not_found]
  group_put:
    summary: Create or update a pipeline group
    tag: pipeline-groups
    description: |-
      A new group returns 201, and is stored even if no worker is available. For an existing group, the request [checks
      the edits](../groups.md#checking-edits) and starts a [rolling update](../groups.md#rolling-updates). An unchanged
      spec creates no version. A dry run returns a plan.

      With the content type `text/x-vpl` or `text/plain`, the body is a program. A new group then gets one pipeline with
      the name of the group. An existing group must have one pipeline, and keeps its settings and data files.
    headers: [if-match, if-none-match]
    request: SpecUpdate
    responses: {200: [Group, Plan], 201: [Group, Plan]}
    errors: [superseded, confirmation_required, deletion_pending, shards_busy, version_mismatch, invalid_spec, invalid_vpl, check_failed, check_unavailable]
  group_delete:
    summary: Delete a pipeline group
    tag: pipeline-groups
    description: >-
      Some [deletions](../groups.md#deleting-pipelines) require `discard_backlog`. If the sinks have not received the
      removal of the alarms within `wait`, the response is 202 and the deletion continues.
    headers: [if-match]
    responses: {200: GroupDeletion, 202: GroupDeletion}
    errors: [group_not_found, confirmation_required, version_mismatch]
  group_history:
    summary: List the versions of a pipeline group
    tag: pipeline-groups
    description: Returns the stored versions, newest first.
    responses: {200: [Versions, Version]}
    errors: [group_not_found, version_not_found]
  group_rollback:
    summary: Roll back a pipeline group
    tag: pipeline-groups
    description: >-
      Deploys an earlier spec as a new version, like any other update. A dry run returns a plan with the state that
      would be discarded.
    headers: [if-match]
    request: {properties: {version: integer}, additionalProperties: true}
    responses: {200: [Group, Plan]}
    errors: [group_not_found, version_not_found, superseded, confirmation_required, deletion_pending, shards_busy, version_mismatch, invalid_spec, invalid_vpl, check_failed, check_unavailable]
    example:
      request: {"version": 2}
  group_pause:
    summary: Pause a group or pipeline
    tag: pipeline-groups
    description: >-
      [Pausing](../../how-to/pause-and-reset.md) keeps the state. The pause of one pipeline outlasts a pause of its
      group.
    responses: {200: Group}
    errors: [group_not_found, pipeline_not_found]
  group_resume:
    summary: Resume a group or pipeline
    tag: pipeline-groups
    description: One pipeline of a paused group cannot be resumed.
    responses: {200: Group}
    errors: [group_not_found, pipeline_not_found, group_paused]
  group_reset_state:
    summary: Reset the state of a group or pipeline
    tag: pipeline-groups
    description: >-
      [Discards the operator state](../../how-to/pause-and-reset.md#reset-the-state). The response has a `warning` if a
      pipeline cannot remove its alarms because the reset has ended its wait for state.
    responses: {200: Group}
    errors: [group_not_found, pipeline_not_found, group_busy]
  group_inject:
    summary: Inject an event
    tag: testing
    description: >-
      The event follows the first [route](pipeline-groups.md#route) that matches its type, or else goes to the first
      pipeline. If no instance is running, the request waits up to 3 s. See also [Retry an
      injection](README.md#retry-an-injection).
    request: Event
    responses: {200: {properties: {routed_to: string, worker_id: string, worker_response: InjectionResult}}}
    errors: [group_not_found, group_paused, routing_failed]
    example:
      request: {"event_type": "Oven", "fields": {"celsius": 95}}
  group_inject_batch:
    summary: Inject a batch of events
    tag: testing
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
    describe:
      events: The events, in order.
      events_text: >-
        An alternative to `events`, with one event per line, such as `Oven { celsius: 95 }`. Comments and delays are
        ignored.
  validate:
    summary: Validate a program
    tag: testing
    description: Compiles a program against the cluster's connectors. The status is 200 even if the program is invalid.
    request: {properties: {source: string, files: {additionalProperties: string}, against: string}, optional: [files, against], additionalProperties: true}
    responses: {200: {properties: {valid: boolean, diagnostics: {items: Diagnostic}}}}
    errors: [pipeline_not_found, invalid_spec]
    describe:
      source: The VPL program.
      files: Table files, as in a spec. The default is the files of `against`.
      against: A deployed pipeline, as `GROUP/PIPELINE`. Its passwords replace `***` in the source.
    example:
      request: {"source": "stream Hot = Oven.where(celsius > 80)"}
      response: {"valid": true, "diagnostics": []}
  explain:
    summary: Preview a deployment
    tag: testing
    description: >-
      Shows what a spec would change and where each instance would run. Requests of viewers are queued like trials, and
      are limited to 3 s and 64 MiB.
    request: Spec
    responses: {200: Plan}
    errors: [invalid_spec, invalid_vpl]
  trial:
    summary: Run a trial
    tag: testing
    description: |-
      Runs a program on sample messages, with empty state and a simulated clock. Nothing is stored or published. After
      the last message, the clock continues for up to 1,000 timers.

      A trial may use 5 s (1 s for viewers), 64 MiB, and 1,000,000 evaluation steps per stream and event. Otherwise it
      fails with `invalid_events`. A coordinator runs one trial at a time. A second trial waits if either comes from a
      viewer, and otherwise gets 503.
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
    describe:
      source: The VPL program.
      against: A deployed pipeline to compare with, as `GROUP/PIPELINE`. It also supplies the default `files`.
      events: >-
        1 to 200 messages. `live` requires the operator role, and samples up to 50 inputs of the first running replica
        of `against` for up to 4 s.
      after: The results of `source`.
      before: The results of `against`.
      live: >-
        The sampled messages, which later trials can reuse. `too_long` counts the inputs that were skipped for their
        size.
      differences: The `messages` whose outputs differ, and whether the results of `timers` differ.
    example:
      request: {"source": "stream Hot = Oven.from(plant, topic: \"ovens/+\").where(celsius > 80)", "events": [{"topic": "ovens/1", "payload": "{\"celsius\": 95}"}]}

  conditions_list:
    summary: List health conditions
    tag: monitoring
    responses:
      200:
        properties:
          conditions: {items: Condition}
          health: PipelineHealth
          pipelines: {properties: {healthy: integer, degraded: integer, failing: integer}}
          short_keys: {items: [string, "null"]}
        optional: [short_keys]
    describe:
      health: The worst health of all connectors and pipelines.
      pipelines: The number of replicas by health.
      short_keys: >-
        The names of API keys with fewer than 20 characters. Null stands for a key with rights that the caller lacks.
  alarms_list:
    summary: List alarms
    tag: alarms
    description: >-
      Returns the active and clearing alarms, newest first. The status is 200 even if a worker does not respond within 3
      s, so the list is complete only if `unavailable` is empty. An alarm that stays active appears on exactly one page,
      and a cursor remains valid after a failover.
    responses: {200: AlarmPage}
    errors: [group_not_found, pipeline_not_found]
  alarm_get:
    summary: Get an active alarm
    tag: alarms
    description: Returns 502 if the alarm may be in a pipeline that could not be read.
    responses: {200: Alarm}
    errors: [alarm_not_found, routing_failed]
  alarm_delete:
    summary: Remove an active alarm
    tag: alarms
    description: |-
      Ends the alarm of a retired device, and returns the alarm as it was. The pipeline emits `removed` and forgets the
      key. The alarm is raised again if its cause returns. For a key of an `expect` table, delete its row instead.

      The removal waits for the input backlog, and is replicated before the response is sent. A paused pipeline returns
      502.
    responses: {200: Alarm}
    errors: [alarm_not_found, routing_failed]
  group_acknowledge:
    summary: Acknowledge losses
    tag: monitoring
    description: Clears the group's losses and recurring conditions.
    responses: {200: Group}
    errors: [group_not_found, pipeline_not_found]
  topology:
    summary: Get the placement of all pipelines
    tag: workers
    description: Each of the top-level `routes` connects the first placed replicas of its two pipelines.
    responses: {200: Topology}
  rebalance:
    summary: Rebalance the cluster
    tag: workers
    description: >-
      Distributes the pipelines evenly across the workers. The cluster also [rebalances
      automatically](../../internals/control-protocol.md#automatic-rebalancing).
    request: {properties: {}, additionalProperties: true}
    responses: {200: {properties: {migrations_started: integer, migration_ids: {items: string}}}}
  pipeline_get:
    summary: Get a pipeline and its operator statistics
    tag: inspection
    responses: {200: Pipeline}
    errors: [group_not_found, pipeline_not_found]
  pipeline_put:
    summary: Add or replace one pipeline of a group
    tag: pipeline-groups
    description: >-
      Stores one pipeline, and otherwise behaves like a PUT of the group. The rest of the spec is kept, even if other
      clients change it at the same time. The [size limits](../groups.md#shared-files) of the group apply. If the body is a
      program, the pipeline keeps its settings and data files.
    headers: [if-match, if-none-match]
    request: SpecPipelineUpdate
    responses: {200: [Group, Plan], 201: [Group, Plan]}
    errors: [superseded, confirmation_required, deletion_pending, shards_busy, version_mismatch, invalid_spec, invalid_vpl, check_failed, check_unavailable]
    example:
      request: {"source": "stream Hot = Oven.where(celsius > 85)", "replicas": 2}
  pipeline_delete:
    summary: Delete one pipeline of a group
    tag: pipeline-groups
    description: >-
      [Deletes](../groups.md#deleting-pipelines) the pipeline with its routes and its state. The only pipeline of a
      group cannot be deleted. If the deletion outlasts `wait`, the response has a `warning`.
    headers: [if-match]
    responses: {200: [Group, Plan]}
    errors: [group_not_found, pipeline_not_found, superseded, confirmation_required, deletion_pending, shards_busy, version_mismatch, invalid_spec, invalid_vpl]
  pipeline_trace:
    summary: Trace a pipeline
    tag: inspection
    description: |-
      Streams a sample of the inputs and explains their outcomes. The trace follows the pipeline to other workers.
      Payloads and field values require the operator role. A name without a replica number traces all replicas or
      shards, and their events then have the field `replica`.

      | Event | Data |
      |---|---|
      | `running` | The traced `worker_id`, `epoch` and `version`. |
      | `input` | A [traced input](worker-api.md#tracedinput). |
      | `delivery` | The `status` of a sampled output, `after_ms` after it was computed: `delivered` (for QoS 0, sent), `refused`, `no_sink`, or `pending` after 2 s. `response` has the sink's error, and `cause` is `input` or `timer`. For the refusal of an unsampled output, `stream`, `key`, `cause` and `after_ms` are null. |
      | `reasons` | A summary of the last `seconds`. `outcomes` counts all `inputs` that match `topic`. `reasons` groups the sampled ones, each with a `count` and the `low` and `high` value of a numeric `field`. |
      | `moved` | The instance left the worker `from`. `why` is `lost`, `moved` or `restarted`. With `has_gap`, its last inputs there are missing. |
      | `waiting` | The pipeline is not running or has too many topic filters, as stated in `text`. |
      | `end` | `why` is `time`, or `gone` if the pipeline was deleted or its replicas changed. |
    responses: {200: text/event-stream}
    errors: [group_not_found, pipeline_not_found]
  pipeline_tail:
    summary: Stream outputs
    tag: inspection
    description: |-
      Streams the outputs of all replicas as they are computed, so a failover can repeat some. `rate` applies to each
      replica, with a default of 1,000 and a maximum of 10,000. A burst can be ten times the rate, up to 4 MiB. A
      replica serves up to 16 clients.

      | Event | Data |
      |---|---|
      | `output` | The payload as in a [sample](connectors.md#sampledtopic), with `at`, the event `time`, `stream`, `key` and `connector`. `fields` is the event as JSON, or null above 16 KiB. `number` counts the outputs of one `buffer`, so that you can skip repeats after a reconnect with `recent`. |
      | `refused` | A message that a sink refused, with `at`, `connector` and `response`. Refusals are not filtered, and are sampled at 5 per second. |
      | `skipped` | `count` outputs of `worker_id` are missing, for the reason in `why`. `count` is null if it is unknown. |
      | `running` | The `replica` runs `version` on `worker_id`. |
      | `waiting` | The `replica` cannot be read, for the reason in `text`. |
      | `end` | `why` is `time`, `gone` if the pipeline was deleted, or `error` with a `text`. |

      `key` is the stream's `.partition_by` key, or else the top-level field that `partition_key` names, or null.
    responses: {200: text/event-stream}
    errors: [group_not_found, pipeline_not_found]
  pipeline_state:
    summary: List state
    tag: inspection
    description: >-
      The pipeline keeps running, so the pages are not a snapshot. A key that exists throughout the listing appears
      exactly once. The response is 409 if the cursor's replica has restarted or moved.
    responses: {200: StatePage}
    errors: [group_not_found, pipeline_not_found, superseded]
  pipeline_inputs:
    summary: Stream past inputs
    tag: inspection
    description: |-
      Streams the part of the period that the [history](../../how-to/test-rules.md#run-a-rule-on-a-pipelines-history) of
      one shard covers, in arrival order.

      Each record starts with these little-endian numbers: `time` in Unix milliseconds (8 bytes), `number` (8), the
      lengths of the payload (4), the headers (4), the topic (4) and the connector's name (2), `kind` (1) and `detail`
      (1). The connector's name, the topic, the headers and the payload follow.

      | Kind | Record |
      |---|---|
      | 0 | The first record. The stream covers `time` to `number`. `detail` is 1 if the pipeline had no earlier input. |
      | 1 | The last record. A stream without it is incomplete. |
      | 2 | An error that ends the stream. The payload is the message. |
      | 3 | A gap from the preceding record at `time` to `number`. `detail` is 0 for a restart, 1 for inputs that no connected worker has, and 2 for a damaged file. |
      | 4 | A message. `detail` is not 0 if it was retained. |
      | 5 | An injected event. The topic is its type. |
      | Others | Skip these records, because they can change between versions. |
    responses: {200: application/vnd.perun.history}
    errors: [group_not_found, pipeline_not_found, no_history, outside_history, not_ready]
  pipeline_operators:
    summary: List operators with source positions
    tag: inspection
    responses: {200: Operators}
    errors: [group_not_found, pipeline_not_found]
  pipeline_backtest:
    summary: Run a backtest
    tag: testing
    description: |-
      [Compares](../../how-to/test-rules.md#compare-an-edit-with-the-deployed-rule) a program with the deployed one on
      past inputs. A coordinator runs one backtest at a time, for up to an hour or until the client disconnects. It may
      use three times the pipeline's state budget plus 512 MiB.

      `progress` events have `inputs` and `percent`. The last event is `error`, with a message in `error`, or `report`:

      | Field | Description |
      |---|---|
      | `pipeline`, `from`, `to`, `inputs` | The pipeline, the covered period and its number of messages. |
      | `differs` | True if a result or an alarm transition differs. |
      | `streams` | For each `stream` and `sink`, the counts `same`, `only_old`, `only_new` and `changed`, and `examples`. `fields` has the `name` and the count `changed` of up to 20 fields. |
      | `alarms` | For each `stream` and `transition`, the counts `same`, `only_old` and `only_new`, and `examples`. |
      | `gaps` | The first 20 gaps, with `from`, `to` and `text`. `downtime` is true if the pipeline did not run either. |
      | `missing_sources` | The sources that only the new program has, with their `connector` and what each `reads`. |
      | `notes` | Remarks on the run, such as rejected inputs and exceeded limits. |

      `examples` has the first three differences of each `kind`, with their `time` and either `topic` and `payload` or
      an alarm's `key`. A changed result has `fields`, each with `name`, `old` and `new`. Values are truncated to 500
      bytes.

      With `alarm` and `key` instead of `source`, only the deployed program runs. The report then has `pipeline`, `from`,
      `to`, `inputs`, `gaps`, `notes` and these fields for a plot:

      | Field | Description |
      |---|---|
      | `events` | The number of events that the alarm has tested for the key. |
      | `series` | For each value, its `name`, and `points` as pairs of Unix milliseconds and a number. For strings and booleans, the number is an index into `states`. Values that are compared with each other have the same `axis`, and a threshold is `constant`. A duration has the `unit` `s`. `omitted` counts the values of other types. An alarm without `when` has the time since the last event. |
      | `silences` | Up to 32 periods in which `when` was not tested, as pairs of Unix milliseconds, longest first. Each is longer than 30 s, and than five times the median of the key's 64 longest intervals. |
      | `transitions` | The last 500, with `time`, `transition` and `values`. `transitions_omitted` counts the others. |

      A series has at most 2,000 points. If its `interval_ms` is not 0, it keeps the lowest, highest and last value of
      each such interval, and each state.
    request:
      properties: {source: string, files: {additionalProperties: string}, alarm: string, key: string, since: string}
      optional: [source, files, alarm, key]
    responses: {200: text/event-stream}
    errors: [group_not_found, pipeline_not_found, no_history, outside_history, not_ready]
    describe:
      source: The VPL program.
      alarm, key: The name of an alarm, and its key as JSON text. A string that is not valid JSON needs no quotes.
      since: An RFC 3339 time, or an age such as `1h`.
  pipeline_export:
    summary: Export the state
    tag: inspection
    description: >-
      Takes a snapshot of the operators, of any size. Repeat the request with one random `export` until `parts` is not
      0, and then download each `part`. A part starts with 8 bytes that do not belong to the snapshot. The export ends
      after its last part, or after 30 s without a request.
    responses: {200: Export}
    errors: [group_not_found, pipeline_not_found, routing_failed]
  pipeline_checkpoint:
    summary: Take a checkpoint
    tag: inspection
    description: >-
      Returns up to 45 MiB of state in one response, for `perun simulate --state`. To save state, use a
      [backup](../../operations/backup.md).
    responses: {200: Checkpoint}
    errors: [group_not_found, pipeline_not_found, routing_failed]
  pipeline_discard_queue:
    summary: Discard a queue
    tag: pipeline-groups
    description: >-
      [Discards the outputs](../../how-to/sink-outages.md#discard-a-backlog) that all replicas have queued for a
      connector. With `oldest`, such as `100MiB`, each replica discards only that much. The connector `@inputs`
      selects the waiting inputs.
    request: {properties: {connector: string, oldest: string}, optional: [oldest]}
    responses: {200: DiscardedQueue}
    errors: [group_not_found, pipeline_not_found, connector_not_found, routing_failed]
  migrate:
    summary: Migrate a pipeline to another worker
    tag: workers
    description: >-
      Returns 202, or 200 if the instance is already on that worker. During an update, the request waits briefly for its
      end.
    request: {properties: {target_worker_id: string}, additionalProperties: true}
    responses: {200: MigrationStart, 202: MigrationStart}
    errors: [group_not_found, pipeline_not_found, worker_not_found, worker_draining, worker_not_ready, worker_full,
             move_in_progress, update_in_progress]
    example:
      request: {"target_worker_id": "w2"}
  release:
    summary: End a pipeline's quarantine or its wait for state
    tag: workers
    description: >-
      Lets a [quarantined](../../how-to/pause-and-reset.md#quarantined-pipelines) instance run again. For an instance
      that is `WaitingForState`, the request ends the wait and **resets the state**. Other instances are unaffected.
    responses: {200: {properties: {pipeline: string, group_id: string, status: {enum: instance_status}}}}
    errors: [group_not_found, pipeline_not_found]
  migrations_list:
    summary: List migrations, newest first
    tag: workers
    responses: {200: {page: migrations, of: Migration}}
  migration_get:
    summary: Get a migration
    tag: workers
    responses: {200: Migration}
    errors: [migration_not_found]

  connectors_list:
    summary: List connectors
    tag: connectors
    responses: {200: {page: connectors, of: ListedConnector}}
  connector_get:
    summary: Get a connector
    tag: connectors
    responses: {200: Connector}
    errors: [connector_not_found]
  connector_create:
    summary: Create a connector
    tag: connectors
    description: Returns 201, or 200 for a dry run or if an identical connector exists.
    request: ConnectorSpec
    responses: {200: Connector, 201: Connector}
    errors: [connector_validation, connector_exists, superseded]
    example:
      request: {"name": "plant", "connector_type": "mqtt", "params": {"host": "broker", "password": "file:plant"}}
  connector_put:
    summary: Update a connector
    tag: connectors
    description: |-
      [Checks](../groups.md#checking-edits) the new settings and starts a [rolling update](../groups.md#rolling-updates)
      of the pipelines that use the connector. Send `***` to [keep a secret](../connectors/README.md#updating-masked-secrets).

      While pipelines share a feed on a connector, its type, `topic`, `qos` and `client` cannot change. Create another
      connector, and change their programs in one update.
    request: ConnectorSpecUpdate
    responses: {200: ChangedConnector}
    errors: [connector_validation, connector_not_found, confirmation_required, superseded, check_failed, check_unavailable]
  connector_test:
    summary: Test a saved or unsaved connector
    tag: connectors
    description: |-
      Connects from one worker, and [probes](../../operations/broker.md#probe-a-broker) an MQTT broker. For HTTP, only
      the connection is tested. The status is 200 even if the test fails. A worker runs up to 8 tests or samples at a
      time.

      `***` and secret references are accepted only if the saved connector has the same secret and destination.
      References also require a worker with `--api-key`.
    request: ConnectorToTest
    responses: {200: ConnectorTest}
    errors: [connector_validation, connector_not_found, no_workers_available, routing_failed, superseded]
    example:
      request: {"name": "plant"}
  connector_sample:
    summary: Sample the topics and payloads of a connector
    tag: connectors
    description: >-
      Collects retained and live messages through a temporary QoS 0 subscription, with a random client id that starts
      with `perun-`. Sampling ends early after 100,000 messages.
    request:
      properties:
        topic: string
        seconds: {type: integer, minimum: 1, maximum: 8}
        limit: {type: integer, minimum: 1, maximum: 1000}
      optional: [topic, seconds, limit]
    responses: {200: ConnectorSample}
    errors: [connector_not_found, no_workers_available, routing_failed]
    describe:
      topic: The topic filter, by default `#`. Shared subscriptions are refused.
      seconds: The duration, by default 3.
      limit: The number of messages to return, by default 100. They are also limited to 2 MiB.
  connector_delete:
    summary: Delete an unused connector
    tag: connectors
    responses: {200: {properties: {deleted: {const: true}}}}
    errors: [connector_not_found, connector_in_use]

  members_list:
    summary: List coordinators
    tag: cluster
    responses:
      200:
        properties:
          members: {items: Member}
          total: integer
          leader_id: [integer, "null"]
          term: integer
          quorum: integer
          failures_tolerated: integer
          one_machine: boolean
          format: integer
          older_nodes: {type: array, items: string}
        optional: [one_machine, format, older_nodes]
        describe:
          format: The active format of the replicated state. The leader raises it at the end of an upgrade.
          older_nodes: The coordinators and workers that must be upgraded or removed before the format is raised.
          one_machine: The cluster has at most one coordinator and one worker, counting those that are down.
  member_get:
    summary: Get a coordinator
    tag: cluster
    responses: {200: Member}
    errors: [member_not_found]
  member_add:
    summary: Add a coordinator
    tag: cluster
    description: >-
      Adds a coordinator that was started with `--raft-join`. It copies the log and then becomes a voter, unless it is a
      `spare`.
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
    describe:
      node_id: The default is the id that the address already has, or an unused id.
    example:
      request: {"address": "http://c4:9100"}
  member_promote:
    summary: Promote a spare coordinator to voter
    tag: cluster
    description: The spare becomes a voter as soon as it has caught up.
    responses: {200: Member}
    errors: [member_not_found]
  member_remove:
    summary: Remove a coordinator
    tag: cluster
    description: A leader first transfers its leadership. Stop the removed process afterwards.
    responses: {200: {properties: {removed: {const: true}}}}
    errors: [member_not_found, quorum_at_risk]
  leader_transfer:
    summary: Transfer leadership to another coordinator
    tag: cluster
    request: {properties: {node_id: [integer, "null"]}, optional: [node_id]}
    responses: {200: {properties: {leader_id: integer, term: integer}}}
    errors: [member_not_found, quorum_at_risk]
    describe:
      node_id: A healthy voter. By default, the leader selects one.
  raft_metrics:
    summary: Get the Raft role and log position
    tag: cluster
    responses: {200: RaftMetrics}
  raft:
    summary: Get the current Raft leader and members
    tag: cluster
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
    tag: monitoring
    description: >-
      Returns the cluster's history, oldest first. Events with the same index are never split, so a page can exceed
      `limit`.
    responses:
      200:
        properties:
          events: {items: HistoryEvent}
          next_since: integer
          first_index: integer
          last_index: integer
          truncated: boolean
    describe:
      next_since: The `since` of the next page.
      truncated: True if `since` is older than `first_index`.
  events_stream:
    summary: Stream history events
    tag: monitoring
    description: >-
      In each message, `event` is the kind, `data` is the [event](monitoring.md#historyevent) and `id` is its index. Of
      several events with one index, only the last has an `id`. Without `since`, only new events are sent. A client that
      reads too slowly is disconnected, and can resume.
    headers: [last-event-id]
    responses: {200: text/event-stream}
  rates:
    summary: Get the event rates of the last 15 minutes
    tag: monitoring
    responses: {200: Rates}
  pipeline_rates:
    summary: Get a pipeline's event rates of the last 15 minutes
    tag: monitoring
    responses: {200: Rates}
    errors: [group_not_found, pipeline_not_found]
  graph:
    summary: List the sources and sinks of all pipelines
    tag: monitoring
    responses: {200: {properties: {pipelines: {items: GraphPipeline}}}}
  connector_types:
    summary: List the connector types and their parameters
    tag: connectors
    responses: {200: {properties: {types: {items: CatalogType}}}}
  scaling_policy_get:
    summary: Get the scaling policy
    tag: cluster
    responses: {200: ScalingPolicy}
  scaling_policy_put:
    summary: Set the scaling policy
    tag: cluster
    request: ScalingPolicyUpdate
    responses: {200: ScalingPolicy}
    errors: [invalid_spec]
  scaling_get:
    summary: Get the recommended number of workers
    tag: cluster
    description: >-
      Unless the action is `stable`, the leader also posts the recommendation to the webhook once per cooldown period.
    responses: {200: ScalingAdvice}
  nodes:
    summary: List the clocks, certificates and disks of all nodes
    tag: monitoring
    description: >-
      The coordinator requests `/health` from the other coordinators and from the workers that are not lost.
      `slow_lookups` is present if it has recently waited a second or more for a name server.
    responses: {200: {properties: {nodes: {items: Node}, slow_lookups: boolean}, optional: [slow_lookups]}}
  summary:
    summary: Get cluster totals
    tag: monitoring
    responses: {200: Summary}
  pipeline_metrics:
    summary: Get statistics for each pipeline
    tag: monitoring
    responses: {200: {properties: {pipelines: {items: PipelineMetrics}}}}
  backup:
    summary: Download a backup
    tag: cluster
    description: >-
      Returns a consistent snapshot of the configuration, of up to 1 GiB, which the [backup
      commands](../cli.md#backup-commands) can restore. It has no pipeline state, which `perun backup save` adds.
    headers: [x-perun-passphrase]
    responses: {200: application/octet-stream}
  openapi:
    summary: Get the OpenAPI document
    tag: cluster
    responses: {200: object}
  backup_state:
    summary: Export a pipeline's state and queues for a backup, in parts
    tag: cluster
    internal: true
    responses: {200: Export}
    errors: [pipeline_not_found, routing_failed]
  backup_restored:
    summary: Download a part of the state in a restored backup
    tag: cluster
    internal: true
    responses: {200: application/octet-stream}
    errors: [pipeline_not_found]
  ws:
    summary: Open a worker's WebSocket control connection
    tag: workers
    internal: true
    description: It carries the [control protocol](../../internals/control-protocol.md).
    responses: {101: null}
    errors: [not_leader, upgrade_required]

worker:
  worker_api_health:
    summary: Get worker health
    tag: worker-api
    responses: {200: WorkerHealth}
  worker_api_ready:
    summary: Check whether the worker can accept pipelines
    tag: worker-api
    responses: {200: WorkerReady, 503: WorkerNotReady}
  worker_api_livez:
    summary: Check liveness
    tag: worker-api
    responses: {200: Checks, 503: Checks}
  worker_api_readyz:
    summary: Check readiness
    tag: worker-api
    description: >-
      Returns 503 unless a `coordinator` has accepted the worker, it has received its `desired` assignments, and it is
      not `stopping`.
    responses: {200: Checks, 503: Checks}
  worker_api_metrics:
    summary: Get Prometheus metrics
    tag: worker-api
    responses: {200: text/plain}
  worker_api_openapi:
    summary: Get the OpenAPI document
    tag: worker-api
    responses: {200: object}
  worker_api_pipelines_list:
    summary: List the pipelines on this worker
    tag: worker-api
    responses: {200: {page: pipelines, of: RunningPipeline}}
  worker_api_pipeline_get:
    summary: Get a pipeline
    tag: worker-api
    responses: {200: RunningPipeline}
    errors: [pipeline_not_found]
  worker_api_pipeline_event:
    summary: Inject an event into a pipeline
    tag: worker-api
    description: >-
      Outputs are returned and are also sent to the sinks. After a 502, the new primary may or may not have the event,
      so [retry with a key](README.md#retry-an-injection). All direct callers of a pipeline share one set of keys.
    request: Event
    responses: {200: InjectionResult}
    errors: [pipeline_not_found, not_ready, routing_failed]
  worker_api_pipeline_events:
    summary: Inject a batch of events into a pipeline
    tag: worker-api
    request:
      properties:
        events: {items: [Event, {description: "Invalid events are skipped and are not counted in `accepted`."}]}
    responses: {200: {properties: {accepted: integer, output_events: {items: FlatEvent}, processing_time_us: integer}}}
    errors: [pipeline_not_found, not_ready, routing_failed]
    describe:
      accepted: Excludes the events that failed or that no stream consumes.
  worker_api_pipeline_restore:
    summary: Restore a checkpoint
    tag: worker-api
    description: >-
      Replaces the state with a [checkpoint](inspection.md#take-a-checkpoint), which can come from any version of the
      program whose [state an update would keep](../vpl/updates.md). Alarms emit the transitions that lead to the
      restored state. The inputs since the checkpoint are a [gap](../vpl/windows.md#gaps).
    request: {properties: {checkpoint: CheckpointState}, additionalProperties: true}
    responses: {200: {properties: {pipeline_id: string, restored: {const: true}, events_restored: integer}}}
    errors: [pipeline_not_found, invalid_checkpoint, not_ready]
  worker_api_pipeline_export:
    summary: Export a pipeline's state in parts
    tag: worker-api
    internal: true
    responses: {200: Export}
    errors: [pipeline_not_found, not_ready, overloaded]
  worker_api_pipeline_discard_queue:
    summary: Discard a queue
    tag: worker-api
    internal: true
    request: {properties: {connector: string, oldest: string}, optional: [oldest], additionalProperties: true}
    responses: {200: DiscardedQueue}
    errors: [pipeline_not_found, connector_not_found, not_ready]
  worker_api_pipeline_state:
    summary: Download the state of a replaced shard
    tag: worker-api
    internal: true
    responses: {200: application/octet-stream}
    errors: [invalid_api_key, pipeline_not_found, not_ready]
  worker_api_pipeline_standby:
    summary: Open a replication connection to a standby
    tag: worker-api
    internal: true
    responses: {101: null}
    errors: [invalid_api_key, pipeline_not_found, upgrade_required, not_ready]
  worker_api_pipeline_metrics:
    summary: Get pipeline statistics
    tag: worker-api
    responses: {200: PipelineStatistics}
    errors: [pipeline_not_found]
  worker_api_pipeline_trace:
    summary: Poll a trace
    tag: worker-api
    description: >-
      Tracing is active until 5 s after the last request, and uses at most 2% of a data thread's time. The worker
      retains the last 512 `inputs` and `deliveries` for each of up to 16 topic filters. A further filter gets
      503 `overloaded`. With `topic`, `outcomes` counts only the matching inputs.
    responses: {200: Trace}
    errors: [pipeline_not_found, not_ready]
  worker_api_pipeline_tail:
    summary: Poll the outputs of a pipeline
    tag: worker-api
    internal: true
    request: {properties: {reader: string, stream: string, key: string, rate: Count, recent: boolean}, optional: [reader, stream, key, rate, recent]}
    responses:
      200:
        properties:
          {polls: integer, skipped: integer, events: string, streams: {items: string}, is_open: boolean, events_out: integer}
        optional: [streams]
    errors: [pipeline_not_found]
  worker_api_pipeline_inspect:
    summary: Read a page of the state of a pipeline
    tag: worker-api
    internal: true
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
    tag: worker-api
    internal: true
    request:
      properties:
        {pipelines: {additionalProperties: string}, id: string, alarm: string, key: string, search: string, limit: Count,
         cursor: string, omits_events: boolean, transitions: boolean}
      optional: [pipelines, id, alarm, key, search, limit, cursor, omits_events, transitions]
    responses: {200: AlarmPage}
  worker_api_pipeline_remove_alarm:
    summary: Remove an active alarm
    tag: worker-api
    internal: true
    request: {properties: {id: AlarmId}}
    responses: {200: {properties: {removed: boolean}}}
    errors: [pipeline_not_found, not_ready]
  worker_api_connector_try:
    summary: Test a connector or sample its messages
    tag: worker-api
    internal: true
    description: >-
      A worker with an API key requires its [token](../../internals/control-protocol.md#identify), which only
      coordinators have.
    request:
      properties: {connector: object, scratch_topic: string, topic: string, seconds: Count, limit: Count}
      optional: [connector, scratch_topic, topic, seconds, limit]
    responses: {200: [ConnectorTest, ConnectorSample]}
    errors: [forbidden]
  worker_api_check:
    summary: Check edits of pipelines before they are stored
    tag: worker-api
    internal: true
    description: A worker requires its token or, if it has no API key, the `cluster_id`.
    request:
      properties: {cluster_id: string, edits: {items: object}}
      optional: [cluster_id]
      additionalProperties: true
    responses: {200: {properties: {complete: boolean, failures: &failures {items: {properties: {pipeline: string, error: string}}}}}}
    errors: [forbidden]
  worker_api_pipeline_inputs:
    summary: Read a page of the past inputs of a pipeline
    tag: worker-api
    internal: true
    request:
      properties: {reader: string, since_ms: Count, until_ms: Count, is_only_injected: boolean, wants_state: boolean}
      optional: [since_ms, until_ms, is_only_injected, wants_state]
    responses: {200: application/vnd.perun.history}
    errors: [pipeline_not_found, no_history, not_ready]
  worker_api_pipeline_logs:
    summary: Stream the outputs of a pipeline
    tag: worker-api
    description: >-
      Each output is an unnamed event with `event_type`, `timestamp` and `data`. An `error` event has a `message`. If
      more than 1 MiB is waiting for the client, the worker skips outputs and reports their number in a `warning` event.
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
      failures: *failures
      used_by: {items: string}
      requires: {enum: [allow_state_reset]}
      pipelines:
        items: {properties: {name: string, change: {enum: [gone]}, state_losses: {items: string}}, optional: [change]}
      migration_id: [string, "null"]
      lacks_secrets: boolean
      current_version: [integer, "null"]
      limit_bytes: integer
      retry_after_seconds: integer
    optional: [diagnostics, pipeline, failures, used_by, requires, pipelines, migration_id, lacks_secrets,
      current_version, limit_bytes, retry_after_seconds]
    describe:
      error: The message. Control characters are escaped, so it is safe to print on a terminal.
      diagnostics: With `invalid_vpl`, the compiler's messages.
      pipeline: With `invalid_vpl`, the pipeline that failed to compile.
      failures: With `check_failed`, the reason for each failing pipeline.
      used_by: With `connector_in_use`, the groups that use the connector.
      requires: With `confirmation_required`, present if the edit would discard state. Names the missing parameter.
      pipelines: With `requires`, all pipelines that would lose state. `change` is `gone` if the edit removes one.
      migration_id: With `move_in_progress`, the active migration.
      lacks_secrets: With `connector_exists`, the connector was restored from a backup that omits its secrets.
      current_version: With `version_mismatch`.
      limit_bytes: With `body_too_large`.
      retry_after_seconds: With `rate_limited`.
  Diagnostic:
    description: A compiler message. Positions refer to the source that you submitted.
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
    describe:
      code: One of the [diagnostic codes](../vpl/diagnostics.md).
      end_column: The first column after the offending word.
      fix: Replacement text for a range of columns.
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
    describe:
      status: >-
        `degraded` means that some workers are unhealthy, and `critical` that none is ready. With `no_leader`, the
        counts may be stale.
      host: The clock, certificate and disk of this node.
      workers: The number of workers by status. `healthy` counts the `ready` ones.
      ws_connections: The workers that have a WebSocket to this coordinator and are not lost.
  Host:
    properties:
      time_ms: integer
      certificate_expires_ms: integer
      client_certificates: {items: ClientCertificate}
      journals_aside: {items: string}
      disk_free_bytes: integer
      log_damaged: boolean
    optional: [certificate_expires_ms, client_certificates, journals_aside, disk_free_bytes, log_damaged]
  ClientCertificate:
    description: The `cert_file` of a connector that a pipeline or standby on this worker uses.
    properties: {connector: string, expires_ms: integer}
  Node:
    properties:
      role: {enum: [coordinator, worker]}
      id: string
      address: [string, "null"]
      error: string
      error_code: string
      clock_offset_ms: number
      clock_error_ms: integer
      certificate_expires_ms: integer
      client_certificates: {items: ClientCertificate}
      journals_aside: {items: string}
      disk_free_bytes: integer
      log_damaged: boolean
    optional:
      [error, error_code, clock_offset_ms, clock_error_ms, certificate_expires_ms, client_certificates, disk_free_bytes,
       journals_aside, log_damaged]
    describe:
      error: Replaces the measurements if the node did not respond within 3 s.
      error_code: Present with the value `lookup_timeout` if the lookup of the node's host name timed out.
      clock_offset_ms: How far the node's clock is ahead of this coordinator's, within `clock_error_ms`.
      certificate_expires_ms: The Unix time at which the node's first TLS certificate expires.
      client_certificates: Up to 100 certificates that have expired or expire within 30 days.
      journals_aside: The paths of up to 50 journals that a worker has set aside.
      disk_free_bytes: The free space for a coordinator's data directory.
      log_damaged: Present if a file of the Raft log is damaged.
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
    describe:
      state: A spare is a `Learner`. A new leader reports `Leader` after the first commit of its term.

  # Workers
  Worker:
    description: |-
      | Status | Description |
      |---|---|
      | `registering` | The worker has not provided its address yet. |
      | `ready` | The worker is connected. Only ready workers receive new pipelines. |
      | `draining` | Its pipelines are moving to other workers, after a request or because it was `lost`. A drained worker becomes `ready` when you undrain or restart it. |
      | `unhealthy` | The worker was lost, and its pipelines have subscribed on other workers or have failed to do so for 5 s. The reason is `drain` after a graceful shutdown. It becomes `ready` when it reconnects. |
      | `dead` | The worker has been unhealthy for `--worker-forget-after`. It is listed until you or `--worker-remove-after` delete it. |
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
    describe:
      capacity_used: The used part of `max_pipelines`. Pipelines that share a feed count once.
      flapping: >-
        True if each of its last three connections lasted less than 5 s. Until it stays connected for 5 s, it receives
        new pipelines only if all ready workers are flapping.
      incarnation: Identifies the process, and increases with a restart.
      coordinator: The node id of the coordinator that the worker is connected to.
  Drain:
    properties: {worker_id: string, status: {enum: [drained, draining]}, pipelines_migrated: integer, pipelines_left: integer}
    optional: [pipelines_left]
  WorkerDeletion:
    properties: {deleted: boolean, status: {const: draining}, pipelines_left: integer}
    optional: [status, pipelines_left]

  # Pipeline groups
  Spec:
    description: The specification of a pipeline group, in the API and in the files of `perun apply`.
    properties:
      name: &name {pattern: "^[A-Za-z0-9][A-Za-z0-9_.-]{0,127}$"}
      pipelines: {items: SpecPipeline, minItems: 1, maxItems: LIMIT_PIPELINES_PER_GROUP_MAX}
      routes: [{items: Route, maxItems: LIMIT_ROUTES_PER_GROUP_MAX}, "null"]
      dead_letter: [{properties: {connector: string, topic: string}, optional: [topic]}, "null"]
      shared_files: [{items: string}, "null"]
    optional: [routes, dead_letter, shared_files]
    describe:
      name: Unique in the cluster. It must not be a UUID.
      dead_letter: The destination of [dead letters](../dead-letters.md).
      shared_files: >-
        The contents of [files that several pipelines use](../groups.md#shared-files). A response has this field only if
        the spec would otherwise exceed 1 MiB.
  SpecUpdate:
    description: "`name` is optional, and must match the path."
    extends: Spec
    optional: [name]
  SpecPipeline:
    properties:
      name: *name
      source: string
      files: [{additionalProperties: [string, integer]}, "null"]
      worker_affinity: [string, "null"]
      worker_selector: [{additionalProperties: string}, "null"]
      replicas: [{type: integer, minimum: 0, maximum: LIMIT_REPLICAS_MAX}, "null"]
      partition_key: [string, "null"]
      shards: [{items: string, minItems: 1}, {type: integer, minimum: 1, maximum: LIMIT_REPLICAS_MAX}, "null"]
      state: [StateSettings, "null"]
      buffer: [{type: string, pattern: "^[0-9]+ ?[KMG]iB$"}, "null"]
      on_full: [{enum: [discard, block]}, "null"]
      history: [string, {const: false}, "null"]
      feed: [string, "null"]
      rule: [string, "null"]
    optional: [files, worker_affinity, worker_selector, replicas, partition_key, shards, state, buffer, on_full, history, feed, rule]
    describe:
      name: Unique in the group.
      source: The VPL program. It can use the cluster's connectors without declaring them.
      files: >-
        The content of each [table file](../vpl/tables.md#file-tables) by name, up to 900 KiB in total. A [Protobuf
        schema](../vpl/formats.md#protobuf) is given in base64. In the spec of a group, an integer is an index into
        `shared_files`. `perun apply` fills it in.
      worker_affinity: The preferred worker, which is used if it is ready and has capacity. A change moves the pipeline.
      worker_selector: The labels that a worker must have.
      replicas: >-
        The number of [instances](../groups.md#replicas-and-partitioning) that share the load. The default is 1, and 0
        means 1.
      partition_key: >-
        The value that selects the replica: a field (`dev`, `ids.dev`), a topic level (`topic(1)`) or the topic
        (`topic()`).
      shards: >-
        Divides the input into up to 64 [shards](../../how-to/scale-out.md): disjoint topic filters, or a number for
        Kafka. It excludes `replicas` and `partition_key`.
      buffer: >-
        The space for the [backlogs](../../how-to/sink-outages.md) of each replica, from `1MiB` to `64GiB`. The default
        is the [room on the worker's disk](../../operations/sizing.md#disk-space-for-backlogs), or `1GiB` with `block`.
      on_full: >-
        When the buffer is full, `discard` (the default) drops the oldest records of the largest backlog. `block` stops
        reading.
      history: >-
        The maximum age of the processed inputs on a worker's disk, or `off`. The default is `24h`, but `buffer`
        [limits the history too](../../operations/sizing.md#disk-space-for-history), by default to 1 GiB.
        Setting a duration gives a direct pipeline a feed.
      feed: >-
        `none` keeps the pipeline [direct](../groups.md#direct-pipelines-and-feeds). Any other name selects a [shared
        feed](../groups.md#shared-feeds).
      rule: >-
        Identifies the file of a [renamed rule](../cli.md#renamed-files) or of a rule in a subfolder, such as
        `site/hall/low`. `perun apply` fills it in. The default is the stored value, and a rollback keeps it.
  SpecPipelineUpdate:
    description: "`name` is optional."
    extends: SpecPipeline
    optional: [name]
  StateSettings:
    properties:
      disk: [{enum: [lazy, sync, "off"]}, "null"]
      wait: [integer, string, "null"]
      budget: [{type: string, pattern: "^[0-9]+ ?[KMG]iB$"}, "null"]
    optional: [disk, wait, budget]
    describe:
      disk: >-
        `lazy` syncs state to disk once per second, `sync` before outputs are published, and `off` keeps it in memory.
        The default is the worker's `--state-sync`, which is like `sync` while the disk keeps up.
      wait: >-
        Limits the [wait for state](../../operations/cluster.md#wait-for-state): seconds, a duration such as `10m`, or
        `forever`.
      budget: >-
        The [state budget](../vpl/limits.md#state-budget) of each replica, up to `2GiB`. The default is `256MiB`. A
        change keeps the state.
  Route:
    description: Routes apply only to injected events. To feed one pipeline from another, connect them through a topic.
    properties: {from_pipeline: string, to_pipeline: string, event_types: {items: string, minItems: 1}}
    describe:
      from_pipeline: A pipeline name, or `_external`.
      event_types: Exact names (`A`), prefixes (`A*`) or `*`.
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
    describe:
      status: >-
        `deploying` also covers a pause or resume in progress. `failed` means that no pipeline is running. `torn_down`
        appears only in history events.
      health: The worst health of the placements.
      sources, rules: The `source` and `rule` of each pipeline.
      paused: True from a pause request until the resume. The placements keep their status.
      notes: After a pause, describes which messages the broker will queue.
  GroupDeletion: {properties: {torn_down: boolean, warning: string}, optional: [warning]}
  Placement:
    description: |-
      One instance of a pipeline, and the worker that runs it.

      | Status | Description |
      |---|---|
      | `Deploying` | The instance is starting, or is retrying an unreachable connector. |
      | `Running` | The instance has subscribed to all of its sources. |
      | `Migrating` | The instance is moving to `target_worker_id`. |
      | `Failed` | The instance is retried indefinitely, with a backoff from 1 s to 30 s. |
      | `WaitingForState` | No worker with a complete copy of the [state](../../operations/cluster.md#wait-for-state) is connected. |
      | `Quarantined` | The instance repeatedly crashed workers or exhausted their memory, and is [quarantined](../../how-to/pause-and-reset.md#quarantined-pipelines). |
      | `Stopped` | The instance has stopped. |
    properties:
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
    describe:
      shard: "The shard's part of the input, such as `plant/a/#` or `hash #1 of 3 by dev`."
      worker_id: Empty if the instance is unplaced. In a migration, it changes once the target runs the instance.
      pipeline_id: A UUID that stays the same across migrations and updates.
      epoch: A fencing token that increases with every assignment. It never decreases, even after a restore.
      version: The version of the group that the worker is running.
      feed_id: Equal for the pipelines that share a feed, and otherwise null.
      error: Why the instance failed or is waiting.
      pause_pending: Present until the worker has confirmed the last pause or resume.
      states_lost: How often the instance started without its previous state.
      conditions: Most severe first.
      standby: Null for a direct pipeline.
  Pipeline:
    description: >-
      The statistics cover the time on the current worker. They are null if the instance is not running or its worker
      does not respond.
    extends: Placement
    properties:
      group: string
      events_late: [integer, "null"]
      operators_total: [integer, "null"]
      operators: [{items: Operator}, "null"]
      backlogs: {items: Backlog}
      client_ids: {items: string}
    optional: [backlogs, client_ids]
    describe:
      events_late: The inputs that were late for at least one operator.
      operators: The first 1,000 operators that can filter or buffer events, or count mistyped values.
      client_ids: >-
        The [MQTT client ids](../connectors/mqtt.md#client-ids-and-sessions) of the instance and its shared feed, also while they
        are disconnected.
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
    describe:
      operator: >-
        `from` represents all sources of a stream, and `merge` the conditions on its branches. Both have position 0.
      partitions, state_bytes: The number of keys with state, and its size. They can lag by one batch of inputs.
      rejected: Events rejected at the state budget.
      mistyped: "[Values with an unusable type](../vpl/expressions.md#mistyped-values)."
      unknown: Events that [did not change an alarm](../vpl/alarms.md#unknown-input) or had a null `payload:`.
      counter_drops: Readings of a [counter](../vpl/windows.md#counters) that were negative or below its mark.
      expired: "[Held values](../vpl/windows.md#held-values) other than zero that expired."
      impossible_rises: Readings of a counter that were spikes or exceeded its `max_per_hour`.
  Operators:
    properties:
      version: integer
      source: string
      operators: {items: OperatorLocation}
      operators_total: integer
      diagnostics: {items: Diagnostic}
    describe:
      source: The running program, with passwords masked. Positions refer to this text.
      operators: The first 1,000 operators.
      diagnostics: The errors, if the masked program does not compile.
  OperatorLocation:
    description: >-
      The range extends from the operator's dot to just after its closing parenthesis. Lines and columns start at 1, and
      columns count code points.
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
    describe:
      id, position: The zero-based index in the program and in the stream.
      in, out: Event counts. Null if the operator passes all events, or if the worker does not respond within 1.5 s.
  Standby:
    properties: {worker_id: [string, "null"], in_sync: boolean, reason: [string, "null"]}
    describe:
      in_sync: True if the standby has the state, secrets, files and libraries to take over.
      reason: Why there is no standby, or what its worker lacks.
  Rollout:
    description: The most recent update.
    properties:
      version: integer
      state: {enum: [rolling, done]}
      done: integer
      total: integer
    describe:
      state: "`done` means that every pipeline has been assigned the version. The placements show whether it runs."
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
      changes: {items: {properties: {pipeline: string, change: {enum: [added, changed, removed]}}}}
      changes_count: integer
    optional: [spec, changes, changes_count]
    describe:
      state: "`rolled_back` is reserved."
      changes: In the list, the pipelines that differ from the preceding version. Absent if that is no longer stored.
  Plan:
    properties:
      version: integer
      changes: boolean
      compares_passwords: boolean
      pipelines: {items: PlannedChange}
      feasible: boolean
      placements: {items: PlannedPlacement}
      diagnostics: {items: Diagnostic}
    describe:
      version: The version that the group would have.
      compares_passwords: False for viewers, for whom a different password is not a change.
      feasible: True if every instance can be placed.
      diagnostics: Compiler warnings, and the [effects on state](../vpl/updates.md).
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
    describe:
      change: Null if the pipeline is unchanged. `connector` means that it runs with an older definition of a connector.
      moves: True if an existing replica would move to another worker.
      state_losses: A message for each part of the state that would be discarded. Any requires `allow_state_reset`.
      may_duplicate: True if the update requires `allow_duplicates`.
      worker_id: The worker for the first replica, or null if none is eligible.
  PlannedPlacement:
    properties: {pipeline_name: string, worker_id: string, reason: string, candidates: {items: Candidate}}
  Candidate:
    properties:
      worker_id: string
      eligible: boolean
      score: [number, "null"]
      unreachable_connectors: {items: {properties: {connector: string, since: Time, error: string}}}
      reason: string
    describe:
      unreachable_connectors: Known only for workers that already use the connector.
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
    describe:
      type: One of the [health conditions](../conditions.md).
      group, pipeline: The affected replica. Null for the condition of a connector or a file.
      file: The path of a key file or of a [file of `perun run`](../conditions.md#files-of-perun-run).
      affected: The replicas that the condition of a connector may affect.
      count: The unacknowledged occurrences, in `unit`. It is 0 for an ongoing condition, and for the note about QoS 0.
      acknowledgeable: False for an ongoing condition.
      cause: Details of a recent occurrence, such as a topic or a sink's response.
      alert: The name of the alert and its runbook.
  MigrationStart:
    properties:
      migration_id: [string, "null"]
      pipeline: string
      group_id: [string, "null"]
      status: {enum: [started, unchanged]}
      moves_with: {items: string}
    optional: [moves_with]
    describe:
      moves_with: The other pipelines of a shared feed, which move too.
  Migration:
    description: The move of one instance or shared feed to another worker. Updates are not migrations.
    properties:
      id: string
      pipeline_name: string
      members: {items: string}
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
    optional: [members]
    describe:
      status: "Advances to `completed`, skipping unnecessary steps, or becomes `failed: MESSAGE`."
      members: The pipelines of a shared feed, which move together with `pipeline_name`.

  # Events
  Event: {properties: {event_type: {type: string, minLength: 1}, fields: [object, "null"]}, optional: [fields]}
  FlatEvent:
    description: An output, with its fields next to `event_type`.
    properties: {event_type: string}
    additionalProperties: true
  InjectionResult:
    properties: {accepted: boolean, reason: string, output_events: {items: Event}}
    optional: [reason]
    describe:
      accepted: False if no stream consumes the event type or processing fails.
  EventKind: {enum: history_kind, without: [connector_rolled_back]}
  HistoryEvent:
    description: |-
      - `worker_lost` marks the start of a failover. `detail.silent_ms` is the time since the worker's last sign of
        life. After a graceful shutdown, `why` is `stopped gracefully`, and the CLI shows the kind `worker_stopped`.
      - `worker_unhealthy` marks its end. `detail` has the number of `moved` pipelines, and their `first_ms`,
        `median_ms` and `last_ms` since that sign of life. `waiting` names up to 20 of the `waiting_count` pipelines
        that do not run yet.
      - `placement_waiting` means that a pipeline cannot reach a connector. A placement problem is recorded once, until
        it changes.
      - `session_lost` means that the broker discarded a pipeline's session with its queued messages.
      - `state_lost` means that a pipeline started without its previous state.
    properties:
      index: integer
      at: Time
      kind: EventKind
      subject: {properties: {type: {enum: subject_type}, id: string}}
      why: [string, "null"]
      detail: object
      actor: string
      node: integer
      request_id: [string, "null"]
    describe:
      index: The Raft index of the change. Several events can share it.
      detail: >-
        Placements and migrations have `group` and `pipeline`, standbys have `standby_worker_id`, and the migration of a
        shared feed has `members`. An update or rollback of a group has `changes` and `changes_count` like its version,
        but lists at most 5 pipelines.
      actor: The name of an API key, `admin`, `anonymous`, `worker:ID` or `system`.

  # Connectors
  Connector:
    properties:
      name: string
      connector_type: string
      params: {additionalProperties: string}
      description: string
    optional: [description]
    describe:
      params: Secrets are [masked](../connectors/README.md#masking).
  ListedConnector:
    extends: Connector
    properties:
      broker:
        properties:
          <<: &broker_traits {verified: boolean, traits: {additionalProperties: string}}
          stateful_pipelines: boolean
    optional: [broker]
    describe:
      broker: With `brokers=true`, the findings of the last probe and what the broker has announced to pipelines.
  ChangedConnector:
    extends: Connector
    properties:
      rolled_pipelines: {items: string}
      not_running: {items: {properties: {pipeline: string, status: string, error: [string, "null"]}}}
      may_duplicate: boolean
    optional: [may_duplicate]
    describe:
      rolled_pipelines: The affected pipelines.
      not_running: Those that do not run with the new settings yet. They keep retrying.
      may_duplicate: In a dry run, true if the update requires `allow_duplicates`.
  ConnectorSpec:
    properties:
      name: {pattern: "^[A-Za-z_][A-Za-z0-9_]{0,63}$"}
      connector_type: {enum: [mqtt, http, alertmanager, postgres, nats, kafka, file, console]}
      params: [{additionalProperties: [string, number, boolean, "null"]}, "null"]
      description: [string, "null"]
    optional: [params, description]
    describe:
      params: >-
        The [parameters](../connectors/README.md) of the type. Values are stored as strings, and unknown names are rejected.
  ConnectorSpecUpdate:
    description: The name is taken from the path.
    extends: ConnectorSpec
    optional: [name]
  ConnectorToTest:
    description: A saved connector needs only its `name`.
    extends: ConnectorSpec
    optional: [connector_type]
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
    describe:
      broker: >-
        The result of the probe, which does not affect `ok`. `problem` explains why it is not `verified`. `traits` has
        the findings, which are stored if the saved connector has the same broker. `limits` has those of `qos`,
        `retain`, `receive_maximum`, `packet_bytes`, `keepalive` and `session_expiry` that the broker announces.
  SampledTopic:
    properties:
      <<: &preview {topic: string, payload: string, encoding: {enum: [utf8, base64]}, bytes: integer, truncated: boolean}
      count: integer
      has_retained: boolean
      at: [Time, "null"]
    describe:
      topic: The first 1 KiB.
      payload: The first 16 KiB of a message. Topic lists, refusals and traces have the first 400 bytes.
      bytes: The full size of the payload.
      count: The number of live messages.
      at: The arrival time of the last live message.
  ConnectorSample:
    properties:
      <<: *connector_test
      received: integer
      topics: {items: SampledTopic}
      topics_truncated: boolean
      messages: {items: {properties: {<<: *preview, at: [Time, "null"], retained: boolean}}}
    describe:
      topics: Up to 20,000 topics or 8 MiB, each with its latest message.
      messages: The first messages. `at` is null for a retained message.
  StateOperator:
    properties:
      <<: &state_operator {stream: string, operator: string, position: integer, line: integer}
      keys: integer
  StateEntry:
    description: |-
      The state of one operator for one key. A value above 16 KiB, or a window above 2 MiB, appears as `"(too large to
      show)"`.

      | Operator | Rows |
      |---|---|
      | Window with aggregates | The result so far in `values`, with `start` and `end`. Of overlapping windows, only the next one is shown. Each inner group and each `id` of `latest_by` has an entry, and one further entry counts the `groups`. |
      | Other windows, `debounce`, `throttle`, `delay`, `reorder_buffer` | The buffered events, with `time` and `values`. |
      | `alarm` | The key's `state` and `since`, followed by its stored event. |
      | `lookup` | The table row in `values`. A table that all replicas store is listed once. |
      | Sequence | The partial matches, with `expires` and the `matched` steps. |
      | `join` | The waiting events, with `input`, `expires` and `values`. |
      | `prev` | The `previous` values of each expression, newest first. |
      | `changed`, `distinct` | The stored `value`. `distinct` has an entry per scalar value. |
      | `limit` | The number of `forwarded` events. |
    properties:
      <<: *state_operator
      replica: integer
      key: {}
      due: [Time, "null"]
      incomplete: boolean
      rows: {items: object}
      rows_total: integer
    describe:
      due: The time of the key's next timer.
      incomplete: True if the state may have missed an event at a limit.
      rows: The first 20 rows.
  StatePage:
    properties:
      operators: {items: StateOperator}
      entries: {items: StateEntry}
      next: [string, "null"]
      unavailable: {items: {properties: {replica: integer, error: string}}}
    describe:
      unavailable: The replicas that could not be read.

  # Alarms
  AlarmId: {pattern: "^[0-9a-f]{16}$"}
  Alarm:
    description: A key, labels or an event that strict JSON parsers would reject appear as a string.
    properties:
      id: AlarmId
      group: string
      pipeline: string
      alarm: string
      line: integer
      key: {}
      state: {enum: [active, clearing, raised, cleared, removed]}
      since: Time
      labels: {}
      event_age_ms: [integer, "null"]
      topic: [string, "null"]
      event: {}
      conditions: {items: AlarmCondition}
      number: integer
    optional: [topic, event, conditions, number]
    describe:
      id: Identifies the alarm and key. It stays the same after a failover, and for each raise.
      alarm, line: The name of the stream, and the line of its `.alarm`.
      key: Null if the stream has no key.
      state: "`clearing` lasts until `clear_for` has passed. The last three values are transitions."
      since: The time of the raise or transition.
      labels: An object with the labels as of the raise.
      conditions: The parameters that raise and clear an active alarm.
      number: For a transition, the position of its output among those of the pipeline on its worker.
      event_age_ms: The time since the last event.
      topic, event: >-
        The topic and the fields of that event, for the operator role. An event above 16 KiB appears as `"(too large to
        show)"`.
  AlarmCondition:
    properties:
      name: {enum: [when, clear, for, clear_for, absent]}
      expression: string
      values: {additionalProperties: true}
    optional: [values]
    describe:
      values: >-
        For the operator role, the inputs of the expression and the operands of its comparisons, by their source text.
        They are those of the latest test whose result was known, not those of the raise. An alarm shows up to 32 values,
        but no constant strings and none that could contain the password of a connector. A value above 500 bytes appears as
        `"(too large to show)"`. A duration is a string such as `"90s"`.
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
    describe:
      total: The number of matching alarms on all pages.
      counts: The number of active keys for each alarm of the selected pipelines. The other filters do not apply.
      unavailable: The pipelines with an alarm that could not be read.
      blind: On the first page, up to 1,000 matching [blind keys](../vpl/alarms.md#blind-keys).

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
      disk_stalled: boolean
      http_error: string
    optional: [disk_stalled, http_error]
    describe:
      disk_stalled: Present if the member's disk does not complete writes.
      http_error: Present if HTTP requests to or from the member fail, although its Raft connection works.
      role: A spare replicates the log but does not vote.
      status: >-
        A member is `CATCHING_UP` while it joins or is over 1,000 entries behind, and `UNREACHABLE` after an election
        timeout without a response.
      match_index, lag, last_contact_ms: Null if no leader is reachable.
  RaftNode:
    properties: {id: integer, address: [string, "null"], role: {enum: [leader, follower, unknown]}, is_current: boolean}

  # Statistics and scaling
  Summary:
    description: The counters are the sums of the [pipeline statistics](monitoring.md#pipelinemetrics).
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
    description: The counters of an instance on its current worker.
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
    describe:
      rejected: Inputs that could not be decoded.
      missing: Sequence numbers that [gap detection](../vpl/sources.md#gap-detection) found missing.
      unaccounted: Inputs without a recorded outcome. It should always be 0.
      repeated: >-
        Inputs that were redelivered or had an old sequence number, and may have duplicated outputs. Redeliveries do
        not count if the pipeline recognizes and skips those that it has processed.
      lost: Dropped inputs, plus outputs that reached neither a sink nor a dead letter topic.
      sessions_lost: Broker sessions lost in the current epoch.
      state_rejected: Events rejected at the state budget.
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
    describe:
      source: True if the pipeline reads from this connection.
      has_live_message: True once a message has arrived on this worker. Retained messages do not count.
      seconds_since_last_message: The age of the last live message, or else the time since the start.
  ScalingPolicy:
    properties:
      min_workers: integer
      max_workers: integer
      up_threshold: number
      down_threshold: number
      cooldown_secs: integer
      webhook_url: [string, "null"]
    describe:
      min_workers: A value of 0 disables the policy.
      up_threshold, down_threshold: In pipelines per worker.
  ScalingPolicyUpdate:
    description: "`webhook_url` is optional."
    extends: ScalingPolicy
    optional: [webhook_url]
    additionalProperties: true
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
    describe:
      lagging_pipelines: >-
        The shards with [consumer lag](../connectors/logs.md#consumer-lag). While there are any, the target is one more worker, up
        to one per pipeline and `max_workers`.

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
    describe:
      status: One of the [instance states](../../internals/control-protocol.md#report).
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
      {pipeline_id: string, parts: integer, epoch: integer, index: integer, taken_at_ms: integer, events_processed: integer,
       exposed: {items: string}}
    optional: [exposed]
    describe:
      exposed: The programs, as GROUP/PIPELINE, whose secrets are in the state.

  Checkpoint: {properties: {pipeline_id: string, checkpoint: CheckpointState, events_processed: integer}}
  DiscardedQueue:
    properties: {discarded: integer, remaining: integer}
    describe:
      remaining: Outputs that are already being sent.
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
    describe:
      payload: A binary payload has the form `base64:AP8=`.
      headers: A JSON object as text.
      after_ms: The arrival time after the start of the trial, up to 366 days.
  Rates:
    description: >-
      Events per second for the last 15 minutes. Each coordinator keeps them in memory, so a restart shortens the
      period.
    properties: {step_ms: Count, age_ms: Count, in: {items: number}, out: {items: number}, errors: {items: number}}
    describe:
      age_ms: The time since the end of the last step.
      in, out, errors: The average of each step, oldest first. `errors` includes rejected inputs.
  GraphEndpoint:
    properties: {connector: string, inline: boolean, topic: string, table_only: boolean}
    optional: [table_only]
    describe:
      inline: True if the program declares the connector.
      topic: A computed level appears as `+`.
      table_only: Marks a source that only fills lookup tables.
  GraphPipeline:
    properties: {group: string, pipeline: string, complete: boolean, sources: {items: GraphEndpoint}, sinks: {items: GraphEndpoint}, shards: [{items: string}, integer], feed: string, feed_id: string}
    optional: [shards, feed, feed_id]
    describe:
      complete: False if the program is too large to summarize. Both lists are then empty.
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
    describe:
      expected: The valid values, as in error messages.
      default_note: Describes a default that depends on other settings.
  Trial:
    properties:
      valid: boolean
      diagnostics: {items: Diagnostic}
      results: {items: TrialResult}
      timer_outputs: {items: {properties: {stream: string, topic: string, payload: string}}}
      omitted: Count
    describe:
      results: Up to 1,000 results or 512 KiB. `omitted` counts the others.
      timer_outputs: The first 100 results of windows and timeouts.
  TrialResult:
    description: The fields are those of a [traced input](worker-api.md#tracedinput).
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
    describe:
      message: The index of the message.
      payloads: The first 2,000 characters of each output.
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
    describe:
      payload: A binary payload has the form `base64:AP8=`.
      decoded: For a [binary format](../vpl/formats.md), the event as JSON text.
      resolved: For Sparkplug data, the payload with the names and types from the birth. Null above 4 KiB.
      headers: A JSON object as text, if the program reads headers.
      outcome: >-
        `skip` means that no stream consumes the input, `rejected` that it could not be decoded, and `failed` that
        processing it raised an error.
      operator: The line of the operator that determined the outcome.
      rule: The start of the explanation in `text`, without input values.
      reasons: "`field` and `value` are the first field that the condition read, if it is a number."
