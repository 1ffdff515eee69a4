#!/bin/bash
# Stand-in for journalctl. The kubelet's log has one line while the image registry is down.
if [[ $* == *kubelet* && -e /run/registry-is-down ]]; then
    message='E0101 00:00:00.000000 1 pod_workers.go:1] \"Error syncing pod, skipping\" err=\"ErrImagePull\"'
    printf '{"__REALTIME_TIMESTAMP": "%s", "MESSAGE": "%s pod=kube-system/etcd-%s"}\n' \
        "$(date +%s%6N)" "$message" "$HOSTNAME"
fi
