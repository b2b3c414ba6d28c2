# Prints the zone of an interface, and the zones that match by source address, except drop, block and trusted. Exits
# with 1 if no zone has the interface.
# Input: the output of `firewall-cmd --get-active-zones`.
# Parameters: `link` is the name of the interface, with a space on each side.

/^[^ ]/ { zone = $1 }
$1 == "interfaces:" && index($0 " ", link) {
    print zone
    bound = 1
}
$1 == "sources:" && zone !~ /^(drop|block|trusted)$/ { print zone }
END { exit !bound }
