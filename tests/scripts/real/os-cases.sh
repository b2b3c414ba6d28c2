# shellcheck shell=bash disable=SC2016
# The cases of `os`. Runs on a lab server as `bash os-cases.sh CASE MIRROR_ADDRESS`, with the step scripts in /root/steps.
set -Eeuo pipefail
[ -e /etc/systemd/network/10-rack.network ] || { echo 'run this on a lab server only' >&2; exit 1; }
trap 'echo "FAILED at line $LINENO: $BASH_COMMAND" >&2' ERR
cd /root
mirror=http://$2:8080 registry=$2:5000 config=/etc/containerd/config.toml
address=$(hostname -I | cut -d ' ' -f 1)
version=$(wget -qO- "$mirror/Packages" | sed -n 's/^Filename: .*kubeadm_\([0-9.]*\)-.*/\1/p')
export DEBIAN_FRONTEND=noninteractive POOLDECK_FLEET=5f2a91c2 POOLDECK_EPOCH=1 POOLDECK_STORE=test POOLDECK_HOLDER=test POOLDECK_RUN=1 \
    POOLDECK_AT=2026-01-01T12:00:00Z POOLDECK_POOL=web POOLDECK_SERVER=$HOSTNAME POOLDECK_ROLE=worker POOLDECK_ON=target \
    POOLDECK_VERSION=v$version POOLDECK_PACKAGES=$mirror POOLDECK_PACKAGES_KEY=$mirror/Release.key \
    POOLDECK_CONTAINERD_PACKAGES="$mirror/containerd {codename} stable" POOLDECK_CONTAINERD_PACKAGES_KEY=$mirror/containerd/gpg POOLDECK_CONTAINERD_MIN=2.2.0 \
    POOLDECK_IMAGES=$registry POOLDECK_INSECURE_REGISTRY=1 POOLDECK_EXTRA_IMAGES=$registry/busybox:1 \
    POOLDECK_ENDPOINT=web.pooldeck.internal POOLDECK_ENDPOINT_IP=$2 POOLDECK_POD_CIDR=10.244.0.0/16 \
    POOLDECK_NODE_NETWORKS=198.51.100.0/24 POOLDECK_CONTAINERD_SERIES=2

die() { echo "FAILED at line ${BASH_LINENO[*]}: $*" >&2; exit 1; }
not() { ! "$@" || die "$* succeeded"; }
# contains PATTERN COMMAND...
contains() { "${@:2}" >actual 2>&1 && grep -qE -- "$1" actual || { tail -n 30 actual; false; } || die "no \`$1\` in the output of ${*:2}"; }
# expect CODE STEP VERB [PATTERN]
expect() {
    local code=0 started=$SECONDS
    { ./render steps "$2" && echo 'main "$1"'; } >script
    sh script "$3" <<<"${credentials:-}" >output 2>&1 || code=$?
    cat output >>all-output
    echo "$2 $3: exit $code after $((SECONDS - started))s"
    grep ^::error:: output || :
    [ "$code" = "$1" ] || { cat output; die "expected exit code $1"; }
    [ -z "${4:-}" ] || contains "$4" cat output
}
prepare() { expect 0 prepare apply; expect 0 prepare check; }
undo() { expect 0 prepare undo; expect 1 prepare check; }
clean() {
    expect 0 clean apply
    expect 0 verify-clean check
    [ -z "$(find /etc /usr/local /var/cache -name '*pooldeck*' ! -path '/etc/motd.d/*' | tee /dev/stderr)" ] || die 'files remain'
}
snapshot() { find "$@" -printf '%p %m\n' -type f -exec sha256sum {} + | sort; }
containerd_pid() { systemctl show -p MainPID --value containerd; }
await_port() { timeout 60 bash -c "until : </dev/tcp/$address/$1; do sleep 0.1; done" 2>/dev/null; }
add_mirror_source() {
    wget -qO /etc/apt/keyrings/kubernetes.asc "$mirror/Release.key"
    echo "deb [signed-by=/etc/apt/keyrings/kubernetes.asc] $mirror/ /" >/etc/apt/sources.list.d/kubernetes.list
    apt-get -qq update
}
# make_deb DIRECTORY NAME VERSION [FIELD]: adds an empty package to a flat repository.
make_deb() {
    local file=$1/$2_$3.deb
    mkdir -p "$1" deb/DEBIAN
    printf '%s\n' "Package: $2" "Version: $3" 'Architecture: all' 'Maintainer: lab' 'Description: test' "${@:4}" >deb/DEBIAN/control
    dpkg-deb -b deb "$file" >/dev/null
    printf '%s\nFilename: ./%s\nSize: %s\nSHA256: %s\n\n' "$(<deb/DEBIAN/control)" "${file##*/}" "$(stat -c %s "$file")" \
        "$(sha256sum <"$file" | cut -c -64)" >>"$1/Packages"
}

