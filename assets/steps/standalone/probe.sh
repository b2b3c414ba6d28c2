# shellcheck shell=sh
# Reports host facts, resource usage and running workloads as `key=value` lines in one round trip.
# Read-only and self-contained: it uses no claim or lock, nor lib.sh. External commands have timeouts, and a
# missing tool, file or privilege only omits a value.
# Facts: sudo removes SSH_CONNECTION, so it is read from the parent processes. Only root can see which
# process owns a socket.
# A probe also runs on overloaded servers, so it reads files with builtins. Each `$(...)` and pipe starts a process.
# No timeout exceeds 5 seconds, so that a single hung command does not make the server count as overloaded.
# include: network-state-lib next-boot-lib
set -u
export LC_ALL=C PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
user_id=$(id -u)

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
# capture SECONDS COMMAND...: like with_timeout, but sets `output`.
capture() {
    limit=$1 output=
    shift
    has "$1" && output=$(timeout -k 1 "$limit" "$@" 2>/dev/null </dev/null)
}
# read_line FILE: sets `line` to the first line of the file, or empties it if the file is unreadable.
read_line() {
    line=
    [ ! -r "$1" ] || IFS= read -r line 2>/dev/null <"$1" || :
}
first_line() { read_line "$1"; printf %s "$line"; }
# emit_file KEY FILE: reports the first line of the file.
emit_file() { read_line "$2"; emit "$1" "$line"; }
# for_each_line FUNCTION TEXT: calls the function with the words of each line.
for_each_line() {
    while IFS= read -r words; do
        set -f
        # shellcheck disable=SC2086 # word splitting is intended
        [ -z "$words" ] || "$1" $words
        set +f
    done <<END
$2
END
}

disk_space() {
    capture 5 df -B1 --output=size,avail /var/lib
    # shellcheck disable=SC2086 # two headings and two numbers
    set -- $output
    if [ $# = 4 ]; then
        emit disk_total "$3"
        emit disk_free "$4"
    elif [ ! -e /var/lib/pooldeck/claim ]; then
        # A spare must not pass preflight with a full disk. On a member, a failed check would block its cleanup.
        emit blind 'free disk space (df)'
    fi
}

host_facts() {
    emit_file hostname /proc/sys/kernel/hostname
    emit_file machine_id /etc/machine-id
    emit_file boot_id /proc/sys/kernel/random/boot_id
    emit_file product_uuid /sys/class/dmi/id/product_uuid
    emit_file product_serial /sys/class/dmi/id/product_serial
    emit_file kernel /proc/sys/kernel/osrelease
    emit arch "$(uname -m)"
    cores
    sockets
    memory
    disk_space
    os=$(. /etc/os-release 2>/dev/null && printf '%s%s' "${ID:-}" "${VERSION_ID:-}")
    emit os "$os"
    read -r _ ticks </proc/stat && emit cpu_times "$ticks"
    read -r load _ </proc/loadavg && emit load1 "$load"
    read -r up _ </proc/uptime && emit uptime "$up"
    emit clock "$(date +%s.%3N)"
    if [ -e /sys/fs/cgroup/cgroup.controllers ]; then emit cgroup v2; else emit cgroup v1; fi
    capture 5 systemd-detect-virt
    emit virt "$output"
    if [ -e /run/reboot-required ] || [ -e /var/run/reboot-required ] || has_new_kernel; then
        emit reboot_required 1
    else
        emit reboot_required 0
    fi
    if [ "$user_id" = 0 ] || with_timeout 2 sudo -n true; then emit sudo ok; else emit sudo no; fi
}
# Whether a kernel was installed since the boot. Only Ubuntu and unattended-upgrades create /run/reboot-required.
has_new_kernel() {
    set -- /boot/vmlinuz-*
    [ -e "$1" ] || return 1
    booted=$(sed -n 's/^btime //p' /proc/stat)
    for installed in $(stat -c %Z "$@" 2>/dev/null); do [ "$installed" -le "${booted:-0}" ] || return 0; done
    return 1
}
# Counts the CPUs in a list such as `0-3,8`.
cores() {
    read_line /sys/devices/system/cpu/online
    [ -n "$line" ] || { emit cores "$(with_timeout 5 nproc)"; return; }
    count=0 ranges=$line,
    while [ -n "$ranges" ]; do
        range=${ranges%%,*} ranges=${ranges#*,}
        count=$((count + ${range#*-} - ${range%-*} + 1))
    done
    emit cores "$count"
}
sockets() {
    count=0 seen=' '
    for file in /sys/devices/system/cpu/cpu*/topology/physical_package_id; do
        read_line "$file"
        case $line:$seen in :* | *" $line "*) ;; *) count=$((count + 1)) seen="$seen$line " ;; esac
    done
    emit sockets "$count"
}
memory() {
    while read -r name number _; do
        case $name in
            MemTotal:) emit memory $((number * 1024)) ;;
            MemAvailable:) emit memory_available $((number * 1024)) ;;
            SwapTotal:) emit swap $((number * 1024)) && break ;;
        esac
    done </proc/meminfo
}

