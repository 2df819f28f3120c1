//! Runs a command that has no image as the unprivileged user of the task's Kubernetes namespace.

use std::path::Path;

use super::PlanContext;
use super::mounts::{mask_except_sandbox, mount};
use super::private_dirs::SharedMemory;
use crate::confine;
use crate::confine::rootfs::{BindMount, MountSource, MountTree, RootfsMount};
use crate::confine::{HostFeatures, IsolationStep, UnsharedNamespace};
use crate::container_spec::{PreparedResources, SHM_VOLUME};
use crate::spec::{NamespaceUser, RunSpec};

/// Returns the isolation steps for a plain command.
///
/// # Errors
/// The host does not support one of the steps.
pub fn command_steps(
    spec: &RunSpec,
    features: &HostFeatures,
) -> Result<Vec<IsolationStep>, String> {
    let mut steps = spec.plan(features)?;
    steps.extend(super::gpus::step(
        spec,
        &PreparedResources::default(),
        &spec.cgroups,
    ));
    if let Some(user) = &spec.namespace_user {
        if !features.has_namespace_users() {
            return Err(confine::NAMESPACE_USER_UNSUPPORTED.to_owned());
        }
        let mut tree = MountTree::default();
        if let Some(dirs) = &user.private_dirs {
            let of = vec![UnsharedNamespace::Ipc];
            steps.push(IsolationStep::Namespaces { of });
            tree.mounts = dirs.mounts(SharedMemory::Own, Path::new(""), false);
        }
        tree.mounts.extend(mounts(user, &spec.sandbox));
        steps.extend([
            IsolationStep::Descriptors,
            IsolationStep::Root(tree),
            step(user, &[])?,
            IsolationStep::NoNewPrivileges,
        ]);
    } else {
        steps.extend(features.host_user_step());
        steps.extend(super::mesos::command_steps(spec));
    }
    Ok(steps)
}

/// The step that drops all privileges.
pub(super) fn step(user: &NamespaceUser, device_groups: &[u32]) -> Result<IsolationStep, String> {
    if let Some(account) = &user.account {
        let mut account = account.clone();
        account.groups.extend(device_groups);
        return Ok(IsolationStep::Account(account));
    }
    let id = user
        .id
        .ok_or("the agent has allocated no user for the namespace")?;
    Ok(IsolationStep::NamespaceUser {
        id,
        groups: device_groups.to_vec(),
    })
}

/// Returns the mounts that restrict this user's view of the host. They hide the agent's files and
/// other users' processes, and replace the account files in `/etc`.
pub(super) fn mounts(user: &NamespaceUser, sandbox: &Path) -> Vec<RootfsMount> {
    let accounts = NamespaceUser::ACCOUNT_FILES.map(|name| {
        let copy = BindMount {
            read_only: true,
            optional: true,
            ..BindMount::from_path(&user.accounts.join(name))
        };
        mount(Path::new("/etc").join(name), MountSource::Bind(copy))
    });
    let mut mounts = mask_except_sandbox(Some(&user.hidden), sandbox);
    mounts.push(mount("/proc", MountSource::ProcHidePid));
    mounts.extend(accounts);
    mounts
}

impl PlanContext<'_> {
    /// Returns the mounts of the run's own `/tmp`, `/dev/shm` and the like, if it has them.
    pub(super) fn private_dirs(
        &self,
        working_dir: &Path,
        read_only: bool,
    ) -> Result<Vec<RootfsMount>, String> {
        let user = self.namespace_user();
        let Some(dirs) = user.and_then(|user| user.private_dirs.as_ref()) else {
            return Ok(Vec::new());
        };
        // The user of a Task or an array expects the results in the host's directory. The user of a
        // Pod expects no file to outlive it.
        let is_pod = self.pod_settings().is_some() && !self.pod.is_pilot;
        let script = self.pod.script();
        let is_in_volume = |path: &Path| {
            let mut mounts = self.container.spec.volume_mounts.iter().flatten();
            mounts.any(|mount| path.starts_with(&mount.mount_path))
        };
        let keeps_results = script.is_some() || !is_pod;
        if keeps_results && dirs.replaces(working_dir) && !is_in_volume(working_dir) {
            return Err(format!(
                "the job has its own {}, so its results there would be lost; start it in a directory below that, or in its sandbox",
                working_dir.display()
            ));
        }
        let outputs = script
            .iter()
            .flat_map(|script| [&script.output, &script.error]);
        let mut outputs = outputs.flatten();
        let is_lost = |file: &Path| dirs.hides(file, working_dir) && !is_in_volume(file);
        if let Some(file) = outputs.find(|file| is_lost(Path::new(file))) {
            return Err(format!(
                "the job has its own temporary directories, so its output in {file} would be lost; choose a file in the directory where it starts"
            ));
        }

        let shared_memory = match self.prepared.volumes.get(SHM_VOLUME) {
            _ if !self.has_own_ipc() => SharedMemory::Host,
            Some(path) => SharedMemory::Volume(path),
            None => SharedMemory::Own,
        };
        // The sandbox has a mount of its own.
        let outside = if working_dir.starts_with(&self.spec.sandbox) {
            Path::new("")
        } else {
            working_dir
        };
        Ok(dirs.mounts(shared_memory, outside, read_only))
    }

    /// Returns the step that hides a submitter's variables from the other commands of the same uid.
    pub(super) fn private_users(&self, features: &HostFeatures) -> Option<IsolationStep> {
        let user = self.namespace_user()?;
        // The supervisor of a Pod that 0.5.0 has started does not know the step.
        user.private_dirs.as_ref()?;
        let submission = self.pod.submission_of(&self.container.spec.name)?;
        // Each colleague has a uid of her own.
        let id = user.id?;
        (submission.variables.is_some() && features.user_namespaces)
            .then_some(IsolationStep::PrivateUsers { id })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_agent_without_root_rejects_the_command() {
        let spec = RunSpec {
            namespace_user: Some(NamespaceUser::default()),
            ..RunSpec::default()
        };
        let features = HostFeatures {
            mounts: true,
            namespace_user_ids: true,
            ..HostFeatures::default()
        };
        assert!(!features.abilities().contains(&"NamespaceUser"));
        assert_eq!(
            command_steps(&spec, &features).unwrap_err(),
            confine::NAMESPACE_USER_UNSUPPORTED
        );
    }
}
