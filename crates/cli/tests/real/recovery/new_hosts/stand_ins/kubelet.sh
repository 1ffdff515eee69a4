#!/bin/bash
# Stand-in for the kubelet. While its unit is active, it runs the command of each static pod, and restarts it when the
# manifest changes. After each start of the unit, it registers its Node once.
case "$*" in *--version) exec echo Kubernetes v1.34.3 ;; esac
export GOMAXPROCS=1 GOGC=400
declare -A pids started
# A read from this pipe is a pause that starts no process.
mkfifo /run/kubelet
exec 9<>/run/kubelet

is_running() { [ -n "${pids[$1]}" ] && kill -0 "${pids[$1]}" 2>/dev/null; }

can_start_pods() {
    [ ! -e /run/registry-is-down ] && [ -e "$(sed -n 's/^resolvConf: //p' /var/lib/kubelet/config.yaml)" ]
}

# Arguments: the pod's name and its manifest.
run_pod() {
    mapfile -t command < <(sed -n 's/^    - \([^{].*\)/\1/p' <<<"$2" | tr -d "\"'")
    case $1 in
    etcd) PATH=/var/lib/pod exec "${command[@]}" ;;
    kube-apiserver) exec -a "$1" /var/lib/pod/node "${command[@]:1}" ;;
    *)
        # A controller only takes its Lease.
        lease='{"kind": "Lease", "metadata": {"namespace": "kube-system", "name": "'$1'"}}'
        until api apply --filename=- <<<"$lease"; do read -rt 0.5 -u 9; done
        exec -a "$1" cat < <(exec sleep infinity)
        ;;
    esac
}

api() { kubectl "$@" --server=https://127.0.0.1:6443; }

register() {
    api apply --filename=- <<END
{"kind": "Node", "metadata": {"name": "$HOSTNAME", "labels": {"kubernetes.io/hostname": "$HOSTNAME"}}, "status": {
 "conditions": [{"type": "Ready", "status": "True"}], "nodeInfo": {"bootID": "$(</proc/sys/kernel/random/boot_id)"}}}
END
}

while :; do
    read -rt 0.1 -u 9
    [ -e /run/kubelet.active ] || continue
    for pod in etcd kube-apiserver kube-controller-manager kube-scheduler; do
        text='' manifest=/etc/kubernetes/manifests/$pod.yaml
        [ -e $manifest ] && IFS= read -rd '' text <$manifest
        if is_running $pod; then
            [ "$text" = "${started[$pod]}" ] || kill "${pids[$pod]}"
        elif [ -n "$text" ] && can_start_pods; then
            run_pod $pod "$text" >>/var/log/$pod 2>&1 &
            pids[$pod]=$! started[$pod]=$text
            echo $! >/run/$pod.pid
        fi
    done
    if [ -e /run/kubelet.unregistered ] && is_running kube-apiserver; then
        rm /run/kubelet.unregistered
        register || touch /run/kubelet.unregistered
    fi
done
