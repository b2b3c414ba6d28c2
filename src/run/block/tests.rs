
use super::*;

#[test]
fn parses_only_blocked_pod_lines() {
    let output = "web/shop-1 evicted\n\
        db/pg-1 not evicted: budget=db/pg ready=1 all=2 owner=StatefulSet/pg\n\
        db/pg-1 not evicted: budget=db/pg ready=2 all=2 owner=StatefulSet/pg\n\
        db/old-1 not evicted: a disruption budget allows none\n\
        cache/redis-0 not evicted: it has local data (emptyDir or hostPath)\n\
        hint: it is tried again until the deadline";
    let pod = BlockedPod {
        pod: "db/pg-1".to_owned(),
        owner: "StatefulSet pg".to_owned(),
        budget: "db/pg".to_owned(),
        ready: 2,
        all: 2,
    };
    let line = pod.to_line();
    let expected = [pod];
    assert_eq!(BlockedPod::parse_all(output), expected);
    assert_eq!(BlockedPod::parse_all(&line), expected);
}
