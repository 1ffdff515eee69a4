#!/bin/bash
# restore_by_hand.sh: the usual manual restore of a kubeadm cluster, with each step on all hosts at once.
# Runs on one of the hosts. Each host already has the snapshot in ~/snapshot.db.
set -euo pipefail

stop() {
  mkdir -p /etc/kubernetes/stopped
  mv /etc/kubernetes/manifests/*.yaml /etc/kubernetes/stopped/
  # The kernel keeps 15 characters of a program's name.
  while pgrep -x 'etcd|kube-apiserver|kube-controller|kube-scheduler' >/dev/null; do sleep 0.1; done
}

restore() {
  local name members=cp1=https://192.168.77.11:2380,cp2=https://192.168.77.12:2380,cp3=https://192.168.77.13:2380
  name=$(hostname)
  mv /var/lib/etcd "/var/lib/etcd.old-$1"
  etcdutl snapshot restore ~/snapshot.db --data-dir /var/lib/etcd --name "$name" --initial-cluster $members \
    --initial-advertise-peer-urls "https://192.168.77.1${name#cp}:2380" --initial-cluster-token "restored-$1" \
    --bump-revision 1000000000 --mark-compacted
  mv /etc/kubernetes/stopped/*.yaml /etc/kubernetes/manifests/
}

everywhere() { # FUNCTION ARGUMENTS...
  local host pid running=()
  for host in cp1 cp2 cp3; do
    ssh $host bash -e <<<"$(declare -f "$1"); $*" &
    running+=($!)
  done
  for pid in "${running[@]}"; do wait "$pid"; done
}

everywhere stop
everywhere restore "$EPOCHSECONDS"
