#!/usr/bin/env bash
# Installs missing packages, builds perun and runs the core tests. `./test.sh all` runs every suite, and
# `./test.sh --help` lists the suites. The last line of the output is `N passed, N failed`.
set -euo pipefail
cd "$(dirname "$0")"
if [ ! -x /usr/bin/python3 ] || ! command -v apt-get >/dev/null; then .ci/install core; fi
exec /usr/bin/python3 tests/run.py --install "$@"
