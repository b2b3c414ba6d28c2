# Prints the name of each PersistentVolume whose claim goes away when the listed objects are deleted.
# Input: lines `API_VERSION KIND NAME [NAMESPACE]` for the objects, followed by lines
# `claim VOLUME NAME NAMESPACE OWNER...` for the bound claims.

$1 != "claim" {
    listed[$2, $3, ($2 == "Namespace" ? "" : $4)]
    named[$3, $4]
    if ($2 == "CustomResourceDefinition")
        has_crd = 1
    next
}
# Deleting a CRD deletes its custom resources, which may own any claim that has an owner.
has_crd && NF > 4 {
    print $2
    next
}
("PersistentVolumeClaim", $3, $4) in listed || ("Namespace", $4, "") in listed {
    print $2
    next
}
# A StatefulSet's retention policy makes it, or one of its pods, the owner of a claim.
{
    for (i = 5; i <= NF; i++) {
        owner = $i
        sub(/-[0-9]+$/, "", owner)
        if (($i, $4) in named || (owner, $4) in named) {
            print $2
            next
        }
    }
}
