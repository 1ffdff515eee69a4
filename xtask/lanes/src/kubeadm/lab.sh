#!/bin/bash
# lab.sh COMMAND: three hosts for kubeadm, on one machine. Each has its own root directory, namespaces and cgroups, and
# runs systemd, sshd, containerd and a kubelet. The hosts are cp1 to cp3, at 192.168.77.11 to 192.168.77.13.
# Host 0 is the network between them, with HAProxy and MinIO at 192.168.77.1. It has no route to the machine.
# Hosts 4 to 8 are spares, and host 9 has no container runtime.
#
#   up           start the network and the hosts, create the cluster with kubeadm, and give it a past (see past.sh)
#   up_plain     start only the network. The hosts will have etcd's binaries, and nothing of Kubernetes.
#   move         hosts that boot from now on are nodeN at 192.168.77.2N, behind HAProxy at 192.168.77.2
#   rename N     host N boots as cpN-new at 192.168.77.3N from now on. A second call, or move, reverts that.
#   on N CMD...  run CMD as root on host N
#   join N VIA   run kubeadm join --control-plane on host N, with a token from host VIA. The host must have the files
#                that the API server's edited manifest names.
#   wipe N       power host N off, and discard its disk
#   boot N...    power these hosts on. A host without a disk gets a new one.
#   down         stop everything
#
# All state is in the script's directory. `up` takes the binaries of Kubernetes, etcd and MinIO from PATH.
set -euo pipefail
self=$(realpath "$0")
lab=${self%/*}
NET=192.168.77
HOST_PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin
# These are only unpacked, because an installation would start their services on the machine.
PACKAGES=(containerd runc containernetworking-plugins iptables haproxy jq)

fail() { echo "$*" >&2; exit 1; }

site() { if [ -e "$lab/moved" ]; then echo 2; else echo 1; fi; }

name_of() {
  local name=cp$1
  [ ! -e "$lab/moved" ] || name=node$1
  [ ! -e "$lab/renamed-$1" ] || name+=-new
  echo "$name"
}

# Prints the digit of host N's address that precedes N.
range_of() { if [ -e "$lab/renamed-$1" ]; then echo 3; else site; fi; }

address_of() { echo "$NET.$(range_of "$1")$1"; }

is_node() { [ "$1" != 9 ] && [ -e "$lab/usr/local/bin/kubeadm" ]; }

wait_for() { # SECONDS CMD...
  local end=$((SECONDS + $1))
  shift
  until ("$@") >/dev/null 2>&1; do
    [ $SECONDS -lt $end ] || fail "timeout: $*"
    sleep 0.2
  done
}

on() {
  local n=$1 pid
  shift
  pid=$(running "$n") || fail "host $n is not running"
  if [ "$n" = 0 ]; then
    nsenter -t "$pid" -n -- env -i HOME="$lab" PATH="$lab/usr/local/bin:$HOST_PATH" "$@"
  else
    nsenter -t "$pid" -m -u -i -n -p -C -r -w -- env -i HOME=/root PATH=$HOST_PATH KUBECONFIG=/etc/kubernetes/admin.conf "$@"
  fi
}

# Records the calling process as PID 1 of host N. The machine's /proc must still be mounted.
record() {
  local pid
  read -r pid _ </proc/self/stat
  echo "$pid $(readlink "/proc/$pid/ns/pid")" >"$lab/$1.pid"
}

# Prints the machine's PID for PID 1 of host N. Fails if that process has exited, even if its PID was reused.
running() {
  local pid namespace
  [ -s "$lab/$1.pid" ] && read -r pid namespace <"$lab/$1.pid" &&
    [ "$(readlink "/proc/$pid/ns/pid")" = "$namespace" ] && echo "$pid"
}

power_off() {
  local pid
  if pid=$(running "$1"); then
    kill -KILL "$pid"
    wait_for 120 test ! -d "/proc/$pid"
  fi
  rm -f "$lab/$1.pid"
}

# Prints the lab's cgroup in each hierarchy.
cgroups() { cat "$lab/cgroups"; }

create_cgroup() {
  mkdir -p "$1"
  [ ! -e "$1/cpuset.cpus" ] || for file in cpuset.cpus cpuset.mems; do cat "$1/../$file" >"$1/$file"; done
}

remove_cgroup() { [ ! -d "$1" ] || wait_for 30 find "$1" -depth -type d -exec rmdir {} +; }

# Fills $lab/usr, which every host sees on top of the machine's /usr.
unpack_programs() {
  local deb name missing
  mkdir -p "$lab/debs"
  apt-get install --simulate "${PACKAGES[@]}" >/dev/null 2>&1 || apt-get update --quiet
  mapfile -t missing < <(apt-get install --simulate --no-install-recommends "${PACKAGES[@]}" | awk '/^Inst/ {print $2}')
  [ ${#missing[@]} = 0 ] || (cd "$lab/debs" && apt-get download --quiet "${missing[@]}" && for deb in *.deb; do dpkg-deb -x "$deb" .; done)
  for name in usr/. bin sbin lib; do [ ! -d "$lab/debs/$name" ] || cp -a "$lab/debs/$name" "$lab/usr/"; done
  rm -r "$lab/debs"
  copy_programs kubeadm kubectl kubelet etcdutl
}

copy_programs() {
  local name
  for name; do cp "$(command -v "$name")" "$lab/usr/local/bin/"; done
}

version() { "$lab/usr/local/bin/kubeadm" version -o short; }

# The images have the names that kubeadm expects, so nothing is pulled.
reference() { "$lab/usr/local/bin/kubeadm" config images list --kubernetes-version "$(version)" | grep "/$1:"; }

# Creates the disk of host N: a small /etc and an empty /var. The machine's /usr is mounted at boot.
create_disk() {
  local n=$1 root=$lab/n$1/root name
  mkdir -p "$root"/{usr,proc,sys,dev,run,tmp,root/.ssh,home,mnt,images,var/{lib,log/journal,tmp}} \
    "$root"/etc/{ssh,ssl} "$lab/n$n"/{upper,work}
  chmod 1777 "$root/tmp" "$root/var/tmp"
  chmod 700 "$root/root" "$root/root/.ssh"
  ln -s ../run "$root/var/run"
  for name in bin sbin lib lib64; do ln -s usr/$name "$root/$name"; done
  cp -a /etc/{alternatives,pam.d,security,dbus-1,login.defs,ld.so.conf,ld.so.conf.d,ld.so.cache,os-release,protocols,services} "$root/etc/"
  cp -a /etc/ssl/certs "$root/etc/ssl/"
  (
    cd "$root/etc"
    ln -s ../proc/self/mounts mtab
    printf '%s\n' root:x:0:0::/root:/bin/bash sshd:x:101:65534::/run/sshd:/bin/false messagebus:x:102:102::/:/bin/false \
      nobody:x:65534:65534::/:/bin/false >passwd
    printf '%s\n' root:x:0: messagebus:x:102: nogroup:x:65534: >group
    echo 'root:*:20000::::::' >shadow
    printf '%s: files\n' passwd group hosts >nsswitch.conf
    name_of "$n" >hostname
    : >resolv.conf
    tr -d - </proc/sys/kernel/random/uuid >machine-id
    echo '127.0.0.1 localhost' >hosts
    for name in {1..9}; do echo "$(address_of "$name") $(name_of "$name")"; done >>hosts
    cp "$lab/ssh/host" ssh/ssh_host_ed25519_key
    printf '%s\n' 'HostKey /etc/ssh/ssh_host_ed25519_key' 'PasswordAuthentication no' 'Subsystem sftp internal-sftp' >ssh/sshd_config
    is_node "$n" || exit 0
    mkdir -p cni/net.d containerd kubernetes/manifests
    # Without CAP_SYS_RESOURCE, a container's oom_score_adj cannot be below that of containerd.
    cat >containerd/config.toml <<END
version = 2
disabled_plugins = ["io.containerd.snapshotter.v1.btrfs", "io.containerd.snapshotter.v1.zfs", "io.containerd.snapshotter.v1.aufs", "io.containerd.snapshotter.v1.devmapper"]
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "$(reference pause)"
  restrict_oom_score_adj = true
  [plugins."io.containerd.grpc.v1.cri".cni]
    bin_dir = "/usr/lib/cni"
END
    cat >cni/net.d/10-bridge.conflist <<END
{"cniVersion": "0.4.0", "name": "bridge", "plugins": [{"type": "bridge", "bridge": "cni0", "isGateway": true,
  "ipam": {"type": "host-local", "ranges": [[{"subnet": "10.244.$n.0/24"}]]}}]}
END
  )
  cp "$lab/ssh/user" "$root/root/.ssh/id_ed25519"
  cp "$lab/ssh/user.pub" "$root/root/.ssh/authorized_keys"
  echo "* $(cat "$lab/ssh/host.pub")" >"$root/root/.ssh/known_hosts"
  (create_units "$root/etc/systemd" "$n")
}

create_units() { # DIRECTORY N
  local unit
  mkdir -p "$1/system/multi-user.target.wants"
  cd "$1/system"
  printf '%s\n' '[Journal]' ReadKMsg=no Audit= RateLimitBurst=0 >../journald.conf
  # Nothing may touch the machine's kernel settings, clock or devices, or start a timer.
  for unit in systemd-{sysctl,modules-load,binfmt,timesyncd,udevd,udev-trigger,random-seed,remount-fs,pstore}.service \
    systemd-{firstboot,logind,sysusers,repart,network-generator}.service {getty,timers,cryptsetup}.target \
    {console-getty,kmod-static-nodes,modprobe@}.service proc-sys-fs-binfmt_misc.automount systemd-journald-audit.socket \
    {dev-hugepages,dev-mqueue,sys-kernel-{debug,tracing,config},sys-fs-fuse-connections}.mount; do
    ln -s /dev/null "$unit"
  done
  # The units have no Limit settings, which would need CAP_SYS_RESOURCE.
  printf '%s\n' '[Service]' RuntimeDirectory=sshd 'ExecStart=/usr/sbin/sshd -D' >ssh.service
  ln -s ../ssh.service multi-user.target.wants/
  is_node "$2" || return 0
  printf '%s\n' '[Service]' Type=notify ExecStart=/usr/bin/containerd Delegate=yes KillMode=process Restart=always \
    TasksMax=infinity >containerd.service
  cat >kubelet.service <<'END'
[Unit]
After=containerd.service
StartLimitIntervalSec=0
[Service]
EnvironmentFile=-/var/lib/kubelet/kubeadm-flags.env
ExecStart=/usr/local/bin/kubelet --bootstrap-kubeconfig=/etc/kubernetes/bootstrap-kubelet.conf --kubeconfig=/etc/kubernetes/kubelet.conf --config=/var/lib/kubelet/config.yaml $KUBELET_KUBEADM_ARGS
Restart=always
RestartSec=10
[Install]
WantedBy=multi-user.target
END
  for unit in containerd kubelet; do ln -s ../$unit.service multi-user.target.wants/; done
}

boot() {
  local n=$1 is_new='' archive
  ! running "$n" >/dev/null || fail "host $n is running"
  [ -d "$lab/n$n" ] || { create_disk "$n"; is_new=yes; }
  setsid "$self" _power_on "$n" </dev/null >"$lab/$n.log" 2>&1 &
  wait_for 60 running "$n"
  # A new host keeps the MAC address, because the others have cached it.
  on 0 ip link add "v$n" type veth peer name eth0 address "02:00:00:00:0$(range_of "$n"):0$n" netns "$(running "$n")"
  on 0 ip link set "v$n" master br0 up
  wait_for 120 grep -qx systemd "/proc/$(running "$n")/comm"
  wait_for 120 on "$n" ssh localhost true
  is_node "$n" || return 0
  wait_for 120 on "$n" systemctl is-active containerd
  [ -z "$is_new" ] || for archive in "$lab"/images/*.tar; do
    on "$n" ctr -n k8s.io images import --all-platforms "/images/${archive##*/}" >/dev/null
  done
}

