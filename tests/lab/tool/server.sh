# shellcheck shell=bash disable=SC2154  # sourced after host.sh
# Provisions, boots and removes lab servers. Sourced by `lab`.
. "$tool/vm.sh"

DISK_SIZE=32G # of each container; the image is sparse

server_dir() { echo "$dir/servers/$1"; }
identity_dir() { echo "$dir/identity/$1"; }
server_names() { find "$dir/servers" -mindepth 1 -maxdepth 1 -printf '%f\n' 2>/dev/null | sort; }
exists() { [ -e "$(server_dir "$1")/.made" ] || { echo "unknown server \`$1\`" >&2; return 1; }; }

# server_spec NAME: prints cores, GiB, login user, secondary NIC, /etc/hosts flag, codename and VM variant from the `servers` table.
server_spec() { awk -v name="$1" '$1 == name || $1 == "*" {print $2, $3, $4, $5, $6, $7, $8; exit}' "$lab_source/servers"; }

host_octet() {
  case $1 in
    [sr][0-9][0-9]) echo $((10 + 10#${1#?})) ;;
    v0[0-9]) echo $((120 + ${1#v0})) ;;
    f[0-9][0-9]) echo $((200 + 10#${1#f})) ;;
    *) echo "invalid server name \`$1\`: expected sNN, rNN, v0N or fNN" >&2; return 2 ;;
  esac
}
bridge_of() { case $1 in r*) echo routed ;; *) echo rack ;; esac; }
subnet_of() { case $1 in r*) echo "$routed" ;; *) echo "$net" ;; esac; }
address() { echo "$(subnet_of "$1").$(host_octet "$1")"; }

# Prints the host PID of the server's init process, or of one process of its VM.
init_pid() {
  local pid command
  ! is_vm "$1" || { cgroup_pids "$1/box" | tail -n 1; return; }
  # Every `lab exec` calls this, so one grep reads the status of all processes.
  for pid in $(cgroup_pids "$1/box" | sed 's|.*|/proc/&/status|' | xargs -r grep -lsE '^NSpid:.*\s1$' | cut -d/ -f3); do
    ! read -r command 2>/dev/null <"/proc/$pid/comm" || [ "$command" != systemd ] || { echo "$pid"; return; }
  done
}

# server_exec NAME COMMAND...: runs a command on the server as root, without SSH.
server_exec() {
  local pid
  pid=$(init_pid "$1")
  [ -n "$pid" ] || { echo "server \`$1\` is off" >&2; return 1; }
  ! is_vm "$1" || { vm_exec "$@"; return; }
  shift
  # nsenter can hang on a server that is shutting down. EXEC_TIMEOUT (seconds) bounds that.
  ${EXEC_TIMEOUT:+timeout -s KILL "$EXEC_TIMEOUT"} nsenter -t "$pid" -m -u -i -n -p -C -- env -i HOME=/root TERM="${TERM:-dumb}" PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin "$@"
}

# ssh_ready NAME: succeeds once SSH login works. The host key is irrelevant for this readiness check.
ssh_ready() {
  ! is_vm "$1" || { vm_exec "$1" true </dev/null; return; }
  inside ssh -F "$dir/ssh_config" -o ConnectTimeout=2 -o ControlPath=none -o UserKnownHostsFile=/dev/null -o StrictHostKeyChecking=no -o LogLevel=ERROR "$1" true 9>&-
}

