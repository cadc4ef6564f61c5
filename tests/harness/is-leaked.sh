#!/usr/bin/env bash
# Succeeds if Docker refuses to remove a network because of endpoints, although no container uses the network.
# Usage: is-leaked.sh NETWORK
#
# Docker Engine 20.10 can miscount a network's endpoints when containers start or stop in parallel. The network still
# works, but cannot be removed until the daemon restarts. See https://github.com/moby/moby/issues/43286.
# Only a removal reveals the count, so this script removes an unused network that is not leaked.
set -euo pipefail
name=$(docker network inspect -f '{{.Name}}' "$1")
containers=$(docker ps -aq --filter "network=$name")
[[ -z $containers && $(docker network rm "$1" 2>&1) == *"has active endpoints"* ]] || exit 1
echo "warning: Docker cannot remove the unused network $name; restart the daemon, and then remove the network" >&2
