#!/bin/sh
# Prints one of the examples in this directory with your distribution in it. See docs/use/stateful.md.
set -eu
usage="usage: $0 SYSTEM DISTRIBUTION [IMAGE] | stoa apply --wait -f -

DISTRIBUTION is one of:
  /DIR        a directory on the host of every agent
  URL[#DIR]   an archive that the agents download. DIR is its top directory, if that has another name
  image:/DIR  a directory in IMAGE
IMAGE replaces the image that the example names."
fail() { echo "$1" >&2; exit 2; }
[ $# = 2 ] || [ $# = 3 ] || fail "$usage"
example=$(dirname "$0")/$1.yaml
[ -f "$example" ] || fail "there is no example $example"
case "$2${3:-}" in *[\"\\]*) fail 'the distribution and the image cannot contain " or \' ;; esac

# Prints its argument as a YAML string, escaped for the replacement in a sed command.
quoted() { printf '"%s"' "$1" | sed 's/[&|]/\\&/g'; }

# The Pods run the distribution in their working directory, by default the volume `dist`.
volume='emptyDir: {}' dir=/dist annotations=
case $2 in
    /*) volume="hostPath: {path: $(quoted "$2"), type: Directory}" ;;
    image:/*) dir=${2#image:} ;;
    *://*)
        url=${2%%#*}
        top=$(basename "${url%%\?*}" | sed -E 's/\.(tar\.[a-z0-9]+|tar|tgz|zip)$//')
        [ "$url" = "$2" ] || top=${2#*#}
        dir=/mnt/stoa/sandbox/$top
        annotations=", annotations: {stoa.dev/uris: $(quoted "$url")}"
        ;;
    *) fail "$usage" ;;
esac
sed -e "s|{name: dist, hostPath: .*|{name: dist, $volume}|" \
    -e "s|workingDir: /dist|workingDir: $(quoted "$dir")|" \
    -e "s|^\(    metadata: {labels: .*\)}\$|\1$annotations}|" \
    -e "${3:+s|^\( *image:\) .*|\1 $(quoted "$3")|}" \
    "$example"
