# shellcheck shell=sh
# Writes the settings that a node needs at every boot: its kernel modules, its sysctls and its name.
# include: installed-lib next-boot-lib
NODE_MODULES='overlay br_netfilter'
NODE_SYSCTLS='net.ipv4.ip_forward net.bridge.bridge-nf-call-iptables net.bridge.bridge-nf-call-ip6tables'

# shellcheck disable=SC2086 # one line per word
write_module_list() { write_file /etc/modules-load.d/pooldeck.conf 644 "$(printf '%s\n' "# $MARK" $NODE_MODULES)"; }
# shellcheck disable=SC2086 # one line per word
write_sysctl_file() {
    write_file /etc/sysctl.d/90-pooldeck.conf 644 "$(say "# $MARK"; printf '%s = 1\n' $NODE_SYSCTLS)"
}

# Makes the kubelet keep the name of its Node at its next start, whatever the host name is then. Unless its
# configuration has the flag, kubeadm sets it only if the two names differ when the node joins.
# Facts: kubeadm's later commands take the name from the kubelet's certificate, kube-proxy from its pod, and etcd from
# its manifest. `kubeadm upgrade` keeps the kubelet's flags.
keep_node_name() {
    [ -e /var/lib/kubelet/kubeadm-flags.env ] && ! has_hostname_override || return 0
    edit_with_copy /var/lib/kubelet/kubeadm-flags.env \
        "/--hostname-override/!s|^KUBELET_KUBEADM_ARGS=\"|&--hostname-override=$POOLDECK_SERVER |"
}
