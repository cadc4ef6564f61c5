#!/usr/bin/env bash
# Tests that each Compose file in docker/ starts, processes events and shuts down cleanly.
#   --phase N    run only phase 0 and phase N (repeatable)
#   --no-build   use the existing images
#   --short      skip the monitoring profile, the interruption test and the upgrades
# Set PERUN_COMPOSE to v1, v2 or other to choose the Compose version (see tests/harness/engine.sh).
set -euo pipefail
root=$(cd "$(dirname "$0")/../.." && pwd)
suite=e2e-compose results=${PERUN_E2E_RESULTS:-$root/results/e2e-compose${PERUN_COMPOSE:+-$PERUN_COMPOSE}}
is_built=yes
flags=()
while [ $# -gt 0 ]; do
    case $1 in
        --phase) flags+=(--phase "$2"); shift ;;
        --short) flags+=(--short) ;;
        --no-build) is_built="" ;;
        *) sed -n '2,6s/^# \{0,1\}//p' "$0"; exit 2 ;;
    esac
    shift
done
mkdir -p "$results" && rm -rf "${results:?}"/*
. "$root/tests/harness/engine.sh"
find_engine
driver=""
# Let the driver's current command finish before cleaning up. The Docker engine would complete the requests of a killed
# client anyway, and could create resources after the cleanup.
finish() {
    if [ -n "$driver" ]; then
        kill "$driver" 2>/dev/null || true
        for _ in $(seq 300); do kill -0 -- "-$driver" 2>/dev/null || break; sleep 0.1; done
        kill -- "-$driver" 2>/dev/null || true
    fi
    sweep "$project"
    stop_engine
}
trap finish EXIT
trap 'exit 130' INT TERM
if [ -n "$is_built" ]; then
    "$root/docker/build.sh" runtime broker driver monitoring || { echo "0 passed, 1 failed, 0 skipped"; exit 1; }
fi
sweep "$project"  # Remove anything left by an interrupted run.
code=0
PROJECT=$project RESULTS=$results COMPOSE=$compose \
    setsid /usr/bin/python3 "$root/tests/e2e-compose/driver.py" "${flags[@]}" &
driver=$!
wait "$driver" || code=$?
driver=""
read_counts "$code"
sweep "$project"  # A run with --phase leaves its cluster up. The phases themselves verify that `down` cleans up.
check_cleanup
print_summary report.md
