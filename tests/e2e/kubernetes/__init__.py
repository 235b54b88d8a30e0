"""The CSI driver and the Helm chart: called directly, and under a real kubelet."""
