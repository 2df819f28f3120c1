//! Applies a workload only after those that it depends on have rolled out, as Marathon does with the
//! `dependencies` of one group.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::Value;
use stoa_apiserver::apply_order::is_workload;
use tokio::time::Instant;

use super::{Applied, PreparedObject};
use crate::cluster::ClusterConnection;
use crate::exit::CliResult;
use crate::header::ObjectIdentity;
use crate::output;
use crate::source::ManifestObject;
use crate::wait::{self, WaitGoal};

/// Timeout for the dependencies of one stage: a Deployment's default progress deadline.
const TIMEOUT: Duration = Duration::from_secs(600);

/// Returns the names of the workloads that an object depends on.
pub(super) fn dependencies(object: &Value) -> impl Iterator<Item = &str> {
    let names = object["metadata"]["annotations"][stoa_marathon::DEPENDS_ON].as_str();
    names
        .into_iter()
        .flat_map(|names| names.split(','))
        .map(str::trim)
}

/// Returns true if one of the objects depends on a workload among them.
pub(super) fn has_any(objects: &[PreparedObject]) -> bool {
    let needed = BTreeSet::from_iter(objects.iter().flat_map(|it| dependencies(&it.object)));
    objects
        .iter()
        .any(|it| is_workload(it.kind.id()) && needed.contains(&*it.name))
}

/// Splits a stage so that each object comes after its dependencies. A cycle stays in one stage.
pub(super) fn split(mut objects: Vec<ManifestObject>) -> Vec<Vec<ManifestObject>> {
    let mut stages = Vec::new();
    while !objects.is_empty() {
        let names = objects
            .iter()
            .map(|one| ObjectIdentity::of(&one.object).name);
        let names: BTreeSet<String> = names.map(str::to_owned).collect();
        let waits =
            |one: &ManifestObject| dependencies(&one.object).any(|name| names.contains(name));
        let (later, now): (Vec<_>, Vec<_>) = objects.into_iter().partition(waits);
        if now.is_empty() {
            stages.push(later);
            break;
        }
        stages.push(now);
        objects = later;
    }
    stages
}

/// Waits for those of the applied workloads that the objects of a stage depend on.
pub(super) async fn wait_for(
    cluster: &ClusterConnection,
    stage: &[ManifestObject],
    applied: &[Applied],
) -> CliResult {
    let needed: BTreeSet<_> = stage
        .iter()
        .flat_map(|one| dependencies(&one.object))
        .collect();
    if needed.is_empty() {
        return Ok(());
    }
    let deadline = Instant::now() + TIMEOUT;
    for one in applied {
        if needed.contains(one.name()) && is_workload(one.kind.id()) {
            output::note(&format!(
                "waiting for {}, on which other workloads depend",
                one.label()
            ));
            wait::until(cluster, &one.target()?, &WaitGoal::RolledOut, deadline).await?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn objects_come_after_their_dependencies() {
        for (objects, expected) in [
            (
                "web:db,cache db: cache:db other:absent",
                "db other | cache | web",
            ),
            ("a:b b:a c:", "c | a b"),
        ] {
            let objects = objects.split(' ').filter_map(|one| one.split_once(':'));
            let objects = objects.map(|(name, needs)| ManifestObject {
                object: json!({"metadata": {"name": name, "annotations": {stoa_marathon::DEPENDS_ON: needs}}}),
                location: name.to_owned(),
            });
            let stages = split(objects.collect()).into_iter().map(|stage| {
                let names: Vec<_> = stage.into_iter().map(|one| one.location).collect();
                names.join(" ")
            });
            assert_eq!(stages.collect::<Vec<_>>().join(" | "), expected);
        }
    }
}
