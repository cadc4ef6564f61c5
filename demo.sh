#!/usr/bin/env bash
# Installs missing packages, builds perun, and checks two stateful rules through two kills and a cluster restart,
# during which a webhook is down.
# Flags are those of tests/demo.py: --stay, --rate N, --json FILE.
set -euo pipefail
cd "$(dirname "$0")"
.ci/install build
[ -f build/release/build.ninja ] || cmake --preset release >/dev/null
[ -x build/release/perun ] || echo "building; this takes a few minutes"
if ! output=$(cmake --build build/release --target perun 2>&1); then
    grep -v '^\[[0-9]*/[0-9]*\] ' <<<"$output" >&2  # Omits the progress lines.
    exit 1
fi
exec /usr/bin/python3 tests/demo.py "$@"
