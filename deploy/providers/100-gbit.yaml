# Chart values for nodes with 100 Gbit/s. Pass this file in addition to your own or a provider's.
# docs/guides/sizing.md explains the figures, how to leave cores free, and what the drives must deliver.
#
# WARNING: Kubernetes evicts running Pods from each node that lacks room for this memory request. List
# those nodes first with `deploy/providers/nodes-without-room 500m 16Gi`. If only some nodes are this
# large, put these values in a pool instead, as that guide shows.

resources:
  requests: {memory: 16Gi}
  limits: {memory: 16Gi}
