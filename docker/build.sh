#!/usr/bin/env bash
# Builds the images for the Compose files and container tests, and prints each image's build time and size.
# Usage: docker/build.sh [runtime|broker|driver|monitoring]...   (default: runtime broker driver)
#
# BASE_IMAGE selects the Debian release: debian:bookworm-slim (default) or debian:trixie-slim.
# PERUN_IMAGE_TAG sets the image tag (default: local).
# PERUN_IMAGE_BINARIES names a build directory whose binaries are used instead of compiling. It applies only if the host
# runs the same Debian release as the image.
set -euo pipefail
root=$(cd "$(dirname "$0")/.." && pwd)
log=$(mktemp) files=$(mktemp -d)
trap 'rm -rf "$log" "$files"' EXIT
export BASE_IMAGE=${BASE_IMAGE:-debian:bookworm-slim}
"$root/docker/base-image.sh"

# Prefer BuildKit, which builds independent stages in parallel. Docker clients before version 23 include it, and later
# clients need the buildx plugin.
builder=(env DOCKER_BUILDKIT=0 docker)
for client in $(type -ap docker); do
    if [[ $("$client" --version) =~ [0-9]+ && ${BASH_REMATCH[0]} -lt 23 ]] ||
        "$client" buildx version >/dev/null 2>&1; then
        builder=(env DOCKER_BUILDKIT=1 "$client")
        break
    fi
done

binaries=build
os_release() { grep -E '^(ID|VERSION_ID)='; }
if [ -n "${PERUN_IMAGE_BINARIES:-}" ] &&
    [ "$(os_release </etc/os-release)" = "$(docker run --rm "$BASE_IMAGE" cat /etc/os-release | os_release)" ]; then
    binaries=perun-binaries:${PERUN_IMAGE_TAG:-local}
    mkdir "$files/image"
    for name in perun bench_load; do strip -o "$files/image/$name" "$PERUN_IMAGE_BINARIES/$name"; done
    "$root/deploy/dependencies" "$files/image/perun" >"$files/image/dependencies"
    cp "$root/docker/healthcheck" "$files/image/perun-healthcheck"
    tar -C "$files" -c --owner 0 --group 0 image | docker import - "$binaries" >/dev/null
fi

commit=$(git -C "$root" rev-parse --short HEAD 2>/dev/null || true)
declare -A names=([broker]=perun-mosquitto [driver]=perun-driver [runtime]=perun [monitoring]=perun-prometheus)
[ $# -gt 0 ] || set -- runtime broker driver
for target in "$@"; do
    name=${names[$target]:?"unknown target $target; use runtime, broker, driver or monitoring"}
    name+=:${PERUN_IMAGE_TAG:-local}
    start_ms=$(date +%s%3N)
    if ! "${builder[@]}" build --force-rm -f "$root/docker/Dockerfile" --target "$target" \
        --build-arg "BASE_IMAGE=$BASE_IMAGE" \
        --build-arg "BINARIES=$binaries" --build-arg "PERUN_COMMIT=$commit" -t "$name" "$root" >"$log" 2>&1; then
        tail -n 40 "$log" >&2
        exit 1
    fi
    elapsed_ms=$(($(date +%s%3N) - start_ms)) size=$(docker image inspect -f '{{.Size}}' "$name")
    printf 'built %-22s %5d.%d s %6d MB\n' "$name" \
        $((elapsed_ms / 1000)) $((elapsed_ms % 1000 / 100)) $((size / 1000000))
done
