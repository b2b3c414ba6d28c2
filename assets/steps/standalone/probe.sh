# shellcheck shell=sh
# Reports host facts, resource usage and running workloads as `key=value` lines in one round trip.
# Read-only and self-contained: it uses no library, claim or lock. External commands have timeouts, and a
# missing tool, file or privilege only omits a value.
# Facts: sudo removes SSH_CONNECTION, so it is read from the parent processes. Only root can see which
# process owns a socket.
# include: probe-smart.awk
set -u
export LC_ALL=C PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin

# emit KEY VALUE: prints one line, with control characters removed.
emit() {
    case $2 in
        *[[:cntrl:]]*) printf '%s=%s\n' "$1" "$(printf %s "$2" | tr -d '[:cntrl:]')" ;;
        *) printf '%s=%s\n' "$1" "$2" ;;
    esac
}
has() { command -v "$1" >/dev/null 2>&1; }
# with_timeout SECONDS COMMAND...: prints nothing if the command is not installed.
with_timeout() {
    limit=$1
    shift
    has "$1" && timeout -k 1 "$limit" "$@" 2>/dev/null </dev/null
}
# Like with_timeout, but also returns if the command hangs in a device driver, where no signal ends it.
query_device() { { with_timeout "$@" & } 2>/dev/null | timeout $(($1 + 1)) cat; }
first_line() { if [ -r "$1" ]; then IFS= read -r line <"$1"; printf %s "${line:-}"; fi 2>/dev/null; }

