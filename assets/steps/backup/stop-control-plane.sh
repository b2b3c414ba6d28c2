# shellcheck shell=sh
# Stops this server's etcd, API server, controller manager and scheduler before a restore. Other pods keep running.
# etcd's data and a copy of /etc/kubernetes are kept in etcd's directory, under before-restore-RUN. With
# POOLDECK_LEAVING, the server also gives up the virtual IP.
# Facts: etcd and the API server survive SIGKILL. The kubelet would take minutes to stop an API server without etcd.
# include: cleanup-lib etcd-lib
components='etcd kube-apiserver kube-controller-manager kube-scheduler'
kept_copy() { say "$(etcd_data_dir)/before-restore-$POOLDECK_RUN"; }

check() {
    for name in $components; do
        [ ! -e "/etc/kubernetes/manifests/$name.yaml" ] || { unsatisfied "the manifest of $name still exists"; return; }
    done
    [ ! -e "$(etcd_data_dir)/member" ] || { unsatisfied "etcd's data is still in place"; return; }
    [ -z "${POOLDECK_LEAVING:-}" ] || ! has_marker load-balancer || {
        unsatisfied 'keepalived is still configured'
        return
    }
    is_stopped || unsatisfied 'the control plane is still running'
}
# Prints the IDs of the running containers.
running_containers() {
    tasks=$(ctr -n k8s.io tasks ls | awk '$3 == "RUNNING" { print $1 }')
    for name in $components; do
        ctr -n k8s.io containers ls -q \
            "labels.\"io.kubernetes.container.name\"==$name,labels.\"io.kubernetes.pod.namespace\"==kube-system"
    done | grep -xF "${tasks:-none}" || :
}
# The ports also reveal a process that has outlived containerd.
is_stopped() {
    [ -z "$(running_containers)" ] || return 1
    ports='2379 6443'
    # ctr may have failed. Without containerd, the controller manager and the scheduler cannot be stopped, and must not
    # block a restore.
    ! systemctl -q is-active containerd || ports="$ports 10257 10259"
    for port in $ports; do ! timeout 3 bash -c ": </dev/tcp/127.0.0.1/$port" 2>/dev/null || return 1; done
}

apply() {
    require_our_cluster
    data=$(etcd_data_dir) copy=$(kept_copy)
    [ -z "${POOLDECK_LEAVING:-}" ] || remove_load_balancer
    systemctl stop kubelet || retry_later 'failed to stop the kubelet' 'check `systemctl status kubelet`'
    mkdir -p "$data" "$copy"
    chmod 700 "$data" "$copy"
    if [ ! -e "$copy/kubernetes" ] && [ -d /etc/kubernetes ]; then
        rm -rf "$copy/kubernetes.new"
        cp -a /etc/kubernetes "$copy/kubernetes.new" && sync -f "$copy" &&
            mv "$copy/kubernetes.new" "$copy/kubernetes" ||
            fail "cannot write $copy" 'free space on this server'
    fi
    for container in $(running_containers); do ctr -n k8s.io tasks kill -s SIGKILL "$container" || :; done
    wait_until 30 is_stopped ||
        retry_later 'the control plane is still running' \
            'check `systemctl status containerd`, and ports 2379, 6443, 10257 and 10259 in `ss -ltnp`'
    # Without its manifest, etcd cannot start on the empty directory after a reboot.
    for name in $components; do rm -f "/etc/kubernetes/manifests/$name.yaml"; done
    sync -f /etc
    [ ! -e "$data/member" ] || mv -T "$data/member" "$copy/member"
    say "stopped; the old data is in $copy"
}
