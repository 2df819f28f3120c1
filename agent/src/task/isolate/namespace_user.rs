//! Confines a command without an image to the unprivileged user of its namespace.

use std::path::Path;

use super::files::{cover, mount};
use crate::task::confine::tree::{Bind, Mount, Source, Tree};
use crate::task::confine::{self, Abilities, Step};
use crate::task::spec::{NamespaceUser, RunSpec};

/// The steps of a plain command.
///
/// # Errors
/// The host cannot take them.
pub(crate) fn command_steps(spec: &RunSpec, can: &Abilities) -> Result<Vec<Step>, String> {
    let mut steps = spec.plan(can)?;
    if let Some(user) = &spec.namespace_user {
        if !can.has_namespace_users() {
            return Err(confine::NAMESPACE_USER.to_owned());
        }
        let tree = Tree {
            mounts: mounts(user, &spec.sandbox),
            ..Tree::default()
        };
        steps.extend([
            Step::Descriptors,
            Step::Root(tree),
            step(user)?,
            Step::NoNewPrivileges,
        ]);
    }
    Ok(steps)
}

/// The step that drops all privileges.
pub(super) fn step(user: &NamespaceUser) -> Result<Step, String> {
    let id = user
        .id
        .ok_or("the agent has allocated no user for the namespace")?;
    Ok(Step::NamespaceUser { id })
}

/// How the user's view of the host differs from the agent's.
pub(super) fn mounts(user: &NamespaceUser, sandbox: &Path) -> Vec<Mount> {
    let accounts = NamespaceUser::ACCOUNT_FILES.map(|name| {
        let copy = Bind {
            read_only: true,
            optional: true,
            ..Bind::of(&user.accounts.join(name))
        };
        mount(Path::new("/etc").join(name), Source::Bind(copy))
    });
    let mut mounts = cover(Some(&user.hidden), sandbox);
    mounts.push(mount("/proc", Source::OwnProcesses));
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
        let can = Abilities {
            mounts: true,
            namespace_user_ids: true,
            ..Abilities::default()
        };
        assert!(!can.told().contains(&"NamespaceUser"));
        assert_eq!(
            command_steps(&spec, &can).unwrap_err(),
            confine::NAMESPACE_USER
        );
    }
}
