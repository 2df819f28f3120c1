//! What the run of a task in a Mesos task group shares with its default executor.

use std::path::{Component, Path, PathBuf};

use k8s_openapi::api::core::v1::VolumeMount;
use serde::{Deserialize, Serialize};
use stoa_manifests::kinds::{Task, Volume};

use super::RunSpec;
use crate::container_spec::{NetworkMode, PreparedResources, RunContainers};
use crate::id::RunId;

/// The process of a default executor. It only keeps the executor's run alive, and with it the
/// network and the volumes. Like Mesos's default executor, it exits with 0 when it is stopped.
pub(super) const DEFAULT_EXECUTOR_COMMAND: [&str; 3] = [
    "/bin/sh",
    "-c",
    "trap 'exit 0' TERM; sleep 2147483647 & wait",
];

/// The default executor of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ParentRun {
    /// The executor's run. `None` until the agent has observed the executor.
    pub run: Option<String>,
    /// Whether the run joins the executor's network instead of getting its own.
    pub shares_network: bool,
}

impl ParentRun {
    /// Returns `None` unless the task belongs to a task group.
    pub(super) fn from_task(task: &Task) -> Option<Self> {
        task.spec.mesos_parent()?;
        let info = task.spec.mesos.as_ref()?.task.as_ref();
        let own = info.and_then(|info| info.pointer("/container/network_infos/0/name"));
        Some(Self {
            run: None,
            shares_network: own.is_none(),
        })
    }
}

impl RunSpec {
    /// Whether the run is a default executor.
    pub fn is_default_executor(&self) -> bool {
        self.command == DEFAULT_EXECUTOR_COMMAND
    }

    /// Returns the run of the default executor.
    pub fn parent_run(&self) -> Option<RunId> {
        self.parent.as_ref()?.run.as_ref()?.parse().ok()
    }

    /// Makes this run a task of the default executor that has this id and spec.
    ///
    /// The run joins the executor's network only if its own spec requests that network, so it gets
    /// no access that the servers have not admitted.
    ///
    /// # Errors
    /// The run would reach the files of a more privileged user.
    pub fn join_parent(&mut self, id: &RunId, executor: &Self) -> Result<(), String> {
        let is_refused = executor.command.is_empty();
        if self.namespace_user.is_some() && executor.namespace_user.is_none() && !is_refused {
            return Err(
                "spec.mesos.parent: the task runs as its namespace's user, but its executor does not"
                    .to_owned(),
            );
        }
        let parent = self.parent.get_or_insert_default();
        parent.run = Some(id.to_string());
        match (&mut self.container_spec, &executor.container_spec) {
            (Some(own), Some(theirs))
                if parent.shares_network
                    && own.network == theirs.network
                    && own.network != NetworkMode::Host =>
            {
                own.hostname.clone_from(&theirs.hostname);
            }
            (_, _) => parent.shares_network = false,
        }
        Ok(())
    }

    /// Resolves the volumes whose source is in the executor's sandbox. Each of their mounts becomes
    /// a `subPath` of that sandbox, or of the volume that the executor has mounted at that path.
    /// `theirs` is what was prepared for the executor.
    ///
    /// # Errors
    /// A path leads out of the sandbox, or into a volume that the executor does not share.
    pub fn mount_parent_volumes(
        &mut self,
        resources: &mut PreparedResources,
        executor: &Self,
        theirs: &PreparedResources,
    ) -> Result<(), String> {
        let Some(pod) = &mut self.container_spec else {
            return Ok(());
        };
        let shared = parent_volumes(pod);
        for container in &mut pod.containers {
            let mut mounts = Vec::new();
            for mount in container.spec.volume_mounts.take().into_iter().flatten() {
                let Some((_, path)) = shared.iter().find(|(name, _)| *name == mount.name) else {
                    mounts.push(mount);
                    continue;
                };
                let path = path.join(mount.sub_path.as_deref().unwrap_or_default());
                let sources = executor.sources_of(&path, theirs);
                let sources = sources.map_err(|e| format!("the volume \"{}\": {e}", mount.name))?;
                for source in sources {
                    // A colon cannot occur in the name of a declared volume.
                    let name = format!("{}:{}", mount.name, resources.volumes.len());
                    resources.volumes.insert(name.clone(), source.root);
                    let at = Path::new(&mount.mount_path).join(source.below);
                    mounts.push(VolumeMount {
                        name,
                        mount_path: at.components().collect::<PathBuf>().display().to_string(),
                        sub_path: Some(source.inner.display().to_string()),
                        read_only: Some(source.is_read_only || mount.read_only == Some(true)),
                        ..mount.clone()
                    });
                }
            }
            container.spec.volume_mounts = Some(mounts);
        }
        Ok(())
    }

