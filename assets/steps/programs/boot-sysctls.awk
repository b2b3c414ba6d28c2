# Prints `sysctl KEY FILE` for each setting of the pod network that a file leaves turned off at boot, and
# `sysctl-unset KEY` for each that no file sets.
# Arguments: the *.conf files of the sysctl.d directories, with the directory of the highest precedence first.
# `last`: a file that is applied after them, if any. `planned`: whether to assume pooldeck's file.
# Facts (sysctl.d(5)): a file hides those with its name in later directories, and the rest apply in name order. systemd
# writes each key once, at the place where it got its final value. A glob skips the keys that are named elsewhere.
# In the kernel, conf.all.forwarding is another name for ip_forward, and a change of it also sets the default for new
# interfaces, such as cni0.

function assign(key, value, file) {
    if (!(key in values) || values[key] != value) {
        order[++assignments] = key
        position[key] = assignments
    }
    values[key] = value
    files[key] = file
}

function read(file,    line, part) {
    if (file == PLANNED) {
        assign(FORWARD, 1, file)
        assign(BRIDGE, 1, file)
        return
    }
    while ((getline line < file) > 0) {
        gsub(/[ \t\r]/, "", line)
        gsub(/\//, ".", line)
        if (line !~ /^-?net\./) continue
        # A line with only a minus sign and a key excludes that key from globs.
        sub(/^-/, "", line)
        if (split(line, part, "=") == 1) excluded[line] = 1
        else assign(part[1], part[2] + 0 != 0, file)
    }
    close(file)
}

function matches(key, wanted,    pattern) {
    if (key !~ /[*?]/) return key == wanted
    if (wanted in values || wanted in excluded || key ~ /[^-a-z0-9_.*?]/) return 0
    pattern = key
    gsub(/\./, "[.]", pattern)
    gsub(/\*/, "[^.]*", pattern)
    gsub(/\?/, "[^.]", pattern)
    return wanted ~ "^" pattern "$"
}

# Records the write of a key. `origin` has the key and the file that are responsible for each setting.
function write(key) {
    if (matches(key, FORWARD) || matches(key, "net.ipv4.conf.all.forwarding")) {
        if (state[FORWARD] + 0 != values[key]) state[DEFAULT] = values[key]
        state[FORWARD] = values[key]
        origin[FORWARD] = key " " files[key]
    }
    if (matches(key, DEFAULT)) { state[DEFAULT] = values[key]; origin[DEFAULT] = key " " files[key] }
    if (matches(key, BRIDGE)) { state[BRIDGE] = values[key]; origin[BRIDGE] = key " " files[key] }
}

function report(setting) {
    if (!(setting in origin)) print "sysctl-unset " setting
    else if (!state[setting]) print "sysctl " origin[setting]
}

BEGIN {
    FORWARD = "net.ipv4.ip_forward"
    DEFAULT = "net.ipv4.conf.default.forwarding"
    BRIDGE = "net.bridge.bridge-nf-call-iptables"
    PLANNED = "90-pooldeck.conf"

    if (planned) paths[names[++count] = PLANNED] = PLANNED
    for (i = 1; i < ARGC; i++) {
        name = ARGV[i]
        sub(/.*\//, "", name)
        if (name in paths) continue
        paths[name] = ARGV[i]
        # An insertion sort, because mawk has none of its own.
        for (j = ++count; j > 1 && names[j - 1] > name; j--) names[j] = names[j - 1]
        names[j] = name
    }
    for (i = 1; i <= count; i++) read(paths[names[i]])
    if (last != "") read(last)

    for (i = 1; i <= assignments; i++) if (position[order[i]] == i) write(order[i])
    report(FORWARD)
    if (state[FORWARD] && !state[DEFAULT]) report(DEFAULT)
    report(BRIDGE)
}
