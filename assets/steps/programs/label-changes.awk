# Prints a line for each change that a Node needs: `untaint KEY:EFFECT`, `label JSON_MEMBER`, `taint TAINT` or
# `annotate TEXT`. A mark is a label (KEY=VALUE) or a taint (KEY[=VALUE]:EFFECT).
# Input: the output of labels-and-taints.gotmpl.
# Parameters: `labels` and `taints` are the wanted marks, separated by spaces. `schedulable` is 0 to set kubeadm's
# control-plane marks, 1 to remove them, or empty to leave them.

# Returns the mark without its value.
function id(mark) {
    sub(/=[^:]*/, "", mark)
    return mark
}

function want(mark) {
    wanted[id(mark)] = 1
    if (current[id(mark)] == mark)
        return
    if (mark ~ /:/)
        print "taint", mark
    else
        print "label \"" id(mark) "\":\"" substr(mark, index(mark, "=") + 1) "\""
}

function remove(key) {
    if (key in wanted || current[key] == "")
        return
    if (key ~ /:/)
        print "untaint", key
    else
        print "label \"" key "\":null"
}

# The text between the quotes of `managed "TEXT"`.
$1 == "managed" {
    managed = substr($0, 10, length($0) - 10)
    next
}
NF == 2 { current[id($2)] = $2 }
END {
    count = split(labels " " taints, marks, " ")
    for (i = 1; i <= count; i++) {
        want(marks[i])
        ids = ids (i > 1 ? " " : "") id(marks[i])
    }

    marks[1] = "node-role.kubernetes.io/control-plane:NoSchedule"
    marks[2] = "node.kubernetes.io/exclude-from-external-load-balancers="
    for (i = 1; i <= 2; i++) {
        if (schedulable == "0")
            want(marks[i])
        else if (schedulable == "1")
            remove(id(marks[i]))
    }

    count = split(managed, marks, " ")
    for (i = 1; i <= count; i++)
        remove(marks[i])
    if (ids != managed)
        print "annotate", ids
}
