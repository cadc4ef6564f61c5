#!/usr/bin/env bash
# Builds the images of the container suites. tests/run.py calls this before it starts any cluster, because an image
# build saturates the CPU and the disk.
set -euo pipefail
root=$(cd "$(dirname "$0")/../.." && pwd)
suite=images results=$root/results/images
mkdir -p "$results"
. "$root/tests/harness/engine.sh"
trap stop_engine EXIT
find_engine
"$root/docker/build.sh" runtime broker driver monitoring
