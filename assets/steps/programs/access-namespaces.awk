# Prints the lines of the namespaces in which a user may get write access: all but those of add-ons and of the system.
#
# Input: the namespaces of add-ons, one per line, then a line `-`, then lines of `NAMESPACE POD_SECURITY_LEVEL`.

$0 == "-" {
    after_separator = 1
    next
}
!after_separator {
    has_addon[$1] = 1
    next
}
!($1 in has_addon) && $1 !~ /^(kube|pooldeck)-/ {
    print
}
