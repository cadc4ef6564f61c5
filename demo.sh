#!/usr/bin/env bash
# Installs missing packages, builds perun, and checks two stateful rules through two kills and a cluster restart,
# during which a webhook is down.
# Flags are those of tests/demo.py: --stay, --rate N, --json FILE.
set -euo pipefail
cd "$(dirname "$0")"
.ci/install build
[ -f build/release/build.ninja ] || cmake --preset release >/dev/null
[ -x build/release/perun ] || echo "building; this takes a few minutes"
cmake --build build/release --target perun -- -k 1 | tail -n 1
exec /usr/bin/python3 tests/demo.py "$@"
