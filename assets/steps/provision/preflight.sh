# shellcheck shell=sh
# Reports everything that would keep this server from working as a node. Read-only, apart from temporary files.
# The captain also runs `check` outside a run, without a claim, pool or role. Requirements that follow from the probe
# (root, OS, clock, disk and listeners) are checked in src/model/src/host/preflight.rs.
# Facts: every supported system has bash and util-linux, but may lack curl.
# tests/lab/scenarios/hosts.py cites bug reports.
# include: cleanup-lib containerd-lib firewall-lib install-lib packages-lib signing-key-lib source-check-lib
# include: next-boot-lib sources-lib
needs_proxy() { true; }

# blocker|warning ID MESSAGE REMEDY. The IDs are stable and listed in docs/reference/servers.md.
blocker() { finding error "$@"; }
warning() { finding warning "$@"; }
finding() { report finding "$(printf '%s\t%s\t%s\t%s' "$@" | tr '\n' ' ')"; }

# list_findings SOURCE_CHECK...
list_findings() {
    set +e
    # The probe reports missing root access, without which these results would be wrong.
    [ "$(id -u)" = 0 ] || return 0
    check_programs || return 0
    ("$@") &
    [ -z "${POOLDECK_CHECK_KEYS:-}" ] || for repository in packages containerd_packages; do
        check_signing_key $repository &
    done
    [ -d /run/systemd/system ] || blocker systemd 'systemd is not running' 'boot the server with systemd'
    check_mounts
    check_swap
    check_cgroup
    check_modules
    check_packages
    check_resolver
    check_routing
    check_node_address
    check_offload
    check_firewall
    check_kubelet_flags
    # What this pool's own init or join created is not a conflict.
    has_marker kubernetes || {
        check_kubernetes_files
        check_other_installers
        check_interfaces
        ! has_local_volumes ||
            blocker kubernetes-files "$LOCAL_VOLUMES has the volumes of an earlier pool" 'move or delete them'
        check_ports
    }
    wait
}

# Checks the programs that steps call before they can install a package.
# The others are in missing_distribution_packages.
check_programs() {
    absent=
    for program in awk bash find findmnt flock getent ip modprobe mount ss swapoff swapon umount xargs; do
        has $program || absent="$absent $program"
    done
    [ -z "$absent" ] ||
        blocker missing-program "required programs are missing:$absent" \
            'install them; ip and ss are in iproute2 or iproute, and modprobe is in kmod'
    [ -z "$absent" ]
}

# existing PATH...: prints the paths that exist on one line, and fails if there are none.
existing() { find_existing "$@" && say "$files"; }
# Like `existing`, but sets `files`.
find_existing() {
    files=
    for path; do [ ! -e "$path" ] || files="${files:+$files }$path"; done
    [ -n "$files" ]
}

