apiVersion: v2
name: kvd
description: A Redis-protocol server on Raft, with shards
type: application
version: 0.8.0
kubeVersion: ">=1.25.0-0"
