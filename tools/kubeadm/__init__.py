"""The parts of tools/check-kubeadm."""
