//! Tells a plain command from a task that needs what a container has.

use std::collections::BTreeMap;

use super::{Task, TaskSpec};
use crate::resources::GPUS;

impl Task {
    /// Whether the task is just a command on the host, without container settings or a time limit.
    #[must_use]
    pub fn is_plain_command(&self) -> bool {
        let spec = &self.spec;
        // Mesos executors manage their own devices.
        let mesos = spec.mesos.as_ref();
        let is_executor = mesos.is_some_and(|mesos| mesos.executor.is_some());
        let has_devices = !spec.extended_resources().is_empty() && !is_executor;
        !spec.expands_references()
            && !has_devices
            && spec.network.is_none()
            && spec.submission.is_none()
            && spec.rlimits.is_empty()
            && self.run_time_limit().is_none()
    }
}

/// Returns the text that expands to `text`, because its `$$` and `$(NAME)` are escaped.
#[must_use]
pub fn escape_references(text: &str) -> String {
    if text.contains("$$") || text.contains("$(") {
        text.replace('$', "$$")
    } else {
        text.to_owned()
    }
}

impl TaskSpec {
    /// Whether `$$` and `$(NAME)` are expanded in the command and the variables, as in a container.
    ///
    /// A pool can give a task a time limit, and a namespace a network and resources. None of these
    /// counts, so that a manifest means the same for every user.
    #[must_use]
    pub fn expands_references(&self) -> bool {
        let has_processes = !self.containers.is_empty() || !self.init_containers.is_empty();
        let has_files = !self.volumes.is_empty() || !self.volume_mounts.is_empty();
        let has_probes = self.startup_probe.is_some()
            || self.readiness_probe.is_some()
            || self.liveness_probe.is_some();
        let has_overrides = self.image.is_some()
            || !self.args.is_empty()
            || !self.env_from.is_empty()
            || self.working_dir.is_some()
            || self.user.is_some()
            || self.security_context.is_some()
            || self.mesos_container().is_some()
            || self.lifecycle.is_some();
        has_processes || has_files || has_probes || has_overrides || !self.ports.is_empty()
    }

    /// Returns the amounts that stand for devices: GPUs, and the resources with a domain in their name.
    #[must_use]
    pub fn extended_resources(&self) -> BTreeMap<String, u64> {
        let all = self.resources.exact().unwrap_or_default();
        let extended = all
            .scalars()
            .filter(|(name, amount)| (*name == GPUS || name.contains('/')) && !amount.is_zero());
        extended
            .map(|(name, amount)| (name.to_owned(), amount.ceil()))
            .collect()
    }
}
