#!/bin/sh
# Builds an image of Debian's essential packages as an OCI layout: debian.sh LAYOUT [PACKAGE,...]
# Needs mmdebstrap (apt-get install mmdebstrap) and a Debian mirror, and takes about a minute.
set -eu
[ $# -ge 1 ] || { echo "usage: $0 LAYOUT [PACKAGE,...]" >&2; exit 2; }
drafts=$(mktemp -d)
trap 'rm -rf "$drafts"' EXIT
mmdebstrap --quiet --variant=essential ${2:+--include="$2"} "${SUITE:-bookworm}" "$drafts/layer.tar"
LAYER="$drafts/layer.tar" sh "$(dirname "$0")/image.sh" "$1"