    /// Returns the mounts that show a path of this executor's sandbox as the executor sees it.
    fn sources_of(
        &self,
        path: &Path,
        prepared: &PreparedResources,
    ) -> Result<Vec<ParentMount>, String> {
        let path = normalize(path).ok_or("its path leads out of the executor's sandbox")?;
        let mut top = ParentMount {
            root: self.sandbox.clone(),
            inner: path.clone(),
            ..ParentMount::default()
        };
        let mut nested = Vec::new();
        for (at, mount, volume) in self.mounts_in_sandbox() {
            // Host paths and Secrets need permissions that the task may lack.
            let shared = volume.persistent.as_ref();
            let shared = shared.zip(prepared.volumes.get(&mount.name));
            let source = shared.map(|(volume, root)| ParentMount {
                root: root.clone(),
                inner: mount.sub_path.clone().unwrap_or_default().into(),
                below: PathBuf::new(),
                is_read_only: volume.read_only || mount.read_only == Some(true),
            });
            if let Ok(rest) = path.strip_prefix(&at) {
                top = source.ok_or_else(|| {
                    format!(
                        "the executor shares only persistent volumes, and {} is another kind; \
                         add that volume to the task itself",
                        at.display()
                    )
                })?;
                top.inner.extend(rest);
            } else if let Ok(below) = at.strip_prefix(&path)
                && let Some(source) = source
            {
                let below = below.to_path_buf();
                nested.push(ParentMount { below, ..source });
            }
        }
        Ok([top].into_iter().chain(nested).collect())
    }

    /// Returns the mounts in the sandbox, outermost first, each with its relative path and volume.
    fn mounts_in_sandbox(&self) -> Vec<(PathBuf, &VolumeMount, &Volume)> {
        let Some(pod) = &self.container_spec else {
            return Vec::new();
        };
        let containers = pod.containers.iter();
        let mounts = containers.flat_map(|one| one.spec.volume_mounts.iter().flatten());
        let found = mounts.filter_map(|mount| {
            let volume = pod.volumes.iter().find(|one| one.name == mount.name)?;
            let at = normalize(Path::new(&mount.mount_path))?;
            Some((at, mount, volume))
        });
        let mut found: Vec<_> = found.collect();
        found.sort_by_key(|(at, ..)| at.components().count());
        found
    }
}

/// One bind mount of a part of an executor's sandbox.
#[derive(Debug, Default)]
struct ParentMount {
    /// The host directory that the source cannot leave.
    root: PathBuf,
    /// The source, relative to `root`.
    inner: PathBuf,
    /// The target, relative to the task's mount path.
    below: PathBuf,
    is_read_only: bool,
}

/// Returns the name and path of each volume whose source is in the executor's sandbox.
pub fn parent_volumes(pod: &RunContainers) -> Vec<(String, PathBuf)> {
    let volumes = pod.volumes.iter().filter_map(|volume| {
        let source = volume.sandbox.as_ref().filter(|source| source.parent)?;
        Some((volume.name.clone(), PathBuf::from(&source.path)))
    });
    volumes.collect()
}

