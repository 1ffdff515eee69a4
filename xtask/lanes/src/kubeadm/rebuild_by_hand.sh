#!/bin/bash
# rebuild_by_hand.sh ARCHIVE KEY ENDPOINT OLD=SSH-TARGET...: the peer of `rekindle rebuild` in the measurement.
#
# It rebuilds a kubeadm control plane on fresh hosts with `restore-files`, `restore` and kubeadm. It checks nothing first,
# cannot be resumed, and starts no agent. An empty ENDPOINT keeps the control plane endpoint.
# shellcheck disable=SC2016 # Those expressions are for the remote shell, jq and perl.
set -euo pipefail
A=$1 K=$2 ENDPOINT=$3; shift 3; W=$(mktemp -d); trap 'rm -rf "$W"' EXIT
OLD=("${@%%=*}") SSH=("${@#*=}") NEW=() IP=() MAP='' MEMBERS=''
step() { echo "== $SECONDS s: $*"; }
on() { local i=$1; shift; ssh -o BatchMode=yes -o ControlMaster=auto -o ControlPersist=20 -o "ControlPath=$W/ssh$i" "${SSH[i]}" "$@"; }
each() { local i p pids=(); for i in "${!OLD[@]}"; do "$1" "$i" & pids+=($!); done; for p in "${pids[@]}"; do wait "$p"; done; }
retry() { local end=$((SECONDS + 240)); until "$@" >/dev/null 2>&1; do [ $SECONDS -lt $end ] || { echo "timeout: $*" >&2; return 1; }; sleep 1; done; }
# The first host's own API server, because the load balancer may not be ready.
k() { on 0 kubectl --kubeconfig /etc/kubernetes/admin.conf --server "https://${IP[0]}:6443" "$(printf '%q ' "$@")"; }
get() { rekindle get "$A" --identity "$K" "$@" -o json; }

step "read the archive and the new hosts"
get cm/kubeadm-config -n kube-system | jq -r .data.ClusterConfiguration >"$W/cluster.yaml"
get nodes >"$W/nodes.json"
[ -z "$ENDPOINT" ] || sed -i "s/^controlPlaneEndpoint:.*/controlPlaneEndpoint: $ENDPOINT/" "$W/cluster.yaml"
for i in "${!OLD[@]}"; do
  on "$i" 'test ! -e /etc/kubernetes/pki && test ! -e /var/lib/etcd/member' || { echo "${SSH[i]} is not a fresh host" >&2; exit 4; }
  NEW[i]=$(on "$i" hostname); IP[i]=$(on "$i" 'set -- $SSH_CONNECTION; echo $3')
  rekindle restore-files "${A%@*}" --identity "$K" --host "${OLD[i]}" --to "$W/$i" >/dev/null
  MAP+="$(sed -n 's/^ *- --advertise-address=//p' "$W/$i/etc/kubernetes/manifests/kube-apiserver.yaml") ${IP[i]} "
  MEMBERS+="${MEMBERS:+,}${NEW[i]}=https://${IP[i]}:2380"
done

step "restore all members"
rekindle restore "$A" --identity "$K" --members "$W/data" --initial-cluster "$MEMBERS" --yes

