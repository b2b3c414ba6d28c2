# shellcheck shell=bash disable=SC2034  # the caller uses these variables
# Host-side resources of one lab: state directory, network namespaces and cgroups. Sourced by `lab`.
# Only processes, mounts and networks that belong to this lab are touched.

lab_source=$(realpath "$(dirname "${BASH_SOURCE[0]}")/..")
tool=$lab_source/tool
artifacts=$lab_source/artifacts
cache=${POOLDECK_LAB_CACHE:-$HOME/.cache/pooldeck-lab}
dir=$(realpath -m "${LAB_DIR:-/var/tmp/pooldeck-lab}")
net=${LAB_NET:-10.77.0}
lab_id=pooldeck-$(sha256sum <<<"$dir" | cut -c1-8)
external=192.0.2.2   # a host outside the server subnet, in a documentation range (RFC 5737)
routed=198.51.100 # second server subnet, one router hop from the first
storage=192.168.77 # subnet of the secondary NICs

# Runs a command in the lab's network namespace. `ip netns exec` would hide /sys/fs/cgroup.
inside() { nsenter --net="/run/netns/$lab_id" -- "$@"; }

# Lists cgroup mounts: one per controller plus a v2 mount on cgroup v1 hosts, or just one on v2 hosts.
cgroup_hierarchies() { awk '$3 ~ "^cgroup2?$" && $2 ~ "^/sys/fs/cgroup" {print $2}' /proc/self/mounts; }

# Prints a hierarchy that tracks every process of the lab.
tracking_hierarchy() { cgroup_hierarchies | grep -m1 -E '/(pids|memory)$' || echo /sys/fs/cgroup; }

# enter_cgroup GROUP [CPUS]: moves the calling process into the lab's cgroup GROUP in every hierarchy.
enter_cgroup() {
  local top group part cpus=${2:-$(seq -s, 0 $(($(nproc --all) - 1)))}
  for top in $(cgroup_hierarchies); do
    group=$top
    for part in "$lab_id" ${1//\// }; do
      delegate_controllers "$group"
      group=$group/$part
      mkdir -p "$group"
      [ ! -e "$group/cpuset.cpus" ] || [ -s "$group/cpuset.mems" ] || echo 0 >"$group/cpuset.mems"
      [ ! -e "$group/cpuset.cpus" ] || echo "$cpus" >"$group/cpuset.cpus" 2>/dev/null || true
    done
    echo "$BASHPID" >"$group/cgroup.procs"
    # Raise the CPU weight so that a compiler on the same host does not starve the servers.
    [ ! -e "$top/$lab_id/cpu.shares" ] || echo 8192 >"$top/$lab_id/cpu.shares"
    [ ! -e "$top/$lab_id/cpu.weight" ] || echo 800 >"$top/$lab_id/cpu.weight"
  done
}
# With cgroup v2, children get only the controllers that the parent delegates.
delegate_controllers() {
  [ -e /sys/fs/cgroup/cgroup.controllers ] || return 0
  sed 's/[a-z]\+/+&/g' "$1/cgroup.controllers" >"$1/cgroup.subtree_control" 2>/dev/null || true
}

cgroup_pids() { find "$(tracking_hierarchy)/$lab_id${1:+/$1}" -name cgroup.procs -exec cat {} + 2>/dev/null || true; }

# kill_cgroup GROUP: kills all processes in GROUP ("" for the whole lab) and removes the cgroups.
kill_cgroup() {
  local top deadline=$((SECONDS + 20)) list
  while list=$(cgroup_pids "$1") && [ -n "$list" ]; do
    thaw_group "$1"
    # shellcheck disable=SC2086  # split the PID list
    kill -KILL $list 2>/dev/null || true
    [ $SECONDS -lt $deadline ] || { echo "failed to kill processes in \`$lab_id/$1\`: $list" >&2; return 1; }
    sleep 0.02
  done
  for top in $(cgroup_hierarchies); do
    [ ! -d "$top/$lab_id${1:+/$1}" ] || find "$top/$lab_id${1:+/$1}" -depth -type d -exec rmdir {} + 2>/dev/null || true
  done
}

freeze_group() {
  local frozen=/sys/fs/cgroup/$lab_id/$1/cgroup.freeze
  if [ -e "$frozen" ]; then echo 1 >"$frozen"; else echo FROZEN >"/sys/fs/cgroup/freezer/$lab_id/$1/freezer.state"; fi
}
thaw_group() {
  local state
  find "/sys/fs/cgroup/freezer/$lab_id${1:+/$1}" "/sys/fs/cgroup/$lab_id${1:+/$1}" -name freezer.state -o -name cgroup.freeze 2>/dev/null \
    | while read -r state; do
      case $state in *freezer.state) echo THAWED >"$state" ;; *) echo 0 >"$state" ;; esac
    done || true
}

