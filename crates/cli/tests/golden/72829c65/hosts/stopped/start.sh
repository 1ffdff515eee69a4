#!/bin/sh
setsid etcd --data-dir /var/lib/etcd --name m1 --listen-client-urls http://127.0.0.1:2379 --advertise-client-urls http://127.0.0.1:2379 --listen-peer-urls http://127.0.0.1:2380 --initial-advertise-peer-urls http://127.0.0.1:2380 >> "$HOME/etcd.log" 2>&1 < /dev/null &
echo $! > "$HOME/etcd.pid"
