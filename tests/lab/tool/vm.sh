# shellcheck shell=bash disable=SC2154  # sourced after host.sh, together with server.sh
# Lab servers with their own kernel, named vNN. The kernel is booted directly, so the disks have no boot loader.
# Emulation is about 20 times slower than a container, so the host installs a node's packages and images.
# Without KVM, a server of the variant `any-kernel` runs on User-mode Linux (UML), which is much faster than emulation.

is_vm() { [ "${1:0:1}" = v ]; }
SWAP_START_MIB=1 ROOT_START_MIB=513
VLAN=77 # of the servers that have a bond

# Some hosts have a /dev/kvm without hardware support, which cannot run a stock kernel.
has_kvm() { [ -w /dev/kvm ] && grep -qwE 'vmx|svm' /proc/cpuinfo; }
has_bond() { [[ $(server_spec "$1") = *' bond '* ]]; }
# vlan_switch.py supports only UML.
is_uml() { has_bond "$1" || { [[ $(server_spec "$1") = *' any-kernel' ]] && ! has_kvm; }; }

# create_vm_disk NAME: partitions a disk as Debian's installer does, and leaves its root file system mounted.
create_vm_disk() {
  local server image swap codename variant
  server=$(server_dir "$1")
  read -r _ _ _ _ _ codename variant <<<"$(server_spec "$1")"
  if is_uml "$1"; then
    locked packages "$lab_source/../../.ci/install" fdisk ethtool
    variant=uml
  else
    locked packages "$lab_source/../../.ci/install" fdisk qemu-system-x86
  fi
  image=$("$artifacts/vm-image" "$codename" "$variant")
  echo "$image" >"$server/image"
  truncate -s 24G "$server/disk"
  sfdisk -q "$server/disk" <<END
label: gpt
start=${SWAP_START_MIB}MiB, size=$((ROOT_START_MIB - SWAP_START_MIB))MiB, type=swap
start=${ROOT_START_MIB}MiB, size=23GiB, type="Linux root (x86-64)"
END
  swap=$(losetup -f --show -o ${SWAP_START_MIB}MiB --sizelimit $((ROOT_START_MIB - SWAP_START_MIB))MiB "$server/disk")
  mkswap -q -L swap "$swap"
  losetup -d "$swap"
  mkfs.ext4 -q -F -L root -d "$image" -E offset=$((ROOT_START_MIB << 20)),nodiscard "$server/disk" 23G
  mount -o loop,offset=$((ROOT_START_MIB << 20)) "$server/disk" "$server/root"
  printf '%s\n' 'LABEL=root / ext4 errors=remount-ro 0 1' 'LABEL=swap none swap sw 0 0' >"$server/root/etc/fstab"
  ! is_uml "$1" || install_uml_kernel "$1"
}
install_uml_kernel() {
  local server kernel cores gib
  server=$(server_dir "$1") kernel=$("$artifacts/uml/build")
  echo "$kernel" >"$server/kernel"
  mkdir -p "$server/root/usr/lib/modules"
  cp -a "$kernel"/lib/modules/* "$server/root/usr/lib/modules/"

  # The kubelet needs a clock speed, which UML's /proc/cpuinfo lacks.
  read -r cores gib _ <<<"$(server_spec "$1")"
  mkdir "$server/hardware"
  python3 "$tool/hardware.py" "$server/hardware" "$cores" "$gib"
  cp "$server/hardware/cpuinfo" "$server/root/etc/cpuinfo"
  echo '/etc/cpuinfo /proc/cpuinfo none bind 0 0' >>"$server/root/etc/fstab"
}

# configure_bond NAME: moves the server's address to a VLAN on a bond of two NICs, as on most physical servers.
configure_bond() (
  cd "$(server_dir "$1")/root/etc/systemd/network" || exit
  sed -i "s/^Name=.*/Name=bond0.$VLAN/" 10-rack.network
  printf '[NetDev]\nName=bond0\nKind=bond\n\n[Bond]\nMode=active-backup\n' >20-bond.netdev
  printf '[NetDev]\nName=bond0.%s\nKind=vlan\n\n[VLAN]\nId=%s\n' $VLAN $VLAN >20-vlan.netdev
  printf '[Match]\nName=vec*\n\n[Network]\nBond=bond0\n' >20-ports.network
  printf '[Match]\nName=bond0\n\n[Link]\nRequiredForOnline=no\n\n[Network]\nLinkLocalAddressing=no\nVLAN=bond0.%s\n' $VLAN >20-bond.network
)

