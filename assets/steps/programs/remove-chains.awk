# Prints input for `iptables-restore --noflush` that deletes the matching chains and the rules that jump to them.
# Tables with nothing to delete are omitted.
# Input: the output of iptables-save.
# Parameters: `own` is a regular expression for chain names. Rules that contain `comment`, unless it is empty, are
# deleted too.

/^\*/ {
    table = $0
    n = 0
    chains = rules = ends = ""
}
/^:/ {
    name = substr($1, 2)
    if (name ~ own) {
        n++
        chains = chains ":" name " - [0:0]\n"
        ends = ends "-X " name "\n"
    }
}
/^-A/ && $2 !~ own && comment != "" && index($0, comment) {
    rules = rules "-D" substr($0, 3) "\n"
    next
}
/^-A/ && $2 !~ own {
    # Quoted text, such as a comment, is not a jump.
    rule = $0
    gsub(/"[^"]*"/, "", rule)
    count = split(rule, word, " ")
    for (i = 3; i < count; i++)
        if (word[i] ~ /^-[jg]$/ && word[i + 1] ~ own) {
            rules = rules "-D" substr($0, 3) "\n"
            break
        }
}
/^COMMIT/ && (n || rules != "") {
    print table
    printf "%s%s%sCOMMIT\n", chains, rules, ends
}
