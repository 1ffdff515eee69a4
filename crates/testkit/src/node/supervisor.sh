#!/bin/bash
# Stand-in for the kubelet and for systemd. Runs the command in the other arguments while the file $1 exists, and restarts
# it when that file changes. It backs off after each exit, and also while /run/back-off exists, until the file changes.
set -m
# Many nodes share few cores.
export GOMAXPROCS=1 GOGC=400
unit=$1 pid='' started='' delay=1 next=0
shift
# A read from this pipe is a pause that starts no process.
mkfifo /run/supervisor
exec 9<>/run/supervisor
is_running() { [ -n "$pid" ] && kill -0 "$pid" 2>/dev/null; }
while :; do
    text=''
    [ -e "$unit" ] && IFS= read -rd '' text <"$unit"
    if [ "$text" != "$started" ]; then
        is_running && kill -- "-$pid"
        for ((tenths = 0; tenths < 150; tenths++)); do
            is_running || break
            read -rt 0.1 -u 9
        done
        is_running && kill -KILL -- "-$pid"
        started=$text delay=1 next=0
        rm -f /run/back-off
    fi
    if is_running; then
        next=$((SECONDS + delay))
    elif [ -n "$text" ] && [ ! -e /run/back-off ] && ((SECONDS >= next)); then
        "$@" 9>&- &
        pid=$!
        echo "$pid" >/run/etcd.pid
        delay=$((next == 0 ? 1 : delay < 8 ? delay * 2 : 8)) next=$((SECONDS + delay))
    fi
    read -rt 0.1 -u 9
done
