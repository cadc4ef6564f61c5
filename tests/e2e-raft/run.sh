#!/usr/bin/env bash
# Runs the end-to-end tests for a Raft cluster of three coordinators and four workers in containers.
# Accepts the flags of tests/harness/e2e.sh: --phase N, --short, --skip MARK, --keep, --no-build.
exec "$(dirname "$0")/../harness/e2e.sh" e2e-raft "$@"
