# Prints the objects of the second list that are not in the first. The API version is ignored, but not the API group.
#
# Input: two lists of `API_VERSION KIND NAME NAMESPACE` lines, separated by a line `-`.

$0 == "-" {
    in_second_list = 1
    next
}
{
    group = $1
    # The core group's API version has no slash.
    if (!sub(/\/.*/, "", group))
        group = ""
}
!in_second_list {
    known[group, $2, $3, $4] = 1
    next
}
NF && !((group, $2, $3, $4) in known) {
    print
}
