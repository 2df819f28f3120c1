//! Builds the launch plans of a run together with what they need from its persistent volumes: the
//! owner of each volume, and symlinks where the agent cannot mount.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::symlink;
use std::path::{Component, Path};

use rustix::fs::{OFlags, ResolveFlags};
use rustix::process::{getegid, geteuid};
use stoa_runtime::container_spec::{PreparedResources, ProcessPlan, RunContainers, UnpackedImage};
use stoa_runtime::edge::kernel::{host, resolve};
use stoa_runtime::isolate::{container_plans, find_account};
use stoa_runtime::{IsolationStep, RunId, RunSpec};
use tokio::task::spawn_blocking;

use crate::edge::volume::{PersistentOwner, PersistentVolumes, namespace_files};

/// Maximum number of bytes to read from `/etc/passwd` or `/etc/group`.
const ACCOUNT_FILE_BYTES_MAX: u64 = 4 << 20;

/// Returns the plans of `selected`, which has some or all of the run's containers.
pub(super) async fn plans(
    id: &RunId,
    spec: &RunSpec,
    selected: &RunContainers,
    resources: &PreparedResources,
) -> Result<Vec<ProcessPlan>, String> {
    let features = host::features();
    let mut volumes = selected.volumes.iter();
    if volumes.all(|volume| volume.persistent_read_only().is_none()) {
        return container_plans(spec, &selected.containers, resources, &features);
    }
    let id = id.clone();
    let spec = spec.clone();
    let resources = resources.clone();
    let mut selected = selected.clone();
    let planned = spawn_blocking(move || {
        if !features.mounts {
            replace_mounts_by_symlinks(&mut selected, &spec.sandbox, &resources)?;
        }
        let plans = container_plans(&spec, &selected.containers, &resources, &features)?;
        let give = |data: &Path, owner| match spec.pod() {
            Some(_) => PersistentVolumes::open_to_pod(data, owner),
            None => PersistentVolumes::chown(&id, data, owner),
        };
        if let Some(uid) = spec.namespace_user.as_ref().and_then(|user| user.id) {
            adopt_volumes(&selected, &resources, uid)?;
        }
        if features.users {
            give_volumes(&selected, &resources, &plans, give)?;
        }
        Ok(plans)
    });
    planned.await.map_err(|error| error.to_string())?
}

/// Creates a symlink in the sandbox for each writable persistent volume at a relative path.
fn replace_mounts_by_symlinks(
    pod: &mut RunContainers,
    sandbox: &Path,
    resources: &PreparedResources,
) -> Result<(), String> {
    for container in &mut pod.containers {
        for mount in container.spec.volume_mounts.take().unwrap_or_default() {
            let volume = pod.volumes.iter().find(|volume| volume.name == mount.name);
            let read_only = volume.and_then(|volume| volume.persistent_read_only());
            let mut parts = Path::new(&mount.mount_path).components();
            let can_link = read_only == Some(false)
                && mount.read_only != Some(true)
                && (&mount.sub_path, &mount.sub_path_expr) == (&None, &None)
                && parts.all(|part| matches!(part, Component::Normal(_) | Component::CurDir));
            if can_link && let Some(data) = resources.volumes.get(&mount.name) {
                ensure_symlink(data, &sandbox.join(&mount.mount_path))
                    .map_err(|error| format!("volumeMounts: {}: {error}", mount.name))?;
            } else {
                container
                    .spec
                    .volume_mounts
                    .get_or_insert_default()
                    .push(mount);
            }
        }
    }
    Ok(())
}

fn ensure_symlink(target: &Path, link: &Path) -> io::Result<()> {
    // A symlink's path cannot end in a slash.
    let link = link.components().as_path();
    link.parent().map_or(Ok(()), fs::create_dir_all)?;
    match symlink(target, link) {
        Err(error)
            if error.kind() == ErrorKind::AlreadyExists
                && fs::read_link(link).is_ok_and(|found| found == target) =>
        {
            Ok(())
        }
        created => created,
    }
}

/// Gives the namespace's user the files of earlier ones, also in a volume that it only reads.
fn adopt_volumes(
    pod: &RunContainers,
    resources: &PreparedResources,
    uid: u32,
) -> Result<(), String> {
    for volume in pod.volumes.iter().filter(|one| one.persistent.is_some()) {
        let name = &volume.name;
        if let Some(data) = resources.volumes.get(name) {
            namespace_files::adopt(data, uid).map_err(|error| {
                format!("cannot give the volume {name:?} to uid {uid}: {error}")
            })?;
        }
    }
    Ok(())
}

