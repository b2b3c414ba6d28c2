# shellcheck shell=sh
# Checks whether this server can become a node and reports every problem at once.
# Its only change is an /etc/hosts entry when the server cannot resolve its own name. Without it, the kubelet
# waits 10 s before each pod and `kubeadm init` times out.
# Facts: a minimal install has perl-base but may lack curl. Files and ports from this pool's own init or join
# are not conflicts.
needs_proxy() { true; }
list_problems() {
    [ "$(id -u)" = 0 ] || say 'root access is required'
    [ -d /run/systemd/system ] || say 'systemd is not running'
    check_hostname
    check_clock
    check_disk
    check_swap
    check_cgroup
    check_apt
    check_mirrors
    check_resolver
    has_marker kubernetes || {
        check_existing_install
        check_ports
        check_containers
        check_firewall
    }
}

hostnames() { printf '%s\n%s\n' "$(cat /proc/sys/kernel/hostname)" "$POOLDECK_SERVER" | sort -u; }
check_hostname() {
    for name in $(hostnames); do
        timeout 2 getent hosts "$name" >/dev/null || say "hostname $name does not resolve"
    done
}
# POOLDECK_NOW is the captain's time when the script was sent, so subtract the time spent here since then.
started=$(uptime_seconds)
check_clock() {
    [ -n "${POOLDECK_NOW:-}" ] || return 0
    off=$(($(date +%s) - POOLDECK_NOW - $(uptime_seconds) + started))
    if [ "${off#-}" -gt 30 ]; then say "clock is off by ${off}s (limit: 30s); enable NTP"; fi
}
check_disk() {
    free=$(df -B1 --output=avail /var/lib | tail -n 1 | tr -d ' ')
    if [ "$free" -lt "${POOLDECK_MIN_DISK:-0}" ]; then say "/var/lib has $((free / 1048576)) MiB free, $((POOLDECK_MIN_DISK / 1048576)) MiB required"; fi
}
check_swap() {
    [ "$(wc -l </proc/swaps)" -gt 1 ] || return 0
    used=$(awk 'NR > 1 {kb += $4} END {print kb + 0}' /proc/swaps)
    available=$(awk '/^MemAvailable/ {print $2}' /proc/meminfo)
    if [ "$used" -gt "$available" ]; then say "cannot disable swap: $((used / 1024)) MiB in use, but only $((available / 1024)) MiB of memory available"; fi
    if systemd-detect-virt -qc; then say 'cannot disable swap inside a container; disable it on the host'; fi
}
check_cgroup() {
    [ ! -e /sys/fs/cgroup/cgroup.controllers ] || return 0
    minor=${POOLDECK_VERSION:-v1.0} minor=${minor#v1.} minor=${minor%%.*}
    if [ "$minor" -ge 35 ]; then say "Kubernetes 1.$minor requires cgroup v2, found v1"; fi
}
check_apt() {
    holder=$(packages_lock_holder)
    [ -z "$holder" ] || say "apt is locked ($holder)"
}
check_mirrors() {
    for mirror in ${POOLDECK_MIRRORS:-}; do
        ! reachable "$mirror" || continue
        # An insecure registry may still serve only HTTPS.
        case $mirror in http://*/v2/) ! reachable "https://${mirror#http://}" || continue ;; esac
        say "$mirror is unreachable"
    done
}
# Any response counts, and certificates are not verified because ca-certificates may not be installed yet.
# Behind a proxy the check needs curl and is skipped without it.
reachable() {
    if has curl; then curl -k -s -o /dev/null -m 8 "$1"; return; fi
    [ -z "${http_proxy:-}${https_proxy:-}" ] || return 0
    host=${1#*://} host=${host%%/*}
    case $1:$host in
        *:*:*:*) ;;
        https:*) host=$host:443 ;;
        *) host=$host:80 ;;
    esac
    timeout 8 perl -MIO::Socket::INET -e 'exit !IO::Socket::INET->new(PeerAddr => $ARGV[0], Timeout => 5)' "$host"
}
# CoreDNS forwards to the node's /etc/resolv.conf. With systemd-resolved, kubeadm uses the upstream file instead.
check_resolver() {
    ! systemctl -q is-active systemd-resolved || return 0
    own=$(awk '$1 == "nameserver" && $2 ~ /^(127\.|::1$)/ {print $2; exit}' /etc/resolv.conf 2>/dev/null)
    [ -z "$own" ] || say "/etc/resolv.conf uses loopback nameserver $own, which causes a CoreDNS forwarding loop; use one that pods can reach"
}
check_existing_install() {
    for file in /etc/kubernetes/kubelet.conf /etc/kubernetes/admin.conf /etc/kubernetes/manifests/*.yaml /etc/cni/net.d/*; do
        [ ! -e "$file" ] || [ "$file" = /etc/cni/net.d/10-pooldeck.conflist ] || say "$file is from another Kubernetes installation"
    done
    # Cleanup deletes all of /etc/kubernetes, so it must not contain unrelated files.
    find /etc/kubernetes ! -type d ! -name kubelet.conf ! -name admin.conf ! -path '*/manifests/*' \
        \( ! -path '*/tmp/*' -o -path '*/kubeadm-backup-etcd-*' \) 2>/dev/null | head -n 5 |
        while read -r file; do say "$file would be deleted when the server leaves the pool; move it elsewhere"; done
    [ "$POOLDECK_ROLE" = worker ] || check_etcd_dir
    ! is_running kubelet || say 'a kubelet is already running'
    [ -d /etc/pooldeck ] || [ ! -e /sys/class/net/cni0 ] || say 'interface cni0 is from another Kubernetes installation'
}
# kubeadm requires an empty directory. A dedicated disk contains lost+found.
check_etcd_dir() {
    if [ -e /var/lib/etcd/member ]; then
        say '/var/lib/etcd contains data from another cluster'
    elif [ -n "$(ls -A /var/lib/etcd 2>/dev/null)" ]; then
        say '/var/lib/etcd is not empty; on a dedicated disk, run `rmdir /var/lib/etcd/lost+found`'
    fi
}
check_ports() {
    ports='10250 10256'
    [ "$POOLDECK_ROLE" = worker ] || ports="$ports 6443 2379 2380 2381 10257 10259"
    # In /proc/net/tcp, field 2 is the local address with a hex port, and state 0A is LISTEN.
    listening=" $(awk '$4 == "0A" {n = split($2, part, ":"); print part[n]}' /proc/net/tcp /proc/net/tcp6 2>/dev/null | sort -u | tr '\n' ' ') "
    for port in $ports; do
        case $listening in
            *" $(printf %04X "$port") "*) say "port $port is in use" ;;
        esac
    done
}
check_containers() {
    count=$(cat /proc/[0-9]*/comm 2>/dev/null | grep -cE "^(containerd-shim|conmon|lxc-start)" || :)
    [ "$count" = 0 ] || say "$count unmanaged containers are running"
}

