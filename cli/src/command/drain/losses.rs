//! Refuses a drain that would destroy work or data, unless a flag allows that. The flags are kubectl's.

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use serde::de::DeserializeOwned;
use stoa_manifests::kinds::{API_VERSION, RestartPolicy, Task};

use super::Args;
use crate::cluster::{CliRequest, ClusterConnection, decode, with_query};
use crate::exit::{CliError, CliResult};
use crate::target::TargetObject;

/// The most objects that an error names for one loss.
const NAMES_MAX: usize = 20;

/// What a drain would destroy, each as `pod/NAME -n NAMESPACE` or the like.
#[derive(Debug, Default)]
struct DrainLosses {
    /// Pods that no controller replaces.
    ownerless: Vec<String>,
    /// Tasks that the deadline would stop, and that do not run again.
    killed: Vec<String>,
    /// Pods and Tasks that lose an `emptyDir` volume.
    emptied: Vec<String>,
}

/// Fails if the drain of these agents would destroy something that `args` does not give up.
pub(super) async fn check(
    cluster: &ClusterConnection,
    args: &Args,
    agents: &[&TargetObject],
) -> CliResult {
    if args.force && args.delete_emptydir_data {
        return Ok(());
    }
    let mut losses = DrainLosses::default();
    for TargetObject { name, .. } in agents {
        let fields = format!("spec.nodeName={name},status.phase!=Succeeded,status.phase!=Failed");
        for pod in list::<Pod>(cluster, "/api/v1/pods", &fields).await? {
            losses.add_pod(&pod);
        }
        let tasks = format!("/apis/{API_VERSION}/tasks");
        for task in list::<Task>(cluster, &tasks, &format!("spec.agent={name}")).await? {
            losses.add_task(&task, args.deadline.is_some());
        }
    }

    let allowed = [
        (
            &losses.ownerless,
            args.force,
            "Pods without a controller would not come back (--force)",
        ),
        (
            &losses.killed,
            args.force,
            "the deadline would stop tasks that do not restart (--force, or no --deadline)",
        ),
        (
            &losses.emptied,
            args.delete_emptydir_data,
            "emptyDir volumes would be deleted (--delete-emptydir-data)",
        ),
    ];
    let refused = allowed
        .into_iter()
        .filter(|(names, is_allowed, _)| !is_allowed && !names.is_empty());
    let lines =
        Vec::from_iter(refused.map(|(names, _, loss)| format!("{loss}: {}", abridged(names))));
    if lines.is_empty() {
        return Ok(());
    }
    let text =
        "this drain needs the flags below, because it destroys something; nothing was changed";
    Err(CliError::usage(text).hint(lines.join("\n")))
}

async fn list<K: DeserializeOwned>(
    cluster: &ClusterConnection,
    path: &str,
    fields: &str,
) -> CliResult<Vec<K>> {
    let path = with_query(path, &[("fieldSelector", fields)]);
    match cluster.send(CliRequest::get(path)).await {
        Ok(response) => decode(&response.value["items"]),
        // The drain itself needs permissions only on the agent.
        Err(error) if error.code() == Some(403) => Err(CliError::usage(
            "you may not list the Pods and Tasks of all namespaces, so it is unknown what this \
             drain destroys; nothing was changed",
        )
        .hint("to drain regardless, add --force --delete-emptydir-data")),
        Err(error) => Err(cluster.to_cli_error(error)),
    }
}

impl DrainLosses {
    fn add_pod(&mut self, pod: &Pod) {
        let mut owners = pod.owner_references().iter();
        match owners.find(|owner| owner.controller == Some(true)) {
            // It stays on the agent.
            Some(owner) if owner.kind == "DaemonSet" => return,
            Some(_) => {}
            None => self.ownerless.push(describe("pod", pod)),
        }
        let mut volumes = pod
            .spec
            .iter()
            .flat_map(|spec| spec.volumes.iter().flatten());
        if volumes.any(|volume| volume.empty_dir.is_some()) {
            self.emptied.push(describe("pod", pod));
        }
    }

    fn add_task(&mut self, task: &Task, has_deadline: bool) {
        let spec = &task.spec;
        let is_active = task.status.as_ref().is_some_and(|it| it.state.is_active());
        // The Pod stands for its task. A Mesos framework decides itself what follows a kill.
        if !is_active || spec.pod.is_some() || spec.mesos.is_some() {
            return;
        }
        let is_left_to_finish = spec.pilot.is_some() || spec.restart_policy == RestartPolicy::Never;
        if is_left_to_finish && !has_deadline {
            return;
        }

        let runs_again = if spec.pilot.is_some() {
            spec.script().and_then(|script| script.requeue) != Some(false)
        } else {
            spec.restarts_when_interrupted()
        };
        if !runs_again {
            self.killed.push(describe("task", task));
        }
        if spec.volumes.iter().any(|volume| volume.empty_dir.is_some()) {
            self.emptied.push(describe("task", task));
        }
    }
}

fn describe(kind: &str, object: &impl ResourceExt) -> String {
    let namespace = object.namespace().unwrap_or_default();
    format!("{kind}/{} -n {namespace}", object.name_any())
}

fn abridged(names: &[String]) -> String {
    match names.split_at_checked(NAMES_MAX) {
        Some((first, rest @ [_, ..])) => format!("{}, and {} more", first.join(", "), rest.len()),
        _ => names.join(", "),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn counts(losses: &DrainLosses) -> [usize; 3] {
        [&losses.ownerless, &losses.killed, &losses.emptied].map(Vec::len)
    }

    #[test]
    fn only_a_daemon_keeps_its_empty_dir() {
        for (owner, expected) in [("", [1, 0, 1]), ("Job", [0, 0, 1]), ("DaemonSet", [0; 3])] {
            let owner = json!({"apiVersion": "v1", "kind": owner, "name": "o", "uid": "u", "controller": !owner.is_empty()});
            let spec = json!({"containers": [], "volumes": [{"name": "v", "emptyDir": {}}]});
            let pod = json!({"metadata": {"name": "p", "ownerReferences": [owner]}, "spec": spec});
            let mut losses = DrainLosses::default();
            losses.add_pod(&decode(&pod).unwrap());
            assert_eq!(counts(&losses), expected, "{pod}");
        }
    }

    #[test]
    fn only_a_deadline_stops_a_task_that_does_not_restart() {
        for (policy, state, has_deadline, expected) in [
            ("Never", "Running", false, [0; 3]),
            ("Never", "Running", true, [0, 1, 1]),
            ("Never", "Finished", true, [0; 3]),
            ("Always", "Running", false, [0, 0, 1]),
        ] {
            let task = json!({
                "apiVersion": API_VERSION, "kind": "Task", "metadata": {"name": "t"}, "status": {"state": state},
                "spec": {"framework": "f", "restartPolicy": policy, "volumes": [{"name": "v", "emptyDir": {}}]},
            });
            let mut losses = DrainLosses::default();
            losses.add_task(&decode(&task).unwrap(), has_deadline);
            assert_eq!(counts(&losses), expected, "{task}");
        }
    }
}