# find_mount PATH: sets `mount`, `fstype` and `options`, and `parent` to the deepest part of PATH that exists.
find_mount() {
    parent=$1
    until [ -e "${parent:=/}" ]; do parent=${parent%/*}; done
    # shellcheck disable=SC2046 # three words for each mount; findmnt escapes spaces
    set -- $(findmnt -rn -o TARGET,FSTYPE,OPTIONS -T "$parent")
    # Of several mounts on one directory, the last is visible.
    [ $# -le 3 ] || shift $(($# - 3))
    mount=${1:-} fstype=${2:-} options=,${3:-},
}
# check_directory PATH blocker|warning PROGRAMS: the directory must be writable and allow execution.
check_directory() {
    find_mount "$1"
    check_writable "$parent"
    case $options in
        *,noexec,*) "$2" mount-noexec "$mount is mounted noexec, so $3 in $1 cannot run" \
            "run $(as_command mount -o remount,bind,exec "$mount") and remove noexec from /etc/fstab" ;;
    esac
}
check_writable() {
    [ ! -e "$1" ] || [ -w "$1" ] ||
        blocker read-only "$1 is read-only or immutable" "remount it read-write, or run $(as_command chattr -i "$1")"
}
# Nothing is executed from /tmp or /run.
check_mounts() {
    for path in /etc /etc/hosts /usr/bin; do check_writable "$path"; done
    check_directory /opt/cni/bin blocker 'CNI plugins'
    [ "$(package_manager)" != apt ] || check_directory /var/lib/dpkg blocker 'package scripts'
    check_directory /var/lib/kubelet warning 'programs on emptyDir volumes'
    data_root=$(containerd_root)
    find_mount "$data_root"
    check_writable "$parent"
    ! grep -Es '^ *snapshotter *= *.[a-z]' /etc/containerd/config.toml | grep -qv '[^-]overlayfs' || return 0
    case $fstype in
        overlay | nfs* | cifs | ecryptfs)
            blocker snapshotter "$data_root is on $fstype, which containerd's overlayfs snapshotter cannot use" \
                "mount an ext4 or XFS file system on $data_root"
            ;;
        zfs)
            warning snapshotter "$data_root is on ZFS, which supports overlayfs only from OpenZFS 2.2" \
                'check `zfs version`'
            ;;
    esac
}
check_swap() {
    used=$(awk 'NR > 1 {kb += $4} END {print kb}' /proc/swaps)
    [ -n "$used" ] || return 0
    [ "$used" -le "$(awk '/^MemAvailable/ {print $2}' /proc/meminfo)" ] ||
        blocker swap 'swap cannot be disabled because its content does not fit into memory' \
            'stop the processes that use it'
    ! systemd-detect-virt -qc || blocker swap 'swap cannot be disabled inside a container' 'disable it on the host'
}
check_cgroup() {
    if [ ! -e /sys/fs/cgroup/cgroup.controllers ]; then
        [ "${POOLDECK_ALLOW_CGROUP_V1:-0}" = 1 ] || blocker cgroup-v1 'Kubernetes requires cgroup v2, found v1' \
            'boot with systemd.unified_cgroup_hierarchy=1, or set `allow_cgroup_v1` in `pooldeck_kubernetes`'
        return 0
    fi
    for controller in cpu cpuset memory pids; do
        grep -qw "$controller" /sys/fs/cgroup/cgroup.controllers ||
            blocker cgroup-controller "the $controller cgroup controller is disabled" \
                'enable it on the kernel command line and reboot'
    done
}
check_modules() {
    # A container can neither list nor load modules.
    ! systemd-detect-virt -qc || return 0
    for module in overlay br_netfilter vxlan; do
        [ ! -d "/sys/module/$module" ] || continue
        [ "$module" != br_netfilter ] || [ ! -d /proc/sys/net/bridge ] || continue
        # Hardening guides disable a module with `install MODULE /bin/false`.
        if commands=$(modprobe --dry-run -v "$module" 2>&1); then
            ! say "$commands" | grep -qE '^install .*/(true|false)' ||
                blocker kernel-module "kernel module $module is disabled: $commands" 'allow it in /etc/modprobe.d'
        elif [ "$module" = br_netfilter ] && [ -n "$(missing_modules_package)" ]; then
            warning kernel-module "kernel module $module is missing, so $(missing_modules_package) will be installed" \
                'if the repositories no longer have that version, update the kernel and reboot first'
        else
            blocker kernel-module "kernel module $module cannot be loaded: $commands" \
                'install the modules of the running kernel'
        fi
    done
}
check_packages() {
    packages_problems | while IFS= read -r problem; do blocker package-manager "${problem%; *}" "${problem##*; }"; done
}

# check_signing_key packages|containerd_packages. The timeout keeps two rounds of downloads within the captain's limit.
check_signing_key() {
    directory=$(mktemp -d) || return 0
    problem=$(DOWNLOAD_TIMEOUT=4 signing_key_problem "$1" "$directory")
    [ -z "$problem" ] || report finding "$(printf 'warning\tsigning-key\t%s' "$problem")"
    rm -rf "$directory"
}

# CoreDNS forwards to the node's resolvers. With systemd-resolved, kubeadm selects its list of upstream servers.
check_resolver() {
    file=/etc/resolv.conf
    ! systemctl -q is-active systemd-resolved || file=/run/systemd/resolve/resolv.conf
    file=${POOLDECK_RESOLV_CONF-$file}
    if [ -z "$file" ]; then
        : # An empty `resolvConf` keeps pods from inheriting any resolver.
    elif ! grep -qs '^[[:space:]]*nameserver' "$file"; then
        blocker resolv-conf "$file is missing or has no nameserver, so CoreDNS cannot start" 'configure a nameserver'
    elif loopback=$(grep -m 1 -oE '^nameserver[[:space:]]+(127\.[0-9.]+|::1$)' "$file"); then
        blocker resolver-loop "$file has nameserver ${loopback##*[[:space:]]}, which causes a CoreDNS forwarding loop" \
            'use a nameserver that pods can reach'
    fi
    timeout 2 getent ahosts localhost | grep -qE '^(127\.|::1 )' ||
        blocker localhost 'localhost does not resolve to a loopback address' 'add `127.0.0.1 localhost` to /etc/hosts'
}
check_routing() {
    [ -n "$(ip -4 route show table all default)" ] ||
        warning default-route 'there is no default route, so host-network pods cannot reach Services' \
            'add a default route, or a route for the service CIDR'
    overridden_sysctls planned | cut -d ' ' -f 3- | sort -u | while read -r file; do
        consequence='breaks the pod network when sysctls are reloaded'
        warning sysctl-override "$file disables IP forwarding or bridge filtering, which $consequence" \
            'remove the ip_forward, forwarding and bridge-nf-call-iptables settings from it'
    done
}
# Certificates, etcd and /etc/hosts keep a node's address for as long as it is in its pool.
check_node_address() {
    [ -n "${POOLDECK_NODE_IP:-}" ] && ip -o addr show to "$POOLDECK_NODE_IP" | grep -qw dynamic || return 0
    warning dynamic-address 'the node address is assigned by DHCP, and the node breaks if it changes' \
        'configure a static address, or reserve this one on the DHCP server'
}
# See https://github.com/flannel-io/flannel/issues/2152 and 2388.
check_offload() {
    [ "${POOLDECK_CNI:-flannel}" = flannel ] || return 0
    readlink /sys/class/net/*/device/driver 2>/dev/null | grep -q '/vmxnet3$' || return 0
    remedy='if the smoke test fails, turn off tx-checksum-ip-generic for flannel.1'
    warning vmxnet3 "VMware's vmxnet3 driver can lose Flannel's VXLAN traffic" \
        "$remedy (see docs/reference/networking.md#vmware); on NSX, set \`flannel_port\`"
}
# The prepare step opens ufw and firewalld. Other rules are not interpreted; the smoke test shows their effect.
check_firewall() {
    [ -z "$(firewall_manager)" ] || return 0
    nftables_drop='hook (input|forward) .*policy drop|^[[:space:]]*(counter packets [0-9]+ bytes [0-9]+ )?(drop|reject)'
    iptables_drop='^:INPUT DROP|^-A INPUT -j (DROP|REJECT)'
    # Without this test, iptables-legacy-save would load kernel modules.
    { nft list ruleset; ! grep -q filter /proc/net/ip_tables_names || iptables-legacy-save; } 2>/dev/null |
        grep -qE "$nftables_drop|$iptables_drop" || return 0
    warning firewall 'a custom firewall drops traffic by default' \
        "allow 6443, 2379-2380 and 10250/tcp and $(flannel_port)/udp between nodes, and all pod traffic"
}

# Common flags that the kubelet no longer has (Kubernetes changelogs 1.15 to 1.35). The join reports any other.
removed_flags='allow-privileged|cni-(bin|cache|conf)-dir|container-runtime|docker-endpoint'
removed_flags="$removed_flags|dynamic-config-dir|image-pull-progress-deadline"
removed_flags="$removed_flags|log-(dir|file)|logtostderr|network-plugin|pod-infra-container-image"
check_kubelet_flags() {
    for file in $(existing /etc/default/kubelet /etc/sysconfig/kubelet /etc/systemd/system/kubelet.service.d/*.conf); do
        ! grep -q "$MARK" "$file" || continue
        # Only names are reported, because values may be secret. kubeadm's own drop-in sets the last three.
        flags=$(grep -v '^ *[#;]' "$file" | grep -oE -e '--[a-z][a-z0-9-]*' |
            grep -vxE -e '--(config|kubeconfig|bootstrap-kubeconfig)') || continue
        if removed=$(say "$flags" | grep -xE -e "--($removed_flags)"); then
            blocker kubelet-flags "$file would stop the kubelet with \"unknown flag: $removed\"" \
                "remove $removed from $file"
        else
            warning kubelet-flags "$file overrides the kubelet's configuration with $flags" \
                'remove any flags left from an earlier installation'
        fi
    done
}
check_kubernetes_files() {
    # Cleanup empties these directories, so they must not contain unrelated files either.
    files=$(
        [ ! -e /etc/kubernetes ] || find /etc/kubernetes ! -type d ! -path '*/manifests/.*' \
            \( ! -path '*/tmp/*' -o -path '*/kubeadm-backup-etcd-*' \) 2>/dev/null | head -n 5
        existing /var/lib/kubelet/config.yaml /var/lib/kubelet/pki/kubelet-client-current.pem
    )
    [ -z "$files" ] ||
        blocker kubernetes-files "found files of another Kubernetes installation: $files" \
            'if it is no longer needed, run `kubeadm reset` and remove them'
    files=
    [ ! -e /var/lib/kubelet ] || files=$(find /var/lib/kubelet/ -type f ! -name .kubelet-keep 2>/dev/null | head -n 5)
    [ -z "$files" ] ||
        blocker kubelet-directory "/var/lib/kubelet is not empty: $files" \
            'move the content elsewhere; it would be deleted when the server leaves a pool'
    ! find_existing /etc/cni/net.d/* ||
        blocker cni-configuration "containerd would use this network configuration for pods: $files" \
            'move it out of /etc/cni/net.d; Podman and nerdctl also keep theirs there'
    # kubeadm requires an empty directory, even on a dedicated disk.
    ! find_existing /var/lib/etcd/* ||
        blocker etcd-directory "/var/lib/etcd is not empty: $files" 'move the content elsewhere, including lost+found'
    running=$(grep -hsE '^(kubelet$|containerd-shim|conmon|lxc-start)' /proc/[0-9]*/comm)
    [ -z "$running" ] ||
        blocker containers "unmanaged containers or a kubelet are running: $(say "$running" | sort -u)" \
            'stop them, or choose another server'
}
check_other_installers() {
    wants=/etc/systemd/system/multi-user.target.wants
    ! find_existing "$wants"/k3s*.service "$wants"/rke2-*.service "$wants"/k0s*.service \
        "$wants"/snap.microk8s.*kubelite.service ||
        blocker other-distribution "another Kubernetes distribution starts at boot: $files" \
            'run its uninstaller, such as k3s-uninstall.sh'
    # k3s links kubectl and ctr to its own binary.
    files=$(
        existing /usr/local/bin/kubeadm /usr/local/bin/kubelet /etc/systemd/system/kubelet.service
        find /usr/local/bin/kubectl /usr/local/bin/ctr -lname '*k3s' -xtype f 2>/dev/null
    )
    [ -z "$files" ] ||
        blocker shadowed-files "files would take precedence over the Kubernetes packages: $files" 'remove them'
}
check_interfaces() {
    for link in cni0 flannel.1 cilium_host cilium_vxlan vxlan.calico weave kube-bridge kube-ipvs0; do
        [ ! -e "/sys/class/net/$link" ] ||
            blocker cni-interface "interface $link is left from another pod network" \
                "run $(as_command ip link delete "$link"), or reboot"
    done
}
# Any server may be selected as a control plane, so all ports must be free.
check_ports() {
    vxlan_port=$(flannel_port)
    ss -Hltunp | while read -r protocol _ _ _ socket _ users; do
        port=${socket##*:}/$protocol process=${users#*\"} && process=${process%%\"*}
        case $port in
            6443/tcp | 2379/tcp | 238[01]/tcp | 1024[89]/tcp | 1025[0679]/tcp | "$vxlan_port/udp")
                blocker port-in-use "port $port is in use by ${process:-the kernel}" \
                    'Kubernetes needs this port; stop or move what uses it'
                ;;
        esac
    done
}

