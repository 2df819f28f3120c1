#!/usr/bin/env bash
# Installs the packages of package-lock.json into node_modules, once; fails where npm cannot get them.
set -euo pipefail
cd "$(dirname "$0")"
marker=node_modules/installed-lock.json
cmp --silent package-lock.json "$marker" && exit 0
# Test programs may run side by side.
exec 9< package.json
flock 9
cmp --silent package-lock.json "$marker" && exit 0
if ! npm ci --engine-strict --ignore-scripts --no-audit --no-fund --fetch-retries 1 --loglevel error; then
  echo "npm cannot install the packages of e2e/console" >&2
  exit 1
fi
cp package-lock.json "$marker"
