//! Writes what the tasks of a default executor share into their own specs, so that admission checks
//! each task for all that it can reach.

use std::path::{Component, Path};

use k8s_openapi::api::core::v1::VolumeMount;
use stoa_manifests::kinds::{AcceptedTask, SandboxVolume, TaskSpec, Volume};
use stoa_mesos_types::message::TaskInfo;

/// Gives a task what a nested container inherits in Mesos: its executor's network unless it names
/// one, and its executor's mounts unless it has an image.
pub(super) fn inherit(task: &mut TaskSpec, info: &TaskInfo, executor: &TaskSpec) {
    let mut networks = info.container.iter().flat_map(|it| &it.network_infos);
    if networks.next().is_none_or(|it| it.name.is_none()) && executor.network.is_some() {
        task.network.clone_from(&executor.network);
    }
    if task.image.is_some() {
        return;
    }
    for mount in &executor.volume_mounts {
        let is_covered = |own: &VolumeMount| own.mount_path == mount.mount_path;
        let volume = executor.volumes.iter().find(|one| one.name == mount.name);
        // A relative path is in the executor's sandbox, which the task does not see.
        if let Some(volume) = volume
            && mount.mount_path.starts_with('/')
            && !task.volume_mounts.iter().any(is_covered)
        {
            let mut volume = volume.clone();
            if let Some(source) = &mut volume.sandbox {
                source.parent = true;
            }
            if volume.secret.is_some()
                && let Some(theirs) = executor.mesos_container()
            {
                let own = task
                    .mesos
                    .get_or_insert_default()
                    .container
                    .get_or_insert_default();
                own.inline_secrets.extend(theirs.inline_secrets.clone());
            }
            add_volume(task, volume, mount.clone());
        }
    }
}

/// Moves a task's persistent volume to its executor if another task of the group mounts that path
/// of the executor's sandbox. Mesos mounts all volumes there; Stoa gives one to a single Task.
/// `planned` holds the group's tasks, after their executor if that is new.
pub(super) fn persistent_volumes(planned: &mut [AcceptedTask]) -> Result<(), String> {
    let specs = planned.iter_mut().filter_map(|task| task.spec.as_mut());
    let (mut executors, mut tasks): (Vec<_>, Vec<_>) =
        specs.partition(|spec| spec.is_default_executor());
    let sources = tasks.iter().flat_map(|task| &task.volumes);
    let sources = sources.filter_map(|volume| volume.sandbox.clone().filter(|one| one.parent));
    let wanted: Vec<String> = sources.map(|source| source.path).collect();
    for task in tasks.iter_mut().map(|task| &mut **task) {
        for volume in task.volumes.iter_mut() {
            let mut mounts = task.volume_mounts.iter();
            let Some(mount) = mounts.find(|mount| mount.name == volume.name) else {
                continue;
            };
            let path = &mount.mount_path;
            if volume.persistent.is_none() || !wanted.iter().any(|one| is_within(one, path)) {
                continue;
            }
            let executor = executors.first_mut().ok_or_else(|| {
                format!(
                    "The persistent volume at '{path}' cannot be shared through a running \
                     executor: list it in the executor's resources"
                )
            })?;
            add_volume(executor, volume.clone(), mount.clone());
            volume.persistent = None;
            volume.sandbox = Some(SandboxVolume {
                path: path.clone(),
                parent: true,
            });
        }
    }
    Ok(())
}

fn add_volume(spec: &mut TaskSpec, mut volume: Volume, mut mount: VolumeMount) {
    volume.name = format!("shared-{}", spec.volumes.len());
    mount.name.clone_from(&volume.name);
    spec.volumes.push(volume);
    spec.volume_mounts.push(mount);
}

fn is_within(path: &str, directory: &str) -> bool {
    let is_named = |part: &Component<'_>| *part != Component::CurDir;
    let mut parts = Path::new(path).components().filter(is_named);
    let mut outer = Path::new(directory).components().filter(is_named);
    outer.all(|part| parts.next() == Some(part))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn spec(fields: Value) -> TaskSpec {
        serde_json::from_value(fields).unwrap()
    }

    #[test]
    fn a_task_inherits_the_network_and_the_absolute_mounts() {
        let executor = spec(json!({
            "network": {"mode": "Bridge"},
            "volumes": [{"name": "a", "sandbox": {"path": "tmp"}}, {"name": "b", "hostPath": {"path": "/b"}}],
            "volumeMounts": [{"name": "a", "mountPath": "/tmp"}, {"name": "b", "mountPath": "b"}],
        }));
        let mut task = TaskSpec::default();
        inherit(&mut task, &TaskInfo::default(), &executor);
        let expected = json!({
            "network": {"mode": "Bridge"},
            "volumes": [{"name": "shared-0", "sandbox": {"path": "tmp", "ofParent": true}}],
            "volumeMounts": [{"name": "shared-0", "mountPath": "/tmp"}],
        });
        assert_eq!(task, spec(expected));
        let own = spec(json!({"image": "app", "network": {"mode": "other"}}));
        let info = json!({"container": {"network_infos": [{"name": "other"}]}});
        let mut task = own.clone();
        inherit(&mut task, &info.into(), &executor);
        assert_eq!(task, own);
    }

    #[test]
    fn a_volume_that_two_tasks_use_moves_to_their_executor() {
        let specs = [
            json!({"mesos": {"executor": {"type": "DEFAULT"}}}),
            json!({
                "volumes": [{"name": "a", "persistent": {"name": "a"}}, {"name": "b", "persistent": {"name": "b"}}],
                "volumeMounts": [{"name": "a", "mountPath": "data"}, {"name": "b", "mountPath": "dat"}],
            }),
            json!({"volumes": [{"name": "p", "sandbox": {"path": "./data/x", "ofParent": true}}]}),
        ];
        let mut planned = specs.map(|fields| AcceptedTask {
            spec: Some(spec(fields)),
            ..AcceptedTask::default()
        });
        let refused = persistent_volumes(&mut planned.clone()[1..]).unwrap_err();
        assert!(refused.contains("running executor"), "{refused}");
        persistent_volumes(&mut planned).unwrap();
        let [executor, owner, _] = planned.map(|task| json!(task.spec.unwrap().volumes));
        assert_eq!(
            executor,
            json!([{"name": "shared-0", "persistent": {"name": "a"}}])
        );
        assert_eq!(
            owner[0]["sandbox"],
            json!({"path": "data", "ofParent": true})
        );
        assert_eq!(owner[1]["persistent"]["name"], "b");
    }
}
