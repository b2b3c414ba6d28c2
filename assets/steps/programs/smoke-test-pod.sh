# shellcheck shell=sh
# Tests volumes, a new Service and upstream DNS from the BusyBox pod of `pool test`, and prints the cause of a failure.
# Arguments: the name and address of a Service that leads to CoreDNS, then external names, of which one must resolve.
# Exit codes: 21 a volume fails, 22 the Service is unreachable, 23 its name does not resolve, 24 no external name does.
service=$1 address=$2
shift 2

# The kubelet fills these from a ConfigMap, the downward API and a TokenRequest.
for file in ca.crt namespace token; do
    [ -s "/var/run/secrets/kubernetes.io/serviceaccount/$file" ] || {
        echo "the service account's volume lacks $file"
        exit 21
    }
done
echo test >/mnt/test || exit 21

timeout 4 nc -w 2 "$address" 53 </dev/null >/dev/null 2>&1 || {
    echo "no connection to $address:53"
    exit 22
}

name=$service.$(sed -n 's/^search \([^ ]*\).*/\1/p' /etc/resolv.conf)
timeout 3 nslookup -type=a "$name" | grep -qwF "$address" || {
    echo "no address for $name"
    exit 23
}

[ $# -gt 0 ] || exit 0
for name; do
    ! timeout 4 nslookup -type=a "$name" | grep -q '^Name:' || exit 0
done
echo "no address for $*, which the control plane resolves"
exit 24
