"""The parts of tools/check-kubeadm.

The nodes are namespaces of `tools/kube-node start-bare`, with containerd, and a script in place of systemd. HAProxy
balances the API servers. The images are built locally under the names that kubeadm expects, from conda-forge's
Kubernetes and the pinned etcd. CoreDNS and kube-proxy are disabled, and nodes are not drained.

One client puts keys into etcd, and another creates ConfigMaps through the API servers. Each waits 0.2 seconds between
writes, and moves to the next node after 25 writes, an error, or 2 seconds without a response. A client's pause is the
time between two acknowledged writes, which includes its timeouts at a node that is down.

The restore must keep all writes up to one revision within 2 seconds of the chosen time, and none after it.
"""