/// Gives each persistent volume to the user of the first container that can write to it.
fn give_volumes(
    pod: &RunContainers,
    resources: &PreparedResources,
    plans: &[ProcessPlan],
    give: impl Fn(&Path, PersistentOwner) -> io::Result<()>,
) -> Result<(), String> {
    let fs_group = pod.security.fs_group;
    let fs_group = fs_group.and_then(|group| u32::try_from(group).ok());
    for volume in pod.volumes.iter().filter(|one| one.persistent.is_some()) {
        let writer = pod.first_writer(volume);
        let plan = plans.iter().find(|plan| Some(plan.name.as_str()) == writer);
        let Some(plan) = plan else {
            continue;
        };
        let Some(data) = resources.volumes.get(&volume.name) else {
            continue;
        };
        // An unknown user fails the launch, with the usual message.
        let Some((uid, gid)) = resolve_ids(plan, resources.images.get(&plan.name)) else {
            continue;
        };
        let owner = PersistentOwner { uid, gid, fs_group };
        give(data, owner).map_err(|error| {
            let name = &volume.name;
            format!("cannot give the volume {name:?} to uid {uid}: {error}")
        })?;
    }
    Ok(())
}

/// Returns the uid and gid with which a plan's process runs. The agent resolves them itself, because
/// a chown inside the container would follow paths that the task's other processes control.
pub(super) fn resolve_ids(plan: &ProcessPlan, image: Option<&UnpackedImage>) -> Option<(u32, u32)> {
    let own = (geteuid().as_raw(), getegid().as_raw());
    for step in &plan.steps {
        if let IsolationStep::NamespaceUser { id, .. } = step {
            return Some((*id, *id));
        }
        if let IsolationStep::Account(account) = step {
            return Some((account.uid, account.gid));
        }
        if let IsolationStep::Identity(identity) = step {
            let Some(user) = &identity.user else {
                return Some((own.0, identity.group.unwrap_or(own.1)));
            };
            let [users, groups] = ["etc/passwd", "etc/group"].map(|path| account_file(image, path));
            let account = find_account(user, &users, &groups).ok()?;
            return Some((account.uid, identity.group.unwrap_or(account.gid)));
        }
    }
    Some(own)
}

/// Reads a file from the topmost layer that has it, or from the host. Empty if there is none.
fn account_file(image: Option<&UnpackedImage>, path: &str) -> String {
    let read = |root: &Path| {
        let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
        let opened = resolve::open(
            File::open(root).ok()?,
            Path::new(path),
            flags,
            ResolveFlags::IN_ROOT,
        );
        let file = File::from(opened.ok()?);
        let mut text = Vec::new();
        if file.metadata().ok()?.is_file() {
            let mut limited = file.take(ACCOUNT_FILE_BYTES_MAX);
            limited.read_to_end(&mut text).ok()?;
        }
        Some(String::from_utf8_lossy(&text).into_owned())
    };
    let found = match image {
        Some(image) => image.layers.iter().find_map(|layer| read(layer)),
        None => read(Path::new("/")),
    };
    found.unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_relative_writable_mounts_become_symlinks() {
        let root = tempfile::tempdir().unwrap();
        let sandbox = root.path().join("sandbox");
        let data = root.path().join("data");
        fs::create_dir(&data).unwrap();
        fs::write(data.join("rows"), "1").unwrap();
        let resources = PreparedResources {
            volumes: [("v".to_owned(), data.clone())].into(),
            ..PreparedResources::default()
        };
        let mounts = json!([
            {"name": "v", "mountPath": "db/data/"}, {"name": "v", "mountPath": "/data"},
            {"name": "v", "mountPath": "../data"}, {"name": "v", "mountPath": "r", "readOnly": true},
        ]);
        // The second round is that of a restarted agent.
        for _ in 0..2 {
            let mut pod: RunContainers = serde_json::from_value(json!({
                "members": [{"role": "main", "container": {"name": "main", "volumeMounts": mounts}}],
                "volumes": [{"name": "v", "persistent": {"name": "db"}}],
            }))
            .unwrap();
            replace_mounts_by_symlinks(&mut pod, &sandbox, &resources).unwrap();
            assert_eq!(
                pod.containers[0].spec.volume_mounts.as_ref().unwrap().len(),
                3
            );
            assert!(sandbox.join("db/data/rows").exists());
        }
        stoa_runtime::edge::files::data_dir::remove_tree(&sandbox).unwrap();
        assert!(data.join("rows").exists());
    }
}
