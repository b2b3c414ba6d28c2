# shellcheck shell=sh
# Points this node at the API endpoint POOLDECK_API: /etc/hosts, the proxy exemptions and the kubeconfigs. A kubeconfig
# is changed only after the endpoint has answered. Pods keep running while the kubelet restarts.
# Facts: on a control plane, every component but the admin kubeconfigs may use the local API server, and keeps doing so.
# include: sources-lib
needs_proxy() { true; }

server_of() { sed -n 's/^ *server: *//p' "$1"; }
outdated_kubeconfigs() {
    for name in admin super-admin kubelet controller-manager scheduler; do
        file=/etc/kubernetes/$name.conf
        [ -e "$file" ] || continue
        case $name:$(server_of "$file") in
            *":https://$POOLDECK_API") ;;
            *admin:*) say "$file" ;;
            *":https://$POOLDECK_NODE_IP:6443" | *:https://127.0.0.1:6443) ;;
            *) say "$file" ;;
        esac
    done
}
ask_endpoint() {
    without_proxy kubectl --kubeconfig /etc/kubernetes/kubelet.conf --server="https://$POOLDECK_API" \
        --request-timeout=5s get --raw=/version 2>&1
}

check() {
    [ -z "$(endpoint_hosts)" ] || hosts_has endpoint "$(endpoint_hosts)" ||
        { unsatisfied '/etc/hosts lists other control planes'; return; }
    [ -z "$(endpoint_hosts)" ] || hosts_has endpoint "$(endpoint_hosts)" "$STATE/kept/hosts" ||
        { unsatisfied 'the saved copy of /etc/hosts lists other control planes'; return; }
    [ -z "$(outdated_kubeconfigs)" ] && ! has_marker kubelet-restart && ! has_marker 'endpoint-restart-.*' ||
        { unsatisfied 'the node uses another endpoint'; return; }
    response=$(ask_endpoint) || unsatisfied "$POOLDECK_API does not answer: $response"
}

apply() {
    require_our_cluster
    if [ -n "$(endpoint_hosts)" ]; then
        hosts_put endpoint "$(endpoint_hosts)"
        save_hosts
    fi
    wait_until 30 ask_endpoint || response=$(ask_endpoint) ||
        retry_later "$POOLDECK_API does not answer from this server
$response" "check that it forwards TCP to port 6443 of $POOLDECK_ENDPOINT_IP, and the firewalls in between"
    accept_api "$POOLDECK_API"
    for file in $(outdated_kubeconfigs); do
        case $file in
            */kubelet.conf) set_marker kubelet-restart ;;
            */controller-manager.conf) set_marker endpoint-restart-kube-controller ;;
            */scheduler.conf) set_marker endpoint-restart-kube-scheduler ;;
        esac
        rewrite "$file" sed "s|^\\( *server: *\\).*|\\1https://$POOLDECK_API|" "$file"
    done
    for process in kube-controller kube-scheduler; do
        has_marker "endpoint-restart-$process" || continue
        # The kubelet starts a static pod's container again. pkill exits 1 if no process matches.
        pkill -x "$process" || [ $? = 1 ] ||
            retry_later "failed to restart $process" 'check that `pkill` is installed on this server'
        clear_marker "endpoint-restart-$process"
    done
    if has_marker kubelet-restart; then
        [ ! -e "${proxy_env:?}" ] || write_file "$proxy_env" 600 "$(proxy_variables)"
        systemctl try-restart kubelet || retry_later 'failed to restart the kubelet' 'check `journalctl -u kubelet`'
        clear_marker kubelet-restart
    fi
    say "this node uses $POOLDECK_API"
}
