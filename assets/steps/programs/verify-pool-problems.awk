# Prints one line for each difference between the cluster and the pool.
# Input: the output of verify-pool-summary.gotmpl.
# Parameters:
#   nodes       the names of the pool's members, separated by spaces
#   lost        the names of the nodes to ignore
#   added       the names of the nodes that must be Ready at `version`, with a space before and after each
#   version     the expected kubelet version
#   min_dns     the minimum number of available CoreDNS replicas
#   awaits_cni  1 if neither the nodes nor CoreDNS have to be Ready
BEGIN {
    n = split(nodes, list, " ")
    for (i = 1; i <= n; i++)
        expected[list[i]] = 1
    n = split(lost, list, " ")
    for (i = 1; i <= n; i++)
        ignored[list[i]] = 1
}

$1 == "dns" { dns = $2 }
$1 != "node" || $2 in ignored { next }

!($2 in expected) {
    print "node `" $2 "` is not a member of this pool"
    next
}
{ delete expected[$2] }

!index(added, " " $2 " ") { next }
$4 != "True" && !awaits_cni { print "node `" $2 "` is not Ready" }
$3 != version { print "node `" $2 "` has " $3 ", expected " version }

END {
    for (name in expected)
        print "node `" name "` is missing"
    if (dns < min_dns && !awaits_cni)
        print "CoreDNS is not available"
}
