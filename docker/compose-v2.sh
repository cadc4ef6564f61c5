#!/usr/bin/env bash
# Downloads Compose v2 on a Debian host that has only docker-compose 1.29, and prints a directory for DOCKER_CONFIG.
# Usage: docker/compose-v2.sh [DIRECTORY]   (default: build/compose-v2)
# Example: DOCKER_CONFIG=$(docker/compose-v2.sh) docker compose -f docker/docker-compose.yml up --build --wait
#
# The package comes from Debian 13, or from the suite in COMPOSE_V2_SUITE. apt uses temporary lists and caches, so the
# system is not modified. An earlier download is reused. On failure, the script exits with status 1.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
folder=${1:-$(dirname "$here")/build/compose-v2}
fail() { echo "cannot download Compose v2: $1" >&2; exit 1; }
compose_works() { DOCKER_CONFIG=$folder timeout 20 docker compose version >/dev/null 2>&1; }

compose_works && { echo "$folder"; exit 0; }
for tool in docker apt-get dpkg-deb; do command -v "$tool" >/dev/null || fail "$tool is not installed"; done
mirror=$("$here/mirror.sh")
[ -n "$mirror" ] || fail "apt has no Debian mirror configured"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir -p "$work/lists/partial" "$work/archives/partial"
keyring=/usr/share/keyrings/debian-archive-keyring.gpg
[ ! -r "$keyring" ] || signed="[signed-by=$keyring]"
echo "deb ${signed:-} $mirror ${COMPOSE_V2_SUITE:-trixie} main" >"$work/sources.list"
cat >"$work/apt.conf" <<END
Dir::State "$work"; Dir::State::status "/var/lib/dpkg/status"; Dir::Cache "$work";
Dir::Etc::sourcelist "$work/sources.list"; Dir::Etc::sourceparts "/dev/null";
Dir::Etc::preferences "/dev/null"; Dir::Etc::preferencesparts "/dev/null";
Acquire::Languages "none"; Acquire::IndexTargets::deb::DEP-11::DefaultEnabled "false";
Acquire::Retries "1"; Acquire::http::Timeout "10";
APT::Sandbox::User "root"; APT::Default-Release ""; APT::Update::Error-Mode "any";
#clear APT::Update::Post-Invoke; #clear APT::Update::Post-Invoke-Success;
END
cd "$work"
apt_error() { grep -E '^(E|W): ' "$work/log" | head -n 1 || echo "timed out after 90 s"; }
timeout 90 apt-get -c "$work/apt.conf" update >"$work/log" 2>&1 || fail "apt-get update: $(apt_error)"
timeout 90 apt-get -c "$work/apt.conf" download docker-compose >"$work/log" 2>&1 ||
    fail "apt-get download: $(apt_error)"
dpkg-deb -x docker-compose_*.deb "$work/package"
plugin=$(find "$work/package" -path '*/cli-plugins/docker-compose' -type f | head -n 1)
[ -n "$plugin" ] || fail "the package contains no Docker plugin"

mkdir -p "$folder/cli-plugins"
for file in "${DOCKER_CONFIG:-${HOME:-}/.docker}"/*; do  # Keep the user's Docker logins and contexts.
    [ ! -e "$file" ] || [ -e "$folder/${file##*/}" ] || ln -s "$file" "$folder/"
done
mv "$plugin" "$folder/cli-plugins/docker-compose"
compose_works || fail "the downloaded plugin does not run on this host"
echo "$folder"
