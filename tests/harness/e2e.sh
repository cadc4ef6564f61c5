#!/usr/bin/env bash
# Runs one test suite in containers. Builds the images, starts the cluster, runs the test driver inside the cluster's
# network, and checks that the cleanup leaves nothing behind.
# Called by tests/e2e-*/run.sh and by tests/drills/run --runner compose, which also accepts the drill runner's flags.
#   --phase N    run only phase 0 and phase N (repeatable)
#   --skip MARK  skip phases that are marked "slow" or "destructive" (repeatable)
#   --short      run the short version of the suite, which every change must pass
#   --kills N    number of kills for the timing measurements of e2e-raft (default: 20)
#   --keep       leave the cluster running at the end
#   --no-build   use the existing images
# PERUN_COMPOSE=v1, v2 or other selects the Compose version (see engine.sh).
# The last line of output is "N passed, N failed, N skipped". The exit status is 0 if nothing failed. The suite is
# skipped if Docker is not available.
set -euo pipefail
suite=$1 && shift
root=$(cd "$(dirname "$0")/../.." && pwd)
results=$root/results/$suite${TOPOLOGY:+-$TOPOLOGY}
compose_file=$root/tests/$suite/docker-compose.yml
driver=("tests/$suite/driver.py")
if [ "$suite" = drills ]; then  # The drill runner starts and stops the containers itself.
    compose_file=$root/tests/e2e-raft/docker-compose.yml
    driver=(tests/drills/run --runner compose)
fi
started=${STARTED:-$(sed -n 's/^# started: //p' "$compose_file")}
keep_cluster="" build_images=yes
driver_flags=()
while [ $# -gt 0 ]; do
    case $1 in
        --phase) driver_flags+=(--phase "$2"); shift ;;
        --skip) driver_flags+=("$1" "$2"); shift ;;
        --short) driver_flags+=(--short) ;;
        --kills) driver_flags+=("$1" "$2"); shift ;;
        --keep) keep_cluster=yes ;;
        --no-build) build_images="" ;;
        *) [ "$suite" = drills ] && { driver_flags+=("$1"); shift; continue; }
           sed -n '2,/^set /s/^# \{0,1\}//p' "$0"; exit 2 ;;
    esac
    shift
done
[ -n "${PERUN_E2E_SHORT:-}" ] && [ "$suite" != drills ] && driver_flags+=(--short)

socket=/var/run/docker.sock
case ${DOCKER_HOST:-} in unix://*) socket=${DOCKER_HOST#unix://} ;; esac
mkdir -p "$results" && rm -rf "${results:?}"/*
. "$root/tests/harness/engine.sh"
find_engine
compose() { COMPOSE_PROJECT_NAME=$project $compose -f "$compose_file" "$@"; }

take_down() {
    # shellcheck disable=SC2046
    docker rm -f "$project-driver" $(docker ps -aq --filter "label=perun.helper-of=$project") >/dev/null 2>&1 || true
    compose down -v --remove-orphans -t 1 >>"$results/compose.log" 2>&1 && return
    # At a leaked network, docker-compose 1.29 exits before it removes the volumes.
    if "$root/tests/harness/is-leaked.sh" "${project}_default"; then sweep "$project"; fi
}
finish() {
    [ -n "$keep_cluster" ] || take_down
    stop_engine
}
trap finish EXIT
trap 'exit 130' INT TERM

if [ -n "$build_images" ]; then
    "$root/docker/build.sh" || { echo "0 passed, 1 failed, 0 skipped"; exit 1; }
fi
[ -z "$(left_over "$project")" ] || take_down  # Clean up after an interrupted run.
began_ms=$(date +%s%3N)
if [ "$suite" != drills ] && ! compose up -d --no-build $started >>"$results/compose.log" 2>&1; then
    tail -n 30 "$results/compose.log"
    echo "0 passed, 1 failed, 0 skipped"
    exit 1
fi
# Create the containers that later phases start.
compose up --no-start --no-build --no-recreate >>"$results/compose.log" 2>&1
code=0
docker run --rm --name "$project-driver" --network "${project}_default" -v "$socket:/var/run/docker.sock" \
    -v "$root/tests:/perun/tests:ro" -v "$results:/results" -e "PROJECT=$project" -e "BEGAN_MS=$began_ms" \
    -e "TOPOLOGY=${TOPOLOGY:-}" -e PERUN_IMAGE_TAG \
    -e RESULTS=/results -e "COMPOSE=$compose $($compose version --short)" \
    -e "PERUN_COMMIT=$(git -C "$root" rev-parse --short HEAD 2>/dev/null || true)" \
    "perun-driver:$PERUN_IMAGE_TAG" "${driver[@]}" "${driver_flags[@]}" > >(tee "$results/driver.log") 2>&1 &
wait $! || code=$?  # The driver runs in the background so that this shell handles signals immediately.
docker run --rm --name "$project-driver" --network none -v "$results:/results" --entrypoint chown \
    "perun-driver:$PERUN_IMAGE_TAG" -R "$(id -u):$(id -g)" /results
read_counts "$code"
if [ -n "$keep_cluster" ]; then
    echo "the cluster is still running; remove it with:" \
        "${DOCKER_CONFIG:+DOCKER_CONFIG=$DOCKER_CONFIG }COMPOSE_PROJECT_NAME=$project $compose -f $compose_file down -v"
else
    take_down
    check_cleanup
fi
print_summary "report.$([ "$suite" = drills ] && echo html || echo md)"
