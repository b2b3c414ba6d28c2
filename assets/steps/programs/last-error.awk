# Prints the line of a container's log that best explains its exit: the first fatal one, else the last error, else the
# last line. It removes klog's header, and keeps only the message and the error of a JSON line.
# Input: the CRI log format, `TIME STREAM TAG TEXT`.

function json(key) {
    if (!match(line, "\"" key "\":\"([^\"\\\\]|\\\\.)*\"")) return ""
    return substr(line, RSTART + length(key) + 4, RLENGTH - length(key) - 5)
}
{ sub(/^[^ ]* [^ ]* [^ ]* ?/, "") }
!NF { next }
{ last = $0 }
/^E[0-9][0-9][0-9][0-9] |"level":"error"|\[ERROR\]/ { error = $0 }
!fatal && /^(panic|fatal error|Error): |^F[0-9][0-9][0-9][0-9] |"level":"(fatal|panic)"|"command failed"|\[FATAL\]/ {
    fatal = $0
}
!fatal && /^flag provided but not defined|^invalid value / { fatal = $0 }
END {
    line = fatal ? fatal : error ? error : last
    if (line ~ /^[{]/ && json("msg") != "") line = json("msg") (json("error") == "" ? "" : ": " json("error"))
    sub(/^[IWEF][0-9][0-9][0-9][0-9] [^]]*\] /, "", line)
    print line
}