case_apt_sources() {
    POOLDECK_PACKAGES_KEY_FINGERPRINT=$(printf %040d 0) expect 1 prepare apply 'does not contain the signing key'
    POOLDECK_PACKAGES_KEY_FINGERPRINT=$(sed -n 's/.*keys found: //p' output)
    export POOLDECK_PACKAGES_KEY_FINGERPRINT
    POOLDECK_PACKAGES_KEY_FINGERPRINT='' POOLDECK_PACKAGES_KEY=copy:/usr/share/keyrings/debian-archive-keyring.gpg \
        expect 1 prepare apply 'signature verification failed'
    POOLDECK_PACKAGES=http://127.0.0.1:9 expect 75 prepare apply '::error::.*(refused|connect)'
    POOLDECK_VERSION=v1.37.99 expect 1 prepare apply "newest available: $version"

    # The same repository under another key, a hold, a pin, and a source that offers other versions.
    add_mirror_source
    make_deb /srv/site kubectl 1.20.0-1
    make_deb /srv/site kubelet "$version-99"
    make_deb /srv/site example 1
    make_deb /srv/site example 2
    dpkg -i /srv/site/{kubectl_*,example_1.deb} >/dev/null
    apt-mark hold kubectl
    printf 'Package: kube* containerd*\nPin: version *\nPin-Priority: -1\n' >/etc/apt/preferences.d/site
    printf 'Types: deb\nURIs: file:/srv/site\nSuites: ./\nTrusted: yes\n' >/etc/apt/sources.list.d/site.sources
    snapshot /etc/apt >before
    prepare
    snapshot /etc/apt | diff before -
    contains busybox ctr -n k8s.io images ls -q
    contains kubelet apt-mark showhold
    # Starting the kubelet restores what cloud-init and sysctl.conf can undo at boot.
    sed -i /pooldeck/d /etc/hosts
    sysctl -qw net.ipv4.ip_forward=0
    systemctl start kubelet
    systemctl stop kubelet
    expect 0 prepare check
    expect 1 update-os check
    expect 0 update-os apply
    expect 0 update-os check
    contains '2$' dpkg-query -W example
    contains "$version" kubelet --version

    # A dependency that only the host's sources have, among unreachable, malformed and duplicate entries.
    printf '%s\n' 'deb http://127.0.0.1:9/ ./' 'deb malformed' 'deb [signed-by=/missing.gpg] file:/srv/pool /' >/etc/apt/sources.list.d/broken.list
    expect 75 update-os apply '::error::.*Malformed'
    make_deb /srv/pool kubectl "$version-2" 'Depends: site-library'
    make_deb /srv/site kubectl "$version-99"
    dpkg --force-hold -r kubectl >/dev/null
    export POOLDECK_PACKAGES=file:/srv/pool POOLDECK_PACKAGES_KEY='' POOLDECK_ALLOW_UNSIGNED=1
    expect 75 prepare apply '::error::.*Depends: site-library'
    make_deb /srv/site site-library 1
    prepare
    contains "$version-2" dpkg-query -W kubectl
    clean
    rm /etc/apt/sources.list.d/broken.list
    snapshot /etc/apt | diff before -
    [ "$(apt-mark showhold)" = kubectl ]
}

