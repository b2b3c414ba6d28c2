# Prints `KIND NAME` for each existing object that an add-on must not overwrite.
#
# Input: lines of `KIND NAME POD_SECURITY_LEVEL FIELD_MANAGER,...`, with `<none>` for a missing value.

!NF {
    next
}
# A namespace is shared, unless that could change its Pod Security level.
$1 == "Namespace" && $3 == "<none>" {
    next
}
# What an earlier installation kept has pooldeck as a field manager.
$1 ~ /^(Namespace|CustomResourceDefinition|PersistentVolume|PersistentVolumeClaim)$/ && ("," $4 ",") ~ /,pooldeck,/ {
    next
}
{
    print $1, $2
}
