//! What differs in the plan of a Mesos task: its user, rlimits and capabilities.

use stoa_manifests::kinds::MesosContainer;

use super::PlanContext;
use super::mounts::mask_except_sandbox;
use crate::confine::HostAccount;
use crate::confine::rootfs::MountTree;
use crate::confine::{IsolationStep, ProcessIdentity, capability};
use crate::spec::{MESOS_SANDBOX, RunSpec};

/// Returns the steps that give a plain command its user and an open path to its sandbox.
pub(super) fn command_steps(spec: &RunSpec) -> Vec<IsolationStep> {
    let hidden = spec.mesos.as_ref().and_then(|run| run.hidden.as_deref());
    let root = hidden.map(|hidden| {
        IsolationStep::Root(MountTree {
            mounts: mask_except_sandbox(Some(hidden), &spec.sandbox),
            ..MountTree::default()
        })
    });
    let identity = spec.mesos_account().map(|account| {
        let identity = as_account(ProcessIdentity::default(), account);
        [
            IsolationStep::Descriptors,
            IsolationStep::Identity(identity),
        ]
    });
    root.into_iter()
        .chain(identity.into_iter().flatten())
        .collect()
}

fn as_account(mut identity: ProcessIdentity, account: &HostAccount) -> ProcessIdentity {
    identity.user = Some(format!("{}:{}", account.uid, account.gid));
    identity.groups.extend(&account.groups);
    identity
}

impl PlanContext<'_> {
    pub(super) fn mesos_settings(&self) -> Option<&MesosContainer> {
        self.pod.mesos.as_deref()
    }

    /// Returns whether the task says that it shares the host's PID namespace.
    pub(super) fn mesos_host_pid(&self) -> Option<bool> {
        self.mesos_settings()?.host_pid
    }

    /// Returns whether the task says that it shares the host's IPC namespace.
    pub(super) fn mesos_host_ipc(&self) -> Option<bool> {
        self.mesos_settings()?.host_ipc
    }

    /// Only a Mesos task can have the permission to raise a hard limit.
    pub(super) fn rlimit_steps(&self) -> impl Iterator<Item = IsolationStep> {
        let (limits, may_raise) = match self.mesos_settings() {
            Some(own) => (&own.rlimits, own.may_raise_rlimits),
            None => (&self.pod.rlimits, false),
        };
        let limits = limits.iter().copied();
        limits.map(move |limit| IsolationStep::Rlimit { limit, may_raise })
    }

    /// Adds the task's user of the host and its ambient capabilities. As in Mesos, that user keeps
    /// its ids in an image.
    pub(super) fn with_mesos_user(
        &self,
        mut identity: ProcessIdentity,
    ) -> Result<ProcessIdentity, String> {
        let names = self
            .mesos_settings()
            .map(|own| &own.ambient_capabilities[..]);
        let ambient = capability::apply_changes(0, names.unwrap_or_default(), &[])?;
        identity.ambient = ambient & identity.capabilities.unwrap_or(0);
        let Some(run) = &self.spec.mesos else {
            return Ok(identity);
        };
        let Some(account) = self.spec.mesos_account() else {
            return Ok(identity);
        };
        let HostAccount { uid, gid, .. } = account;
        identity.passwd_entry = if self.image.is_some()
            && let Some(name) = &run.user
        {
            Some(format!("{name}:x:{uid}:{gid}::{MESOS_SANDBOX}:/bin/sh"))
        } else {
            None
        };
        Ok(as_account(identity, account))
    }
}