step "write the files and the data; issue certificates and kubeconfigs"
prepare() { local i=$1 r=$W/$1; cd "$r/etc/kubernetes"
  # kubeadm reuses or refuses what exists. Keep the CAs, the service account key and files that are not kubeadm's.
  rm -rf {admin,super-admin,kubelet,bootstrap-kubelet,controller-manager,scheduler}.conf tmp "$r/var/lib/kubelet/pki" "$r/etc/rekindle" \
    pki/{apiserver,apiserver-kubelet-client,apiserver-etcd-client,front-proxy-client,etcd/{server,peer,healthcheck-client}}.{crt,key}
  # Whole addresses in one pass, and names only in the flags that hold them.
  MAP=$MAP perl -pi -e 'BEGIN { %m = split " ", $ENV{MAP} } s/(?<![\d.])(\d+(?:\.\d+){3})(?![\d.])/$m{$1} || $1/ge' manifests/* "$r/var/lib/kubelet/"*.{env,yaml}
  sed -i -E "s|(- --name=).*|\1${NEW[i]}|; s|(- --initial-cluster=).*|\1$MEMBERS|" manifests/etcd.yaml
  sed -i -E "s|(--hostname-override=)[^ \"]*|\1${NEW[i]}|" "$r/var/lib/kubelet/kubeadm-flags.env"
  # Nothing may be scheduled or evicted until the Nodes are right.
  mkdir held; mv manifests/kube-{controller-manager,scheduler}.yaml held/
  printf 'apiVersion: kubeadm.k8s.io/v1beta4\nkind: InitConfiguration\nlocalAPIEndpoint: {advertiseAddress: %s}\nnodeRegistration: {name: %s}\n---\n' \
    "${IP[i]}" "${NEW[i]}" | cat - "$W/cluster.yaml" >rebuild.yaml
  on "$i" systemctl stop kubelet
  # The staging directory's own modes must not reach / or /etc.
  tar -C "$r" -c . | on "$i" tar -C / -xp --no-overwrite-dir
  tar -C "$W/data/${NEW[i]}" -c member | on "$i" 'install -d -m 700 /var/lib/etcd && tar -C /var/lib/etcd -xp && sync -f /var/lib/etcd'
  on "$i" 'cd /etc/kubernetes && kubeadm init phase certs all --config rebuild.yaml && kubeadm init phase kubeconfig all --config rebuild.yaml' >/dev/null
}; each prepare

step "start the kubelets, and with them etcd, the API servers and the extra static pods"
start() { on "$1" 'systemctl daemon-reload && systemctl enable -q --now kubelet'; }; each start
retry k get --raw /readyz

step "give the new Nodes the old labels, taints and annotations"
node() { local i=$1; retry k get node "${NEW[i]}"
  k patch node "${NEW[i]}" --type merge -p "$(jq -c --arg n "${OLD[i]}" '.items[] | select(.metadata.name == $n) | {
    metadata: {labels: (.metadata.labels | with_entries(select(.key | test("^((beta|node|topology)\\.)?kubernetes\\.io/(hostname|arch|os|instance-type|zone|region)$") | not))),
      annotations: (.metadata.annotations // {} | with_entries(select(.key | test("kubernetes\\.io/(ttl|provided-node-ip|nodeid|controller-managed)|flannel|calico|cilium") | not)))},
    spec: {taints: [.spec.taints[]? | select(.key | startswith("node.kubernetes.io/") | not)]}}' "$W/nodes.json")"
}; each node

step "switch the kubelets to their rotating certificates"
# The phase restarts the kubelet, which kills containers that are just starting. So it comes before the controllers.
finalize() { # The kubelet writes this file when it starts. Without the file, the phase succeeds and does nothing.
  retry on "$1" test -e /var/lib/kubelet/pki/kubelet-client-current.pem
  on "$1" 'cd /etc/kubernetes && kubeadm init phase kubelet-finalize all --config rebuild.yaml && grep -q kubelet-client-current.pem kubelet.conf && rm rebuild.yaml'
}; each finalize

if [ -n "$ENDPOINT" ]; then step "record the new endpoint"
  k patch cm kubeadm-config -n kube-system -p "$(jq -cRs '{data: {ClusterConfiguration: .}}' "$W/cluster.yaml")"
  for c in kube-public/cluster-info kube-system/kube-proxy; do
    k get cm -n "${c%/*}" "${c#*/}" --ignore-not-found -o json >"$W/cm.json"
    [ ! -s "$W/cm.json" ] || jq --arg s "server: https://$ENDPOINT" '.data |= map_values(sub("server: https://\\S+"; $s))' "$W/cm.json" | k replace -f -
  done
fi

step "delete the old Nodes and their pods; start the controller managers and schedulers"
for old in $(jq -r '.items[].metadata | select(.labels | has("node-role.kubernetes.io/control-plane")) | .name' "$W/nodes.json"); do
  [[ " ${NEW[*]} " != *" $old "* ]] || continue
  # kubeadm finds etcd's members through the mirror pods, so the old ones must go.
  k delete pods -A --field-selector "spec.nodeName=$old" --force --wait=false 2>/dev/null; k delete node "$old"; done
k delete lease -n kube-system kube-controller-manager kube-scheduler --ignore-not-found
release() { on "$1" 'cd /etc/kubernetes && mv held/* manifests/ && rmdir held'; }; each release

step "wait for the Nodes and the control plane"
k wait --for condition=Ready --timeout 240s "${NEW[@]/#/node/}"
for name in "${NEW[@]}"; do retry k wait -n kube-system --for condition=Ready --timeout 5s pod/{etcd,kube-{apiserver,controller-manager,scheduler}}-"$name"; done
step finished
