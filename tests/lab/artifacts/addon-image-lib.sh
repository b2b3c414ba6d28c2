# shellcheck shell=bash disable=SC2154,SC2034  # the caller sets `here` and `work`, and image-lib.sh reads `tree`
# What the images of add-ons need besides image-lib.sh.

# conda PACKAGE VERSION: prints the directory of its programs.
conda() {
  [ -d "$cache/$1-$2/bin" ] || micromamba create -q -y -p "$cache/$1-$2" -c conda-forge "$1=$2" >&2
  echo "$cache/$1-$2/bin"
}
helm_program() { echo "$(conda kubernetes-helm 4.2.0)/helm"; }
traefik_program() { echo "$(conda traefik 3.7.1)/traefik"; } # conda-forge has no later patch release

with_kube_router_tools() {
  with_busybox "$1"
  with_netfilter "$1"
  with_libraries "$1" /usr/sbin/ipset
}

mount_debian_tree() { # sets `tree` to the servers' base system with its packages, as an overlay in $work
  local file
  tree=$work/tree
  mkdir "$work"/{tree,upper,overlay}
  mount -t overlay overlay -o "lowerdir=$("$here/base/build"),upperdir=$work/upper,workdir=$work/overlay" "$tree"
  for file in "$("$here/debian-packages" bookworm)"/*.deb; do
    dpkg-deb --fsys-tarfile "$file" | tar -x --keep-directory-symlink -C "$tree"
  done
  chroot "$tree" ldconfig
}
