# Chart values for nodes with 100 Gbit/s. Pass this file in addition to your own or a provider's.
# docs/guides/sizing.md explains the figures, and what the cache drives must deliver.

resources:
  requests: {cpu: "28", memory: 16Gi}
  limits: {memory: 16Gi}
