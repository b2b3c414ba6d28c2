# shellcheck shell=sh
# Stops the kubelet and the applications' containers. The pods keep their node, and start again at the next boot. The
# network, storage and control plane keep running until power-off.sh, so that the applications can write their data.
# POOLDECK_GRACE: the longest that a pod may take to stop, in seconds.
# Its result lists the containers that were killed, or whose preStop hook failed.
# include: shutdown-lib

check() {
    ! systemctl -q is-active kubelet || { unsatisfied 'the kubelet is running'; return; }
    containers=$(application_containers) || inconclusive 'cannot list the containers'
    [ -z "$containers" ] ||
        { unsatisfied "containers are running: $(say "$containers" | cut -c 1-12 | head -n 5 | xargs)"; return; }
    [ ! -e "$INTERRUPTED" ] || { unsatisfied 'containerd still has the interrupted containers'; return; }
    report_unclean_stops
}

apply() {
    require_confirmed_boot
    require_our_cluster
    # The kubelet would restart the containers.
    systemctl stop kubelet || retry_later 'failed to stop the kubelet' 'check `systemctl status kubelet`'
    containers=$(application_containers) ||
        retry_later 'cannot list the containers' 'check `systemctl status containerd`'
    read_pod_specs || say 'warning: cannot read the pods from the API server, so sidecars may not stop last'
    say "stopping $(say "$containers" | grep -c . || :) containers"
    stop_containers "$POOLDECK_GRACE" "$containers"
    # Network volumes can be flushed only while their servers run.
    timeout 30 sync || say 'warning: the file systems were not flushed within 30s'
    forget_interrupted_containers ||
        retry_later 'failed to remove the stopped containers' 'check `systemctl status containerd`'
}

undo() {
    forget_interrupted_containers || say 'warning: an interrupted pod may be reported as completed'
    rm -rf "$STOPPING" "$INTERRUPTED" "$STOP_DIRECTORY"
    systemctl start kubelet || retry_later 'failed to start the kubelet' 'check `systemctl status kubelet`'
}