# Becomes systemd of host N. Runs as PID 1 of the host's namespaces.
run_host() {
  local n=$1 root=$lab/n$1/root name setting file
  record "$n"
  mount --bind "$root" "$root"
  cd "$root"
  mount -t overlay -o "lowerdir=$lab/usr:/usr,upperdir=$lab/n$n/upper,workdir=$lab/n$n/work" overlay usr
  mount -o bind,ro "$lab/images" images
  mount -t proc proc proc
  mount -t sysfs -o ro sysfs sys
  for name in run dev sys/fs/cgroup; do mount -t tmpfs -o mode=755 tmpfs $name; done
  mkdir dev/pts dev/shm
  mount -t devpts -o newinstance,ptmxmode=666 devpts dev/pts
  ln -s pts/ptmx dev/ptmx
  cp -a /dev/{null,zero,full,random,urandom,tty} dev/
  ln -s null dev/kmsg # The kubelet opens it.
  for name in $(cgroups | cut -d/ -f5); do
    mkdir "sys/fs/cgroup/$name"
    case $name in
      unified) mount -t cgroup2 cgroup2 sys/fs/cgroup/unified ;;
      systemd) mount -t cgroup -o none,name=systemd cgroup sys/fs/cgroup/systemd ;;
      *) mount -t cgroup -o "$name" cgroup "sys/fs/cgroup/$name" ;;
    esac
  done
  mount -o remount,ro sys/fs/cgroup
  # Only the network's settings belong to this host.
  mount --bind proc/sys proc/sys
  mount --bind proc/sys/net proc/sys/net
  mount -o remount,bind,ro proc/sys
  # The kubelet would set these for the whole machine, so files show the values that it expects. Each boot has its own ID.
  for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 kernel/keys/root_maxkeys=1000000 \
    kernel/keys/root_maxbytes=25000000 "kernel/random/boot_id=$(cat /proc/sys/kernel/random/uuid)"; do
    name=${setting%=*}
    file=run/.${name//\//.}
    echo "${setting#*=}" >"$file"
    [ ! -e "proc/sys/$name" ] || mount --bind "$file" "proc/sys/$name"
  done
  wait_for 60 ip link show eth0
  hostname "$(name_of "$n")"
  ip link set lo up
  ip addr add "$(address_of "$n")/24" dev eth0
  ip link set eth0 up
  ip route add default via $NET.1
  echo 1 >proc/sys/net/ipv4/ip_forward
  mkdir -p .old
  pivot_root . .old
  cd /
  PATH=$HOST_PATH
  umount -l /.old
  rmdir /.old
  mount --make-rshared /
  exec env -i container=lab /lib/systemd/systemd --unit=multi-user.target --log-target=journal
}

