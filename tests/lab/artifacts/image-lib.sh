# shellcheck shell=bash disable=SC2154  # the caller sets `tree`
# Copies programs from the Debian tree at $tree into the root of an image.

with_libraries() { # ROOT FILE...: copies files and their shared libraries into ROOT
  local root=$1 file library
  shift
  mkdir -p "$root"/{run,tmp,usr/bin,usr/sbin,usr/lib/x86_64-linux-gnu,usr/lib64}
  for file in bin sbin lib lib64; do ln -sfn "usr/$file" "$root/$file"; done
  for file in "$@"; do
    { echo "$file"; chroot "$tree" ldd "$file" | grep -o '/[^ ]*'; } | while read -r library; do
      install -D "$tree$library" "$root$library"
    done
  done
}
with_busybox() { # dynamically linked, because glibc needs shared libraries for DNS
  with_libraries "$1" /usr/bin/busybox
  chroot "$1" /usr/bin/busybox --install -s /usr/bin
}
with_netfilter() {
  local link
  with_libraries "$1" /usr/sbin/xtables-nft-multi /usr/sbin/nft /usr/sbin/conntrack /usr/lib/x86_64-linux-gnu/libm.so.6
  cp -aL "$tree/usr/lib/x86_64-linux-gnu/xtables" "$1/usr/lib/x86_64-linux-gnu/"
  for link in iptables iptables-save iptables-restore ip6tables ip6tables-save ip6tables-restore; do
    ln -s xtables-nft-multi "$1/usr/sbin/$link"
  done
}
