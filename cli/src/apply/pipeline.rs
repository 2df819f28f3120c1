//! Tasks, TaskGroups and Jobs that wait for each other, and are applied again. Parents are written
//! first, so that no changed dependant finds the result of a parent that is about to change.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use k8s_openapi::api::batch::v1::Job;
use serde_json::Value;
use stoa_manifests::codec;
use stoa_manifests::dependency::{self, After, WorkKind, WorkRef};
use stoa_manifests::kinds::{API_VERSION, Task, TaskGroup};
use stoa_manifests::lifecycle::TaskState;
use stoa_manifests::workload::AFTER_EACH_ANNOTATION;

use super::{Applied, ApplyAction, dependencies, prepare, single};
use crate::cluster::{ClusterConnection, REQUESTS_MAX};
use crate::header::ObjectIdentity;
use crate::kinds::Kinds;
use crate::source::ManifestObject;

/// The positions of a parent and of its dependant in a list of objects.
type PipelineEdge = (usize, usize);

/// Moves the dependants into later stages than their parents. A new pipeline keeps the order of its
/// file, which is that of the queue.
pub(super) async fn parents_first(
    cluster: &ClusterConnection,
    kinds: &Kinds,
    stages: Vec<Vec<ManifestObject>>,
) -> Vec<Vec<ManifestObject>> {
    let all: Vec<&ManifestObject> = stages.iter().flatten().collect();
    let objects: Vec<&Value> = all.iter().map(|it| &it.object).collect();
    let mut edges = edges(&objects, &cluster.namespace);
    let steps: BTreeSet<usize> = edges.iter().flat_map(|it| [it.0, it.1]).collect();
    let steps: Vec<&ManifestObject> = steps.into_iter().map(|at| all[at]).collect();
    // The server refuses an array whose parents by index do not exist yet.
    let needs_parents = |step: &&ManifestObject| {
        step.object["metadata"]["annotations"][AFTER_EACH_ANNOTATION].is_string()
    };
    if !steps.iter().any(needs_parents) && !any_exists(cluster, kinds, &steps).await {
        return stages;
    }
    edges.extend(rollout_edges(&objects));
    let mut depths = depths(objects.len(), &edges).into_iter();
    let mut ordered: BTreeMap<(usize, usize), Vec<ManifestObject>> = BTreeMap::new();
    for (number, stage) in stages.into_iter().enumerate() {
        for (object, depth) in stage.into_iter().zip(&mut depths) {
            ordered.entry((depth, number)).or_default().push(object);
        }
    }
    ordered.into_values().collect()
}

async fn any_exists(cluster: &ClusterConnection, kinds: &Kinds, steps: &[&ManifestObject]) -> bool {
    for chunk in steps.chunks(REQUESTS_MAX) {
        let reads: Vec<_> = chunk
            .iter()
            .map(|it| may_exist(cluster, kinds, it))
            .collect();
        if join_all(reads).await.contains(&true) {
            return true;
        }
    }
    false
}

/// An error is reported when the object is applied.
async fn may_exist(cluster: &ClusterConnection, kinds: &Kinds, given: &ManifestObject) -> bool {
    let Ok(ready) = prepare(kinds, cluster, given.clone()) else {
        return false;
    };
    !matches!(single::read_live(cluster, &ready).await, Ok(None))
}

/// Returns a warning for each dependant that keeps its run although a parent gets a new one.
pub(super) fn warnings(applied: &[Applied]) -> Vec<String> {
    let objects: Vec<&Value> = applied.iter().map(|it| &it.object).collect();
    let gets_run = |one: &Applied| one.action == ApplyAction::Created || one.effect.is_some();
    let mut edges = edges(&objects, "");
    edges.retain(|&(parent, own)| {
        gets_run(&applied[parent]) && !gets_run(&applied[own]) && has_started(objects[own])
    });
    edges.dedup_by_key(|(_, own)| *own);
    let warnings = edges.into_iter().map(|(parent, own)| {
        format!(
            "{} does not run again, so its result is from an earlier run of {}; \
             to renew it, change it too, or delete it and apply again",
            applied[own].label(),
            applied[parent].label()
        )
    });
    warnings.collect()
}

