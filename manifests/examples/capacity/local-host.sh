#!/bin/sh
# The commands for `stoa provision`. Each "host" is an agent process on this host.
# Real ones would create and delete a virtual machine named $STOA_NAME.
set -eu
stoa=${STOA:-stoa}
dir=${HOSTS_DIR:-stoa-data/hosts}/$STOA_NAME

case ${1:-} in
start)
    mkdir -p "$dir"
    # It reads its name, token, servers and resources from the environment.
    "$stoa" agent --data-dir "$dir/data" --listen 127.0.0.1:0 --kill-tasks-on-exit >"$dir/log" 2>&1 &
    echo $! >"$dir/pid"
    ;;
stop)
    pid=$(cat "$dir/pid" 2>/dev/null) || pid=0
    while grep -qsF "$STOA_NAME" "/proc/$pid/cmdline"; do
        [ "${is_signalled:-}" ] || kill "$pid"
        is_signalled=1
        sleep 0.1
    done
    "$stoa" agent reset --data-dir "$dir/data"
    rm -rf "$dir"
    ;;
status)
    # To give a host notice, write a time such as 2030-01-31T12:00:00Z to its file `notice`.
    if ! grep -qsF "$STOA_NAME" "/proc/$(cat "$dir/pid" || echo 0)/cmdline"; then
        echo gone
    elif [ -e "$dir/notice" ]; then
        echo "ending $(cat "$dir/notice")"
    else
        echo running
    fi
    ;;
*)
    echo "usage: $0 start|stop|status" >&2
    exit 2
    ;;
esac
