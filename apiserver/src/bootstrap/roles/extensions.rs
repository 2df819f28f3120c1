//! The default roles that the manifests of a second scheduler and of extension servers bind.

use serde_json::Value;

use super::{READ, role, rule};

pub(super) fn cluster_roles() -> [Value; 2] {
    let storage = "storage.k8s.io";
    let core = [
        "namespaces",
        "nodes",
        "persistentvolumeclaims",
        "persistentvolumes",
        "pods",
        "replicationcontrollers",
        "services",
    ];
    let mut lease = rule(
        &["coordination.k8s.io"],
        &["leases"],
        &["get", "list", "update", "watch"],
    );
    lease["resourceNames"] = ["kube-scheduler"].into();
    let scheduler = [
        rule(&[""], &core, READ),
        rule(&[""], &["pods"], &["delete"]),
        rule(&[""], &["bindings", "pods/binding"], &["create"]),
        rule(&[""], &["pods/status"], &["patch", "update"]),
        rule(
            &["", "events.k8s.io"],
            &["events"],
            &["create", "patch", "update"],
        ),
        rule(&["apps"], &["replicasets", "statefulsets"], READ),
        rule(&["policy"], &["poddisruptionbudgets"], READ),
        rule(
            &[storage],
            &[
                "csidrivers",
                "csinodes",
                "csistoragecapacities",
                "volumeattachments",
            ],
            READ,
        ),
        rule(
            &["resource.k8s.io"],
            &["deviceclasses", "resourceclaims", "resourceslices"],
            READ,
        ),
        rule(&["authentication.k8s.io"], &["tokenreviews"], &["create"]),
        rule(
            &["authorization.k8s.io"],
            &["subjectaccessreviews"],
            &["create"],
        ),
        rule(&["coordination.k8s.io"], &["leases"], &["create"]),
        lease,
    ];
    let volumes = [
        rule(
            &[""],
            &["persistentvolumeclaims", "persistentvolumes"],
            &["get", "list", "patch", "update", "watch"],
        ),
        rule(&[storage], &["storageclasses"], READ),
    ];
    [
        role("system:kube-scheduler", &[], &scheduler),
        role("system:volume-scheduler", &[], &volumes),
    ]
}

pub(super) fn authentication_reader() -> Value {
    let mut read = rule(&[""], &["configmaps"], READ);
    read["resourceNames"] = ["extension-apiserver-authentication"].into();
    let mut reader = role("extension-apiserver-authentication-reader", &[], &[read]);
    reader["kind"] = "Role".into();
    reader["metadata"]["namespace"] = "kube-system".into();
    reader
}
