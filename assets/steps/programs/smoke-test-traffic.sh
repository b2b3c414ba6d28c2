# shellcheck shell=sh
# Tests pod, Service and DNS traffic from the smoke test's BusyBox pod, and prints the cause of a failure.
# Arguments: the addresses of CoreDNS pods, of which one must respond.
# Exit codes: 1 a tool is missing, 11 no pod is reachable, 12 no Service is reachable, 13 DNS fails, 14 large packets
# are lost.
for tool in nc nslookup timeout; do
    command -v $tool >/dev/null || {
        echo "the image lacks $tool"
        exit 1
    }
done

# connects ADDRESS PORT
connects() {
    timeout 4 nc -w 2 "$1" "$2" </dev/null >/dev/null 2>&1 || {
        echo "no connection to $1:$2"
        false
    }
}

for peer; do
    connects "$peer" 53 && reached=yes && break
done
[ -n "$reached" ] || exit 11

# Both the padded request and the CoreDNS metrics exceed one packet. A NetworkPolicy may close this port.
if connects "$peer" 9153 >/dev/null; then
    timeout 4 wget -Y off -qO /dev/null --header "Padding: $(printf %010000d 0)" "http://$peer:9153/metrics" 2>/dev/null
    case $? in
        124 | 143)
            echo "a large request to $peer:9153 timed out"
            exit 14
            ;;
    esac
fi

connects "$KUBERNETES_SERVICE_HOST" "$KUBERNETES_SERVICE_PORT" || exit 12

name=kubernetes.default.$(sed -n "s/^search kube-system\.\([^ ]*\).*/\1/p" /etc/resolv.conf)
timeout 3 nslookup -type=a "$name" | grep -qwF "$KUBERNETES_SERVICE_HOST" || {
    echo "no address for $name"
    exit 13
}