# run_checks SOURCE_CHECK...: prints the findings and sets `errors` to the blocking ones.
run_checks() {
    findings=$(list_findings "$@") || inconclusive 'preflight did not finish'
    errors=
    [ -n "$findings" ] || return 0
    errors=$(say "$findings" | grep '^::finding:: error' | sort -u)
    # The captain would take any other line, such as a version that was found, for the cause of an error.
    say "$findings" | grep "^${errors:+::finding::}." | sort -u
    [ -z "$errors" ]
}

# Verifying the sources takes credentials and more time than a check has, so `apply` does it and records the result.
passed=/run/pooldeck/preflight
# POOLDECK_SOURCES_VERIFIED: `server check` has just verified the same sources on this server.
verifies_sources() {
    [ -z "${POOLDECK_SOURCES_VERIFIED:-}" ] &&
        [ -n "${POOLDECK_RUN:-}" ] && [ -n "${POOLDECK_MIRRORS:-}" ] && [ -n "$POOLDECK_PACKAGES" ]
}
check() {
    if verifies_sources && needs_sources; then
        file_equals "$passed" "$POOLDECK_FLEET $POOLDECK_RUN" || unsatisfied 'the sources are not verified yet'
    else
        run_checks check_connections
    fi || return
    [ -z "${POOLDECK_RUNS_ETCD:-}" ] || measure_sync_latency || say "cannot measure the latency of etcd's disk"
}