# Reports required traffic (POOLDECK_INBOUND, a list of SOURCE:PORT) that the firewall certainly drops. A rule
# that cannot be interpreted is assumed to accept.
# Facts: `nft` also lists rules written by iptables and ufw. `ip filter FORWARD` is skipped because the network
# step inserts its own chain first.
check_firewall() {
    # shellcheck disable=SC2086 # word splitting is intended
    set -- ${POOLDECK_INBOUND:-}
    [ $# != 0 ] && has nft || return 0
    link=$(ip -o route get "${1%:*}" | sed -n 's/.* dev \([^ ]*\).*/\1/p')
    range=$(ip -o route show match "${1%:*}" scope link | awk 'END {print $1}')
    # shellcheck disable=SC2016 # Perl variables
    nft list ruleset 2>/dev/null | perl -MSocket -e '
        my ($link, $range, $pods, @inbound) = @ARGV;
        my (%rules, %base, $table, $chain, %reported);
        while (<STDIN>) {
            s/ ?log prefix ".*?"| ?comment ".*?"| ?counter packets \d+ bytes \d+//g;
            if (/^table (\S+ \S+)/) { $table = $1 }
            elsif (/^\tchain (\S+)/) { $chain = "$table $1" }
            elsif (/^\t\}/) { $chain = "" }
            elsif (!$chain || $chain !~ /^(ip|inet) /) { }
            elsif (/type filter hook (input|forward) .*policy (\w+)/) { $base{$chain} = [$1, $2] }
            elsif (/^\t\ttype /) { }
            elsif (/^\t\t *(.+)/) { push @{$rules{$chain}}, $1 }
        }
        sub number { $_[0] =~ /^\d+(\.\d+){3}$/ ? unpack("N", inet_aton($_[0])) : $_[0] =~ /^\d+$/ ? $_[0] : undef }
        # Whether an nft set contains a value, or undef if unknown.
        sub has {
            my ($list, $value) = @_;
            for my $part (split /,/, $list) {
                return 1 if $part eq $value;
                return undef if $part =~ /[@*]/ || $value eq "";
                next if $value !~ /^\d/;
                my ($from, $to) = split /-/, $part;
                my $bits = $from =~ s{/(\d+)$}{} ? 32 - $1 : 0;
                ($from, $to) = (number($from), number($to || $from));
                return undef if !defined $from || !defined $to;
                return 1 if number($value) >= $from && number($value) < $to + 2 ** $bits;
            }
            return 0;
        }
        sub misses {
            my ($rule, $packet) = @_;
            return 1 if $rule =~ /\b(udp [sd]port|icmp (type|code)|icmpv6 |ip6 |igmp )/;
            for my $key (keys %$packet) {
                my ($not, $list) = $rule =~ /\b$key (!= )?(\{.*?\}|\S+)/ or next;
                $list =~ s/[{}" ]//g;
                my $in = has($list, $packet->{$key});
                return 1 if defined $in && ($in xor !$not);
            }
            return 0;
        }
        # Returns "accept" (possibly accepted), "drop" (certainly dropped) or "on" (falls through the chain).
        sub verdict {
            my ($chain, $packet) = @_;
            my $left = 0;
            for my $rule (@{$rules{$chain}}) {
                if ($rule =~ / vmap /) {
                    next if $rule =~ /^ct state vmap/ && $rule !~ /new :/;
                    return "accept";
                }
                next if misses($rule, $packet);
                my ($when, $then, $to) = $rule =~ /^(.*?) ?\b(accept|drop|reject|return|queue|jump|goto|xt target)\b ?(\S*)/ or next;
                return "accept" if $then =~ /accept|queue/ || $then eq "xt target" && $to !~ /LOG/;
                my $end = $then =~ /drop|reject/ ? "drop" : $then =~ /jump|goto/ ? verdict(($chain =~ /^(\S+ \S+ )/)[0] . $to, $packet) : "on";
                return $end if $end eq "accept";
                if ($when eq "" && ($end eq "drop" || $then =~ /return|goto/)) { return $left ? "on" : $end }
                $left = 1 if $then =~ /return|goto/;
            }
            return "on";
        }
        for my $chain (sort { $base{$b}[0] cmp $base{$a}[0] } grep { $_ ne "ip filter FORWARD" } keys %base) {
            my ($hook, $policy) = @{$base{$chain}};
            my %any = ("ct state" => "new", "ct status" => "none", "meta l4proto" => "tcp", "ip protocol" => "tcp", "meta nfproto" => "ipv4", "meta pkttype" => "host");
            my (%from, %ports);
            for my $word ($hook eq "input" ? @inbound : $pods =~ s{/.*}{:}r) {
                my ($address, $port) = split /:/, $word;
                my $of_pod = has($pods, $address);
                my $in = $of_pod && $hook eq "input" ? "cni0" : $link;
                my %packet = (%any, "ip saddr" => $address, "t(?:cp|h) dport" => $port, iif => $in, iifname => $in);
                $packet{"fib daddr type"} = "local" if $hook eq "input";
                my $end = verdict($chain, \%packet);
                next if $end eq "accept" || $end eq "on" && $policy ne "drop";
                $from{$of_pod ? "pods" : "other nodes"} = 1;
                $ports{$port} = 1;
            }
            %from or next;
            my $list = join ",", sort { $a <=> $b } keys %ports;
            my $allow = $chain =~ /^inet firewalld / ? "firewall-cmd --permanent --zone=trusted --add-source=$range --add-source=$pods && firewall-cmd --reload"
                : $rules{"ip filter ufw-before-input"} && $chain =~ /^ip filter / ? "ufw allow proto tcp from $range to any port $list && ufw allow from $pods"
                : $chain =~ /^ip filter / ? "iptables -I INPUT -p tcp -s $range -m multiport --dports $list -j ACCEPT && iptables -I INPUT -s $pods -j ACCEPT"
                : $hook eq "input" ? "nft insert rule $chain ip saddr $range tcp dport { $list } accept; insert rule $chain ip saddr $pods accept"
                : "nft insert rule $chain ip saddr $pods accept; insert rule $chain ip daddr $pods accept";
            $allow =~ s/^nft (.*)/nft "$1"/;
            next if $reported{$allow}++;
            my $what = $hook eq "input" ? "traffic from " . join(" and ", sort keys %from) . " to port $list" : "pod-to-pod traffic";
            print "firewall drops $what; allow it with `$allow`\n";
        }' "$link" "$range" "$POOLDECK_POD_CIDR" "$@"
}

check() {
    found=$(list_problems)
    [ -z "$found" ] || unsatisfied "$found"
}

apply() {
    names=
    for name in $(hostnames); do
        timeout 2 getent hosts "$name" >/dev/null || names="$names $name"
    done
    if [ -n "$names" ]; then
        hosts_put name "127.0.1.1$names"
        say "added$names to /etc/hosts"
    fi
    packages_free || say "waiting for apt ($(packages_lock_holder))"
    wait_until 120 packages_free || retry_later "apt is locked ($(packages_lock_holder))" 'the step is retried when the lock is released'
    found=$(list_problems)
    [ -z "$found" ] || fail "$found" 'fix these problems or choose another server; `pooldeck server clean` removes the remains of an earlier pool'
}
