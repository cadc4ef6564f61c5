#!/usr/bin/env bash
# Prints the Debian mirror that the host's apt uses, so that other scripts need not hard-code one. Prints nothing if the
# host is not Debian or has no mirror configured.
set -euo pipefail
. /etc/os-release
[ "$ID" = debian ] && command -v apt-get >/dev/null || exit 0
# The Origin field is available only after the first apt-get update, so fall back to a looser filter.
for filter in "Origin: Debian" "Component: main"; do
    apt-get indextargets --format '$(REPO_URI)' "Created-By: Packages" "Component: main" \
        "Release: $VERSION_CODENAME" "$filter" | head -n 1 | grep . && exit 0
done
exit 0