# Runs the bridge, the load balancer of the API servers, and the object storage. Runs as PID 1 of host 0.
run_network() {
  local cgroup n site
  record 0
  for cgroup in $(cgroups); do
    [ ! -e "$cgroup/cpu.shares" ] || { create_cgroup "$cgroup/n0"; echo 0 >"$cgroup/n0/cgroup.procs"; }
  done
  ip link set lo up
  ip link add br0 address 02:00:00:00:00:01 type bridge
  for site in 1 2; do ip addr add $NET.$site/24 dev br0; done
  ip link set br0 up
  cat >"$lab/haproxy.cfg" <<END
global
  maxconn 500
defaults
  mode tcp
  timeout connect 5s
  timeout client 1h
  timeout server 1h
  option redispatch
  option httpchk GET /healthz
END
  for site in 1 2; do
    printf '%s\n' "listen site$site" "  bind $NET.$site:6443"
    for n in {"$site",3}{1,2,3}; do echo "  server host$n $NET.$n:6443 check check-ssl verify none inter 3s rise 1"; done
  done >>"$lab/haproxy.cfg"
  PATH=$lab/usr/local/bin:$lab/usr/sbin:$HOST_PATH
  is_node 1 && LD_LIBRARY_PATH=$(echo "$lab"/usr/lib/*-linux-gnu) haproxy -db -f "$lab/haproxy.cfg" &
  mkdir -p "$lab/minio/bucket"
  env -i HOME="$lab" MINIO_ROOT_USER=labuser MINIO_ROOT_PASSWORD=labpassword MINIO_UPDATE=off MINIO_BROWSER=off \
    "$lab/usr/local/bin/minio" server --quiet --address $NET.1:9000 "$lab/minio" &
  wait
}

# Prints kubeadm's configuration. The long leases and election timeout keep a loaded machine from causing elections.
# Without a version in it, kubeadm would look one up on the internet.
kubeadm_config() {
  local leases='[{name: leader-elect-lease-duration, value: 45s}, {name: leader-elect-renew-deadline, value: 35s}, {name: leader-elect-retry-period, value: 5s}]'
  cat <<END
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
nodeRegistration: {ignorePreflightErrors: [SystemVerification]}
skipPhases: [addon]
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: $(version)
controlPlaneEndpoint: $NET.$(site):6443
controllerManager: {extraArgs: $leases}
scheduler: {extraArgs: $leases}
etcd: {local: {extraArgs: [{name: heartbeat-interval, value: "250"}, {name: election-timeout, value: "2500"}]}}
---
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
cgroupDriver: cgroupfs
failCgroupV1: false
failSwapOn: false
oomScoreAdj: 1
imageGCHighThresholdPercent: 100
imageGCLowThresholdPercent: 99
evictionHard: {memory.available: 100Mi, nodefs.available: 1%, imagefs.available: 1%}
END
}

past() { # N STEP ARGUMENTS...
  on "$1" bash -s "${@:2}" <"$lab/past.sh"
}

join() {
  local n=$1 via=$2 key command
  kubeadm_config >"$lab/n$via/root/tmp/kubeadm.yaml"
  key=$(on "$via" kubeadm init phase upload-certs --upload-certs --config /tmp/kubeadm.yaml | tail -1)
  command=$(on "$via" kubeadm token create --print-join-command)
  # The new API server needs the edits from its first start, because the token is in an encrypted Secret.
  past "$n" write_patch
  on "$n" sh -c "$command --control-plane --certificate-key $key --patches /tmp/patches --ignore-preflight-errors=SystemVerification"
}

prepare() {
  local file
  for file in /lib/systemd/systemd /usr/bin/{dbus-daemon,ssh,gcc,curl,pgrep,apt-get} /usr/sbin/{sshd,ip}; do
    [ -x "$file" ] || fail "$file is missing: the hosts need Debian with systemd, dbus, OpenSSH, iproute2, procps, curl and gcc"
  done
  [ -d /sys/fs/cgroup/unified ] || fail "the hosts need hybrid cgroups: version 1 controllers, and /sys/fs/cgroup/unified"
  mkdir -p "$lab"/{images,ssh,usr/local/bin}
  copy_programs etcdctl minio
}

start_network() {
  local name path
  for name in host user; do ssh-keygen -q -t ed25519 -N '' -C lab -f "$lab/ssh/$name"; done
  while IFS=: read -r _ name path; do
    name=${name#name=}
    echo "/sys/fs/cgroup/${name:-unified}${path%/}/rekindle-kubeadm-$$"
  done </proc/self/cgroup >"$lab/cgroups"
  for path in $(cgroups); do
    create_cgroup "$path"
    # The weight of four processes, so that a build on the same machine does not starve the hosts.
    [ ! -e "$path/cpu.shares" ] || echo 4096 >"$path/cpu.shares"
  done
  setsid unshare --net --pid --fork --kill-child "$self" _network </dev/null >"$lab/0.log" 2>&1 &
  wait_for 60 on 0 ip link show br0
}

boot_all() { # N...
  local n pid booting=()
  for n; do
    boot "$n" &
    booting+=($!)
  done
  for pid in "${booting[@]}"; do wait "$pid"; done
}

up_plain() {
  prepare
  copy_programs etcd
  start_network
}

up() {
  local n key
  prepare
  unpack_programs
  # shellcheck source=xtask/lanes/src/images.sh
  . "$lab/images.sh"
  kubernetes_images "$lab/images"
  # Its etcd only waits.
  image "$lab/images" look-alike localhost/look-alike:pinned "" "$lab/images/pause=usr/local/bin/etcd"
  start_network
  boot_all 1 2 3
  kubeadm_config >"$lab/n1/root/tmp/kubeadm.yaml"
  on 1 kubeadm init --config /tmp/kubeadm.yaml
  key=$(head -c 32 /dev/urandom | base64)
  for n in 1 2 3; do past $n write_files "$key"; done
  past 1 edit_manifest
  # Only the edited API server writes an audit log.
  wait_for 400 on 1 sh -c 'test -e /var/log/kubernetes/audit/audit.log && kubectl get --raw /readyz'
  join 2 1
  join 3 1
  for n in 1 2 3; do past $n leave_upgrade_backups; done
  # For clients on host 0.
  cp -r "$lab"/n1/root/etc/kubernetes/{admin.conf,pki} "$lab/"
}

case ${1:-} in
  up | up_plain | on | join) "$@" ;;
  boot) boot_all "${@:2}" ;;
  move) touch "$lab/moved" && rm -f "$lab"/renamed-* ;;
  rename) rm "$lab/renamed-$2" 2>/dev/null || touch "$lab/renamed-$2" ;;
  wipe)
    power_off "$2"
    on 0 ip link del "v$2" 2>/dev/null || true # The kernel may have removed it with the namespace.
    for cgroup in $(cgroups); do remove_cgroup "$cgroup/n$2"; done
    rm -rf --one-file-system "$lab/n$2"
    ;;
  down)
    for n in {9..0}; do power_off "$n"; done
    [ ! -e "$lab/cgroups" ] || for cgroup in $(cgroups); do remove_cgroup "$cgroup"; done
    ;;
  _network) run_network ;;
  _power_on)
    for cgroup in $(cgroups); do
      create_cgroup "$cgroup/n$2"
      echo $$ >"$cgroup/n$2/cgroup.procs"
    done
    exec unshare --mount --net --pid --uts --ipc --cgroup --fork --kill-child "$self" _host "$2"
    ;;
  _host) run_host "$2" ;;
  *) fail "usage: lab.sh up | up_plain | move | rename N | on N CMD... | join N VIA | wipe N | boot N... | down" ;;
esac
