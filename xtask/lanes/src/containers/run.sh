#!/bin/bash
# Runs the settings of docs/containers.md with containerd, in private namespaces.
# Usage: run.sh REKINDLE ETCD-DIRECTORY [one] [three]
set -euo pipefail
self=$(realpath "$0")
page=${self%/xtask/*}/docs/containers.md
IMAGE=localhost/etcd:pinned

fail() {
  echo "FAILED: $*" >&2
  tail -n 60 "$lab/log" >&2
  exit 1
}

wait_for() {
  local end=$((SECONDS + 40))
  until "$@" >/dev/null 2>&1; do
    [ $SECONDS -lt $end ] || fail "timed out: $*"
    sleep 0.3
  done
}

# Runs a command, and keeps its output in $lab/out and in the log.
logged() {
  echo "\$ $*" >>"$lab/log"
  "$@" 2>&1 </dev/null | tee -a "$lab/log" >"$lab/out"
}

must() { logged "$@" || fail "$*"; }

# Prints the first command of the last output that matches a pattern.
printed() { grep -oE -m1 "rekindle ($1) [^\`]*" "$lab/out" | head -1; }

outlives_etcd() {
  ! grep -E '/proc/[0-9]|(local-etcd=|localEtcd: .?)[0-9]|[= ]/etcd-data|(docker|containerd|etcd)\.service|systemctl \w+ etcd|recover .*--host' "$lab/out" ||
    fail "the output names something that this host lacks while etcd is stopped"
}

has_value() { [ "$(etcdctl --command-timeout=2s --endpoints "$1:2379" get key --print-value-only)" = "$2" ]; }

# Prints the page's Nth configuration, with ctr's commands for a container in place of Docker's.
configuration() { # N CONTAINER
  awk -v n="$1" '/^```/ {on = 0} /^clusters:/ {on = ++seen == n} on' "$page" |
    sed -e "s|docker start etcd|ctr task start --detach --null-io $2|" -e "s|docker compose .* up .*|sh $lab/up-$2|" \
      -e "s|docker .*stop etcd|sh $lab/stop $2|"
}

start_containerd() {
  local name
  ip link set lo up
  for name in /run /srv /var/lib /var/backups; do mount -t tmpfs tmpfs $name; done
  # shellcheck source=xtask/lanes/src/images.sh
  . "${self%/*}/../images.sh"
  image "$lab" etcd $IMAGE "" "$(command -v etcd)=usr/local/bin/etcd"
  printf '%s\n' 'version = 2' 'disabled_plugins = ["io.containerd.grpc.v1.cri", "io.containerd.internal.v1.opt"]' >containerd.toml
  containerd --config containerd.toml >containerd.log 2>&1 &
  wait_for test -S /run/containerd/containerd.sock
  must ctr images import etcd.tar
  cat >stop <<'END'
! ctr task list --quiet | grep -qx "$1" || ctr task delete --force "$1"
END
  # Deleting a task also removes its control groups.
  trap 'ctr task list --quiet | xargs -rn1 sh stop 2>/dev/null' EXIT
}

# One container in its own network, with etcd's default name and peer URL.
one() {
  local command
  ip netns add one
  ip link add host type veth peer name eth0 netns one
  ip addr add 172.17.0.1/24 dev host
  ip link set host up
  printf '%s\n' 'addr add 172.17.0.2/24 dev eth0' 'link set eth0 up' 'link set lo up' | ip -n one -batch -
  install -d -m 700 /srv/etcd
  must ctr run --detach --null-io --cgroup '' --with-ns network:/run/netns/one --mount type=bind,src=/srv/etcd,dst=/etcd-data,options=rbind \
    $IMAGE "one-$id" etcd --data-dir /etcd-data/data --listen-client-urls http://0.0.0.0:2379 --advertise-client-urls http://127.0.0.1:2379 \
    --listen-peer-urls http://0.0.0.0:2380
  configuration 1 "one-$id" | sed s/127.0.0.1/172.17.0.2/ >one.yaml
  wait_for etcdctl --endpoints 172.17.0.2:2379 put key saved
  must rekindle archive init /var/backups/etcd --unencrypted
  must rekindle save /var/backups/etcd --config one.yaml
  must rekindle runbook --config one.yaml
  outlives_etcd
  must sh stop "one-$id"
  rm -r /srv/etcd/data/member
  for command in check doctor; do
    ! logged rekindle $command --config one.yaml || fail "$command missed the outage"
    outlives_etcd
  done
  must sh -c "$(printed recover) --yes"
  wait_for has_value 172.17.0.2 saved
  echo "one container: doctor's command restored the lost data"
  must sh stop "one-$id"
  sed '/member:/,$d' one.yaml >no-member.yaml
  logged rekindle recover --all-members --config no-member.yaml --dry-run || true
  ! grep -w ssh out || fail "recover advised ssh for a single member"
  rm -r /var/backups/etcd
}

# Three containers in the host's network. Each address stands for a host.
three() {
  local n command members=m1=http://10.0.0.1:2380,m2=http://10.0.0.2:2380,m3=http://10.0.0.3:2380
  local hosts=(--ssh "bash $lab/ssh" --remote-command "rekindle --config \$CONFIG")
  cat >ssh <<END
export CONFIG=$lab/m\${1: -1}.yaml; shift
exec sh -c "\$*"
END
  for n in 1 2 3; do
    ip addr add 10.0.0.$n/32 dev lo
    install -d -m 700 /srv/etcd$n
    # Creates the container again with the present variables, as `docker compose up` does.
    cat >"up-m$n-$id" <<END
sh $lab/stop m$n-$id
ctr container delete m$n-$id 2>/dev/null
ctr run --detach --null-io --cgroup '' --net-host --mount type=bind,src=/srv/etcd$n,dst=/etcd-data,options=rbind \\
  --env ETCD_INITIAL_CLUSTER=\${ETCD_INITIAL_CLUSTER:-$members} --env ETCD_INITIAL_CLUSTER_STATE=\${ETCD_INITIAL_CLUSTER_STATE:-new} \\
  $IMAGE m$n-$id etcd --name m$n --data-dir /etcd-data/data --listen-client-urls http://10.0.0.$n:2379 \\
  --advertise-client-urls http://10.0.0.$n:2379 --listen-peer-urls http://10.0.0.$n:2380 --initial-advertise-peer-urls http://10.0.0.$n:2380
END
    configuration 2 "m$n-$id" | sed -e "s/name: m1/name: m$n/; s/1:2380/$n:2380/; s|/srv/etcd|&$n|" -e "1i stateDir: $lab/state$n" >m$n.yaml
    must sh "up-m$n-$id"
  done
  for n in 1 2 3; do wait_for etcdctl --endpoints 10.0.0.$n:2379 put key saved; done
  must rekindle archive init /var/backups/etcd --unencrypted
  must rekindle save /var/backups/etcd --config m1.yaml
  for command in runbook doctor 'init /var/backups/new --dry-run'; do
    logged sh -c "rekindle $command --local-etcd=$(ctr task list | awk '/^m1/ {print $2}')" || true
    ! grep -E '/proc/[0-9]|rekindle .*local-etcd=[0-9]' out || fail "the output of $command depends on etcd's process"
  done

  must sh stop "m2-$id"
  truncate -s 5000 /srv/etcd2/data/member/snap/db
  wait_for has_value 10.0.0.1 saved
  sed "s|start: .*|start: ctr task start --detach --null-io m2-$id|" m2.yaml >fixed.yaml
  must rekindle replace --config fixed.yaml --yes
  wait_for has_value 10.0.0.2 saved
  must sh stop "m2-$id"
  truncate -s 5000 /srv/etcd2/data/member/snap/db
  wait_for has_value 10.0.0.1 saved
  ! logged rekindle doctor --config m2.yaml || fail "doctor missed the corrupt member"
  outlives_etcd
  must sh -c "$(printed replace) --yes"
  wait_for has_value 10.0.0.2 saved
  echo "three containers: the member was replaced with fixed settings, and by doctor's command"

  for n in 1 2 3; do
    must sh stop "m$n-$id"
    rm -r /srv/etcd$n/data/member
  done
  must rekindle recover --config m1.yaml --all-members --yes "${hosts[@]}"
  for n in 1 2 3; do wait_for has_value 10.0.0.$n saved; done
  must etcdctl --endpoints 10.0.0.3:2379 put key new
  echo "three containers: recover restored all members"
}

if [ "${1:-}" = _inside ]; then
  lab=$PWD
  id=${lab##*.}
  shift
  [ $# != 0 ] || set -- one three
  start_containerd
  for scenario; do
    case $scenario in
      one) one ;;
      three) three ;;
      *) fail "unknown scenario $scenario" ;;
    esac
  done
else
  rekindle=$(realpath "${1:?usage: run.sh REKINDLE ETCD-DIRECTORY [one] [three]}")
  etcd=$(realpath "${2:?the directory with etcd and etcdctl is missing}")
  lab=$(mktemp -d)
  trap 'rm -rf --one-file-system "$lab"' EXIT
  cd "$lab"
  apt-get install --simulate containerd runc >/dev/null 2>&1 || apt-get update --quiet
  must apt-get download containerd runc
  for deb in *.deb; do dpkg-deb -x "$deb" .; done
  ln -s "$rekindle" usr/bin/rekindle
  env -i HOME="$lab" PATH="$lab/usr/bin:$etcd:/usr/sbin:/usr/bin:/sbin:/bin" CONTAINERD_SNAPSHOTTER=native \
    unshare --mount --net --pid --fork --kill-child --mount-proc bash "$self" _inside "${@:3}"
fi
