apiVersion: v2
name: rekindle
description: Backup and recovery for etcd, configured with Kubernetes resources
type: application
version: 0.6.0
appVersion: "0.6.0"
keywords: [etcd, backup, restore, operator]
