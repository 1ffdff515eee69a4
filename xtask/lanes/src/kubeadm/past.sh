#!/bin/bash
# past.sh STEP: gives a host what years of administration leave behind. lab.sh runs the steps on the hosts.
set -euo pipefail
ENCRYPTION=/srv/kubernetes/encryption
AUDIT=/etc/audit-policy
AUDIT_LOG=/var/log/kubernetes/audit
PATCH=/tmp/patches/kube-apiserver+json.json

write_files() { # KEY
  umask 077
  mkdir -p $ENCRYPTION $AUDIT
  # The Secrets from before the edit stay unencrypted.
  cat >$ENCRYPTION/providers.yaml <<END
apiVersion: apiserver.config.k8s.io/v1
kind: EncryptionConfiguration
resources:
- resources: [secrets]
  providers:
  - aescbc: {keys: [{name: key1, secret: "$1"}]}
  - identity: {}
END
  cat >$AUDIT/policy.yaml <<END
apiVersion: audit.k8s.io/v1
kind: Policy
omitStages: [RequestReceived]
rules:
- level: Metadata
  resources: [{group: "", resources: [secrets, configmaps]}]
END
}

add() { printf '{"op": "add", "path": "/spec/%s/-", "value": %s}\n' "$1" "$2"; }

add_flag() { add containers/0/command "\"$1\""; }

add_volume() { # NAME TYPE HOST-PATH CONTAINER-PATH
  add volumes "{\"name\": \"$1\", \"hostPath\": {\"type\": \"$2\", \"path\": \"$3\"}}"
  add containers/0/volumeMounts "{\"name\": \"$1\", \"mountPath\": \"$4\"}"
}

# Writes the edits of the API server's manifest. kubeadm's configuration knows nothing of them.
write_patch() {
  mkdir -p "${PATCH%/*}"
  {
    # This file has another path in the container than on the host.
    add_flag --encryption-provider-config=/etc/encryption/providers.yaml
    add_volume encryption Directory $ENCRYPTION /etc/encryption
    add_flag --audit-policy-file=$AUDIT/policy.yaml
    add_volume audit-policy File $AUDIT/policy.yaml $AUDIT/policy.yaml
    add_flag --audit-log-path=$AUDIT_LOG/audit.log
    add_volume audit-log DirectoryOrCreate $AUDIT_LOG $AUDIT_LOG
  } | paste -sd, | sed 's/.*/[&]/' >$PATCH
}

edit_manifest() {
  local manifest=/etc/kubernetes/manifests/kube-apiserver.yaml
  write_patch
  umask 077
  # The kubelet would also read a temporary file in its directory.
  kubectl patch --local --filename $manifest --type json --patch-file $PATCH --output yaml >/tmp/edited.yaml
  mv /tmp/edited.yaml $manifest
}

# kubeadm upgrade copies etcd's data directory and the old manifests, and never removes the copies.
leave_upgrade_backups() {
  local backup=/etc/kubernetes/tmp/kubeadm-backup time
  time=$(date --date '3 months ago' +%F-%H-%M-%S)
  umask 077
  mkdir -p "$backup-etcd-$time" "$backup-manifests-$time"
  cp -r /var/lib/etcd "$backup-etcd-$time"
  cp /etc/kubernetes/manifests/*.yaml "$backup-manifests-$time"
  # They name the images of the previous release.
  sed -i -E 's/(image: .*:v?[0-9]+)\.[0-9]+\./\1.0./' "$backup-manifests-$time"/*.yaml
}

"$@"
