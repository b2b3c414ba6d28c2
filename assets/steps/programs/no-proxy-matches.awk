# Succeeds if containerd would bypass the proxy for `url`. curl and wget understand fewer forms of no_proxy.
# Input: one entry of no_proxy per line. Its forms are those of golang.org/x/net/http/httpproxy, except IPv6.

# Returns the first `bits` bits of an IPv4 address.
function network(address, bits,  byte) {
    split(address, byte, ".")
    return int((((byte[1] * 256 + byte[2]) * 256 + byte[3]) * 256 + byte[4]) / 2 ^ (32 - bits))
}

BEGIN {
    split(tolower(url), part, "/")
    split(part[3], authority, ":")
    host = authority[1]
    port = authority[2] ? authority[2] : part[1] == "https:" ? 443 : 80
    found = host == "localhost" || host ~ /^127\.[0-9.]+$/
}
{
    entry = tolower($1)
    sub(":" port "$", "", entry)
    sub(/^\*\./, ".", entry)
    suffix = entry ~ /^\./ ? entry : "." entry
    if (split(entry, cidr, "/") == 2) {
        if (host ~ /^[0-9.]+$/ && network(host, cidr[2]) == network(cidr[1], cidr[2]))
            found = 1
    } else if (entry == "*" || entry == host || NF && substr(host, length(host) - length(suffix) + 1) == suffix) {
        found = 1
    }
}
END { exit !found }