# Reports the mean time of a synchronous write under etcd's directory, measured for at most a second. The size is that
# of a typical entry in etcd's write-ahead log. The file has no name, because kubeadm needs an empty directory.
measure_sync_latency() (
    find_mount /var/lib/etcd
    file=$(mktemp "$parent/.pooldeck.XXXXXX") && exec 7<>"$file" && rm "$file" || exit
    started=$(date +%s%N)
    timeout 1 dd if=/dev/zero of=/proc/self/fd/7 bs=2300 count=100 oflag=dsync status=none || [ $? = 124 ] || exit
    elapsed=$(($(date +%s%N) - started)) writes=$(($(stat -L -c %s /proc/self/fd/7) / 2300))
    microseconds=$((elapsed / 1000 / (writes > 0 ? writes : 1)))
    say "fdatasync takes $microseconds microseconds in $parent"
    report result "{\"server\":\"$POOLDECK_SERVER\",\"microseconds\":$microseconds}"
)

apply() {
    if verifies_sources; then set -- verify_sources missing; else set -- check_connections; fi
    ! run_checks "$@" || { write_file "$passed" 644 "$POOLDECK_FLEET $POOLDECK_RUN"; return 0; }
    if say "$errors" | cut -f 2 | grep -qvx source-unreachable; then stop=fail; else stop=retry_later; fi
    $stop "$(say "$errors" | cut -f 3)" "$(say "$errors" | cut -f 4 | uniq | paste -s | sed 's/\t/; /g')"
}

# Verifies all sources for `server check`, and prints the report's size first. See src/model/src/host/source_report.rs.
may_run_unclaimed() { [ "${verb:?}" = fetch ]; }
fetch() {
    report=$( (verify_sources all) | sort -u)
    say $((${#report} + 1))
    say "$report"
}