generate_identity() {
  local target
  target=$(identity_dir "$1")
  [ ! -s "$target/uuid" ] || return 0
  rm -rf "$target"
  mkdir -p "$target/etc/ssh"
  ssh-keygen -q -A -f "$target" >/dev/null
  sed -i "s/root@.*/root@$1/" "$target"/etc/ssh/*.pub
  cat /proc/sys/kernel/random/uuid >"$target/uuid.new"
  mv "$target/uuid.new" "$target/uuid"
}

# provision NAME: installs the base system without booting it.
provision() {
  local name=$1 server login extra_nic in_hosts codename root file
  server=$(server_dir "$name")
  [ ! -e "$server/.made" ] || return 0
  read -r _ _ login extra_nic in_hosts codename _ <<<"$(server_spec "$name")"
  generate_identity "$name"
  wipe "$name"
  root=$server/root
  mkdir -p "$root"
  if is_vm "$name"; then create_vm_disk "$name"; else create_overlay "$name"; fi
  cp -p "$(identity_dir "$name")"/etc/ssh/* "$root/etc/ssh/"
  tr -d - <"$(identity_dir "$name")/uuid" >"$root/etc/machine-id"
  echo "$name" >"$root/etc/hostname"
  printf '127.0.0.1\tlocalhost\n' >"$root/etc/hosts"
  [ "$in_hosts" != yes ] || printf '127.0.1.1\t%s.lab\t%s\n' "$name" "$name" >>"$root/etc/hosts"
  echo "nameserver $external" >"$root/etc/resolv.conf"
  # Waiting for an IPv6 router would delay network-online.target, and so the kubelet, by 12 s on every boot.
  printf '[Match]\nName=host0 eth0 vec0\n\n[Network]\nIPv6AcceptRA=no\nAddress=%s/24\nGateway=%s.1\n' "$(address "$name")" "$(subnet_of "$name")" >"$root/etc/systemd/network/10-rack.network"
  ! has_bond "$name" || configure_bond "$name"
  [ "$extra_nic" != storage ] || printf '[Match]\nName=%s0\n\n[Link]\nRequiredForOnline=no\n\n[Network]\nAddress=%s.%s/24\n' \
    "$extra_nic" "$storage" "$(host_octet "$name")" >"$root/etc/systemd/network/20-$extra_nic.network"
  # Debian 12 servers cannot reach their sources and get dependencies from the Kubernetes repository, as in an
  # air-gapped site. Other releases have a working Debian mirror.
  if [ "$codename" != bookworm ]; then
    file=$("$artifacts/debian-packages" "$codename")
    ln -sfn "$file" "$dir/www/$codename"
    echo "deb [trusted=yes] http://$net.1:8080/$codename ./" >"$root/etc/apt/sources.list"
  fi
  file=$root/root
  if [ "$login" != root ]; then
    chroot "$root" useradd -m -s /bin/bash "$login"
    echo "$login ALL=(ALL) NOPASSWD: ALL" >"$root/etc/sudoers.d/$login"
    chmod 440 "$root/etc/sudoers.d/$login"
    echo 'PermitRootLogin no' >"$root/etc/ssh/sshd_config.d/root.conf"
    file=$root/home/$login
  fi
  install -d -m 700 "$file/.ssh"
  install -m 600 "$dir/key.pub" "$file/.ssh/authorized_keys"
  [ "$login" = root ] || chroot "$root" chown -R "$login:" "/home/$login/.ssh"
  ! is_vm "$name" || finish_vm_disk "$name"
  touch "$server/.made"
}
# create_overlay NAME: creates a container's disk, which holds /var/lib and its changes to the base system.
create_overlay() {
  local server base cores gib codename
  server=$(server_dir "$1")
  read -r cores gib _ _ _ codename _ <<<"$(server_spec "$1")"
  base=$("$artifacts/base/build" "$codename")
  truncate -s "$DISK_SIZE" "$server/disk"
  mkfs.ext4 -q -m 0 -E lazy_itable_init=1,lazy_journal_init=1 "$server/disk"
  mkdir "$server"/{fs,hardware}
  mount_disk "$1"
  mkdir "$server"/fs/{upper,work}
  echo "$base" >"$server/base"
  cp -a "$base/var/lib" "$server/fs/var-lib" # outside the overlay: containerd cannot nest overlayfs
  ln -s fs/var-lib "$server/var-lib"
  python3 "$tool/hardware.py" "$server/hardware" "$cores" "$gib"
  mount_root "$1"
}

# install_packages NAME PACKAGE...: installs Debian packages without changing the server's sources or package lists.
install_packages() {
  local name=$1 codename repository
  shift
  read -r _ _ _ _ _ codename _ <<<"$(server_spec "$name")"
  repository=$("$artifacts/debian-packages" "$codename" "$@")
  ln -sfn "$repository" "$dir/www/${repository##*/}"
  server_exec "$name" sh -eus "http://$net.1:8080/${repository##*/}" "$@" <<'REMOTE'
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
chmod 755 "$work"
mkdir "$work/lists"
echo "deb [trusted=yes] $1 ./" >"$work/sources.list"
shift
apt="apt-get -qq -y -o Dir::Etc::sourcelist=$work/sources.list -o Dir::Etc::sourceparts=- -o Dir::State::lists=$work/lists"
$apt update
DEBIAN_FRONTEND=noninteractive $apt -o Dpkg::Use-Pty=0 --no-install-recommends install "$@" </dev/null
REMOTE
}

