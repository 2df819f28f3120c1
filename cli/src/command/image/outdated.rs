//! After `stoa image load`: names the workloads whose containers still run the replaced image.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{ContainerStatus, Pod};
use kube::ResourceExt;
use stoa_image::loaded::full_name as full_image_name;
use stoa_manifests::kinds::Task;

use super::ImageTargets;
use crate::cluster::{CliRequest, ClusterConnection, items};
use crate::exit::CliResult;
use crate::output;

/// The ID of each new image, by agent and name.
type NewImages<'a> = BTreeMap<(&'a str, String), String>;

/// Prints a line for each such workload that the user may list. `loaded` has the new images' names.
pub(super) async fn report(
    targets: &ImageTargets,
    loaded: &BTreeMap<String, Vec<&str>>,
) -> CliResult {
    let cluster = &targets.cluster;
    let mut new = NewImages::new();
    for name in loaded.keys() {
        let (images, _was_printed) = targets.query(Some(name), CliRequest::get).await;
        let own = images.into_iter().filter(|(_, image)| image.name == *name);
        new.extend(own.map(|(agent, image)| ((agent, image.name), image.id)));
    }
    let mut outdated = BTreeSet::new();
    for agent in BTreeSet::from_iter(new.keys().map(|(agent, _)| *agent)) {
        let is_old = |status: &ContainerStatus| {
            let id = full_image_name(&status.image)
                .ok()
                .and_then(|name| new.get(&(agent, name)));
            !status.image_id.is_empty() && id.is_some_and(|id| !status.image_id.ends_with(id))
        };
        let path = format!("/api/v1/pods?fieldSelector=spec.nodeName={agent}");
        for pod in list::<Pod>(cluster, &path).await {
            let status = pod.status.clone().unwrap_or_default();
            let is_live = pod.metadata.deletion_timestamp.is_none()
                && !matches!(status.phase.as_deref(), Some("Succeeded" | "Failed"));
            let containers = status
                .container_statuses
                .iter()
                .chain(&status.init_container_statuses);
            if is_live && containers.flatten().any(is_old) {
                outdated.insert((pod.namespace(), workload(&pod)));
            }
        }
        let path = format!("/apis/stoa.dev/v1/tasks?fieldSelector=spec.agent={agent}");
        for task in list::<Task>(cluster, &path).await {
            let status = task.status.as_ref().filter(|it| it.state.is_active());
            if task.spec.pod.is_none() && status.is_some_and(|it| it.containers.iter().any(is_old))
            {
                outdated.insert((task.namespace(), format!("task/{}", task.name_any())));
            }
        }
    }
    outdated.iter().try_for_each(|(namespace, name)| {
        let flag = cluster.namespace_flag(namespace.as_deref().unwrap_or_default());
        let remedy = match name.split('/').next() {
            Some("deployment" | "statefulset" | "daemonset") => {
                format!("update it with `stoa rollout restart {name}{flag}`")
            }
            Some(_) | None => "it gets the new one when it starts again".to_owned(),
        };
        output::line(&format!("{name}{flag} still runs the old image; {remedy}"))
    })
}

/// The load has succeeded, so a list that fails is only empty.
async fn list<K: serde::de::DeserializeOwned>(cluster: &ClusterConnection, path: &str) -> Vec<K> {
    let listed = cluster.send(CliRequest::get(path)).await;
    listed.map(|it| items(it.value)).unwrap_or_default()
}

/// Returns `KIND/NAME` of the workload that a Pod belongs to, or else of the Pod.
fn workload(pod: &Pod) -> String {
    let mut owners = pod.owner_references().iter();
    let Some(owner) = owners.find(|it| it.controller == Some(true)) else {
        return format!("pod/{}", pod.name_any());
    };
    let hash = pod.labels().get("pod-template-hash");
    match hash.and_then(|hash| owner.name.strip_suffix(&format!("-{hash}"))) {
        Some(deployment) => format!("deployment/{deployment}"),
        None => format!("{}/{}", owner.kind.to_lowercase(), owner.name),
    }
}
