#!/bin/sh
# Stand-in for the kubelet: runs etcd with the flags of its manifest while that file exists.
manifest=/etc/kubernetes/manifests/etcd.yaml pid=
while :; do
    if [ -e "$manifest" ]; then
        if ! kill -0 "$pid" 2>/dev/null; then
            # shellcheck disable=SC2046 # Each line is one flag without spaces.
            etcd $(sed -n 's/^ *- \(--.*\)/\1/p' "$manifest") &
            pid=$!
        fi
    elif [ -n "$pid" ]; then
        kill "$pid"
        wait "$pid"
        pid=
    fi
    sleep 0.1
done
