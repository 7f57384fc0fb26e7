// Package kubeletclient tests the driver with the kubelet's own CSI volume plugin and plugin
// manager, in process and with a fake API server. It is a separate module because it imports
// Kubernetes. See e2e/kubernetes for tests with a real cluster.
package kubeletclient
