# shellcheck shell=bash disable=SC2154  # sourced after host.sh and server.sh
# Fault injection. Sourced by `lab`. Each fault is cleared by its counterpart or by `lab reset NAME`.

fault_disconnect() { inside ip link set "vb-$1" down; }
fault_reconnect() { inside ip link set "vb-$1" up; }
fault_freeze() { freeze_group "$1/box"; }
fault_thaw() { thaw_group "$1/box"; }

fault_reboot() {
  local before
  before=$(server_exec "$1" cat /proc/sys/kernel/random/boot_id)
  server_exec "$1" systemctl reboot
  wait_for 200 "\`$1\` to go down" boot_id_changed "$1" "$before"
  wait_for 300 "SSH on \`$1\`" ssh_ready "$1"
}
boot_id_changed() { local now && now=$(EXEC_TIMEOUT=10 server_exec "$1" cat /proc/sys/kernel/random/boot_id) && [ "$now" != "$2" ]; }

# Allocates all free blocks without writing them, so the sparse image does not grow on the host.
fault_disk_full() {
  server_exec "$1" sh -eus <<'REMOTE'
sync -f /var/lib # releases the blocks that are reserved for pending writes
# ext4 keeps what it allocated before it ran out of space.
fallocate -l "$(df -B1 --output=size /var/lib | tail -n 1 | tr -d ' ')" /var/lib/.full 2>/dev/null || true
[ "$(df -m --output=avail /var/lib | tail -n 1)" -le 16 ] || { echo 'failed to fill the disk with fallocate' >&2; exit 1; }
cat /dev/zero >>/var/lib/.full 2>/dev/null || true
REMOTE
}
fault_disk_free() { server_exec "$1" sh -ec 'rm -f /var/lib/.full; sync -f /var/lib'; }

fault_rekey() {
  rm -f "$(identity_dir "$1")"/etc/ssh/*
  ssh-keygen -q -A -f "$(identity_dir "$1")" >/dev/null
  tar -c -C "$(identity_dir "$1")/etc/ssh" . | server_exec "$1" tar -x --no-overwrite-dir -C /etc/ssh
  server_exec "$1" systemctl restart ssh
}

# The wall clock is shared with the host, so this wraps date(1) instead.
fault_clock() {
  server_exec "$1" sh -eus -- "$2" <<'REMOTE'
umount /usr/bin/date 2>/dev/null || true
[ "$1" != 0 ] || exit 0
mkdir -p /run/clock
cp /usr/bin/date /run/clock/real
cat >/run/clock/skewed <<WRAPPER
#!/bin/sh
for arg in "\$@"; do
  case \$arg in -d* | --date* | -s* | --set* | -f* | --file* | -r* | --reference*) exec /run/clock/real "\$@" ;; esac
done
exec /run/clock/real --date="$1 seconds" "\$@"
WRAPPER
chmod 755 /run/clock/skewed
mount --bind /run/clock/skewed /usr/bin/date
REMOTE
}

login_of() { awk '{print $3}' <<<"$(server_spec "$1")"; }
fault_no_sudo() { server_exec "$1" sed -i 's/NOPASSWD: //' "/etc/sudoers.d/$(login_of "$1")"; }
fault_sudo() { server_exec "$1" sed -i 's/(ALL) ALL/(ALL) NOPASSWD: ALL/' "/etc/sudoers.d/$(login_of "$1")"; }

fault_slow() {
  rm -f "$dir/slow/$1"
  [ "$2" = 0 ] || printf 'Host %s %s\n  ProxyCommand python3 %s/delay.py %%h %%p %s\n' "$1" "$(address "$1")" "$tool" "$2" >"$dir/slow/$1"
}

# reset NAME... [--new]: reinstalls and boots servers.
reset() {
  local name list=() new=
  for name in "$@"; do [ "$name" = --new ] && new=1 || list+=("$name"); done
  for name in "${list[@]}"; do
    wipe "$name"
    [ -z "$new" ] || rm -rf "$(identity_dir "$name")"
  done
  boot "${list[@]}"
}