host_facts() {
    emit hostname "$(first_line /proc/sys/kernel/hostname)"
    emit machine_id "$(first_line /etc/machine-id)"
    emit boot_id "$(first_line /proc/sys/kernel/random/boot_id)"
    emit product_uuid "$(first_line /sys/class/dmi/id/product_uuid)"
    emit product_serial "$(first_line /sys/class/dmi/id/product_serial)"
    emit kernel "$(first_line /proc/sys/kernel/osrelease)"
    emit arch "$(uname -m)"
    emit cores "$(cores)"
    emit sockets "$(cat /sys/devices/system/cpu/cpu*/topology/physical_package_id 2>/dev/null | sort -u | wc -l)"
    while read -r name number _; do
        case $name in
            MemTotal:) emit memory $((number * 1024)) ;;
            MemAvailable:) emit memory_available $((number * 1024)) ;;
            SwapTotal:) emit swap $((number * 1024)) ;;
        esac
    done </proc/meminfo
    # shellcheck disable=SC2046 # two numbers
    set -- $(with_timeout 2 df -B1 --output=size,avail /var/lib | tail -n 1)
    [ $# != 2 ] || { emit disk_total "$1"; emit disk_free "$2"; }
    os=$(. /etc/os-release 2>/dev/null && printf '%s%s' "${ID:-}" "${VERSION_ID:-}")
    emit os "$os"
    read -r _ ticks </proc/stat && emit cpu_times "$ticks"
    read -r load _ </proc/loadavg && emit load1 "$load"
    read -r up _ </proc/uptime && emit uptime "$up"
    emit clock "$(date +%s.%3N)"
    if [ -e /sys/fs/cgroup/cgroup.controllers ]; then emit cgroup v2; else emit cgroup v1; fi
    emit systemd "$(with_timeout 2 systemctl --version | sed -n '1s/^systemd \([0-9]*\).*/\1/p')"
    emit virt "$(with_timeout 2 systemd-detect-virt)"
    if [ -e /run/reboot-required ] || [ -e /var/run/reboot-required ] || has_new_kernel; then
        emit reboot_required 1
    else
        emit reboot_required 0
    fi
    if [ "$(id -u)" = 0 ] || with_timeout 2 sudo -n true; then emit sudo ok; else emit sudo no; fi
}
# Whether a kernel was installed since the boot. Only Ubuntu and unattended-upgrades create /run/reboot-required.
has_new_kernel() {
    booted=$(sed -n 's/^btime //p' /proc/stat)
    stat -c %Z /boot/vmlinuz-* 2>/dev/null | awk -v booted="$booted" '$1 > booted + 0 { found = 1 } END { exit !found }'
}
# Counts the CPUs in a list such as `0-3,8`.
cores() {
    online=$(first_line /sys/devices/system/cpu/online)
    [ -n "$online" ] || { with_timeout 2 nproc; return; }
    count=0
    for range in $(printf %s "$online" | tr , ' '); do count=$((count + ${range#*-} - ${range%-*} + 1)); done
    printf %s "$count"
}

# PCI classes: 03 is a display controller and 12 an accelerator. Vendors: 10de is NVIDIA and 1002 is AMD.
gpus() {
    smi=$(query_device 3 nvidia-smi --query-gpu=pci.bus_id,memory.total --format=csv,noheader,nounits)
    for class in $(grep -ls '^0x\(03\|12\)' /sys/bus/pci/devices/*/class); do
        dir=${class%/*} driver=$(readlink "${class%/*}/driver") bytes='' model=''
        slot=${dir##*/} driver=${driver##*/} id=$(first_line "$dir/vendor")
        # Passed through to a virtual machine, or a virtual function of another GPU.
        [ "$driver" != vfio-pci ] && [ ! -e "$dir/physfn" ] || continue
        case $id in
            0x10de)
                vendor=nvidia
                model=$(sed -n 's/^Model:[[:space:]]*//p' "/proc/driver/nvidia/gpus/$slot/information" 2>/dev/null)
                mib=$(printf '%s\n' "$smi" | sed -n "s/^0*$slot, *\([0-9]*\)$/\1/Ip")
                [ -z "$mib" ] || bytes=$((mib * 1048576))
                # Without NVIDIA's driver the memory is unknown, and the card that shows the console is the display.
                if [ "$(first_line "$class")" = 0x030000 ]; then
                    [ -n "$bytes" ] || [ "$driver" = nvidia ] || [ "$(first_line "$dir/boot_vga")" != 1 ] || continue
                    [ -z "$bytes" ] || [ "$bytes" -gt 4000000000 ] || continue
                fi
                ;;
            0x1002)
                vendor=amd model=$(first_line "$dir/product_name") bytes=$(first_line "$dir/mem_info_vram_total")
                # Integrated graphics and the video chips of old servers are VGA devices with little memory.
                [ "$(first_line "$class")" != 0x030000 ] || [ "${bytes:-0}" -gt 4000000000 ] || continue
                ;;
            *) continue ;;
        esac
        device=$(first_line "$dir/device")
        [ -n "$model" ] ||
            model=$(sed -n "/^${id#0x} /,/^[0-9a-f]/s/^\t${device#0x}  *//p" \
                /usr/share/misc/pci.ids /usr/share/hwdata/pci.ids 2>/dev/null | head -n 1)
        emit gpu "$vendor ${driver:--} ${bytes:--} ${model:-${id#0x}:${device#0x}}"
    done
    ! has nvidia-ctk || emit nvidia_toolkit 1
}
devices() {
    emit cpu_model "$(sed -n '/^model name/{s/^[^:]*: *//p;q}' /proc/cpuinfo)"
    gpus
    for dir in /sys/block/*; do
        # Hidden devices are the paths of a multipath NVMe namespace.
        [ -e "$dir/device" ] && [ "$(cat "$dir/removable" "$dir/hidden" 2>/dev/null | tr -d '0\n')" = '' ] || continue
        case ${dir##*/}:$(first_line "$dir/queue/rotational") in
            nvme*) kind=nvme ;;
            *:0) kind=ssd ;;
            *) kind=hdd ;;
        esac
        emit disk "${dir##*/} $kind $(first_line "$dir/size")"
    done
    set -- /var/lib/pooldeck-volumes/pvc-*
    [ ! -e "$1" ] || emit local_volumes "$# $(printf '%s\n' "$@" | sed 's|.*/||; 3q' | xargs -d '\n')"
    for dir in /sys/class/net/*; do
        # Virtual interfaces report arbitrary speeds.
        [ ! -e "$dir/device" ] && [ ! -e "$dir/bonding" ] || emit link_speed "$(first_line "$dir/speed")"
    done
}
# Reports where Ceph and Longhorn keep data, but no namespace or volume name: every token can read a spare's facts.
# Facts: ceph-volume names its logical volumes `osd-block-UUID` and so on, which also identifies encrypted ones. A
# client of Rook has logs, crash reports and sockets in /var/lib/rook, and its rbd and nbd devices are remote.
storage_replicas() {
    query_device 2 lsblk -rno KNAME,NAME,FSTYPE | awk '
        $1 ~ /^(rbd|nbd)/ || seen[$1]++ { next }
        $3 == "ceph_bluestore" || $2 ~ /^ceph-.*-osd--(block|data|db|wal)--/ { print "ceph_osd=/dev/" $1 }
        END { if (NR == 0) print "signatures_unknown=1" }'

    rook=/var/lib/rook
    ! any_exists "$rook"/*/*/block "$rook"/*/*/whoami "$rook"/osd*/* || emit ceph_osd "$rook"
    ! any_exists "$rook"/mon*/data/* "$rook"/mon*/store.db || emit ceph_monitor "$rook"
    ! any_exists /var/lib/longhorn/replicas/* || emit longhorn /var/lib/longhorn/replicas
}
# any_exists PATH...: a dangling link counts, because an OSD's `block` may point to a path in its container.
any_exists() {
    for path; do
        [ "${path##*/}" != lost+found ] || continue
        if [ -L "$path" ] || [ -e "$path" ]; then return 0; fi
    done
    return 1
}
hardware_health() {
    for dir in /sys/block/md*/md; do
        [ ! -e "$dir/degraded" ] ||
            emit raid "$(basename "${dir%/md}") $(first_line "$dir/degraded") $(first_line "$dir/sync_action")"
    done
    for dir in /sys/devices/system/edac/mc/mc*; do
        [ ! -e "$dir/ue_count" ] || emit ecc "$(first_line "$dir/ue_count") $(first_line "$dir/ce_count")"
    done
    for dir in /etc /var/lib /var/lib/containerd /var/lib/kubelet /var/lib/etcd; do
        with_timeout 2 findmnt -n -o OPTIONS,TARGET -T "$dir" | tail -n 1
    done | sed -n 's/^\(.*,\)\?\(emergency_\)\?ro\(,[^ ]*\)\?  *//p' | sort -u | while read -r dir; do
        emit read_only "$dir"
    done
    # In parallel, because a failing disk can take seconds. `-n standby` leaves sleeping disks alone.
    with_timeout 2 smartctl --scan | head -n 128 | {
        while read -r device _ type _; do
            # `--scan` reports SATA disks as `scsi`, with which smartctl would omit their attributes.
            [ "$type" != scsi ] || type=auto
            case $type in *,*) name=$device:$type ;; *) name=$device ;; esac
            query_device 3 smartctl --json=g -n standby -H -A -l error -d "$type" "$device" | smart_summary "$name" &
        done
        wait
    }
}
# smart_summary NAME: condenses the `json.PATH = VALUE;` lines of `smartctl --json=g` to one line of NAME=VALUE words.
smart_summary() {
    awk -F ' = ' -v name="$1" "$PROBE_SMART_AWK"
}