mount_disk() {
  local server
  server=$(server_dir "$1")
  mountpoint -q "$server/fs" || mount -o loop,discard "$server/disk" "$server/fs"
}
mount_root() {
  local server
  server=$(server_dir "$1")
  mount_disk "$1"
  mountpoint -q "$server/root" || mount -t overlay overlay -o "lowerdir=$(cat "$server/base"),upperdir=$server/fs/upper,workdir=$server/fs/work" "$server/root"
}

# power_on NAME: starts the server unless it is running, and does not wait for it to boot.
power_on() { locked "power-$1" start_supervisor "$1"; }
start_supervisor() {
  exists "$1" || return
  touch "$(server_dir "$1")/on"
  [ -z "$(cgroup_pids "$1")" ] || return 0
  is_vm "$1" || mount_root "$1"
  # After a power cut, unclosed TCP connections keep the old network namespace and its links alive.
  inside ip link delete "vb-$1" 2>/dev/null || true
  inside ip link delete "second-$1" 2>/dev/null || true
  # The supervisor inherits the cgroup, so the next holder of the lock always finds it.
  (
    enter_cgroup "$1/power"
    setsid "$tool/supervise" "$1" >>"$(server_dir "$1")/console" 2>&1 </dev/null 7>&- 9>&- &
  )
}

# Simulates power loss: all processes are killed without a shutdown.
power_off() { locked "power-$1" kill_server "$1"; }
kill_server() {
  rm -f "$(server_dir "$1")/on"
  kill_cgroup "$1"
}

wipe() {
  local server point
  server=$(server_dir "$1")
  [ -e "$server" ] || return 0
  rm -f "$server/.made" # a concurrent `lab on` must not start it again
  power_off "$1"
  for point in "$server"/{root,fs}; do
    ! mountpoint -q "$point" || umount "$point" || umount -l "$point"
  done
  rm -rf --one-file-system "$server"
}

# Writes the SSH client configuration for all servers.
write_ssh_config() {
  local name login _
  mkdir -p "$dir/slow"
  {
    printf 'Include %s/slow/*\n' "$dir"
    for name in $(server_names); do
      read -r _ _ login _ <<<"$(server_spec "$name")"
      printf 'Host %s %s\n  HostName %s\n  User %s\n' "$name" "$(address "$name")" "$(address "$name")" "$login"
    done
    printf 'Host *\n  IdentityFile %s/key\n  IdentitiesOnly yes\n  UserKnownHostsFile %s/known_hosts\n  StrictHostKeyChecking yes\n  BatchMode yes\n' "$dir" "$dir"
  } >"$dir/ssh_config.new"
  mv "$dir/ssh_config.new" "$dir/ssh_config"
}
# Trusts the servers' current host keys.
write_known_hosts() {
  local name
  for name in $(server_names); do
    sed "s/^/$(address "$name") /" "$(identity_dir "$name")"/etc/ssh/*.pub || true # it may have been removed meanwhile
  done >"$dir/known_hosts.new"
  mv "$dir/known_hosts.new" "$dir/known_hosts"
}

# boot NAME...: boots servers in parallel and waits for SSH.
boot() {
  local name
  [ -f "$dir/key" ] || ssh-keygen -q -t ed25519 -N '' -C operator -f "$dir/key"
  for name in "$@"; do host_octet "$name" >/dev/null; done
  local pids=()
  for name in "$@"; do provision "$name" & pids+=($!); done
  for name in "${pids[@]}"; do wait "$name"; done
  start_servers "$@"
}
# start_servers NAME...: powers on provisioned servers and waits for SSH.
start_servers() {
  local name
  locked ssh write_ssh_config
  locked ssh write_known_hosts
  for name in "$@"; do power_on "$name"; done
  for name in "$@"; do
    wait_for 150 "SSH on \`$name\`" boot_ended "$name" || retry_boot "$name"
    ! is_switched_off "$name" || echo "server \`$name\` was powered off while it booted" >&2
  done
}
is_switched_off() { [ ! -e "$(server_dir "$1")/on" ]; } # by a command, unlike a server that crashed
boot_ended() { is_switched_off "$1" || ssh_ready "$1"; }
# retry_boot NAME: prints the console log and power-cycles the server.
retry_boot() {
  tail -n 15 "$(server_dir "$1")/console" >&2
  power_off "$1"
  power_on "$1"
  wait_for 300 "SSH on \`$1\` after a power cycle" boot_ended "$1"
}
