#!/usr/bin/env bash
# Provides the Debian base image if it is not already present.
# Usage: docker/base-image.sh [auto|pull|make]
#
# BASE_IMAGE names the image, such as debian:trixie-slim. Its tag starts with the code name of the Debian release.
# "make" builds a minimal image with mmdebstrap, without documentation, locales or package lists. The default, "auto",
# tries to pull the image first.
set -euo pipefail
image=${BASE_IMAGE:-debian:bookworm-slim}
tag=${image##*:}
mode=${1:-auto}
docker image inspect "$image" >/dev/null 2>&1 && exit 0
if [ "$mode" != make ] && timeout 60 docker pull -q "$image" >/dev/null 2>&1; then exit 0; fi
[ "$mode" = pull ] && { echo "cannot pull $image" >&2; exit 1; }
command -v mmdebstrap >/dev/null || {
    "$(dirname "$0")/../.ci/apt" update
    "$(dirname "$0")/../.ci/apt" install mmdebstrap
}
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
echo "building $image with mmdebstrap"
mirror=$("$(dirname "$0")/mirror.sh")
settings=()  # The host's apt settings, such as proxies.
for file in /etc/apt/apt.conf.d/*; do
    if grep -qiE "proxy|verify|check-" "$file" 2>/dev/null; then settings+=("--aptopt=$file"); fi
done
# force-unsafe-io disables fsync in dpkg and stays enabled in the image. This is safe because layers are atomic.
mmdebstrap --variant=minbase --dpkgopt=force-unsafe-io "${settings[@]}" "${tag%%-*}" "$folder" \
    ${mirror:+"$mirror"} >"$folder.log" 2>&1 || { tail -n 20 "$folder.log" >&2; exit 1; }
printf '#!/bin/sh\nexit 101\n' >"$folder/usr/sbin/policy-rc.d" && chmod +x "$folder/usr/sbin/policy-rc.d"
cat >"$folder/etc/dpkg/dpkg.cfg.d/01-slim" <<'EOF'
path-exclude /usr/share/doc/*
path-exclude /usr/share/man/*
path-exclude /usr/share/locale/*
path-include /usr/share/doc/*/copyright
EOF
cat >"$folder/etc/apt/apt.conf.d/01-slim" <<'EOF'
APT::Install-Recommends "false";
Acquire::Languages "none";
Dir::Cache::pkgcache "";
Dir::Cache::srcpkgcache "";
DPkg::Post-Invoke { "rm -f /var/cache/apt/archives/*.deb"; };
EOF
rm -rf "$folder"/usr/share/{doc,man,locale,info}/* "$folder"/var/lib/apt/lists/* \
    "$folder"/var/cache/apt/archives/*.deb "$folder"/var/cache/apt/*.bin
tar -C "$folder" -c . |
    docker import --change 'CMD ["/bin/bash"]' --change 'LABEL local.base=mmdebstrap' - "$image" >/dev/null
rm -f "$folder.log"
