#!/bin/bash
env -0 > job.env
echo "in $PWD with umask $(umask), as $(id -un) of $(id -Gn)"
printf 'argument: %s\n' "$@"
echo "standard input has $(wc -c) bytes"
echo "a warning" >&2
mkdir results