# PCI classes: 03 is a display controller and 12 an accelerator. Vendors: 10de is NVIDIA and 1002 is AMD.
gpus() {
    smi=
    ! has nvidia-smi ||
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
    disks
    etcd_disk
    network_mounts
    set -- /var/lib/pooldeck-volumes/pvc-*
    [ ! -e "$1" ] || emit local_volumes "$# $(printf '%s\n' "$@" | sed 's|.*/||; 3q' | xargs -d '\n')"
    for dir in /sys/class/net/*; do
        # Virtual interfaces report arbitrary speeds.
        [ ! -e "$dir/device" ] && [ ! -e "$dir/bonding" ] || emit_file link_speed "$dir/speed"
    done
}
# Reports `SOURCE TARGET` of each writable network file system, except for the volumes of pods. Reading the table
# does not contact their servers.
network_mounts() {
    types='nfs4?|cifs|smb3|ceph|fuse\.glusterfs|lustre|gpfs|beegfs'
    sed -nE -e '\,lib/kubelet/,d' -e "s/^([^ ]+ [^ ]+) ($types) rw[ ,].*/network_mount=\1/p" \
        /proc/mounts 2>/dev/null
}
disks() {
    for dir in /sys/block/*; do
        name=${dir##*/}
        # Hidden devices are the paths of a multipath NVMe namespace.
        [ -e "$dir/device" ] && ! is_set "$dir/hidden" || continue
        find_attachment "$name"
        # Some controllers mark the disks in hot-swap bays as removable. A BMC's virtual media are on USB.
        case $name:$attachment in sd*:usb | sr* | fd* | mmcblk*) ! is_set "$dir/removable" || continue ;; esac

        read_line "$dir/queue/rotational"
        case $name:$line in
            nvme*) kind=nvme ;;
            *:0) kind=ssd ;;
            *) kind=hdd ;;
        esac
        read_line "$dir/size"
        sectors=${line:-0}
        read_line "$dir/wwid"
        [ -n "$line" ] || read_line "$dir/device/wwid"
        emit disk "$name $kind $sectors $attachment $line"
    done
}
# Reports whether the block device under etcd's directory rotates. LVM and software RAID do if any of their disks does.
etcd_disk() {
    directory=/var/lib/etcd
    [ -d $directory ] || directory=/var/lib
    capture 3 findmnt -nvo SOURCE -T $directory
    case $output in /dev/*) capture 3 lsblk -rndo ROTA "${output##*[[:space:]]}" ;; *) return 0 ;; esac
    emit etcd_disk_rotates "$output"
}
# find_attachment NAME: sets `attachment` to direct, raid, usb or network for a block device or an NVMe controller. For
# a SCSI device, also sets the number `adapter` and its `driver`.
find_attachment() {
    attachment=direct adapter='' driver=''
    case $1 in
        rbd*) attachment=network ;;
        nvme*)
            controller=${1#nvme}
            read_line "/sys/class/nvme/nvme${controller%%n*}/transport"
            [ "${line:-pcie}" = pcie ] || attachment=network
            ;;
        sd*)
            # This resolves the link without a process. The path ends with ADAPTER:CHANNEL:TARGET:LUN.
            cd -P "/sys/block/$1/device" 2>/dev/null || return 0
            path=$PWD address=${PWD##*/}
            adapter=${address%%:*}
            cd / || :
            read_line "/sys/class/scsi_host/host$adapter/proc_name"
            driver=$line
            case $path in
                */usb[0-9]*) attachment=usb ;;
                */session[0-9]* | */rport-*) attachment=network ;;
                *) ! is_raid_volume "$path" "${address#*:}" || attachment=raid ;;
            esac
            ;;
    esac
}
# is_raid_volume DIRECTORY CHANNEL:TARGET:LUN: controllers can also pass disks through, which have other channels.
is_raid_volume() {
    case $driver:$2 in
        megaraid_sas:[23]:* | mpt[23]sas:1:* | mpi3mr:1:* | aacraid:0:* | 3w-* | arcmsr:*) return 0 ;;
    esac
    # hpsa and smartpqi.
    read_line "$1/raid_level"
    case $line in RAID*) return 0 ;; esac
    return 1
}
# is_set FILE: whether a flag in sysfs exists and is not 0.
is_set() { read_line "$1"; [ "${line:-0}" != 0 ]; }
# Reports where Ceph and Longhorn keep data, but no namespace or volume name: every token can read a spare's facts.
# Facts: ceph-volume names its logical volumes `osd-block-UUID` and so on, which also identifies encrypted ones. A
# client of Rook has logs, crash reports and sockets in /var/lib/rook, and its rbd and nbd devices are remote.
storage_replicas() {
    query_device 5 lsblk -rno KNAME,NAME,FSTYPE | awk '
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
    read_only_mounts
    [ "$user_id" != 0 ] || ! has smartctl || smart_disks
}
read_only_mounts() {
    set -- /etc /var/lib /var/lib/containerd /var/lib/kubelet /var/lib/etcd
    may_be_read_only "$@" || return 0
    for dir; do
        with_timeout 2 findmnt -n -o OPTIONS,TARGET -T "$dir" | tail -n 1
    done | sed -n 's/^\(.*,\)\?\(emergency_\)\?ro\(,[^ ]*\)\?  *//p' | sort -u | while read -r dir; do
        emit read_only "$dir"
    done
}
# may_be_read_only DIRECTORY...: since Linux 6.15, a failed ext4 file system still passes the test for write access.
may_be_read_only() {
    for dir; do [ ! -e "$dir" ] || [ -w "$dir" ] || return 0; done
    grep -qs emergency_ro /proc/mounts
}
# Reports the JSON of smartctl for each disk. The captain reads at most 1 MiB from a probe, so the reports are cut off
# after those of about 80 SATA disks, and the health of the others is unknown.
smart_disks() {
    emit smartctl 1
    with_timeout 2 smartctl --scan | head -n 128 | query_disks | awk '(bytes += length($0) + 1) <= 786432'
}
# Queries the disks that `smartctl --scan` lists on stdin. In parallel, because a failing disk can take seconds.
query_disks() {
    arrays=' '
    while read -r device _ type _; do
        find_attachment "${device#/dev/}"
        case $driver:$attachment in hpsa:* | smartpqi:raid) smart_array_disks "$device" ;; esac
        # `--scan` reports SATA disks as `scsi`, with which smartctl would omit their attributes.
        [ "$type" != scsi ] || type=auto
        case $attachment in direct | usb) smart_disk "$device" "$type" & ;; esac
    done
    wait
}
# smart_array_disks DEVICE: queries the disks of an HPE Smart Array, once for each adapter. `--scan` lists those of a
# MegaRAID controller, but not these, and their numbers can have gaps.
smart_array_disks() {
    case $arrays in *" $adapter "*) return 0 ;; esac
    arrays="$arrays$adapter "

    # The hpsa driver refuses more than ten of these commands at a time.
    for first in 0 1 2 3 4 5 6 7; do
        for offset in 0 8 16 24; do smart_disk "$1" "cciss,$((first + offset))"; done &
    done
}
# smart_disk DEVICE TYPE: prints lines of `smart=NAME PART`, with one empty part after a timeout. Other disks write to
# the same pipe, which keeps only writes of up to 4 KiB together.
smart_disk() {
    case $2 in *,*) name=$1:$2 ;; *) name=$1 ;; esac
    # A disk that has spun down is left alone, with exit status 3. `-l error` has the SAS counters, `-l ssd` the wear.
    query_device 3 smartctl --json=c -n standby,3 -H -A -l error -l ssd -d "$2" "$1" | awk -v name="$name" '
        length(text) < 65536 { text = text $0 }
        END {
            do {
                print "smart=" name " " substr(text, printed + 1, 2000)
                fflush()
                printed += 2000
            } while (printed < length(text) && printed < 65536)
        }'
}

