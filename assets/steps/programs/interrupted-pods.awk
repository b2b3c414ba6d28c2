# Prints `NAMESPACE POD` for each pod that ended while its kubelet was not running.
#
# A running kubelet reports within seconds that a container has exited, and both times come from its node's clock. If
# the server lost power, there is no exit status.
#
# Input: one line per pod, with these fields. Run it with -F '|'.
#   1  namespace    3  phase                                                  5  the reasons why its containers ended
#   2  name         4  the last transition of the condition ContainersReady   6  the times at which they ended
# Parameter `since`: if it is set, pods whose end was reported before that time are left out.

# Converts an RFC 3339 time in UTC to seconds since an arbitrary day. Years start in March, so a leap day comes last.
function seconds(time,    part, year, days) {
    split(time, part, /[-T:Z]/)
    year = part[1] - (part[2] + 0 < 3)
    days = year * 365 + int(year / 4) + int((153 * ((part[2] + 9) % 12) + 2) / 5) + part[3]
    return ((days * 24 + part[4]) * 60 + part[5]) * 60 + part[6]
}

($3 != "Succeeded" && $3 != "Failed") || $4 < since { next }
{
    ended = ""
    for (count = split($6, times, " "); count > 0; count--) if (times[count] ~ /Z$/ && times[count] > ended) {
        ended = times[count]
    }
}
$5 ~ /Unknown/ || (ended != "" && seconds($4) - seconds(ended) > 20) { print $1, $2 }
