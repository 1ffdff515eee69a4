#!/bin/sh
# Starts the etcd of the member $1 in the background. Rekindle sets ETCD_INITIAL_CLUSTER.
cd "$HOME/$1" || exit
# shellcheck disable=SC2046 # The file has one argument in each word.
etcd $(cat arguments) >>etcd.log 2>&1 </dev/null &
echo $! >pid