network() {
    ssh_address
    addresses
    routes

    read_line /proc/sys/kernel/hostname
    if with_timeout 2 getent hosts "$line" >/dev/null; then emit dns_self ok; else emit dns_self no; fi
}
addresses() {
    capture 5 ip -o addr show scope global
    for_each_line report_address "$output"
}
# report_address INDEX INTERFACE FAMILY ADDRESS...: a point-to-point address has no prefix length; its peer has.
report_address() {
    case ${3:-}:${4:-} in
        */*) emit address "$4" ;;
        inet:?*) emit address "$4/32" ;;
        inet6:?*) emit address "$4/128" ;;
    esac
}
routes() {
    capture 5 ip -o route show
    for_each_line report_route "$output"
}
# report_route DESTINATION...
report_route() { [ "$1" = default ] || emit route "$1"; }
ssh_address() {
    found=${SSH_CONNECTION:-}
    pid=$$
    for _ in 1 2 3 4 5 6 7 8; do
        [ -z "$found" ] || break
        # bash warns about the null byte.
        { found=$(grep -asz '^SSH_CONNECTION=' "/proc/$pid/environ"); } 2>/dev/null
        # The parent's ID is the second field after the command name, which can contain spaces (proc_pid_stat(5)).
        read_line "/proc/$pid/stat"
        pid=${line##*') '? } pid=${pid%% *}
        [ "${pid:-0}" -gt 1 ] || break
    done
    # shellcheck disable=SC2086 # client address and port, server address and port
    set -- $found
    emit ssh_address "${3:-}"
}

software() {
    set -- containerd containerd.io kubelet kubeadm kubectl
    capture 5 dpkg-query -W -f '${Package} ${db:Status-Abbrev} ${Version}\n' "$@"
    [ -n "$output" ] || capture 5 rpm -q --qf '%{NAME} -i %{VERSION}-%{RELEASE}\n' "$@"
    packages=$output
    missing_holds

    find_version containerd
    emit containerd "$version"
    emit containerd_revision "$revision"
    find_version kubelet
    emit kubelet "${version:+v$version}"
    [ -z "$version" ] || [ -e /var/lib/pooldeck/claim ] || [ -e /etc/kubernetes/kubelet.conf ] ||
        spare_images "$version"
}
# Reports those of `packages` that a routine upgrade would replace. On an adopted node, the holds are the site's choice.
missing_holds() {
    [ -e /var/lib/pooldeck/claim ] && [ -e /etc/kubernetes/kubelet.conf ] && was_prepared || return 0
    for_each_line report_unheld "$packages"
}
# report_unheld NAME STATUS...: dpkg's status is `i` instead of `h` for a package without a hold, followed by how far it
# is installed. rpm has no holds, so `software` puts `-` there, and dnf-lib.sh marks its excludes in dnf.conf.
report_unheld() {
    case ${2:-} in
        i[iUFHWt]*) emit unheld "$1" ;;
        -i) grep -qs held-by-pooldeck /etc/dnf/dnf.conf || [ $? != 1 ] || emit unheld "$1" ;;
    esac
}
# spare_images VERSION: reports the images of a spare that has a node's other packages too.
# They show whether it is warm.
spare_images() {
    for program in kubeadm kubectl; do
        find_version $program
        [ "$version" = "$1" ] || return 0
    done
    [ -e /opt/cni/bin/portmap ] || return 0
    for program in iptables tar gzip cmp pkill; do has $program || return 0; done

    capture 5 ctr -n k8s.io images ls -q
    for_each_line report_image "$output"
}
report_image() { case $1 in sha256:*) ;; *) emit image "$1" ;; esac; }
# find_version COMMAND: sets `version` from `packages`, or asks the binary if no package installed it. For
# containerd.io, also sets `revision`, which starts the part of its version after the hyphen.
find_version() {
    version='' revision='' wanted=$1
    for_each_line match_package "$packages"
    has "$1" || { version=; return 0; }
    [ -n "$version" ] ||
        version=$(with_timeout 5 "$1" --version | sed -n '1s/.*[ v]\([0-9][0-9]*\.[0-9.]*[0-9]\).*/\1/p')
}
# match_package NAME STATUS VERSION: the second letter of the status is `i` for an installed package.
match_package() {
    case ${1%.io}:${2:-} in "$wanted":?i) ;; *) return 0 ;; esac
    [ -n "$version" ] || version=${3%%[!0-9.]*}
    case $1:$3 in containerd.io:*-*) revision=${3#*-} revision=${revision%%[!0-9]*} ;; esac
}

