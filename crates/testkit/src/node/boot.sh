#!/bin/sh
# Process 1 of a node. Arguments: the node's root directory, its name, and pairs of a path outside and its place inside.
set -eu
cd "$1"
hostname "$2"
shift 2
ip link set lo up
rm -rf run
mkdir -p run/sshd tmp usr/local/bin var/backups var/home var/lib/pod var/log var/tmp
chmod 1777 tmp var/tmp
while [ $# -gt 0 ]; do
    [ -d "$1" ] || touch ".$2"
    mount --bind "$1" ".$2"
    shift 2
done
for directory in etc run tmp usr/local var; do
    mount --no-canonicalize --no-mtab --rbind "./$directory" "/$directory"
done
cd /
/usr/sbin/sshd -E /var/log/sshd
echo ready
# The node ends with the test, which holds the other end of this pipe.
cat
