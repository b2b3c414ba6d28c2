# Prints `NAME running`, or `NAME STATUS LOG MESSAGE` for a container that has crashed in the last 400 seconds, which
# exceeds the kubelet's longest restart backoff. STATUS is the exit status or `oom`. Other containers are omitted.
# Input: `NAME LOG JSON` for each instance, where JSON is containerd's status file. Its times are in nanoseconds.
# Parameter `now`: the time in seconds.

function field(key, value) {
    if (!match($0, "\"" key "\":(\"([^\"\\\\]|\\\\.)*\"|-?[0-9]+)")) return ""
    value = substr($0, RSTART + length(key) + 3, RLENGTH - length(key) - 3)
    gsub(/^"|"$/, "", value)
    return value
}
{
    created = field("CreatedAt") / 1e9
    finished = field("FinishedAt") / 1e9
    if (created >= newest[$1] + 0) {
        newest[$1] = created
        running[$1] = finished == 0
    }
    status = field("Reason") == "OOMKilled" ? "oom" : field("ExitCode")
    # 137 and 143 are SIGKILL and SIGTERM. `Unknown` is a container from before a reboot.
    if (status ~ /^(0|137|143)?$/ || field("Reason") == "Unknown" || now - finished > 400) next
    if (created > crashed[$1] + 0) {
        crashed[$1] = created
        crash[$1] = status " " $2 " " field("Message")
    }
}
END {
    for (name in newest) {
        # An API server without etcd runs for 20 seconds before it exits again.
        if (name in crash && (crashed[name] == newest[name] || now - newest[name] < 25)) print name, crash[name]
        else if (running[name]) print name, "running"
    }
}
