# The Kubernetes minor versions that new pools can use, oldest first.
#
# version:     the patch release that a minor version such as `1.36` selects
# end_of_life: the last day of upstream support, from https://kubernetes.io/releases/
# containerd:  the oldest containerd 2 in the "Kubernetes Support" table of containerd's RELEASES.md
# containerd_series: the versions of which the newest is installed. Docker's repository updates only its newest series.
# images:      what `kubeadm config images list` prints for `version`, besides the kube-* images
- version: 1.35.12
  end_of_life: 2027-02-28
  containerd: 2.1.5
  containerd_series: "2"
  images: ["etcd:3.6.6-0", "coredns/coredns:v1.13.1", "pause:3.10.1"]
- version: 1.36.8
  end_of_life: 2027-06-28
  containerd: 2.2.0
  containerd_series: "2"
  images: ["etcd:3.6.8-0", "coredns/coredns:v1.14.2", "pause:3.10.2"]
- version: 1.37.3
  end_of_life: 2027-10-28
  containerd: 2.3.0
  containerd_series: "2"
  images: ["etcd:3.7.0-0", "coredns/coredns:v1.14.6", "pause:3.10.2"]
