# Prints `WORKLOAD (AVAILABLE of NEEDED pods available)` for each workload that keeps a gate closed. A workload needs as
# many available pods as at the previous gate, or all that it wants now if that is fewer.
#
# Input: a file named `before` with lines of `WORKLOAD AVAILABLE`, then a file with `WORKLOAD WANTED AVAILABLE`.
# Parameter `ignored`: the workloads to omit, with a space before and after each.

FILENAME ~ /before$/ {
    before[$1] = $2
    next
}
{
    needed = before[$1] + 0 < $2 ? before[$1] + 0 : $2
}
$3 < needed && !index(ignored, " " $1 " ") {
    print $1 " (" $3 " of " needed " pods available)"
}
