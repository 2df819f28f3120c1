//! Pod, Node, the kinds that Pods refer to, and their metrics.

use k8s_openapi::api::core::v1::{Node, Pod, PodTemplate};
use k8s_openapi::api::node::v1::RuntimeClass;
use k8s_openapi::api::scheduling::v1::PriorityClass;
use serde_json::json;

use super::{
    age_column, base_descriptor, column, computed, health_column, path_column, typed, wide,
};
use crate::registry::lazy_schema::LazySchema;
use crate::registry::{ColumnSource, ResourceDescriptor, Subresources};

/// The API group of the metrics that `kubectl top` reads.
pub const METRICS_GROUP: &str = "metrics.k8s.io";

/// The only version of [`METRICS_GROUP`].
pub const METRICS_VERSION: &str = "v1beta1";

const POD_SUBRESOURCES: [&str; 9] = [
    "attach",
    "binding",
    "ephemeralcontainers",
    "eviction",
    "exec",
    "log",
    "portforward",
    "proxy",
    "resize",
];

const POD_SELECTABLE: [&str; 8] = [
    "spec.hostNetwork",
    "spec.nodeName",
    "spec.restartPolicy",
    "spec.schedulerName",
    "spec.serviceAccountName",
    "status.nominatedNodeName",
    "status.phase",
    "status.podIP",
];

pub(super) fn descriptors() -> [ResourceDescriptor; 7] {
    let template = ResourceDescriptor {
        columns: ["Containers", "Images", "Pod Labels"].map(computed).into(),
        generation: true,
        returns_deleted: true,
        ..typed::<PodTemplate>()
    };
    let priority_class = ResourceDescriptor {
        short_names: vec!["pc".into()],
        namespaced: false,
        generation: true,
        columns: vec![
            column("Value", "integer", ColumnSource::Strategy),
            column("Global-Default", "boolean", ColumnSource::Strategy),
            age_column(),
            path_column("PreemptionPolicy", "string", ".preemptionPolicy"),
        ],
        ..typed::<PriorityClass>()
    };
    let runtime_class = ResourceDescriptor {
        namespaced: false,
        columns: vec![path_column("Handler", "string", ".handler"), age_column()],
        ..typed::<RuntimeClass>()
    };
    let nodes = metrics("NodeMetrics", "nodes");
    let pods = metrics("PodMetrics", "pods");
    [
        pod(),
        template,
        node(),
        priority_class,
        runtime_class,
        nodes,
        pods,
    ]
}

fn pod() -> ResourceDescriptor {
    let columns = ["Ready", "Status", "Restarts"]
        .map(computed)
        .into_iter()
        .chain([age_column()]);
    let more = ["IP", "Node", "Nominated Node", "Readiness Gates"]
        .map(computed)
        .map(wide);
    ResourceDescriptor {
        short_names: vec!["po".into()],
        categories: vec!["all".into()],
        subresources: Subresources {
            status: true,
            scale: None,
            extra: POD_SUBRESOURCES.into(),
        },
        columns: columns.chain(more).chain([wide(health_column())]).collect(),
        selectable: POD_SELECTABLE.map(String::from).into(),
        generation: true,
        returns_deleted: true,
        ..typed::<Pod>()
    }
}

fn node() -> ResourceDescriptor {
    let columns = [
        computed("Status"),
        computed("Roles"),
        age_column(),
        computed("Version"),
    ];
    let more = [
        "Internal-IP",
        "External-IP",
        "OS-Image",
        "Kernel-Version",
        "Container-Runtime",
    ];
    ResourceDescriptor {
        short_names: vec!["no".into()],
        namespaced: false,
        subresources: Subresources {
            status: true,
            ..Subresources::default()
        },
        columns: columns
            .into_iter()
            .chain(more.map(computed).map(wide))
            .collect(),
        selectable: vec!["spec.unschedulable".into()],
        ..typed::<Node>()
    }
}

/// Metrics are measured for each request and never stored.
fn metrics(kind: &str, plural: &str) -> ResourceDescriptor {
    let schema = LazySchema::from_value(
        &json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true}),
    );
    ResourceDescriptor {
        version: METRICS_VERSION.to_owned(),
        storage_version: METRICS_VERSION.to_owned(),
        singular: String::new(),
        namespaced: plural == "pods",
        verbs: vec!["get".into(), "list".into()],
        ..base_descriptor(METRICS_GROUP, kind, plural, schema)
    }
}
