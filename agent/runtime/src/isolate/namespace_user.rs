//! Runs a command that has no image as the unprivileged user of the task's Kubernetes namespace.

use std::path::Path;

use super::files::{mask_except_sandbox, mount};
use crate::confine;
use crate::confine::rootfs::{BindMount, MountSource, MountTree, RootfsMount};
use crate::confine::{HostFeatures, IsolationStep};
use crate::container_spec::PreparedResources;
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
        let tree = MountTree {
            mounts: mounts(user, &spec.sandbox),
            ..MountTree::default()
        };
        steps.extend([
            IsolationStep::Descriptors,
            IsolationStep::Root(tree),
            step(user)?,
            IsolationStep::NoNewPrivileges,
        ]);
    } else {
        steps.extend(features.host_user_step());
        steps.extend(super::mesos::command_steps(spec));
    }
    Ok(steps)
}

/// The step that drops all privileges.
pub(super) fn step(user: &NamespaceUser) -> Result<IsolationStep, String> {
    if let Some(account) = &user.account {
        return Ok(IsolationStep::Account(account.clone()));
    }
    let id = user
        .id
        .ok_or("the agent has allocated no user for the namespace")?;
    Ok(IsolationStep::NamespaceUser { id })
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