# find_pool_pods SOCKETS: sets pool_pods to the cgroup files of those processes in the output of ss that are the
# claiming pool's host-network pods or load balancer. They must not count as foreign listeners.
find_pool_pods() {
    pool_pods=
    [ -e /var/lib/pooldeck/claim ] || return 0
    files=' '
    # Only the first of the processes that share a socket counts, as in `listeners`.
    while read -r socket; do
        case $socket in *pid=*) pid=${socket#*pid=} file=/proc/${pid%%,*}/cgroup ;; *) continue ;; esac
        case $files in *" $file "*) ;; *) files="$files$file " ;; esac
    done <<END
$1
END
    # shellcheck disable=SC2086 # one word per file
    [ "$files" = ' ' ] || pool_pods=$(grep -ls -e kubepods -e /kube-api-haproxy.service $files </dev/null)
}

# is_agent NAME: whether a process or systemd unit of this name only manages, monitors or backs up its own server.
# The kernel truncates the name of a process to 15 characters.
is_agent() {
    case $1 in
        # The servers among Debian's prometheus-* packages.
        prometheus-aler* | prometheus-push*) return 1 ;;
        # Prometheus exporters. By convention, their names end in `_exporter`. Other spellings, and names that are cut
        # off, are common among applications too, so they must be known.
        prometheus-* | prometheus_*exporter* | *_exporter) ;;
        *[_-]exporte*) has_known_exporter "${1%%[_-]exporte*}" ;;
        ???????????[_-]exp | ??????????[_-]expo | ?????????[_-]expor | ????????[_-]export)
            has_known_exporter "${1%[_-]*}"
            ;;
        # Metrics and checks.
        telegraf | collectd | snmpd | zabbix[_-]agent* | nrpe | ncpa* | cmk-agent* | check[_-]mk[_-]agent*) ;;
        netdata | *.plugin | munin-node | monit | gmond | glances | cadvisor | hsflowd | sensu-agent | beszel-agent) ;;
        pmcd | pmie* | pmlogger* | pmproxy | alloy | grafana-agent* | vmagent* | otelcol*) ;;
        datadog-agent* | trace-agent | process-agent | system-probe | newrelic-infra* | oneagent*) ;;
        # Logs.
        fluent-bit | fluentd | td-agent* | vector | promtail | nxlog | SplunkForwarder | elastic-agent) ;;
        filebeat | metricbeat | auditbeat | agentbeat) ;;
        # Security, inventory and configuration.
        wazuh-agent* | ossec-agentd | osqueryd | falcon-sensor* | glpi-agent* | fusioninventory* | cf-serverd) ;;
        # The backup clients of Bacula, Bareos, UrBackup, Veeam, IBM, NetBackup, Commvault, Dell and Acronis.
        bacula-fd | bareos-fd | urbackupclient* | dsmcad | bpcd | vnetd | pbx_exchange) ;;
        veeamservice | veeamagent | veeamjobman | veeamdeploy*) ;;
        cvd | cvlaunchd | ClMgrS | nsrexecd | avagent* | acronis* | aakore) ;;
        # Guest agents.
        qemu-ga | vmtoolsd | waagent | amazon-ssm-agen* | google_guest_ag* | google_osconfig* | xe-daemon) ;;
        # GPUs: NVIDIA's Fabric Manager, DCGM, IMEX and NVSM, and AMD's counterparts.
        nv-fabricmanage* | nv-hostengine | nvidia-dcgm | nvidia-imex | nvidia-gridd | nvlsm | nvsm*) ;;
        rdcd | gpuagent) ;;
        # Dell's OpenManage and iDRAC Service Module, and HPE's management services.
        dsm_om_* | dsm_sa_* | dsm_ism* | amsd | hpsmhd) ;;
        *) return 1 ;;
    esac
}
# has_known_exporter SUBJECT: whether SUBJECT_exporter is a well-known Prometheus exporter. The suffix alone proves
# nothing, because applications have names such as invoice-exporter.
has_known_exporter() {
    case $1 in
        # The host and its hardware.
        node | process | systemd | cgroup | ebpf | chrony | ntp | script | textfile | node[_-]cert | x509*) ;;
        smartctl | smartmon | nvme | ipmi | redfish | idrac | ilo | hpilo | megaraid | zfs | lvm | infiniband) ;;
        dcgm | nvidia[_-]dcgm | nvidia[_-]gpu | nvidia[_-]smi | amd[_-]smi | amd-metrics | gpu | nut | apcupsd) ;;
        # Probes of other devices and services.
        blackbox | snmp | ping | smokeping | ssl | fritzbox | syno | mikrotik | pve | vmware) ;;
        # Services. Those that run on this server count by their own sockets.
        postgres | pgbouncer | mysqld | mongodb | redis | memcached | elasticsearch | kafka | rabbitmq | consul) ;;
        apache | nginx | nginx-prometheus | haproxy | keepalived | bind | unbound | postfix | wireguard | fail2ban) ;;
        *) return 1 ;;
    esac
}
# belongs_to_agent PID: whether the process's unit is an agent. This finds interpreters, helpers and long names.
belongs_to_agent() {
    unit=
    while IFS= read -r group; do
        case $group in */system.slice/*.service*) unit=${group%%.service*} unit=${unit##*/} && break ;; esac
    done <"/proc/$1/cgroup"
    is_agent "${unit%@*}"
} 2>/dev/null