# keeps PATTERN...: the effective configuration matches while prepared, and the files are restored afterwards.
keeps() {
    local pattern pid
    snapshot /etc/containerd >before
    prepare
    for pattern in "$@" 'SystemdCgroup = true'; do contains "$pattern" containerd config dump; done
    not grep 'SystemdCgroup = false' actual
    pid=$(containerd_pid)
    expect 0 prepare apply
    [ "$pid" = "$(containerd_pid)" ] || die 'a repeated apply restarted containerd'
    undo
    snapshot /etc/containerd ! -name '*.dpkg-dist' | diff before -
    rm -rf /etc/containerd/*
}
registry_paths_and_edits() {
    local header=$'version = 3\n[plugins."io.containerd.cri.v1.images".registry]'
    printf '%s\n' "$header" 'config_path = "/etc/containerd/certs.d:/etc/docker/certs.d"' >"$config"
    POOLDECK_REGISTRY_CREDENTIALS=1 credentials=registry=example.com=b3BzOnNlY3JldA== prepare
    contains "config_path = '/etc/containerd/certs.d'" cat "$config"
    contains b3BzOnNlY3JldA cat "$config"
    contains containerd.io apt-mark showhold
    sed -i 's/max_concurrent_downloads = 3/max_concurrent_downloads = 7/' "$config"
    expect 0 prepare undo 'saved a copy'
    contains 'max_concurrent_downloads = 7' cat "$config.edited-1"
    not grep -r b3BzOnNlY3JldA /etc/containerd
    [ -z "$(apt-mark showhold)" ]
    rm "$config.edited-1"
    printf '%s\n' "$header" 'config_path = "/etc/containerd/a:/etc/containerd/b"' >"$config"
    keeps 'use_local_image_pull = true'
}
case_site_containerd() {
    add_mirror_source
    apt-get -qq --no-install-recommends install containerd runc >/dev/null
    cat >"$config" <<'END'
version = 2
root = "/var/lib/bigdisk/containerd"
disabled_plugins = ["io.containerd.grpc.v1.cri"]
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.nvidia]
  runtime_type = "io.containerd.runc.v2"
END
    containerd config default >old-default.toml
    expect 1 prepare apply 'not in the preview'
    make_deb /srv/site site-tool 1 'Depends: containerd (<< 2)'
    dpkg -i /srv/site/*.deb >/dev/null
    POOLDECK_REPLACE_CONTAINERD=1 expect 1 prepare apply 'would remove site-tool'
    undo
    dpkg -r site-tool >/dev/null
    POOLDECK_CONTAINERD_SERIES=2.99 POOLDECK_REPLACE_CONTAINERD=1 keeps "^root = '/var/lib/bigdisk" runtimes.nvidia

    # From here on containerd is compatible, so its repository is not needed.
    export POOLDECK_CONTAINERD_PACKAGES=http://127.0.0.1:9
    registry_paths_and_edits
    sed 's/max_concurrent_downloads = 3/max_concurrent_downloads = 7/' old-default.toml >"$config"
    keeps 'max_concurrent_downloads = 7'

    mkdir -p /etc/containerd/{site.d,hosts/"$registry"}
    printf 'version = 3\nimports = [\n  "site.d/*.toml", # GPU\n]\n' >"$config"
    echo 'plugins."io.containerd.cri.v1.images".registry = { config_path = "/etc/containerd/hosts" }' >>"$config"
    echo "[host.'http://$registry']" >"/etc/containerd/hosts/$registry/hosts.toml"
    printf 'version = 3\n[plugins."io.containerd.cri.v1.runtime".containerd.runtimes.kata]\nruntime_type = "io.containerd.kata.v2"\n' >/etc/containerd/site.d/kata.toml
    keeps io.containerd.kata.v2 '^imports.*site.d' /etc/containerd/hosts

    printf 'version = 3\nimports = ["/etc/containerd/off.toml"]\n' >"$config"
    printf 'version = 3\ndisabled_plugins = ["io.containerd.cri.v1.runtime", "io.containerd.nri.v1.nri"]\n' >/etc/containerd/off.toml
    keeps "^disabled_plugins = \['io.containerd.nri.v1.nri'\]"

    printf 'version = 2\n[plugins."io.containerd.grpc.v1.cri".registry.mirrors."docker.io"]\nendpoint = ["https://cache.example"]\n' >"$config"
    ctr -n k8s.io images ls -q | grep pause | xargs ctr -n k8s.io images rm
    keeps cache.example

    echo 'root = ' >"$config"
    expect 1 prepare apply '::error::.*row 1'
    rm "$config"
    touch "$config"
    POOLDECK_EXTRA_IMAGES=$registry/missing:1 expect 75 prepare apply '::error::.*missing:1.*not found'
    printf '#!/bin/sh\necho containerd github.com/containerd/containerd v1.7.0\n' | install /dev/stdin /usr/local/bin/containerd
    expect 1 prepare apply 'not installed by a package'
    rm /usr/local/bin/containerd
    clean
}

case_private_registry() {
    local private=$address:5443 auth credentials
    openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=site -addext "subjectAltName=IP:$address" -keyout tls.key -out tls.crt 2>/dev/null
    # The bcrypt hash of `registry-secret`.
    echo 'ops:$2y$04$abcdefghijklmnopqrstuu2fZl/x3nh66sAonKfBpDesaK60ZV4zW' >htpasswd
    cat >registry.yaml <<END
version: 0.1
storage: {filesystem: {rootdirectory: /var/lib/private}}
proxy: {remoteurl: "http://$registry"}
auth: {htpasswd: {realm: site, path: /root/htpasswd}}
http: {addr: "$private", tls: {certificate: /root/tls.crt, key: /root/tls.key}}
END
    printf 'Port 3128\nBasicAuth ops proxy-secret\nLogFile "/root/proxy.log"\nLogLevel Connect\n' >proxy.conf
    wget -q "$mirror/Release.key"
    systemd-run -q docker-registry serve /root/registry.yaml
    systemd-run -q tinyproxy -d -c /root/proxy.conf
    systemd-run -q --same-dir python3 -c 'import http.server as h, ssl
server = h.HTTPServer(("", 8443), h.SimpleHTTPRequestHandler)
server.socket = ssl.wrap_socket(server.socket, "tls.key", "tls.crt", True)
server.serve_forever()'
    for port in 5443 3128 8443; do await_port $port; done
    snapshot /etc/ssl/certs >before

    # registry.invalid can only be reached through its mirror.
    export POOLDECK_PROXY=http://$address:3128 POOLDECK_PROXY_CREDENTIALS=1 POOLDECK_PACKAGES_KEY=https://$address:8443/Release.key \
        POOLDECK_IMAGES=registry.invalid POOLDECK_INSECURE_REGISTRY=0 POOLDECK_REGISTRY_MIRRORS="registry.invalid https://$private" POOLDECK_EXTRA_IMAGES=''
    credentials=proxy=ops:wrong-secret expect 75 prepare apply '::error::.*40[17]'
    credentials=proxy=ops:proxy-secret expect 75 prepare apply '::error::.*[Cc]ertificate'
    POOLDECK_CA_CERTIFICATES=$(<tls.crt)
    export POOLDECK_CA_CERTIFICATES
    credentials="proxy=ops:proxy-secret registry=$private=$(printf ops:wrong-secret | base64)"
    POOLDECK_IMAGES=$private expect 75 prepare apply '::error::.*401'
    auth=$(printf ops:registry-secret | base64)
    credentials="proxy=ops:proxy-secret registry=$private=$auth"
    prepare
    contains "CONNECT $private" cat proxy.log
    contains 'GET .*kubelet_' cat proxy.log
    { journalctl; systemctl show containerd kubelet; } >>all-output
    not grep -E "(proxy|registry|wrong)-secret|$auth" all-output
    [ "$(grep -rlE "proxy-secret|$auth" /etc /var/lib/pooldeck /var/log /var/cache | xargs stat -c %a | sort -u)" = 600 ]

    # Changed sources replace the old ones, and edits made in the meantime stay.
    sed -i 's/max_concurrent_downloads = 3/max_concurrent_downloads = 7/' "$config"
    (
        unset POOLDECK_PROXY POOLDECK_CA_CERTIFICATES POOLDECK_REGISTRY_MIRRORS credentials
        for call in '1 check' '0 apply' '0 check'; do
            POOLDECK_RUN=2 POOLDECK_IMAGES=$registry POOLDECK_INSECURE_REGISTRY=1 expect "${call% *}" update-sources "${call#* }"
        done
    )
    contains 'max_concurrent_downloads = 7' containerd config dump
    not grep -rlE "proxy-secret|$auth|$private" /etc /var/lib/pooldeck "/proc/$(containerd_pid)/environ"
    snapshot /etc/ssl/certs | diff before -

    prepare
    sed -i '/^#/d' "$config"
    clean
    not grep -rlE "proxy-secret|$auth" /etc /var/lib/pooldeck /run/pooldeck "/proc/$(containerd_pid)/environ"
    snapshot /etc/ssl/certs | diff before -
}

# Connects a network namespace, to test the firewall with real connections.
add_peer() {
    ip netns add peer
    ip link add peer0 type veth peer name eth0 netns peer
    ip addr add 198.51.100.1/24 dev peer0
    ip link set peer0 up
    ip -n peer addr add 198.51.100.2/24 dev eth0
    ip -n peer link set eth0 up
    for port in 10250 8000; do systemd-run -q python3 -m http.server -d /srv $port; await_port $port; done
}
is_open() { nsenter --net=/run/netns/peer timeout 2 bash -c ": </dev/tcp/198.51.100.1/$1" 2>/dev/null; }

case_ufw() {
    add_peer
    { ufw logging off; ufw allow 22/tcp; ufw allow from 198.51.100.0/24 to any port 8472 proto udp comment site; ufw --force enable; } >/dev/null
    ufw status verbose >before
    not is_open 10250
    POOLDECK_NODE_NETWORKS='203.0.113.0/24 192.0.2.1/32' POOLDECK_ROLE=control-plane prepare
    not is_open 10250
    expect 0 update-sources apply
    is_open 10250
    not is_open 8000
    contains '6443/tcp.*pooldeck' ufw status
    contains 'ALLOW FWD +10.244.0.0/16' ufw status
    ufw delete allow from 198.51.100.0/24 to any port 10250 proto tcp
    expect 1 prepare check 10250
    clean
    ufw status verbose | diff before -
}

start_firewalld() {
    # The reverse path filter needs nft_fib_ipv6, which the host's kernel may lack.
    sed -i 's/^IPv6_rpfilter=.*/IPv6_rpfilter=no/' /etc/firewalld/firewalld.conf
    systemctl restart firewalld
    firewall-cmd -q --state
}
case_firewalld() {
    add_peer
    start_firewalld
    POOLDECK_NODE_NETWORKS=192.0.2.1/32 prepare
    not is_open 10250
    expect 0 update-sources apply
    is_open 10250
    clean
    not is_open 10250
    not grep -E '10250|8472' /etc/firewalld/zones/*.xml
}

# make_rpm DIRECTORY NAME VERSION [TAG]: packages the files in tree/NAME, if any, and signs the package.
# SIGNER names the key, and SIGN_AT is the Unix time of the signature.
make_rpm() {
    mkdir -p "$1" "tree/$2"
    {
        printf '%s\n' "Name: $2" "Version: $3" 'Release: 1' 'Summary: test' 'License: none' 'AutoReqProv: no' "${@:4}" %description test %install \
            "cp -a /root/tree/$2/. %{buildroot}" %files
        find "tree/$2" -type f -printf '/%P\n' | sed 's|^/etc|%config(noreplace) &|'
    } >spec
    rpmbuild --quiet -bb -D "_rpmdir $1" -D '_binary_payload w0.ufdio' -D '__os_install_post %nil' -D '_build_id_links none' spec
    rpmsign -D "_gpg_name ${SIGNER:-vendor}" -D '__gpg /usr/bin/gpg' ${SIGN_AT:+-D "_gpg_sign_cmd_extra_args --faked-system-time=$SIGN_AT"} \
        --addsign "$1"/*/"$2-$3"-1.*.rpm >/dev/null 2>&1
    rm -r "tree/$2"
}
# Turns this Debian server into one that identifies as Rocky Linux, with bash as sh and the lab's binaries as RPMs.
imitate_rhel() {
    local name
    echo "deb [trusted=yes] $mirror/containerd bookworm stable" >>/etc/apt/sources.list
    add_mirror_source
    apt-get -qq download kubeadm containerd.io 2>/dev/null
    mkdir -p tree/kubelet/usr/lib/systemd/system /etc/{rpm,yum.repos.d,dnf/vars}
    printf '[Service]\nExecStart=/bin/true\n[Install]\nWantedBy=multi-user.target\n' >tree/kubelet/usr/lib/systemd/system/kubelet.service
    for name in kubeadm containerd.io; do dpkg-deb -x "$name"_*.deb "tree/$name"; done
    for name in vendor attacker; do gpg -q --batch --passphrase '' --quick-gen-key $name rsa2048 sign never; done
    echo '%_dbpath /var/lib/rpm' >/etc/rpm/macros
    echo 9 >/etc/dnf/vars/releasever
    for name in kubeadm kubectl kubernetes-cni; do make_rpm /srv/kubernetes $name "$version"; done
    make_rpm /srv/kubernetes kubectl 1.99.0
    make_rpm /srv/kubernetes kubelet "$version" 'Requires: site-library'
    make_rpm /srv/containerd containerd.io 2.4.0 'Conflicts: runc'
    for name in 2.3.0 3.0.0; do make_rpm /srv/containerd containerd.io $name; done
    install -D -t tree/tar/usr/bin /usr/bin/tar
    for name in tar=1 kernel-modules-extra=6.12.0 kernel-modules-extra=6.12.9; do make_rpm /srv/site "${name%=*}" "${name#*=}"; done
    make_rpm /srv/site site-tool 1 'Requires: runc'
    for name in runc=1 site-library=1 example=1 example=2 frozen=1 frozen=2 kubelet=1.99.0; do make_rpm /srv/site "${name%=*}" "${name#*=}"; done
    for name in kubernetes containerd site; do createrepo_c -q /srv/$name; done
    gpg -q --armor --export >/srv/key
    rpm -i --nosignature /srv/site/*/{runc,site-tool,example,frozen}-1-1.*.rpm 2>/dev/null
    printf '[site]\nname=site\nbaseurl=file:///srv/site\ngpgcheck=0\n' >/etc/yum.repos.d/site.repo
    printf '[broken]\nname=broken\nbaseurl=http://127.0.0.1:9\nskip_if_unavailable=0\n' >/etc/yum.repos.d/broken.repo
    printf '[main]\ngpgcheck=1\nbest=1\nexclude=frozen kubeadm\n' >/etc/dnf/dnf.conf
    printf 'ID=rocky\nID_LIKE="rhel centos fedora"\nVERSION_ID=9.4\n' >/etc/os-release
    ln -sf bash /bin/sh
    rm /usr/bin/{apt*,dpkg*,perl,tar}
}
fingerprint() { gpg -q --with-colons --list-keys "$1" | awk -F : '$1 == "fpr" {print $10}'; }
rhel_state() {
    snapshot /etc/dnf/dnf.conf /etc/yum.repos.d
    rpm -qa gpg-pubkey
    firewall-cmd --list-all-zones
    firewall-cmd --permanent --list-all-zones
}
case_rhel() {
    local vendor attacker
    imitate_rhel
    add_peer
    start_firewalld
    firewall-cmd -q --add-port=8400-8500/udp
    rhel_state >before
    not is_open 10250
    vendor=$(fingerprint vendor) attacker=$(fingerprint attacker)
    export POOLDECK_PACKAGES=http://$address:8000/kubernetes POOLDECK_CONTAINERD_PACKAGES=http://$address:8000/containerd
    export POOLDECK_{,CONTAINERD_}PACKAGES_KEY="http://$address:8000/key" POOLDECK_{,CONTAINERD_}PACKAGES_KEY_FINGERPRINT="$vendor"

    POOLDECK_PACKAGES=http://127.0.0.1:9 expect 75 prepare apply '::error::.*connect'
    expect 75 prepare apply '::error::.*site-tool'
    rpm -e site-tool
    undo
    POOLDECK_PACKAGES_KEY_FINGERPRINT=$attacker POOLDECK_CONTAINERD_PACKAGES_KEY_FINGERPRINT=$attacker expect 75 prepare apply '::error::.*GPG check FAILED'
    prepare
    contains "kubectl-$version" rpm -q kubectl site-library containerd.io-2.4.0 tar
    is_open 10250
    not is_open 8000
    contains '198.51.100.0/24.*10250' firewall-cmd --permanent --list-rich-rules

    # The lab's kernel has br_netfilter built in, so this step pretends that it is in the package.
    cat steps/provision/prepare.sh - >steps/provision/modules.sh <<'END'
uname() { if [ "$1" = -r ]; then say "$KERNEL-1.$(command uname -m)"; else command uname "$@"; fi; }
modprobe() { rpm -q --quiet kernel-modules-extra; }
module_loaded() { [ "$1" = overlay ] || modprobe; }
apply() { load_modules; }
END
    KERNEL=6.11.0 expect 75 modules apply '::hint::.*newer kernel'
    KERNEL=6.12.0 POOLDECK_PACKAGES=http://127.0.0.1:9 expect 0 modules apply
    contains -6.12.0- rpm -q kernel-modules-extra
    rpm -e kernel-modules-extra

    expect 75 update-os apply '::error::.*broken'
    mv /etc/yum.repos.d/broken.repo .
    expect 0 update-os apply
    expect 0 update-os check
    rpm -q example-2
    dnf -qy upgrade
    rpm -q "kubelet-$version" frozen-1
    dnf -qy downgrade example >/dev/null
    expect 1 update-os check example
    mv broken.repo /etc/yum.repos.d/
    undo
    rhel_state | diff before -
    not is_open 10250

    prepare
    systemctl stop firewalld
    clean
    not grep -E '10250|10.244' /etc/firewalld/zones/*.xml
}

# gpg_at DAYS ARGUMENT...: runs gpg as if it were this many days from now.
gpg_at() { gpg -q --batch --passphrase '' --faked-system-time "$(($(date +%s) + $1 * 86400))!" "${@:2}" 2>/dev/null; }
# publish_signed DIRECTORY DAYS KEY: creates an apt and a dnf repository, signed this many days from now.
publish_signed() {
    local name
    for name in kubernetes-cni kubelet kubeadm kubectl; do
        make_deb "$1/apt" $name "$version-1"
        SIGN_AT=$(($(date +%s) + $2 * 86400)) SIGNER=$3 make_rpm "$1/dnf" $name "$version"
    done
    printf 'Date: %s\nSHA256:\n %s %s Packages\n' "$(date -Rud "$2 days")" "$(sha256sum <"$1/apt/Packages" | cut -c -64)" \
        "$(stat -c %s "$1/apt/Packages")" | gpg_at "$2" -u "$3" --clearsign >"$1/apt/InRelease"
    createrepo_c -q "$1/dnf"
}
# expect_state works|PATTERN: the source check and an installation must agree. PATTERN is the cause of their failure.
expect_state() {
    rpm -e --allmatches gpg-pubkey kubectl 2>/dev/null || rpm -e --allmatches gpg-pubkey 2>/dev/null || :
    dpkg -P kubectl &>/dev/null
    snapshot /etc /var/cache /var/lib/{apt,dnf} /var/log/dnf* >before 2>/dev/null || :
    expect 0 sources fetch
    { snapshot /etc /var/cache /var/lib/{apt,dnf} /var/log/dnf* 2>/dev/null || :; } | diff before -
    [ -z "$(rpm -qa gpg-pubkey)" ] || die 'the check imported a key'
    if [ "$1" = works ]; then
        not grep '^::finding:: error' output
        contains "^package kubectl $version-1" cat output
        expect 0 example apply
    else
        contains "^::finding:: error.signing-key.*$1" cat output
        expect 1 example apply "^::error:: .*$1"
    fi
}
# What can happen to the key of pkgs.k8s.io once it has expired, with apt and with dnf. Debian 12 has gpgv and rpm's
# internal OpenPGP parser, like release 9 of the RHEL family. Debian 13 has sqv and rpm-sequoia, like release 10.
case_key_states() {
    local pin manager url=http://$address:8000 expired
    expired="expired on $(date -ud '3 days ago' +%F)"
    gpg_at -100 --quick-gen-key vendor rsa2048 sign never
    pin=$(fingerprint vendor)
    mkdir -p /etc/{rpm,yum.repos.d,dnf/vars}
    echo '%_dbpath /var/lib/rpm' >/etc/rpm/macros
    echo 10 >/etc/dnf/vars/releasever
    gpg_at -50 --quick-set-expire "$pin" seconds=$((47 * 86400))
    publish_signed /srv/old -20 vendor
    gpg -q --armor --export vendor >/srv/expired.key
    gpg_at -10 --quick-set-expire "$pin" 2y
    gpg -q --armor --export vendor >/srv/extended.key
    publish_signed /srv/new -1 vendor
    gpg_at -5 --quick-gen-key successor rsa2048 sign never
    gpg -q --armor --export successor >/srv/successor.key
    publish_signed /srv/replaced -1 successor
    systemd-run -q python3 -m http.server -d /srv 8000
    await_port 8000
    cat >steps/provision/example.sh <<'END'
# include: packages-lib
apply() { mkdir -p "$STATE/kept"; packages_begin; packages_add_repository packages; packages install kubectl; }
END
    cat steps/provision/preflight.sh - >steps/provision/sources.sh <<'END'
fetch() {
    directory=$(mktemp -d) severity=error
    chmod 755 "$directory" && mkdir "$directory/logs" && verify_repository packages
}
END
    export POOLDECK_PACKAGES_KEY_FINGERPRINT=$pin POOLDECK_ALLOW_CGROUP_V1=1
    for manager in apt dnf; do
        [ $manager = apt ] || printf 'ID=rocky\nID_LIKE="rhel"\nVERSION_ID=10.0\n' >/etc/os-release
        echo "$manager, A: extended, and published again"
        POOLDECK_PACKAGES=$url/new/$manager POOLDECK_PACKAGES_KEY=$url/extended.key expect_state works

        echo "$manager, B: extended only in another repository"
        export POOLDECK_PACKAGES=$url/old/$manager POOLDECK_PACKAGES_KEY=$url/expired.key
        POOLDECK_PACKAGES_KEY_COPIES=$url/extended.key expect_state works
        POOLDECK_PACKAGES_KEY=$url/extended.key POOLDECK_PACKAGES_KEY_ORIGINAL=$url/expired.key expect_state works
        POOLDECK_CHECK_KEYS=1 POOLDECK_PACKAGES_KEY_COPIES=$url/extended.key expect 0 preflight check
        not grep signing-key output

        echo "$manager, C: not extended"
        POOLDECK_CHECK_KEYS=1 expect 0 preflight check "^::finding:: warning.signing-key.*$expired"
        POOLDECK_CHECK=keys expect 0 check-packages fetch "^signing-key .*$expired"
        # Only gpgv rejects a signature that predates the expiry, and only rpm's internal parser accepts a later one.
        case $manager/$(type -P sqv || :) in apt/) expect_state "$expired" ;; *) expect_state works ;; esac
        export POOLDECK_PACKAGES=$url/new/$manager
        case $manager/$(type -P sqv || :) in dnf/) expect_state works ;; *) expect_state "$expired" ;; esac
        POOLDECK_PACKAGES_KEY='' POOLDECK_PACKAGES_KEY_FINGERPRINT='' POOLDECK_ALLOW_UNSIGNED=1 expect_state works

        echo "$manager, D: replaced"
        export POOLDECK_PACKAGES=$url/replaced/$manager POOLDECK_PACKAGES_KEY=$url/successor.key
        POOLDECK_CHECK_KEYS=1 expect 0 preflight check "^::finding:: warning.signing-key.*keys found: $(fingerprint successor)"
        expect_state 'does not contain the signing key'
        POOLDECK_PACKAGES_KEY_FINGERPRINT=$(fingerprint successor) expect_state works
    done

    # An installed key is replaced with its extended copy.
    export POOLDECK_PACKAGES=$url/new/dnf POOLDECK_PACKAGES_KEY=$url/expired.key
    rpm -e --allmatches gpg-pubkey kubectl
    rpm --import /srv/expired.key
    POOLDECK_PACKAGES_KEY_COPIES=$url/extended.key expect 0 example apply 'replacing the installed key'
    # rpm has no signed package list, so the check must look at a package.
    rpm -e --allmatches gpg-pubkey kubectl
    POOLDECK_PACKAGES=$url/replaced/dnf POOLDECK_PACKAGES_KEY=$url/extended.key expect 0 sources fetch 'error.signing-key.signature verification failed'
}

# Debian's policy confines HAProxy but not keepalived, and has other rules than the RHEL family's.
case_selinux() {
    contains Enforcing getenforce
    cp /etc/fstab fstab
    export POOLDECK_ROLE=control-plane POOLDECK_NODE_IP=$address POOLDECK_VIP=${address%.*}.240 POOLDECK_ROUTER_ID=240
    expect 0 preflight check
    prepare
    expect 0 load-balancer apply
    expect 0 load-balancer check
    contains "$POOLDECK_VIP" ip addr
    # HAProxy is also denied the system's CA certificates, which it does not need.
    not journalctl -q -k -g 'avc: +denied +[{] (name_connect|name_bind|execmem) .*haproxy'
    restorecon -nvR /etc /usr/libexec >mislabelled
    not grep -E 'pooldeck|kube|containerd|/etc/(hosts|fstab)' mislabelled
    clean
    cmp fstab /etc/fstab
    contains partition cat /proc/swaps
    contains off getsebool haproxy_connect_kubernetes_port
    contains Enforcing getenforce
}

# Debian's own archive is unreachable.
sed -i /debian.org/d /etc/apt/sources.list
expect 0 claim apply
"case_$1"