# wait_for SECONDS DESCRIPTION COMMAND...: polls until the command succeeds.
wait_for() {
  local deadline=$((SECONDS + $1)) what=$2
  shift 2
  until "$@" >/dev/null 2>&1; do
    [ $SECONDS -lt $deadline ] || { echo "timed out waiting for $what" >&2; return 1; }
    sleep 0.05
  done
}

# locked NAME COMMAND...: runs a command in a subshell that holds the lock NAME. Background processes must close
# descriptor 7.
locked() (
  mkdir -p "$dir/locks"
  exec 7>"$dir/locks/$1"
  flock 7
  "${@:2}"
)

# serve NAME COMMAND...: starts a background service unless it is running. `lab down` stops it.
serve() {
  local name=$1
  shift
  [ -z "$(cgroup_pids "service-$name")" ] || return 0
  (enter_cgroup "service-$name"; exec setsid nsenter --net="/run/netns/${SERVE_IN:-$lab_id}" -- "$@") >"$dir/$name.log" 2>&1 </dev/null 9>&- &
}

network_up() {
  local netns bridge
  for netns in "$lab_id" "$lab_id-external"; do
    nsenter --net="/run/netns/$netns" true 2>/dev/null || { # a crash can leave a stale namespace file
      ip netns del "$netns" 2>/dev/null || true
      ip netns add "$netns"
    }
    ip -n "$netns" link set lo up
  done
  for bridge in rack routed storage; do
    ip -n "$lab_id" link show "$bridge" >/dev/null 2>&1 || ip -n "$lab_id" link add "$bridge" type bridge
    ip -n "$lab_id" link set "$bridge" up
  done
  ip -n "$lab_id" addr replace "$net.1/24" dev rack
  ip -n "$lab_id" addr replace "$routed.1/24" dev routed
  # The external host has no route to pod CIDRs, so pod traffic reaches it only when masqueraded.
  ip -n "$lab_id" link show out >/dev/null 2>&1 || ip -n "$lab_id" link add out type veth peer name in netns "$lab_id-external"
  ip -n "$lab_id" addr replace 192.0.2.1/24 dev out
  ip -n "$lab_id" link set out up
  ip -n "$lab_id-external" addr replace "$external/24" dev in
  ip -n "$lab_id-external" link set in up
  ip -n "$lab_id-external" route replace "$net.0/24" via 192.0.2.1
  ip -n "$lab_id-external" route replace "$routed.0/24" via 192.0.2.1
  inside sysctl -qw net.ipv4.ip_forward=1
  configure_kernel
  SERVE_IN=$lab_id-external serve external python3 "$tool/external_host.py" "$external" "$net" "$routed"
  wait_for 10 "the external host" inside python3 -c "import urllib.request as u; u.urlopen('http://$external/', timeout=1)"
}

# Kernel settings that are not namespaced, so servers cannot set them.
configure_kernel() {
  modprobe -qa overlay br_netfilter nf_conntrack vxlan 2>/dev/null || true             # may be built in
  [ "$(cat /proc/sys/fs/inotify/max_user_instances)" -ge 8192 ] || sysctl -qw fs.inotify.max_user_instances=8192 # the default of 128 runs out at 16 servers
  sysctl -qw net.netfilter.nf_conntrack_max=131072 || true                             # the value that kube-proxy would try to write
  modules >/dev/null # before servers boot in parallel and each would generate the index
}

# Prints the directory to mount as /lib/modules. For a kernel without modules, generates an index so that modprobe
# reports the required ones as built in.
modules() {
  local release
  release=$(uname -r)
  [ ! -d "/lib/modules/$release" ] || { echo /lib/modules; return; }
  local generated=$dir/kernel/lib/modules
  if [ ! -e "$generated/$release/modules.dep" ]; then
    mkdir -p "$generated/$release"
    : >"$generated/$release/modules.order"
    printf 'kernel/%s.ko\n' fs/overlayfs/overlay net/bridge/br_netfilter net/netfilter/nf_conntrack drivers/net/vxlan/vxlan >"$generated/$release/modules.builtin"
    depmod -b "$dir/kernel" "$release" 2>/dev/null
  fi
  echo "$generated"
}

network_down() {
  local netns pid
  for netns in "$lab_id" "$lab_id-external"; do
    [ -e "/run/netns/$netns" ] || continue
    for pid in $(ip netns pids "$netns" 2>/dev/null); do
      grep -qw "$pid" <<<"$own_pids" || kill -KILL "$pid" 2>/dev/null || true
    done
    ip netns del "$netns"
  done
}
own_pids="$$ $PPID" # never kill this script or its parent

unmount_all() {
  local point
  awk -v top="$dir/" 'index($2, top) == 1 {print $2}' /proc/self/mounts | sort -r | while read -r point; do
    umount "$point" 2>/dev/null || umount -l "$point"
  done
}
