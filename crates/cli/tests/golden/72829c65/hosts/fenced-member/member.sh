#!/bin/sh
# Usage: member.sh start|stop NUMBER...
action=$1
shift
for n in "$@"; do
    if [ "$action" = start ]; then
        client=http://127.0.0.1:2${n}379 peer=http://127.0.0.1:2${n}380
        setsid etcd --name "m$n" --data-dir "$HOME/m$n/etcd" --listen-client-urls "$client" --advertise-client-urls "$client" \
            --listen-peer-urls "$peer" --initial-advertise-peer-urls "$peer" >> "$HOME/etcd.log" 2>&1 < /dev/null &
        echo $! > "$HOME/m$n.pid"
    elif [ -e "$HOME/m$n.pid" ]; then
        pid=$(cat "$HOME/m$n.pid")
        rm "$HOME/m$n.pid"
        kill "$pid"
        while [ -e "/proc/$pid" ]; do sleep 0.02; done
    fi
done
