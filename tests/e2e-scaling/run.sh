#!/usr/bin/env bash
# Runs the end-to-end tests for two independent coordinators and three workers in containers.
# Set TOPOLOGY=raft3 to use a Raft cluster of three coordinators instead.
# Accepts the flags of tests/harness/e2e.sh: --phase N, --short, --skip MARK, --keep, --no-build.
if [ "${TOPOLOGY:-}" = raft3 ]; then
    peers=http://coordinator-1:9100,http://coordinator-2:9100,http://coordinator-3:9100
    for n in 1 2 3; do export "COORDINATOR_${n}_FLAGS=--raft-node-id $n --raft-peers $peers"; done
    export STARTED="mosquitto coordinator-1 coordinator-2 coordinator-3 worker-1 worker-2 worker-3"
elif [ -n "${TOPOLOGY:-}" ]; then
    echo "TOPOLOGY must be raft3 or unset" >&2
    exit 2
fi
exec "$(dirname "$0")/../harness/e2e.sh" e2e-scaling "$@"
