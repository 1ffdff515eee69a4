#!/bin/sh
# Stand-in for the kubelet: runs etcd with the flags of its manifest while that file exists.
# It backs off while /run/back-off holds the manifest's change time, so until the manifest is moved or edited.
manifest=/etc/kubernetes/manifests/etcd.yaml pid= started=
while :; do
    changed=$(stat -c %z "$manifest" 2>/dev/null)
    if [ -n "$pid" ] && [ "$changed" != "$started" ]; then
        kill "$pid" 2>/dev/null
        wait "$pid"
        pid=
    fi
    if [ -n "$changed" ] && ! kill -0 "$pid" 2>/dev/null && ! grep -qsxF "$changed" /run/back-off; then
        # shellcheck disable=SC2046 # Each line is one flag without spaces.
        PATH=/var/lib/pod etcd $(sed -n 's/^ *- \(--.*\)/\1/p' "$manifest") &
        pid=$! started=$changed
        echo "$pid" >/run/etcd.pid
    fi
    sleep 0.2
done
