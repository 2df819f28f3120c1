//! The flags of `stoa up` that a cluster keeps for its next start.

use std::fmt;

use serde::{Deserialize, Serialize};
use stoa_manifests::duration::Span;

use crate::quote::quoted;

/// The values of the flags of the same names.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct RememberedFlags {
    pub(super) agent_resources: Option<String>,
    pub(super) oversubscribe: Option<Span>,
    pub(super) agent_timeout: Option<Span>,
    pub(super) no_user_namespace: bool,
    /// The flags for image registries, each as `--NAME=VALUE`.
    pub(super) registries: Vec<String>,
}

impl RememberedFlags {
    /// Adds the flags of `saved` that are not set.
    pub(super) fn or(self, saved: &Self) -> Self {
        let name = |flag: &String| flag.split('=').next().map(str::to_owned);
        let is_unset = |old: &&String| self.registries.iter().all(|new| name(new) != name(old));
        let kept = saved.registries.iter().filter(is_unset);
        let mut registries: Vec<_> = kept.chain(&self.registries).cloned().collect();
        registries.sort_by_key(name);
        Self {
            agent_resources: self
                .agent_resources
                .or_else(|| saved.agent_resources.clone()),
            oversubscribe: self.oversubscribe.or(saved.oversubscribe),
            agent_timeout: self.agent_timeout.or(saved.agent_timeout),
            no_user_namespace: self.no_user_namespace || saved.no_user_namespace,
            registries,
        }
    }

    /// Returns the flags of an agent, except for its resources.
    pub(super) fn for_agent(&self) -> impl Iterator<Item = String> {
        let window = self.oversubscribe.iter();
        let own = window.flat_map(|window| {
            [
                "--oversubscribe".to_owned(),
                format!("--oversubscribe-window={window}"),
            ]
        });
        own.chain(self.registries.iter().cloned())
    }
}

impl fmt::Display for RememberedFlags {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let resources = self.agent_resources.as_ref().map(quoted);
        let own = [
            resources.map(|it| format!("--agent-resources={it}")),
            self.oversubscribe.map(|it| format!("--oversubscribe={it}")),
            self.agent_timeout.map(|it| format!("--agent-timeout={it}")),
            self.no_user_namespace
                .then(|| "--no-user-namespace".to_owned()),
        ];
        let all = own.into_iter().flatten().chain(self.registries.clone());
        f.write_str(&all.collect::<Vec<_>>().join(" "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_given_flag_replaces_only_its_saved_values() {
        let flags = |resources: Option<&str>, registries: &[&str]| RememberedFlags {
            agent_resources: resources.map(str::to_owned),
            registries: registries.iter().map(|it| (*it).to_owned()).collect(),
            ..RememberedFlags::default()
        };
        let saved = flags(Some("cpus=1;mem=1Gi"), &["--a=1", "--a=2", "--b=1"]);
        assert_eq!(flags(None, &["--a=1", "--a=2"]).or(&saved), saved);
        assert_eq!(
            flags(None, &["--a=3"]).or(&saved).to_string(),
            "--agent-resources='cpus=1;mem=1Gi' --a=3 --b=1"
        );
    }
}
