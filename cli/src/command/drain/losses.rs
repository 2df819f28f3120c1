//! Names the Pods for which kubectl would refuse a drain, and prompts before ownerless ones are lost.

use k8s_openapi::api::core::v1::Pod;

use super::Args;
use crate::cluster::{CliRequest, ClusterConnection, items, with_query};
use crate::exit::CliResult;
use crate::output;
use crate::prompt;
use crate::target::TargetObject;

/// Prints a warning for each of kubectl's flags that the drain would need there.
pub(super) async fn confirm(
    cluster: &ClusterConnection,
    args: &Args,
    agents: &[&TargetObject],
) -> CliResult {
    let pods = unfinished_pods(cluster, agents).await?;
    let names = |test: fn(&Pod) -> bool| {
        let names: Vec<_> = pods
            .iter()
            .filter(|pod| test(pod))
            .map(qualified_name)
            .collect();
        (!names.is_empty()).then(|| names.join(", "))
    };
    if !args.ignore_daemonsets
        && let Some(names) = names(is_daemon)
    {
        output::warn(&[format!(
            "the Pods of DaemonSets stay (kubectl needs --ignore-daemonsets): {names}"
        )]);
    }
    if !args.delete_emptydir_data
        && let Some(names) = names(loses_data)
    {
        output::warn(&[format!(
            "these Pods lose their emptyDir volumes (kubectl needs --delete-emptydir-data): {names}"
        )]);
    }
    if let Some(names) = names(|pod| controller_kind(pod).is_none()) {
        output::warn(&[format!(
            "these Pods have no controller, and will not come back (kubectl needs --force): {names}"
        )]);
        // A script cannot respond, and drains without the question.
        if !args.force && prompt::is_possible() {
            prompt::confirm()?;
        }
    }
    Ok(())
}

async fn unfinished_pods(
    cluster: &ClusterConnection,
    agents: &[&TargetObject],
) -> CliResult<Vec<Pod>> {
    let mut pods = Vec::new();
    for TargetObject { name, .. } in agents {
        let fields = format!("spec.nodeName={name},status.phase!=Succeeded,status.phase!=Failed");
        let path = with_query("/api/v1/pods", &[("fieldSelector", &fields)]);
        match cluster.send(CliRequest::get(path)).await {
            Ok(response) => pods.extend(items(response.value)),
            // A drain needs permissions only on the agent.
            Err(error) if error.code() == Some(403) => output::warn(&[format!(
                "you may not list the Pods on {name}; those without a controller will not come back"
            )]),
            Err(error) => return Err(cluster.to_cli_error(error)),
        }
    }
    Ok(pods)
}

fn qualified_name(pod: &Pod) -> String {
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    format!(
        "{namespace}/{}",
        pod.metadata.name.as_deref().unwrap_or_default()
    )
}

fn controller_kind(pod: &Pod) -> Option<&str> {
    let mut owners = pod.metadata.owner_references.iter().flatten();
    Some(&owners.find(|owner| owner.controller == Some(true))?.kind)
}

fn is_daemon(pod: &Pod) -> bool {
    controller_kind(pod) == Some("DaemonSet")
}

fn loses_data(pod: &Pod) -> bool {
    let mut volumes = pod
        .spec
        .iter()
        .flat_map(|spec| spec.volumes.iter().flatten());
    !is_daemon(pod) && volumes.any(|volume| volume.empty_dir.is_some())
}
