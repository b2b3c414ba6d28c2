# Prints up to ten bindings that name one of the groups in the environment variable POOLDECK_REMOVED, on one line. A
# character that is unusual in a name becomes `?`.
#
# Input: for each binding a line `binding NAMESPACE/NAME`, and then a line `KIND NAME` for each subject.

BEGIN {
    split(ENVIRON["POOLDECK_REMOVED"], groups, "\n")
    for (position in groups) {
        is_removed["Group " groups[position]] = 1
    }
}
$1 == "binding" {
    binding = substr($0, length("binding ") + 1, 200)
    sub(/^\//, "", binding)
    gsub(/[^A-Za-z0-9:._\/-]/, "?", binding)
}
($0 in is_removed) && !seen[binding]++ && count++ < 10 {
    printf "%s%s", (count > 1 ? ", " : ""), binding
}
