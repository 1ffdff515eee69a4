#!/bin/sh
# Process 1 of a node. Arguments: the node's root directory, its name, and the paths of rekindle, etcd and etcdctl.
set -eu
cd "$1"
hostname "$2"
ip link set lo up
mkdir -p run/sshd tmp usr/local/bin var/backups var/home var/lib/pod var/log var/tmp
chmod 1777 tmp var/tmp
touch usr/local/bin/rekindle var/lib/pod/etcd var/lib/pod/etcdctl
mount --bind "$3" usr/local/bin/rekindle
# As on a kubeadm host, etcd and etcdctl are not in PATH.
mount --bind "$4" var/lib/pod/etcd
mount --bind "$5" var/lib/pod/etcdctl
for directory in etc run tmp usr/local var; do
    mount --no-canonicalize --no-mtab --rbind "./$directory" "/$directory"
done
cd /
/usr/sbin/sshd -E /var/log/sshd
echo ready
# The node ends with the test, which holds the other end of this pipe.
cat
