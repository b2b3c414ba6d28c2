# Prints the pods that a drain handles next. Pods that lose data are withheld until all others are terminating or gone.
#
# Input: lines of `NAMESPACE NAME UID STATE KIND OWNER`; see drain-pods.gotmpl.

$4 ~ /^(volume|bare|local)$/ {
    losing_data = losing_data $0 "\n"
    next
}
$4 !~ /^terminating/ {
    others_remain = 1
}
{
    print
}
END {
    if (!others_remain)
        printf "%s", losing_data
}
