# Prints `no-cri` unless containerd's CRI plugin works, followed by the first plugin that has failed, if there is one.
# Input: the output of `ctr plugins ls -d`. A plugin that does not apply to the host has an error that ends in
# `skip plugin`, which is containerd's ErrSkipPlugin.

$1 == "Type:" { type = $2; path = "" }
$1 == "ID:" { plugin = type "." $2; state[plugin] = "ok" }
$1 == "path" { path = " (" $2 ")" }
$1 == "Message:" {
    state[plugin] = "error"
    sub(/^[ \t]*Message:[ \t]*/, "")
    if (first == "" && $0 !~ /skip plugin[ \t]*$/) first = " " plugin path ": " $0
}
END { if (state["io.containerd.grpc.v1.cri"] != "ok") print "no-cri" first }
