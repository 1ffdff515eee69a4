# What a rebuild cannot bring back on a renamed node.
apiVersion: v1
kind: Pod
metadata: {name: bare, namespace: witness}
spec:
  nodeName: cp3
  containers: [{name: bare, image: "localhost/pod:pinned", imagePullPolicy: Never}]
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: local-disk}
spec:
  capacity: {storage: 1Gi}
  accessModes: [ReadWriteOnce]
  local: {path: /mnt}
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [cp3]}]}]}}