fn work_kind(object: &Value) -> Option<WorkKind> {
    match (object["apiVersion"].as_str()?, object["kind"].as_str()?) {
        (API_VERSION, "Task") => Some(WorkKind::Task),
        (API_VERSION, "TaskGroup") => Some(WorkKind::TaskGroup),
        ("batch/v1", "Job") => Some(WorkKind::Job),
        _ => None,
    }
}

fn has_started(object: &Value) -> bool {
    match work_kind(object) {
        Some(WorkKind::Task) => codec::from_value::<Task>(object)
            .is_ok_and(|task| task.status.is_some_and(|it| it.state != TaskState::Pending)),
        Some(WorkKind::TaskGroup) => codec::from_value::<TaskGroup>(object).is_ok_and(|group| {
            group
                .status
                .is_some_and(|it| it.running + it.finished + it.failed > 0)
        }),
        Some(WorkKind::Job) => codec::from_value::<Job>(object)
            .is_ok_and(|job| dependency::has_job_started(job.status.as_ref())),
        None => false,
    }
}

fn parents(object: &Value, kind: WorkKind) -> Vec<WorkRef> {
    let all = match kind {
        WorkKind::Job => {
            let annotations = codec::from_value(&object["metadata"]["annotations"]).ok();
            dependency::all_of_job(annotations.as_ref())
        }
        WorkKind::Task | WorkKind::TaskGroup => {
            let after = codec::from_value::<After>(&object["spec"]["after"]);
            after.unwrap_or_default().dependencies(kind)
        }
    };
    all.into_iter().map(|it| it.parent).collect()
}

/// Returns the dependencies among the objects. Those of one dependant are adjacent.
fn edges(objects: &[&Value], default_namespace: &str) -> Vec<PipelineEdge> {
    let mut positions = BTreeMap::new();
    for (at, object) in objects.iter().enumerate() {
        if let Some(kind) = work_kind(object) {
            let identity = ObjectIdentity::of(object);
            let namespace = identity.namespace.unwrap_or(default_namespace);
            let name = identity.name.to_owned();
            positions.insert((namespace, WorkRef { kind, name }), at);
        }
    }
    let mut edges = Vec::new();
    for ((namespace, own), &at) in &positions {
        for parent in parents(objects[at], own.kind) {
            edges.extend(positions.get(&(*namespace, parent)).map(|from| (*from, at)));
        }
    }
    edges
}

/// Returns what keeps a workload behind those whose rollout it waits for.
fn rollout_edges(objects: &[&Value]) -> Vec<PipelineEdge> {
    let mut edges = Vec::new();
    for (at, object) in objects.iter().enumerate() {
        for name in dependencies::dependencies(object) {
            let named = (0..at).filter(|from| ObjectIdentity::of(objects[*from]).name == name);
            edges.extend(named.map(|from| (from, at)));
        }
    }
    edges
}

/// Returns the length of the longest chain of parents above each object. The server rejects a cycle.
fn depths(count: usize, edges: &[PipelineEdge]) -> Vec<usize> {
    let mut dependants = vec![Vec::new(); count];
    let mut parents_left = vec![0_usize; count];
    for &(parent, own) in edges {
        dependants[parent].push(own);
        parents_left[own] += 1;
    }
    let mut depths = vec![0_usize; count];
    let mut ready: Vec<usize> = (0..count).filter(|at| parents_left[*at] == 0).collect();
    while let Some(parent) = ready.pop() {
        for &own in &dependants[parent] {
            depths[own] = depths[own].max(depths[parent] + 1);
            parents_left[own] -= 1;
            ready.extend((parents_left[own] == 0).then_some(own));
        }
    }
    depths
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_step_is_deeper_than_its_parents_of_any_kind() {
        let step = |kind: &str, name: &str, parents: &[&str]| {
            let spec = json!({"after": {"success": parents}});
            json!({"apiVersion": API_VERSION, "kind": kind, "metadata": {"name": name}, "spec": spec})
        };
        let metadata = json!({"name": "b", "annotations": {"stoa.dev/after-end": "taskgroup/a"}});
        let file = [
            step("Task", "c", &["job/b", "taskgroup/a"]),
            json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": metadata}),
            step("TaskGroup", "a", &["absent"]),
            step("Task", "cycle", &["cycle"]),
        ];
        let edges = edges(&file.each_ref(), "default");
        assert_eq!(depths(file.len(), &edges), [2, 1, 0, 0]);
    }
}
