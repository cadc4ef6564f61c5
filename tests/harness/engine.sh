# shellcheck shell=bash disable=SC2034,SC2154
# Shell functions that find Docker and Compose and clean up after a container suite. Source this file.
# The caller must set `root`, `suite` (the suite name) and `results` (the output directory). This file sets `project`.
# find_engine sets `compose` to the Compose command, or skips the suite if Docker is not available.
# If PERUN_REQUIRE_DOCKER is set, a missing engine fails the suite instead.
# PERUN_COMPOSE selects the Compose version. The default is v2 if it is installed, otherwise v1.
#   v2     Compose v2, obtained by docker/compose-v2.sh if it is not installed
#   v1     docker-compose 1.29
#   other  the version that is not the default
# PERUN_DOCKERD_FLAGS is passed to dockerd if this script has to start the daemon.
# Project names and image tags include a hash of the checkout path, so that several checkouts can share a Docker daemon.
checkout=$(printf %s "$root" | cksum | cut -d ' ' -f 1)
project=${PERUN_E2E_PROJECT:-perun-$suite${TOPOLOGY:+-$TOPOLOGY}-$checkout}
export PERUN_IMAGE_TAG=${PERUN_IMAGE_TAG:-$checkout}
started_engine=""
engine_is_up() { timeout 20 docker info >/dev/null 2>&1; }
start_engine() {  # Starts a local dockerd, which stop_engine stops again.
    case ${DOCKER_HOST:-unix://} in unix://*) ;; *) return 1 ;; esac
    [ "$(id -u)" = 0 ] && command -v dockerd >/dev/null || return 1
    # This is safe even if a socket already exists. The pid file of a running daemon prevents a second daemon from
    # starting.
    dockerd ${DOCKER_HOST:+-H "$DOCKER_HOST"} ${PERUN_DOCKERD_FLAGS:-} >"$results/dockerd.log" 2>&1 &
    started_engine=$!
    for _ in $(seq 60); do
        kill -0 "$started_engine" 2>/dev/null || break
        engine_is_up && { echo "started dockerd; it will be stopped when the suite ends"; return 0; }
        sleep 0.5
    done
    tail -n 3 "$results/dockerd.log"
    stop_engine
    return 1
}
stop_engine() {
    [ -z "$started_engine" ] || { kill "$started_engine" 2>/dev/null && wait "$started_engine" || true; }
    started_engine=""
}
skip() { stop_engine; echo "SKIP $suite: $1"; echo "0 passed, 0 failed, 1 skipped"; exit 0; }
has_v2() { docker compose version >/dev/null 2>&1; }
has_v1() { [[ $(docker-compose version --short 2>/dev/null) == 1.* ]]; }
find_compose() {
    local wanted=${PERUN_COMPOSE:-} folder
    if [ "$wanted" = other ]; then has_v2 && wanted=v1 || wanted=v2
    elif [ -z "$wanted" ] && has_v2; then wanted=v2; fi
    case $wanted in
        "")
            command -v docker-compose >/dev/null || exit_without_engine "neither docker compose nor docker-compose is installed"
            compose="docker-compose"
            ;;
        v1) has_v1 || skip "docker-compose 1.29 is not installed"; compose="docker-compose" ;;
        v2) compose="docker compose"
            if ! has_v2; then
                folder=$("$root/docker/compose-v2.sh" 2>"$results/compose-v2.log") ||
                    skip "$(tail -n 1 "$results/compose-v2.log")"
                export DOCKER_CONFIG=$folder
            fi ;;
        *) echo "PERUN_COMPOSE must be v1, v2 or other" >&2; exit 2 ;;
    esac
}
exit_without_engine() {
    [ -n "${PERUN_REQUIRE_DOCKER:-}" ] || skip "$1"
    echo "FAIL $suite: $1"
    echo "0 passed, 1 failed, 0 skipped"
    exit 1
}
find_engine() {
    command -v docker >/dev/null || exit_without_engine "docker is not installed"
    engine_is_up || start_engine || exit_without_engine "the Docker daemon is not available"
    find_compose
}
# Removes all resources of a project. `compose down` misses services from other Compose files and, in v2, from inactive
# profiles.
sweep() {
    docker ps -aq --filter "label=com.docker.compose.project=$1" | xargs -r docker rm -fv >/dev/null 2>&1 || true
    docker network ls -q --filter "label=com.docker.compose.project=$1" |
        xargs -r docker network rm >/dev/null 2>&1 || true
    docker volume ls -q --filter "label=com.docker.compose.project=$1" |
        xargs -r docker volume rm >/dev/null 2>&1 || true
}
left_over() {  # Lists the remaining containers, networks and volumes of a project, except for leaked networks.
    local network
    docker ps -aq --filter "label=com.docker.compose.project=$1"
    docker ps -aq --filter "name=^$1-driver$"
    docker ps -aq --filter "label=perun.helper-of=$1"
    for network in $(docker network ls -q --filter "label=com.docker.compose.project=$1"); do
        "$root/tests/harness/is-leaked.sh" "$network" || echo "$network"
    done
    docker volume ls -q --filter "label=com.docker.compose.project=$1"
}
read_counts() {  # Sets passed, failed and skipped from the driver's results. $1 is the driver's exit status.
    read -r passed failed skipped 2>/dev/null <"$results/counts" || { passed=0 failed=1 skipped=0; }
    [ "$1" = 0 ] || [ "$failed" -gt 0 ] || failed=1
}
check_cleanup() {  # Counts as one more test, which fails if the project has left anything behind.
    local left
    left=$(left_over "$project" | sort -u)
    echo "cleanup: $(wc -w <<<"$left") containers, networks and volumes left"
    if [ -z "$left" ]; then passed=$((passed + 1)); else echo "$left"; failed=$((failed + 1)); fi
}
print_summary() {  # $1 is the name of the report file. Fails if a test has failed.
    echo "report: $results/$1"
    echo "$passed passed, $failed failed, $skipped skipped"
    [ "$failed" = 0 ]
}
