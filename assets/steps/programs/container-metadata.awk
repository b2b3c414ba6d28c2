# Prints what is needed to stop a container, as lines of `KEY VALUE`:
#   pod NAMESPACE/NAME, name CONTAINER, signal SIGNAL, grace SECONDS
#   hook exec          followed by one `argument TEXT` for each word of the command
#   hook sleep         followed by `seconds N`
#   hook http|https    followed by `host HOST` (may be empty), `port N`, `path PATH` and any `header NAME: VALUE`
#   hook unsupported   also for a hook above the limits
# TEXT is escaped for `printf %b`. No other value contains a control character.
#
# Input: containerd's CRI metadata of the container, as compact JSON. The kubelet copies the preStop hook, the ports and
# the grace period into its annotations, the first two as JSON in a string (pkg/kubelet/kuberuntime/labels.go).

# A pod's author chooses the hook, and decoding takes quadratic time.
BEGIN {
    MAX_VALUE_BYTES = 32768
    MAX_ARGUMENTS = 256
}

# Returns the text that follows the first occurrence of the key, up to the limit.
function after(json, key,    at) {
    at = index(json, "\"" key "\":")
    return at ? substr(json, at + length(key) + 3, MAX_VALUE_BYTES) : ""
}
# Go escapes only ASCII characters and three others, which take three bytes in UTF-8.
function character(hex,    code, digit) {
    for (digit = 1; digit <= 4; digit++) code = code * 16 + index("123456789abcdef", tolower(substr(hex, digit, 1)))
    if (code < 128) return sprintf("%c", code)
    return sprintf("%c%c%c", 224 + int(code / 4096), 128 + int(code / 64) % 64, 128 + code % 64)
}
# Decodes the string or number at the start of `json`. After a string, `rest` is the text that follows it. A string
# without an end sets `is_cut`.
function decode(json,    text, escape, at) {
    if (json !~ /^"/) return match(json, /^[0-9]+/) ? substr(json, 1, RLENGTH) : ""

    json = substr(json, 2)
    while (match(json, /["\\]/)) {
        text = text substr(json, 1, RSTART - 1)
        rest = substr(json, RSTART + 1)
        if (substr(json, RSTART, 1) == "\"") return text

        escape = substr(rest, 1, 1)
        at = index("bfnrt", escape)
        if (escape == "u") text = text character(substr(rest, 2, 4))
        else text = text (at ? substr("\b\f\n\r\t", at, 1) : escape)
        json = substr(rest, escape == "u" ? 6 : 2)
    }
    rest = ""
    is_cut = 1
    return text
}
function field(json, key,    text) {
    text = decode(after(json, key))
    gsub(/[\001-\037\177]/, "", text)
    return text
}
function print_if(key, text, pattern) { if (text ~ pattern) print key, text }

function print_command(list,    argument, count, lines) {
    while (list ~ /^[[,]"/) {
        if (++count > MAX_ARGUMENTS) {
            print "hook unsupported"
            return
        }
        argument = decode(substr(list, 2))
        list = rest
        gsub(/\\/, "&&", argument)
        gsub(/\n/, "\\n", argument)
        lines = lines "\nargument " argument
    }
    print "hook exec" lines
}
function print_request(request, ports,    port, path, at, headers) {
    print "hook", (field(request, "scheme") == "HTTPS" ? "https" : "http")
    print_if("host", field(request, "host"), "^[A-Za-z0-9:][A-Za-z0-9.:-]*$")

    port = field(request, "port")
    at = index(ports, "\"name\":\"" port "\"")
    print_if("port", at ? field(substr(ports, at), "containerPort") : port, "^[0-9]+$")

    path = field(request, "path")
    gsub(/ /, "%20", path)
    print "path", (path ~ /^\// ? "" : "/") path

    for (headers = after(request, "httpHeaders"); index(headers, "\"name\":"); headers = rest) {
        print "header", field(headers, "name") ": " field(headers, "value")
    }
}

{
    pod = field($0, "io.kubernetes.pod.namespace") "/" field($0, "io.kubernetes.pod.name")
    print_if("pod", pod, "^[a-z0-9-]+/[a-z0-9.-]+$")
    print_if("name", field($0, "io.kubernetes.container.name"), "^[a-z0-9-]+$")
    print_if("signal", field($0, "StopSignal"), "^[A-Za-z0-9][A-Za-z0-9+-]*$")
    # The limit keeps the shell's arithmetic from overflowing.
    print_if("grace", substr(field($0, "io.kubernetes.pod.terminationGracePeriod"), 1, 10), "^[0-9]+$")

    is_cut = 0
    hook = decode(after($0, "io.kubernetes.container.preStopHandler"))
    if (is_cut) print "hook unsupported"
    else if (after(hook, "exec") != "") print_command(after(hook, "command"))
    else if (after(hook, "httpGet") != "") print_request(hook, decode(after($0, "io.kubernetes.container.ports")))
    else if (after(hook, "sleep") != "") print "hook sleep\nseconds", substr(field(hook, "seconds"), 1, 9) + 0
    else if (hook != "") print "hook unsupported"
}
