//! `check-control-plane.sh`: finding the use of APIs and feature gates that the next Kubernetes release removes.

use pooldeck_model::script::script_output::diagnose;

use crate::harness::{Host, Reply, Step};

#[test]
fn lists_the_apis_that_are_removed_up_to_the_target_release() {
    let metrics = [
        r#"group="",removed_release="",resource="endpoints",subresource="",version="v1""#,
        r#"group="",removed_release="1.9",resource="old",subresource="status",version="v1""#,
        r#"group="a.io",removed_release="1.37",resource="due",subresource="",version="v1beta1""#,
        r#"group="a.io",removed_release="1.38",resource="later",subresource="",version="v1beta2""#,
    ]
    .map(|labels| format!("apiserver_requested_deprecated_apis{{{labels}}} 1"));
    let mut host = Host::new();
    host.reply("kubectl get --raw=/metrics", Reply::lines(metrics));
    let step = Step::new("check-control-plane").with("REMOVED_IN", "1.37");
    let cause = diagnose(&host.shell(&step, "require_no_removed_apis").text).cause;
    assert_eq!(cause.unwrap(), "due.v1beta1.a.io\nold.v1");
}

#[test]
fn lists_the_removed_feature_gates_that_the_cluster_sets() {
    let kubeadm =
        r#"{"ClusterConfiguration":"- name: feature-gates\n  value: Kept=true,Flag=true\n"}"#;
    let kubelet = r#"{"kubelet":"featureGates:\n  Field: true\n  NotUnused: false\n"}"#;
    let mut host = Host::new();
    host.reply("kubectl get configmap", Reply::lines([kubeadm, kubelet]));
    let mut check = |gates| {
        let step = Step::new("check-control-plane")
            .with("VERSION", "v1.38.0")
            .with("REMOVED_GATES", gates);
        host.shell(&step, "require_no_removed_gates").text
    };

    assert_eq!(check("Unused"), "");
    let message = diagnose(&check("Field Flag Unused")).message;
    assert!(message.ends_with("feature gates: Field Flag"), "{message}");
}
