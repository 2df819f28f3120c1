#!/bin/bash
# Runs what needs the controllers of cgroup v2 in the VM of vm.sh: the trial with real systemd, pilots included, and the
# agent's tests that a host with cgroup v1 or without AppArmor skips.
#
#   cgroup-v2.sh STOA [AGENT_TESTS]
#
# STOA must be optimised, and the VM needs a core of its own. AGENT_TESTS is the agent's test program, which cargo
# builds by default. vm.sh lists the packages.
set -euo pipefail
(($# == 1 || $# == 2)) || { echo "usage: $0 STOA [AGENT_TESTS]" >&2; exit 2; }
stoa=$(realpath "$1")
tests=${2:+$(realpath "$2")}
cd "$(dirname "$0")/../.."
if [ -z "$tests" ]; then
    tests=$(cargo test --workspace --test agent --no-run --message-format=json-render-diagnostics |
        sed -n 's|.*"executable":"\([^"]*/agent-[0-9a-f]*\)".*|\1|p')
fi
.ci/systemd

# shellcheck disable=SC2016
e2e/vm/vm.sh env CARGO_TARGET_DIR="${CARGO_TARGET_DIR:-target}" STOA_TRIAL_TIMEOUT=600 sh -c '
    failed=0
    python3 -B e2e/trials/systemd.py "$1" || failed=1
    cd agent
    for name in an_oom_kill_ends_the_whole_container processes_in_the_delegated_cgroup app_armor_confines; do
        "$2" --include-ignored "$name" || failed=1
    done
    exit $failed' - "$stoa" "$tests"