network() {
    emit ssh_address "$(ssh_address)"
    with_timeout 2 ip -o addr show scope global | while read -r _ _ _ address _; do emit address "$address"; done
    with_timeout 2 ip -o route show | while read -r to via gateway rest; do
        case $to:$via in
            default:via)
                rest=${rest#*dev }
                [ -n "${default:-}" ] || emit route_default "$gateway ${rest%% *}"
                default=seen
                ;;
            default:*) ;;
            *) emit route "$to" ;;
        esac
    done
    if with_timeout 2 getent hosts "$(first_line /proc/sys/kernel/hostname)" >/dev/null; then
        emit dns_self ok
    else
        emit dns_self no
    fi
}
ssh_address() {
    found=${SSH_CONNECTION:-}
    pid=$$
    for _ in 1 2 3 4 5 6 7 8; do
        [ -z "$found" ] || break
        found=$(tr '\0' '\n' 2>/dev/null <"/proc/$pid/environ" | sed -n 's/^SSH_CONNECTION=//p') 2>/dev/null
        pid=$(sed -n 's/^PPid:[^0-9]*//p' "/proc/$pid/status" 2>/dev/null)
        [ "${pid:-0}" -gt 1 ] || break
    done
    # shellcheck disable=SC2086 # client address and port, server address and port
    set -- $found
    printf %s "${3:-}"
}

