# Prints a TOML document with settings added or replaced, and without indentation. Missing tables are appended.
# Input: containerd's canonical document, which has one line per table header or key.
# Environment: SETTINGS has one line `TABLE KEY = VALUE` per setting, where the table `.` is the top level.

# Makes `name` the current table, and prints its new settings.
function enter(name) {
    table = name
    printf "%s", added[name]
    delete added[name]
}

BEGIN {
    count = split(ENVIRON["SETTINGS"], line, "\n")
    for (i = 1; i <= count; i++) {
        split(line[i], word, " ")
        tables[i] = word[1]
        replaced[word[1], word[2]] = 1
        added[word[1]] = added[word[1]] substr(line[i], length(word[1]) + 2) "\n"
    }
    enter(".")
}
{ sub(/^ +/, "") }
/^\[/ {
    print
    enter(substr($0, 2, length - 2))
    next
}
!((table, $1) in replaced) { print }
END {
    for (i = 1; i <= count; i++)
        if (tables[i] in added) {
            print "[" tables[i] "]"
            enter(tables[i])
        }
}