# Reports listening sockets, except those of system services and agents. The captain applies the inventory's allow-list.
listeners() {
    capture 5 ss -Hltunp || { emit blind 'listening sockets (ss)'; return; }
    [ -n "$output" ] || return 0
    find_pool_pods "$output"
    while read -r kind _ _ _ socket _ users; do
        process=${users#*\"} process=${process%%\"*} pid=${users#*pid=} pid=${pid%%,*} port=${socket##*:}
        # A UDP client that has not called connect(2) looks like a listener. The kernel gives it a port from 32768.
        [ "$kind" = tcp ] || [ "$port" -lt 32768 ] || continue
        case $socket in
            127.* | '[::1]'* | '::1:'* | '[::ffff:127.'*)
                # On loopback, ignore only system services: a database or a tunnelled application is still a
                # workload. The process name is empty without root.
                case $process in
                    '' | exim* | master | sendmail* | cupsd | containerd | systemd*) continue ;;
                    dnsmasq | unbound | named | nscd | kresd | pdns_recursor | stubby | dnscrypt-proxy) continue ;;
                esac
                ;;
        esac
        case $port/$process in
            */sshd | */sshd-session | 22/systemd | 22/ | 3022/teleport | */cockpit-* | 9090/systemd) continue ;;
            */chronyd | */ntpd* | */systemd-timesyn* | */ptp4l | */rsyslogd | */syslog-ng) continue ;;
            */systemd-network* | */systemd-resolve* | */NetworkManager | */dhclient | */dhcpcd) continue ;;
            */avahi-daemon | */cups-browsed | */lldpd | */tailscaled | */zerotier-one | */netbird) continue ;;
            # The default mail transfer agents (`master` is Postfix), and the NFS and NIS clients.
            25/master | 25/exim* | 25/sendmail* | */rpc.statd | */rpcbind | 111/systemd | */ypbind) continue ;;
            # NRPE, Checkmk and Amanda, which can be started for each connection.
            5666/systemd | 5666/*inetd | 6556/systemd | 6556/*inetd | 10080/systemd | 10080/*inetd) continue ;;
            # Agents that have the name of their server. A Splunk server has other ports too.
            5665/icinga2 | 8089/splunkd) continue ;;
        esac
        # For root, a socket without a process belongs to the kernel. Tunnels (VXLAN, WireGuard) use UDP, and the NFS
        # client's lock and callback services use dynamic ports. An NFS or iSCSI server is still a workload.
        if [ -z "$process" ] && [ "$user_id" = 0 ]; then
            [ "$kind" = tcp ] && [ "$port" -lt 32768 ] || continue
        fi
        case $pool_pods in *"/proc/$pid/cgroup"*) continue ;; esac
        is_agent "$process" || belongs_to_agent "$pid" || emit listener "$kind $port ${process:--}"
    done <<END | sort -u
$output
END
}
# Reports running containers, except the claiming pool's pods, and workloads that may have no listening socket.
# Those are virtual machines and pooldeck itself. The host of any captain has the SSH keys of its fleet, which a pool's
# administrators could read, even while that captain is stopped.
processes() {
    [ ! -e /var/lib/pooldeck/pooldeck.db ] || emit listener 'management host pooldeck'

    names='pooldeck|qemu[-:].*|kvm|VBoxHeadless|vmware-vmx|firecracker|cloud-hyperviso.*'
    names="$names|containerd-shim.*|conmon.*|systemd-nspawn|lxc-start|kubelet"
    found=$(grep -sHxE "$names" /proc/[0-9]*/comm)
    # grep exits with 2 if a process has just ended, and with more if it could not run.
    [ $? -le 2 ] || { emit blind 'running processes (grep)'; return; }

    count=0 lxc=0
    set --
    while IFS=: read -r file name; do
        case $name in
            # The guest agent runs inside a virtual machine, and the helper also while there is none.
            '' | qemu-ga | qemu-pr-helper) ;;
            pooldeck) emit listener 'management host pooldeck' ;;
            kubelet) emit kubernetes kubelet-running ;;
            containerd-shim*) set -- "$@" "${file%comm}cmdline" ;;
            conmon* | systemd-nspawn) count=$((count + 1)) ;;
            lxc-start) lxc=$((lxc + 1)) ;;
            *) emit listener "virtual machine $name" ;;
        esac
    done <<END
