//! A controller: runs one Task for each value of a Sweep, and counts those that have ended.
//! `docs/use/frameworks.md` explains it.
//!
//! `cargo run -p stoa-client --example controller`

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use kube::api::{ListParams, Patch, PatchParams, PostParams};
use kube::runtime::controller::Action;
use kube::runtime::{Controller, watcher};
use kube::{Api, Client, CustomResource, Resource, ResourceExt};
use serde::{Deserialize, Serialize};
use serde_json::json;
use stoa_manifests::kinds::{Task, TaskSpec};
use stoa_manifests::lifecycle::TaskState;

const LABEL: &str = "example.com/sweep";

/// Runs a command once for each value, which becomes its last argument.
#[derive(CustomResource, Clone, Debug, Serialize, Deserialize)]
#[kube(group = "example.com", version = "v1", kind = "Sweep")]
#[kube(namespaced, schema = "disabled")]
struct SweepSpec {
    framework: String,
    command: Vec<String>,
    values: Vec<String>,
}

struct SweepContext {
    sweeps: Api<Sweep>,
    tasks: Api<Task>,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> kube::Result<()> {
    let client = Client::try_default().await?;
    let sweeps: Api<Sweep> = Api::namespaced(client.clone(), "default");
    let tasks: Api<Task> = Api::namespaced(client, "default");
    let retry = |_, _: &kube::Error, _| Action::requeue(Duration::from_secs(1));
    Controller::new(sweeps.clone(), watcher::Config::default())
        .owns(tasks.clone(), watcher::Config::default().labels(LABEL))
        .run(reconcile, retry, Arc::new(SweepContext { sweeps, tasks }))
        .for_each(async |outcome| {
            if let Err(error) = outcome {
                eprintln!("cannot reconcile: {error:?}");
            }
        })
        .await;
    Ok(())
}

/// Creates the Sweep's missing tasks, and writes its status.
async fn reconcile(sweep: Arc<Sweep>, context: Arc<SweepContext>) -> kube::Result<Action> {
    if sweep.metadata.deletion_timestamp.is_some() {
        return Ok(Action::await_change());
    }
    let (name, SweepContext { sweeps, tasks }) = (sweep.name_any(), &*context);
    let own = ListParams::default().labels(&format!("{LABEL}={name}"));
    let own = tasks.list(&own).await?.items;
    for (index, value) in sweep.spec.values.iter().enumerate() {
        let task = new_task(&sweep, &format!("{name}-{index}"), value);
        if !own.iter().any(|other| other.name_any() == task.name_any()) {
            tasks.create(&PostParams::default(), &task).await?;
        }
    }
    let statuses = || own.iter().flat_map(|task| &task.status);
    let count = |state| statuses().filter(|status| status.state == state).count();
    let status =
        json!({"finished": count(TaskState::Finished), "failed": count(TaskState::Failed)});
    let (params, patch) = (PatchParams::default(), json!({"status": status}));
    sweeps
        .patch_status(&name, &params, &Patch::Merge(patch))
        .await?;
    Ok(Action::await_change())
}

fn new_task(sweep: &Sweep, name: &str, value: &str) -> Task {
    let mut spec = TaskSpec {
        framework: sweep.spec.framework.clone(),
        command: sweep.spec.command.clone(),
        resources: "cpus=0.1;mem=16Mi".parse().expect("a valid list"),
        ..TaskSpec::default()
    };
    spec.command.push(value.to_owned());
    let mut task = Task::new(name, spec);
    task.labels_mut().insert(LABEL.to_owned(), sweep.name_any());
    task.owner_references_mut()
        .extend(sweep.controller_owner_ref(&()));
    task
}