# finish_vm_disk NAME: installs the mirror's packages and images, as on a warm spare, and unmounts the disk.
finish_vm_disk() {
  local root mirror
  root=$(server_dir "$1")/root mirror=$(<"$dir/mirror")
  cp -t "$root/tmp" "$mirror"/apt/kube*.deb "$mirror"/apt/containerd/pool/*.deb
  (cd "$mirror/registry/docker/registry/v2/repositories" && find . -path '*/_manifests/tags/*' -prune -print) |
    sed "s|^\.|$net.1:5000|; s|/_manifests/tags/|:|" >"$root/tmp/images"
  # shellcheck disable=SC2016  # expanded by the inner shell
  inside unshare --mount --pid --fork --kill-child --mount-proc="$root/proc" bash -euc 'mount --rbind /dev "$1/dev"; exec chroot "$1" bash -eus' - "$root" \
    >"$(server_dir "$1")/install.log" 2>&1 <<'END' || { tail -n 20 "$(server_dir "$1")/install.log" >&2; return 1; }
mount -t tmpfs tmpfs /run
apt-get -qq update
DEBIAN_FRONTEND=noninteractive apt-get -qq -y --no-install-recommends install /tmp/*.deb </dev/null
systemctl -q disable kubelet
containerd &
until [ -S /run/containerd/containerd.sock ]; do kill -0 $!; sleep 0.1; done
xargs -n 1 ctr -n k8s.io images pull --local --plain-http </tmp/images >/dev/null
kill $! && wait
rm /tmp/*
policy=/etc/selinux/default/contexts/files/file_contexts
[ ! -e $policy ] || { umount -l /dev /run && setfiles -F -e /proc $policy /; }
END
  umount "$root"
}

# run_vm NAME: runs the guest until it powers off. The console goes to stdout.
run_vm() { if is_uml "$1"; then run_uml "$1"; else run_qemu "$1"; fi; }
# mac_address NAME NIC_NUMBER
mac_address() { printf '52:54:00:00:%02x:%02x' "$2" "$(host_octet "$1")"; }
connect_tap() {
  inside ip tuntap add "vb-$1" mode tap
  inside ip link set "vb-$1" master "$(bridge_of "$1")" up
}

# connect_uml_nic NAME: sets `nics`. UML's tap transport panics with SMP, so this uses a raw socket on a veth pair.
connect_uml_nic() {
  inside ip link add "vb-$1" type veth peer name "vg-$1"
  inside ethtool -K "vb-$1" tx off tso off gso off
  inside sysctl -qw "net.ipv4.conf.vg-$1.arp_ignore=8" "net.ipv6.conf.vg-$1.disable_ipv6=1"
  inside ip link set "vg-$1" promisc on up
  inside ip link set "vb-$1" master "$(bridge_of "$1")" up
  nics=("vec0:transport=raw,ifname=vg-$1,mac=$(mac_address "$1" 0)")
}
# connect_uml_bond NAME: sets `nics` to two NICs on a switch that accepts only tagged frames.
connect_uml_bond() {
  local socket number
  socket=$(server_dir "$1")/switch nics=()
  rm -f "$socket"
  connect_tap "$1"
  nsenter --net="/run/netns/$lab_id" python3 "$tool/vlan_switch.py" "$socket" "vb-$1" $VLAN &
  # The server counts as running for as long as any of its processes does.
  # shellcheck disable=SC2064 # the PID is known now
  trap "kill $!" EXIT
  wait_for 10 "the switch of \`$1\`" test -S "$socket"
  for number in 0 1; do nics+=("vec$number:transport=bess,dst=$socket,mac=$(mac_address "$1" $number)"); done
}

run_uml() {
  local server cores gib nics
  server=$(server_dir "$1")
  read -r cores gib _ <<<"$(server_spec "$1")"
  if has_bond "$1"; then connect_uml_bond "$1"; else connect_uml_nic "$1"; fi

  # With `seccomp=on`, the guest's processes are not isolated from its kernel. They are all the lab's own programs.
  # UML keeps the guest's memory in a file in TMPDIR.
  enter_cgroup "$1/box"
  TMPDIR=/dev/shm inside "$(<"$server/kernel")/linux" "mem=${gib}G" "ncpus=$cores" seccomp=on "ubd0=$server/disk" root=/dev/ubda2 rw \
    "uml_dir=$server" con=null con0=null,fd:1 quiet "${nics[@]}"
}

run_qemu() {
  local server image cores gib variant accelerator cmdline='root=LABEL=root console=ttyS0 quiet net.ifnames=0 mitigations=off'
  server=$(server_dir "$1")
  image=$(<"$server/image")
  read -r cores gib _ _ _ _ variant <<<"$(server_spec "$1")"
  if has_kvm; then
    accelerator=(-accel kvm -cpu host)
  else
    accelerator=(-accel "tcg,thread=multi,tb-size=1024" -cpu Nehalem)
    # With address space randomization, QEMU 7.2 needs five times the CPU time to start a process.
    cmdline+=' norandmaps'
    # Each context switch flushes QEMU's caches. Coarse timers limit how often the Go runtime causes one.
    cmdline+=' highres=off'
  fi
  [ "$variant" != selinux ] || cmdline+=' security=selinux enforcing=1'
  connect_tap "$1"
  enter_cgroup "$1/box"
  inside qemu-system-x86_64 "${accelerator[@]}" -smp "$cores" -m "${gib}G" -uuid "$(<"$(identity_dir "$1")/uuid")" -nodefaults -display none -serial stdio \
    -kernel "$image/vmlinuz" -initrd "$image/initrd.img" -append "$cmdline" \
    -drive "file=$server/disk,format=raw,if=virtio,cache=unsafe" -device virtio-rng-pci -netdev "tap,id=net,ifname=vb-$1,script=no,downscript=no" \
    -device "virtio-net-pci,netdev=net,mac=$(mac_address "$1" 0),romfile="
}

# vm_exec NAME COMMAND...: like server_exec, but over SSH.
vm_exec() {
  inside ${EXEC_TIMEOUT:+timeout -s KILL "$EXEC_TIMEOUT"} ssh -F "$dir/ssh_config" -o ConnectTimeout=60 -o UserKnownHostsFile=/dev/null \
    -o StrictHostKeyChecking=no -o LogLevel=ERROR "$1" "$(printf '%q ' "${@:2}")" 9>&-
}