software() {
    packages=$(with_timeout 3 dpkg-query -W -f '${Package} ${db:Status-Abbrev} ${Version}\n' \
        containerd containerd.io kubelet kubeadm kubectl)
    [ -n "$packages" ] ||
        packages=$(with_timeout 3 rpm -q --qf '%{NAME} ii %{VERSION}-%{RELEASE}\n' \
            containerd containerd.io kubelet kubeadm kubectl)
    emit containerd "$(version containerd "$packages")"
    emit containerd_revision "$(printf '%s\n' "$packages" | sed -n 's/^containerd.io .i *[^-]*-\([0-9]*\).*/\1/p')"
    found=$(version kubelet "$packages")
    emit kubelet "${found:+v$found}"
    [ -z "$found" ] || [ -e /var/lib/pooldeck/claim ] || [ -e /etc/kubernetes/kubelet.conf ] || spare_images "$found"
}
# spare_images VERSION: reports the images of a spare that has a node's other packages too.
# They show whether it is warm.
spare_images() {
    [ "$(version kubeadm "$packages") $(version kubectl "$packages")" = "$1 $1" ] && [ -e /opt/cni/bin/portmap ] ||
        return 0
    for program in iptables tar gzip cmp pkill; do has $program || return 0; done
    with_timeout 3 ctr -n k8s.io images ls -q | grep -v '^sha256:' | while read -r image; do emit image "$image"; done
}
# version COMMAND PACKAGES: prints the package version, or asks the binary if no package installed it.
version() {
    has "$1" || return 0
    found=$(printf '%s\n' "$2" | sed -n "s/^$1[.io]* .i *\([0-9.]*\).*/\1/p" | head -n 1)
    [ -n "$found" ] || found=$(with_timeout 2 "$1" --version | sed -n '1s/.*[ v]\([0-9][0-9]*\.[0-9.]*[0-9]\).*/\1/p')
    printf %s "$found"
}

# in_pool_pod PID: the host-network pods and the load balancer of the claiming pool must not count as foreign listeners.
in_pool_pod() { [ -e /var/lib/pooldeck/claim ] && grep -qs -e kubepods -e /kube-api-haproxy.service "/proc/$1/cgroup"; }

