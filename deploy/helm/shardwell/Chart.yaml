apiVersion: v2
name: shardwell
description: A dataset cache between GPUs and an object store, and the CSI driver that mounts it into Pods
type: application
version: 0.9.0
appVersion: 0.9.0
kubeVersion: ">=1.29.0-0"
keywords: [csi, cache, s3, dataset, machine-learning]
home: https://github.com/shardwell/shardwell
sources: [https://github.com/shardwell/shardwell]
