# shellcheck shell=bash disable=SC2154  # sourced after host.sh, together with server.sh
# Lab servers with their own kernel, named vNN. QEMU boots the kernel directly, so the disks have no boot loader.
# Emulation is about 20 times slower than a container, so the host installs a node's packages and images.

is_vm() { [ "${1:0:1}" = v ]; }
SWAP_START_MIB=1 ROOT_START_MIB=513

# create_vm_disk NAME: partitions a disk as Debian's installer does, and leaves its root file system mounted.
create_vm_disk() {
  local server image swap codename variant
  server=$(server_dir "$1")
  type -P qemu-system-x86_64 sfdisk >/dev/null || apt-get -qq -y --no-install-recommends install qemu-system-x86 fdisk >/dev/null
  read -r _ _ _ _ _ codename variant <<<"$(server_spec "$1")"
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
}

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

# run_vm NAME: runs QEMU until the guest powers off. The console goes to stdout.
run_vm() {
  local server image cores gib variant accelerator cmdline='root=LABEL=root console=ttyS0 quiet net.ifnames=0 mitigations=off'
  server=$(server_dir "$1")
  image=$(<"$server/image")
  read -r cores gib _ _ _ _ variant <<<"$(server_spec "$1")"
  # Some hosts have a /dev/kvm without hardware support, which cannot run a stock kernel.
  if [ -w /dev/kvm ] && grep -qwE 'vmx|svm' /proc/cpuinfo; then
    accelerator=(-accel kvm -cpu host)
  else
    accelerator=(-accel "tcg,thread=multi,tb-size=1024" -cpu Nehalem)
    # With address space randomization, QEMU 7.2 needs five times the CPU time to start a process.
    cmdline+=' norandmaps'
    # Each context switch flushes QEMU's caches. Coarse timers limit how often the Go runtime causes one.
    cmdline+=' highres=off'
  fi
  [ "$variant" != selinux ] || cmdline+=' security=selinux enforcing=1'
  inside ip tuntap add "vb-$1" mode tap
  inside ip link set "vb-$1" master "$(bridge_of "$1")" up
  enter_cgroup "$1/box"
  inside qemu-system-x86_64 "${accelerator[@]}" -smp "$cores" -m "${gib}G" -uuid "$(<"$(identity_dir "$1")/uuid")" -nodefaults -display none -serial stdio \
    -kernel "$image/vmlinuz" -initrd "$image/initrd.img" -append "$cmdline" \
    -drive "file=$server/disk,format=raw,if=virtio,cache=unsafe" -device virtio-rng-pci -netdev "tap,id=net,ifname=vb-$1,script=no,downscript=no" \
    -device "virtio-net-pci,netdev=net,mac=$(printf '52:54:00:00:00:%02x' "$(host_octet "$1")"),romfile="
}

# vm_exec NAME COMMAND...: like server_exec, but over SSH.
vm_exec() {
  inside ${EXEC_TIMEOUT:+timeout -s KILL "$EXEC_TIMEOUT"} ssh -F "$dir/ssh_config" -o ConnectTimeout=60 -o UserKnownHostsFile=/dev/null \
    -o StrictHostKeyChecking=no -o LogLevel=ERROR "$1" "$(printf '%q ' "${@:2}")" 9>&-
}