# Reports listening sockets, except those of standard system services. The captain applies the inventory's allow-list.
listeners() {
    found=$(with_timeout 3 ss -Hltunp) || { emit blind 'listening sockets (ss)'; return; }
    [ -n "$found" ] || return 0
    printf '%s\n' "$found" | while read -r kind _ _ _ socket _ users; do
        process=${users#*\"} process=${process%%\"*} pid=${users#*pid=} pid=${pid%%,*}
        case $socket in
            127.* | '[::1]'* | '[::ffff:127.'*)
                # On loopback, ignore only system services: a database or a tunnelled application is still a
                # workload. The process name is empty without root.
                case $process in
                    '' | exim4 | master | sendmail* | cupsd | sshd* | containerd | systemd*) continue ;;
                    chronyd | ntpd* | dnsmasq | unbound | named | nscd) continue ;;
                esac
                ;;
        esac
        case ${socket##*:}/$process in
            */sshd | */systemd-resolve* | */chronyd | */ntpd* | */systemd-timesyn*) continue ;;
            */systemd-network* | */dhclient | */dhcpcd | 22/systemd | 22/) continue ;;
            */NetworkManager | */avahi-daemon | */cups-browsed | */lldpd | */rsyslogd | */syslog-ng) continue ;;
            */tailscaled | */cockpit-* | 9090/systemd) continue ;;
            # The default mail transfer agents (`master` is Postfix) and the NFS client.
            25/master | 25/exim* | 25/sendmail* | */rpc.statd | 111/systemd) continue ;;
            # Monitoring agents.
            */telegraf | */*_exporter | */prometheus-node* | */zabbix_agent* | */collectd | */fluent-bit) continue ;;
            */vector | */promtail | */filebeat | */alloy | */nrpe | */snmpd | */rpcbind) continue ;;
        esac
        # For root, a socket without a process belongs to the kernel. Tunnels (VXLAN, WireGuard) use UDP, and the NFS
        # client's lock and callback services use dynamic ports. An NFS or iSCSI server is still a workload.
        if [ -z "$process" ] && [ "$(id -u)" = 0 ]; then
            [ "$kind" = tcp ] && [ "${socket##*:}" -lt 32768 ] || continue
        fi
        ! in_pool_pod "$pid" || continue
        emit listener "$kind ${socket##*:} ${process:--}"
    done | sort -u
}
# Reports workloads that may have no listening socket: virtual machines, and pooldeck itself. The host of any captain
# has the SSH keys of its fleet, which a pool's administrators could read, even while that captain is stopped.
silent_workloads() {
    [ ! -e /var/lib/pooldeck/pooldeck.db ] || emit listener 'management host pooldeck'
    for dir in /proc/[0-9]*; do
        read -r name 2>/dev/null <"$dir/comm" || continue
        case $name in
            pooldeck) emit listener 'management host pooldeck' ;;
            qemu-* | kvm | VBoxHeadless | vmware-vmx | firecracker | cloud-hyperviso*)
                emit listener "virtual machine $name"
                ;;
        esac
    done | sort -u
}
# Counts running containers, except the claiming pool's pods.
containers() {
    count=0
    for dir in /proc/[0-9]*; do
        read -r name 2>/dev/null <"$dir/comm" || continue
        case $name in
            containerd-shim*)
                [ ! -e /var/lib/pooldeck/claim ] ||
                    ! tr '\0' ' ' 2>/dev/null <"$dir/cmdline" | grep -q -e '-namespace k8s.io ' ||
                    continue
                count=$((count + 1))
                ;;
            conmon* | lxc-start | incus-agent) count=$((count + 1)) ;;
        esac
        [ "$name" != kubelet ] || emit kubernetes kubelet-running
    done 2>/dev/null
    emit container "$count"
}
installed_state() {
    [ ! -e /etc/kubernetes/kubelet.conf ] || emit kubernetes kubelet.conf
    [ ! -e /etc/kubernetes/admin.conf ] || emit kubernetes admin.conf
    for file in /etc/kubernetes/manifests/*.yaml; do [ ! -e "$file" ] || { emit kubernetes manifests; break; }; done
    [ ! -e /var/lib/etcd/member ] || emit kubernetes etcd-data
    for file in /etc/cni/net.d/*; do
        case $file in *podman* | *nerdctl* | *.lock) continue ;; esac # not Kubernetes; preflight reports them
        [ ! -e "$file" ] || { emit kubernetes cni-conf; break; }
    done
    [ ! -e /sys/class/net/cni0 ] || emit kubernetes cni-link
    cluster=$(sed -n 's/^ *server: *//p' /etc/kubernetes/admin.conf /etc/kubernetes/kubelet.conf 2>/dev/null |
        head -n 1)
    [ -z "$cluster" ] || emit cluster "$cluster"
    ca=$(sha256sum /etc/kubernetes/pki/ca.crt 2>/dev/null) && emit cluster_ca "${ca%% *}"
    ! grep -qs '^# pooldeck-begin' /etc/hosts || emit mark hosts
    ! grep -qs '^# pooldeck-swap' /etc/fstab || emit mark fstab
    ! grep -qs 'written by pooldeck' /etc/containerd/config.toml || emit mark containerd
    [ ! -e /etc/sysctl.d/90-pooldeck.conf ] || emit mark sysctl
    [ ! -e /etc/modules-load.d/pooldeck.conf ] || emit mark modules
    [ ! -e /etc/motd.d/pooldeck ] || emit mark motd
    if [ -e /var/lib/etcd/member ]; then
        # The CA key was created together with the pool.
        backup=$(first_line /var/lib/pooldeck/backed-up)
        emit backup "${backup:-never $(date -u -r /etc/kubernetes/pki/ca.key +%Y-%m-%dT%H:%M:%SZ 2>/dev/null)}"
    fi
    emit manual_procedure \
        "$(first_line /var/lib/pooldeck/manual.sh | sed -n 's/.*(\(run [0-9]*, event [0-9]*\)).*/\1/p')"
    [ ! -r /var/lib/pooldeck/claim ] || while IFS= read -r line; do emit claim "$line"; done </var/lib/pooldeck/claim
    with_timeout 3 systemctl list-units --all --plain --no-legend 'pooldeck-*' | while read -r unit _ active sub _; do
        emit unit "$unit $active/$sub"
    done
}