/// Removes `.` from a relative path. Returns `None` if it is absolute or has `..`.
fn normalize(path: &Path) -> Option<PathBuf> {
    let parts = path.components().filter(|part| *part != Component::CurDir);
    parts
        .map(|part| matches!(part, Component::Normal(_)).then_some(part))
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn spec(name: &str, mut fields: Value) -> RunSpec {
        fields["command"] = json!(["true"]);
        let task = json!({
            "apiVersion": "stoa.dev/v1", "kind": "Task", "metadata": {"name": name}, "spec": fields,
        });
        let task = serde_json::from_value(task).unwrap();
        let id = run(name);
        RunSpec::new(&task, &id, "a1", &Path::new("/s").join(name), 64).unwrap()
    }

    fn run(name: &str) -> RunId {
        RunId::new(name, 0).unwrap()
    }

    #[test]
    fn a_task_joins_only_the_network_that_it_requests() {
        let named = json!({"container": {"network_infos": [{"name": "mesos-bridge"}]}});
        for (executor, task, info, shares) in [
            ("Bridge", "Bridge", json!({}), true),
            ("Bridge", "Bridge", named, false),
            ("private", "None", json!({}), false),
            ("Host", "Bridge", json!({}), false),
            ("Host", "Host", json!({}), false),
        ] {
            let parent = spec("e", json!({"network": {"mode": executor}}));
            let mesos = json!({"parent": "e", "task": info});
            let mut own = spec("t", json!({"network": {"mode": task}, "mesos": mesos}));
            own.join_parent(&run("e"), &parent).unwrap();
            let hostname = own.container_spec.unwrap().hostname;
            assert_eq!(own.parent.unwrap().shares_network, shares, "{task}");
            assert_eq!(hostname.as_deref() == Some("e"), shares, "{task}");
        }
    }

    #[test]
    fn a_namespace_user_cannot_join_an_executor_of_the_agents_user() {
        let mut own = spec(
            "t",
            json!({"namespaceUser": true, "mesos": {"parent": "e"}}),
        );
        let refused = own.join_parent(&run("e"), &spec("e", json!({})));
        assert!(refused.unwrap_err().contains("namespace's user"));
        let confined = spec("e", json!({"namespaceUser": true}));
        own.join_parent(&run("e"), &confined).unwrap();
        assert_eq!(own.parent_run(), Some(run("e")));
    }

    /// Describes the mounts of a task that mounts this path of its executor's sandbox at `m`.
    fn mounts_of(path: &str) -> Result<Vec<String>, String> {
        let executor = spec(
            "e",
            json!({
                "volumes": [
                    {"name": "data", "persistent": {"name": "v"}},
                    {"name": "host", "hostPath": {"path": "/etc"}},
                ],
                "volumeMounts": [
                    {"name": "data", "mountPath": "./db/data", "readOnly": true},
                    {"name": "host", "mountPath": "host"},
                ],
            }),
        );
        let paths = [("data", "/v"), ("host", "/etc")];
        let theirs = PreparedResources {
            volumes: paths.map(|(name, at)| (name.into(), at.into())).into(),
            ..PreparedResources::default()
        };
        let volume = json!({"name": "p", "sandbox": {"path": path, "ofParent": true}});
        let mount = json!({"name": "p", "mountPath": "m"});
        let mut own = spec("t", json!({"volumes": [volume], "volumeMounts": [mount]}));
        let mut resources = PreparedResources::default();
        own.mount_parent_volumes(&mut resources, &executor, &theirs)?;
        let container = own.container_spec.unwrap().containers.remove(0);
        let describe = |mount: VolumeMount| {
            let root = resources.volumes[&mount.name].display();
            let mode = if mount.read_only.unwrap() { "ro" } else { "rw" };
            let inner = mount.sub_path.unwrap();
            format!("{root}[{inner}] at {} {mode}", mount.mount_path)
        };
        let mounts = container.spec.volume_mounts.unwrap();
        Ok(mounts.into_iter().map(describe).collect())
    }

    #[test]
    fn a_task_reaches_the_sandbox_and_the_persistent_volumes_of_its_executor() {
        assert_eq!(mounts_of("tmp").unwrap(), ["/s/e[tmp] at m rw"]);
        assert_eq!(mounts_of("db/data/x").unwrap(), ["/v[x] at m ro"]);
        let whole = ["/s/e[] at m rw", "/v[] at m/db/data ro"];
        assert_eq!(mounts_of(".").unwrap(), whole);
        for (path, problem) in [
            ("host/shadow", "only persistent volumes"),
            ("../other", "leads out"),
            ("/etc", "leads out"),
        ] {
            assert!(mounts_of(path).unwrap_err().contains(problem), "{path}");
        }
    }
}
