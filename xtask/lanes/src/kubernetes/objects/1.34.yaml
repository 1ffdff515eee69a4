# Objects whose resource or API version is specific to Kubernetes 1.34.
apiVersion: certificates.k8s.io/v1alpha1
kind: PodCertificateRequest
metadata: {name: web-1, namespace: shop}
spec:
  signerName: shop.example/pods
  podName: web-1
  podUID: pod-1
  serviceAccountName: robot
  serviceAccountUID: robot-1
  nodeName: node-1
  nodeUID: node-1
  maxExpirationSeconds: 86400
  pkixPublicKey: PUBLIC-KEY
  proofOfPossession: PROOF
---
apiVersion: storagemigration.k8s.io/v1alpha1
kind: StorageVersionMigration
metadata: {name: migration}
spec: {resource: {group: apps, version: v1, resource: deployments}}
