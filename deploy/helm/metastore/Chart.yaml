apiVersion: v2
name: metastore
description: A Raft-replicated store with etcd's API, and the dispatchers and nodes that run jobs on it
type: application
version: 0.8.0
appVersion: 0.8.0
kubeVersion: ">=1.30.0-0"
