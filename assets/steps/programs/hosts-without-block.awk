# Prints a hosts file without one managed block. If the end marker is missing, only the block's first line and any pool
# API entries after it are removed.
# Input: /etc/hosts.
# Parameters: `from` and `to` are the marker lines that begin and end the block.

# `own` is 0 outside the block, 1 on its first line and 2 on later lines.
$0 == from {
    own = 1
    next
}
$0 == to {
    own = 0
    next
}
own == 1 || (own && /\.pooldeck\.internal$/) {
    own = 2
    next
}
{
    own = 0
    print
}