certificates() {
    [ -e /etc/kubernetes/pki/apiserver.crt ] || return 0
    for ca in ca front-proxy-ca etcd/ca; do
        [ "$ca" != etcd/ca ] || [ -e /etc/kubernetes/manifests/etcd.yaml ] || continue
        [ ! -e "/etc/kubernetes/pki/$ca.crt" ] || [ -e "/etc/kubernetes/pki/$ca.key" ] || emit external_ca 1
    done
    expiries certificate /etc/kubernetes/pki/*.crt /etc/kubernetes/pki/etcd/*.crt \
        /etc/kubernetes/admin.conf /etc/kubernetes/controller-manager.conf /etc/kubernetes/scheduler.conf
}
kubelet_credentials() {
    [ "$(id -u)" = 0 ] || return 0
    # A reinstalled member has no claim either.
    [ -s /etc/kubernetes/kubelet.conf ] || { emit kubelet_certificate no-kubeconfig; return; }
    [ -e /var/lib/pooldeck/claim ] || return 0
    emit restart_failed "$(first_line /run/pooldeck/restart-failed)"
    file=/var/lib/kubelet/pki/kubelet-client-current.pem
    if grep -q "$file" /etc/kubernetes/kubelet.conf; then
        expiries kubelet_certificate "$file" | grep . || emit kubelet_certificate missing
        emit kubelet_certificate_issued "$(stat -L -c %Y "$file" 2>/dev/null)"
    else
        expiries kubelet_certificate /etc/kubernetes/kubelet.conf
    fi
}
node_services() {
    [ -e /var/lib/pooldeck/claim ] || return 0
    emit ip_forward "$(first_line /proc/sys/net/ipv4/ip_forward)"
    for name in containerd kube-api-keepalived kube-api-haproxy; do
        [ $name = containerd ] || [ -e "/etc/systemd/system/$name.service" ] || continue
        with_timeout 2 systemctl -q is-active $name
        # 3 means inactive; anything else is a timeout or another error.
        [ $? != 3 ] || emit stopped_service $name
    done
    [ "$(with_timeout 2 systemctl show kubelet -p SubState --value)" != auto-restart ] ||
        emit kubernetes kubelet-restarting
}
# expiries KEY FILE...: reports when the first certificate of each PEM file or kubeconfig expires; private keys are
# skipped. openssl may be missing and is slow to start, so this searches the DER encoding for the validity: two adjacent
# times, with two-digit years until 2049 (RFC 5280, 4.1.2.5).
expiries() {
    key=$1
    shift
    for file; do
        case $file in
            *.conf)
                printf '\nfile %s\n' "${file##*/}"
                sed -n 's/^ *client-certificate-data: *//p' "$file" | base64 -di | first_certificate
                ;;
            *)
                printf '\nfile %s\n' "${file#/etc/kubernetes/pki/}"
                first_certificate <"$file"
                ;;
        esac
    done 2>/dev/null | grep -aoE '^file .*|[0-9]{12}Z..[0-9]{12,14}Z' | while read -r line; do
        case $line in 'file '*) file=${line#file } && continue ;; esac
        end=${line#*Z??}
        [ "${#end}" = 15 ] || end=20$end
        emit "$key" "${end%Z} $file"
    done
}
first_certificate() { sed '0,/^-----BEGIN CERTIFICATE/d; /^-----END/,$d' | base64 -di; }

probe() {
    printf 'pooldeck-probe-1\n'
    host_facts
    devices
    storage_replicas
    hardware_health
    network
    software
    listeners
    silent_workloads
    containers
    installed_state
    certificates
    kubelet_credentials
    node_services
    printf 'pooldeck-probe-end\n'
}
probe
