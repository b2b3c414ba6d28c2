# shellcheck shell=sh
# Runs `kubeadm reset`: stops pods and kubelet and empties /etc/kubernetes. Irreversible.
# Never runs on another cluster's node. The clean step removes etcd data.
# Facts: `kubeadm reset` exits 0 even if it could not remove everything.
# include: cleanup-lib
check() {
    ! is_running kubelet || { unsatisfied 'kubelet is running'; return; }
    for file in /etc/kubernetes/manifests/* /etc/kubernetes/*.conf; do
        [ ! -e "$file" ] || { unsatisfied "\`$file\` still exists"; return; }
    done
    containers=$(ctr_list containers) || {
        ! systemctl -q is-active containerd || inconclusive 'containerd is not responding'
        unsatisfied 'containerd is stopped but still has data' # apply starts it
        return
    }
    [ -z "$containers" ] || unsatisfied 'pod containers still exist'
}

apply() {
    reset_kubernetes
    remove_containers
    say 'reset'
}