$found
END

    # The containers of Incus and LXD have LXC's cgroups, but no lxc-start.
    [ $lxc -gt 0 ] || for dir in /sys/fs/cgroup/lxc.payload.*; do [ ! -e "$dir" ] || lxc=$((lxc + 1)); done

    # The arguments in cmdline are separated by null bytes, which the dots match.
    if [ $# -gt 0 ] && [ -e /var/lib/pooldeck/claim ]; then
        # shellcheck disable=SC2046 # one word per file
        set -- $(grep -asL -e '-namespace.k8s\.io.' "$@")
    fi
    emit container $((count + lxc + $#))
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
    if [ -e /var/lib/pooldeck/claim ] && cleanup_needs_reboot; then emit kubernetes reboot-before-reuse; fi
    cluster_identity

    for file in $(grep -lsE '^# pooldeck-(begin|swap)|written by pooldeck' /etc/hosts /etc/fstab \
        /etc/containerd/config.toml); do
        case $file in *.toml) emit mark containerd ;; *) emit mark "${file##*/}" ;; esac
    done
    [ ! -e /etc/sysctl.d/90-pooldeck.conf ] || emit mark sysctl
    [ ! -e /etc/modules-load.d/pooldeck.conf ] || emit mark modules
    [ ! -e /etc/motd.d/pooldeck ] || emit mark motd
    if [ -e /var/lib/etcd/member ]; then
        # The CA key was created together with the pool.
        read_line /var/lib/pooldeck/backed-up
        emit backup "${line:-never $(date -u -r /etc/kubernetes/pki/ca.key +%Y-%m-%dT%H:%M:%SZ 2>/dev/null)}"
    fi
    read_line /var/lib/pooldeck/manual.sh
    case $line in *'(run '*', event '*')'*) line=${line##*'(run '} && emit manual_procedure "run ${line%%')'*}" ;; esac
    [ ! -r /var/lib/pooldeck/claim ] || while IFS= read -r line; do emit claim "$line"; done </var/lib/pooldeck/claim
    capture 3 systemctl list-units --all --plain --no-legend 'pooldeck-*'
    for_each_line report_unit "$output"
}
# report_unit UNIT LOAD ACTIVE SUB...
report_unit() { emit unit "$1 ${3:-}/${4:-}"; }
cluster_identity() {
    for file in /etc/kubernetes/admin.conf /etc/kubernetes/kubelet.conf; do
        [ -r "$file" ] && cluster=$(sed -n '/^ *server: */{s///p;q}' "$file") && [ -n "$cluster" ] || continue
        emit cluster "$cluster"
        break
    done
    file=/etc/kubernetes/pki/ca.crt
    [ -r $file ] && ca=$(sha256sum $file 2>/dev/null) && emit cluster_ca "${ca%% *}"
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
    [ "$user_id" = 0 ] || return 0
    # A reinstalled member has no claim either.
    [ -s /etc/kubernetes/kubelet.conf ] || { emit kubelet_certificate no-kubeconfig; return; }
    [ -e /var/lib/pooldeck/claim ] || return 0
    emit_file restart_failed /run/pooldeck/restart-failed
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
    emit_file ip_forward /proc/sys/net/ipv4/ip_forward
    for name in containerd kube-api-keepalived kube-api-haproxy; do
        [ $name = containerd ] || [ -e "/etc/systemd/system/$name.service" ] || continue
        with_timeout 3 systemctl -q is-active $name
        # 3 means inactive; anything else is a timeout or another error.
        [ $? != 3 ] || emit stopped_service $name
    done
    capture 3 systemctl show kubelet -p SubState --value
    [ "$output" != auto-restart ] || emit kubernetes kubelet-restarting
    restarted_services
}
# Reports when systemd last started containerd or the kubelet after an exit. A start by an operator resets NRestarts.
# One that lasted under 5 seconds is omitted: the service is down then, which other facts show.
restarted_services() {
    capture 3 env TZ=UTC systemctl show containerd kubelet -p Id,NRestarts,ExecMainStartTimestamp,ExecMainExitTimestamp
    case $output in *NRestarts=[1-9]*) ;; *) return 0 ;; esac
    printf '%s\n\n' "$output" | while IFS='=' read -r key value; do
        case $key in
            Id) unit=${value%.service} ;;
            NRestarts) count=$value ;;
            ExecMainStartTimestamp) started=$(date -d "${value:-now}" +%s) ;;
            ExecMainExitTimestamp) ended=$(date -d "${value:-now}" +%s) ;;
            '') [ "$count" = 0 ] || [ $((ended - started)) -lt 5 ] || emit restarted_service "$unit $started" ;;
        esac
    done
}
# Reports how much of its file systems and of the kernel's limits a node uses, and the failed links of its bonds.
node_resources() {
    [ -e /var/lib/pooldeck/claim ] || return 0
    file_systems
    kernel_limits
    bond_links
}
# The kubelet watches only its own file system and containerd's. A read-only one always looks full.
file_systems() {
    set --
    for dir in /etc /var/log /var/lib /var/lib/containerd /var/lib/kubelet /var/lib/etcd; do
        [ ! -w "$dir" ] || set -- "$@" "$dir"
    done
    [ $# -gt 0 ] || return 0
    capture 2 df --output=size,avail,itotal,iavail,target "$@"
    for_each_line report_file_system "$output"
}
report_file_system() { emit file_system "$*"; }
# dash reads one byte at a time, and a numeric sysctl ends after the first read, so `read` would get only one digit.
kernel_limits() {
    read -r _ _ _ threads _ </proc/loadavg && emit threads "${threads#*/}"
    for_each_line report_sysctl "$(grep -sH '' /proc/sys/fs/file-nr /proc/sys/fs/file-max /proc/sys/kernel/pid_max \
        /proc/sys/kernel/threads-max /proc/sys/net/netfilter/nf_conntrack_count \
        /proc/sys/net/netfilter/nf_conntrack_max)"
}
# report_sysctl FILE:NUMBER...: the key is the name of the file.
report_sysctl() {
    file=${1%:*}
    emit "${file##*/}" "${1##*:}"
}
bond_links() {
    for dir in /sys/class/net/*/bonding; do
        bond=${dir%/bonding}
        read_line "$dir/slaves"
        for link in $line; do
            read_line "/sys/class/net/$link/bonding_slave/mii_status"
            [ "$line" != down ] || emit bond_link_down "${bond##*/} $link"
        done
    done
}
node_configuration() {
    [ "$user_id" = 0 ] && [ -e /var/lib/pooldeck/claim ] && [ -s /etc/kubernetes/kubelet.conf ] || return 0
    line=
    while IFS='=' read -r key value; do [ "$key" != server ] || line=$value; done </var/lib/pooldeck/claim
    next_boot_problems "$line" 2>/dev/null | while read -r problem; do emit next_boot "$problem"; done
    edited_kubelet_config 2>/dev/null

    read_line /proc/sys/net/bridge/bridge-nf-call-iptables
    [ "$line" = 1 ] || ! uses_flannel || emit bridge_filter 0
    cni_configurations
}
# Reports the kubelet's configuration in base64 if someone has edited it since the kubelet started. The captain checks
# its syntax, because the kubelet cannot do that without starting. A part of a larger file would look invalid.
edited_kubelet_config() {
    file=/var/lib/kubelet/config.yaml
    # shellcheck disable=SC3013 # dash and bash have -nt
    [ -f $file ] && [ ! /var/lib/kubelet/pod-resources/kubelet.sock -nt $file ] || return 0
    ! cmp -s $file /var/lib/pooldeck/installed$file || return 0
    [ "$(wc -c <$file)" -le 16384 ] || return 0
    base64 -w 400 $file | sed 's/^/kubelet_config=/'
}
# Reports the files from which containerd chooses the pod network, if there are several, with the CNIs that each names.
cni_configurations() {
    set --
    for file in /etc/cni/net.d/*; do
        case $file in *.conf | *.conflist | *.json) [ ! -f "$file" ] || [ $# = 16 ] || set -- "$@" "$file" ;; esac
    done
    [ $# -gt 1 ] || return 0
    for file; do
        plugins=$(grep -sowE 'flannel|calico|cilium|multus|istio|linkerd' "$file" | sort -u | paste -sd ,)
        emit cni_configuration "${plugins:--} ${file##*/}"
    done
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
    processes
    installed_state
    certificates
    kubelet_credentials
    node_services
    node_resources
    node_configuration
    printf 'pooldeck-probe-end\n'
}
probe
