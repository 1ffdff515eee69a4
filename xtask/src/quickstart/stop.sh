#!/bin/sh
# Stops the etcd of the member $1, and waits until all its threads have exited.
cd "$HOME/$1" || exit
[ -e pid ] || exit 0
pid=$(cat pid)
kill -KILL "$pid"
while grep -qs '^State:.[^ZX]' /proc/"$pid"/task/*/status; do sleep 0.05; done
rm pid
