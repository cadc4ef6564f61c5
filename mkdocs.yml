# Configuration of the documentation site. Preview it with `mkdocs serve`, or build it with `mkdocs build`.
site_name: perun
site_description: A fault-tolerant complex event processing cluster for MQTT
site_dir: build/site
strict: true
use_directory_urls: false

theme:
  name: mkdocs  # Debian 12's readthedocs theme refers to scripts that the package does not contain.
  nav_style: dark
  highlightjs: false  # The theme would load highlight.js from a CDN, and the site must work offline.

plugins:
  - search

markdown_extensions:
  - toc:
      permalink: "#"

nav:
  - Home: README.md
  - Getting started:
      - getting-started/tutorial.md
      - getting-started/language.md
      - getting-started/dashboard.md
      - getting-started/installation.md
  - Concepts:
      - concepts/overview.md
      - concepts/guarantees.md
  - Tasks:
      - how-to/devices.md
      - how-to/home-assistant.md
      - how-to/meters.md
      - how-to/lorawan.md
      - how-to/test-rules.md
      - how-to/deploy-rules.md
      - how-to/inspect.md
      - how-to/pause-and-reset.md
      - how-to/sink-outages.md
      - how-to/scale-out.md
  - Operations:
      - operations/broker.md
      - operations/monitoring.md
      - operations/runbooks.md
      - operations/grow.md
      - operations/cluster.md
      - operations/security.md
      - operations/reverse-proxy.md
      - operations/sizing.md
      - operations/backup.md
      - operations/upgrade.md
  - Connectors:
      - reference/connectors/README.md
      - reference/connectors/mqtt.md
      - reference/connectors/sparkplug.md
      - reference/connectors/nats.md
      - reference/connectors/kafka.md
      - reference/connectors/logs.md
      - reference/connectors/postgresql.md
      - reference/connectors/influxdb.md
      - reference/connectors/file.md
      - reference/connectors/http.md
      - reference/connectors/alertmanager.md
  - Reference:
      - VPL:
          - reference/vpl/README.md
          - reference/vpl/syntax.md
          - reference/vpl/expressions.md
          - reference/vpl/functions.md
          - reference/vpl/streams.md
          - reference/vpl/sources.md
          - reference/vpl/time.md
          - reference/vpl/sinks.md
          - reference/vpl/formats.md
          - reference/vpl/windows.md
          - reference/vpl/joins.md
          - reference/vpl/tables.md
          - reference/vpl/sequences.md
          - reference/vpl/alarms.md
          - reference/vpl/updates.md
          - reference/vpl/diagnostics.md
          - reference/vpl/limits.md
          - reference/vpl/compatibility.md
      - REST API:
          - reference/api/README.md
          - reference/api/pipeline-groups.md
          - reference/api/testing.md
          - reference/api/inspection.md
          - reference/api/alarms.md
          - reference/api/connectors.md
          - reference/api/workers.md
          - reference/api/monitoring.md
          - reference/api/cluster.md
          - reference/api/worker-api.md
      - reference/from-sql.md
      - reference/groups.md
      - reference/dead-letters.md
      - reference/files.md
      - reference/cli.md
      - reference/options.md
      - reference/errors.md
      - reference/conditions.md
      - reference/notifications.md
      - reference/metrics.md
      - reference/log-events.md
      - reference/brokers.md
      - reference/state-storage.md
      - reference/access-control.md
      - reference/proxies.md
      - reference/guarantee-limits.md
      - reference/measurements.md
      - reference/comparison.md
      - reference/readiness.md
      - reference/readiness-notes.md
      - reference/glossary.md
  - Internals:
      - internals/architecture.md
      - internals/source-layout.md
      - internals/control-protocol.md
      - internals/broker-sessions.md
      - internals/feeds.md
      - internals/replication.md
      - internals/state-copies.md
      - internals/stalled-nodes.md
      - internals/saved-state.md
      - internals/compatibility.md
      - Decision records:
          - internals/adr/README.md
          - internals/adr/0001-one-binary.md
          - internals/adr/0002-embedded-raft.md
          - internals/adr/0003-desired-state.md
          - internals/adr/0004-worker-initiated-connections.md
          - internals/adr/0005-client-id-fencing.md
          - internals/adr/0006-fast-elections.md
          - internals/adr/0007-json-commands-and-snapshots.md
          - internals/adr/0008-custom-http-parser.md
          - internals/adr/0009-immediate-commit-notification.md
          - internals/adr/0010-forked-snapshots.md
          - internals/adr/0011-state-transfer.md
          - internals/adr/0012-custom-raft-io.md
          - internals/adr/0013-standby-replication.md
          - internals/adr/0014-changing-shards.md
          - internals/adr/0016-state-copies.md
          - internals/adr/0017-store-and-forward.md
          - internals/adr/0018-edits-are-log-records.md
          - internals/adr/0019-shared-feeds.md
          - internals/adr/0020-check-edits.md
          - internals/adr/0021-stalled-nodes.md
