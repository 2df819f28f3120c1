//! The kinds whose controllers create Pods: those of `apps` and `batch`, and ReplicationController.

use k8s_openapi::Resource;
use k8s_openapi::api::apps::v1::{
    ControllerRevision, DaemonSet, Deployment, ReplicaSet, StatefulSet,
};
use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::api::core::v1::ReplicationController;
use schemars::JsonSchema;

use super::{age_column, base_descriptor, column, computed, health_column, schema_of, typed, wide};
use crate::registry::lazy_schema::LazySchema;
use crate::registry::{Column, ColumnSource, ResourceDescriptor, ScalePaths, Subresources};

const WIDE: [&str; 3] = ["Containers", "Images", "Selector"];

pub(super) fn descriptors() -> [ResourceDescriptor; 8] {
    let counts = || ["Desired", "Current", "Ready"].map(integer);
    let counted = |set| ResourceDescriptor {
        selectable: vec!["status.replicas".into()],
        ..scalable(set)
    };
    let rollout = || ["Up-to-date", "Available"].map(integer);
    let deployment = [computed("Ready")].into_iter().chain(rollout());
    let daemon_set = counts().into_iter().chain(rollout());
    let daemon_set = daemon_set.chain([computed("Node Selector")]);
    let mut stateful_set = scalable(workload::<StatefulSet>(&["sts"], [computed("Ready")]));
    stateful_set.columns.retain(|one| one.name != "Selector");
    let job = ResourceDescriptor {
        selectable: vec!["status.successful".into()],
        ..workload::<Job>(&[], ["Status", "Completions", "Duration"].map(computed))
    };
    let cron_job = [
        computed("Schedule"),
        computed("Timezone"),
        column("Suspend", "boolean", ColumnSource::Strategy),
        integer("Active"),
        computed("Last Schedule"),
    ];
    [
        with_health(counted(workload::<ReplicationController>(
            &["rc"],
            counts(),
        ))),
        controller_revision(),
        with_health(workload::<DaemonSet>(&["ds"], daemon_set)),
        with_health(scalable(workload::<Deployment>(&["deploy"], deployment))),
        with_health(counted(workload::<ReplicaSet>(&["rs"], counts()))),
        with_health(stateful_set),
        workload::<CronJob>(&["cj"], cron_job),
        with_health(job),
    ]
}

fn with_health(mut resource: ResourceDescriptor) -> ResourceDescriptor {
    resource.columns.push(wide(health_column()));
    resource
}

pub(super) fn integer(name: &str) -> Column {
    column(name, "integer", ColumnSource::Strategy)
}

/// `columns` are those before Age.
fn workload<T: Resource + JsonSchema + 'static>(
    short_names: &[&str],
    columns: impl IntoIterator<Item = Column>,
) -> ResourceDescriptor {
    let columns = columns.into_iter().chain([age_column()]);
    ResourceDescriptor {
        short_names: short_names.iter().map(ToString::to_string).collect(),
        categories: vec!["all".into()],
        subresources: Subresources {
            status: true,
            ..Subresources::default()
        },
        columns: columns.chain(WIDE.map(computed).map(wide)).collect(),
        generation: true,
        ..typed::<T>()
    }
}

fn scalable(mut resource: ResourceDescriptor) -> ResourceDescriptor {
    resource.subresources.scale = Some(ScalePaths {
        spec: ".spec.replicas".to_owned(),
        status: ".status.replicas".to_owned(),
        selector: Some(".spec.selector".to_owned()),
    });
    resource
}

fn controller_revision() -> ResourceDescriptor {
    type Kind = ControllerRevision;
    let schema = LazySchema::new(|| {
        let mut schema = schema_of::<Kind>();
        schema["properties"]["data"]["x-kubernetes-preserve-unknown-fields"] = true.into();
        schema
    });
    ResourceDescriptor {
        columns: vec![computed("Controller"), integer("Revision"), age_column()],
        ..base_descriptor(Kind::GROUP, Kind::KIND, Kind::URL_PATH_SEGMENT, schema)
    }
}
