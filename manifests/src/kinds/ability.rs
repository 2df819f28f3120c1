//! Optional agent features (`status.abilities`). Agents report them, and tasks are placed only on
//! agents that have the ones they need.

use std::fmt;

use k8s_openapi::api::core::v1::{AppArmorProfile, Container, SeccompProfile, VolumeMount};

use super::Volume;
use super::task::TaskSpec;

/// A feature that a task may require of its agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ability {
    /// Runs container images, and mounts them as volumes.
    Images,
    /// Provides volumes, a read-only root file system, or a network namespace.
    Mounts,
    /// Runs commands as another user.
    Users,
    /// Applies seccomp filters.
    Seccomp,
    /// Runs tasks in a user namespace.
    UserNamespaces,
    /// Runs commands as the unprivileged user of their namespace (`spec.namespaceUser`).
    NamespaceUser,
    /// Mounts `nfs` volumes.
    Nfs,
    /// Provides claims as block devices.
    BlockVolumes,
    /// Applies AppArmor profiles.
    AppArmor,
    /// Runs a command as its submitter's account.
    SubmitterAccount,
    /// Connects a command to its client (`spec.attach`).
    Attach,
    /// Runs a task that has a `submission`.
    Submissions,
    /// Stops the run that `status.eviction` names.
    Evictions,
    /// Runs the indexes of an array in a pilot.
    Pilots,
    /// Mounts the files that `submission.files` names.
    SentFiles,
    /// Sets `spec.rlimits`.
    Rlimits,
}

impl Ability {
    const ALL: [Self; 16] = [
        Self::Images,
        Self::Mounts,
        Self::Users,
        Self::Seccomp,
        Self::UserNamespaces,
        Self::NamespaceUser,
        Self::Nfs,
        Self::BlockVolumes,
        Self::AppArmor,
        Self::SubmitterAccount,
        Self::Attach,
        Self::Submissions,
        Self::Evictions,
        Self::Pilots,
        Self::SentFiles,
        Self::Rlimits,
    ];

    /// Returns the name used in an Agent's `status.abilities`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Images => "Images",
            Self::Mounts => "Mounts",
            Self::Users => "Users",
            Self::Seccomp => "Seccomp",
            Self::UserNamespaces => "UserNamespaces",
            Self::NamespaceUser => "NamespaceUser",
            Self::Nfs => "Nfs",
            Self::BlockVolumes => "BlockVolumes",
            Self::AppArmor => "AppArmor",
            Self::SubmitterAccount => "SubmitterAccount",
            Self::Attach => "Attach",
            Self::Submissions => "Submissions",
            Self::Evictions => "Evictions",
            Self::Pilots => "Pilots",
            Self::SentFiles => "SentFiles",
            Self::Rlimits => "Rlimits",
        }
    }
}

/// Formats a verb phrase that completes "the agent cannot ...".
impl fmt::Display for Ability {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Images => "run images",
            Self::Mounts => "give a task mounts or a network of its own",
            Self::Users => "start commands as another user",
            Self::Seccomp => "filter system calls",
            Self::UserNamespaces => "give a task a user namespace",
            Self::NamespaceUser => "run a command as the unprivileged user of its namespace",
            Self::Nfs => "mount NFS exports",
            Self::BlockVolumes => "provide block volumes",
            Self::AppArmor => "apply AppArmor profiles",
            Self::SubmitterAccount => "run a command as its submitter's account",
            Self::Attach => "connect a command to `stoa run`",
            Self::Submissions => "run a script, or pass on its submitter's variables",
            Self::Evictions => "act on `status.eviction`",
            Self::Pilots => "run the indexes of an array",
            Self::SentFiles => "mount sent files",
            Self::Rlimits => "set rlimits",
        })
    }
}

/// A set of abilities.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AbilitySet(u32);

impl FromIterator<Ability> for AbilitySet {
    fn from_iter<I: IntoIterator<Item = Ability>>(all: I) -> Self {
        Self(all.into_iter().fold(0, |set, one| set | 1 << one as u8))
    }
}

impl AbilitySet {
    /// Returns the names of the features that the set lacks.
    #[must_use]
    pub fn missing_names(self) -> Vec<String> {
        let missing = Ability::ALL.into_iter().filter(|one| !self.contains(*one));
        missing.map(|one| one.name().to_owned()).collect()
    }

    /// Returns all features but the named ones.
    #[must_use]
    pub fn without(names: &[String]) -> Self {
        Self(Self::all().0 & !Self::from_reported(names).0)
    }

    /// Whether the set has this ability.
    #[must_use]
    pub const fn contains(self, ability: Ability) -> bool {
        self.0 & 1 << ability as u8 != 0
    }

    /// Returns the set of all abilities.
    #[must_use]
    pub fn all() -> Self {
        Ability::ALL.into_iter().collect()
    }

    /// Parses an agent's reported abilities, and ignores the names that decide no placement.
    #[must_use]
    pub fn from_reported(names: &[String]) -> Self {
        let is_named = |ability: &Ability| names.iter().any(|name| name == ability.name());
        Ability::ALL.into_iter().filter(is_named).collect()
    }

    /// Returns the abilities that a task needs.
    #[must_use]
    pub fn required_by(spec: &TaskSpec) -> Self {
        let task_context = spec.security_context.as_deref();
        let network = spec.network.as_ref();
        let submission = spec.submission.as_deref();
        let has_volume = |is_wanted: fn(&Volume) -> bool| spec.volumes.iter().any(is_wanted);
        let own = wanted([
            (
                Ability::Images,
                spec.image.is_some() || has_volume(|volume| volume.image.is_some()),
            ),
            (
                Ability::Mounts,
                needs_mounts(spec, &spec.volume_mounts)
                    || task_context.is_some_and(|of| of.read_only_root_filesystem == Some(true))
                    || network.is_some_and(|own| !matches!(own.mode.as_str(), "" | "Host")),
            ),
            (
                Ability::Users,
                spec.user.is_some() || task_context.is_some_and(|of| of.run_as_user.is_some()),
            ),
            (
                Ability::Seccomp,
                has_seccomp_filter(task_context.and_then(|of| of.seccomp_profile.as_ref())),
            ),
            (
                Ability::AppArmor,
                has_app_armor(task_context.and_then(|of| of.app_armor_profile.as_ref())),
            ),
            (Ability::UserNamespaces, spec.host_users == Some(false)),
            (Ability::Attach, spec.attach.is_some()),
            (
                Ability::NamespaceUser,
                spec.runs_as_namespace_user() || spec.namespace_uid.is_some(),
            ),
            (Ability::Submissions, spec.submission.is_some()),
            (Ability::Pilots, spec.pilot.is_some()),
            (Ability::Rlimits, !spec.rlimits.is_empty()),
            (
                Ability::SentFiles,
                submission.is_some_and(|submission| submission.files.is_some()),
            ),
            (Ability::SubmitterAccount, spec.host_account().is_some()),
            (Ability::Nfs, has_volume(|one| one.nfs.is_some())),
            (Ability::BlockVolumes, has_volume(Volume::is_block)),
        ]);
        let containers = spec.init_containers.iter().chain(&spec.containers);
        own.chain(containers.flat_map(|container| required_by_container(spec, container)))
            .collect()
    }

    /// Returns the first ability in this set that `can` lacks.
    #[must_use]
    pub fn first_missing_from(self, can: Self) -> Option<Ability> {
        let lacking = self.0 & !can.0;
        let mut all = Ability::ALL.into_iter();
        all.find(|one| lacking & 1 << *one as u8 != 0)
    }
}

/// Whether the agent must be able to mount. A writable persistent volume at a relative path can be
/// a symlink in the sandbox instead.
fn needs_mounts(spec: &TaskSpec, mounts: &[VolumeMount]) -> bool {
    !mounts.iter().all(|mount| {
        let volume = spec.volumes.iter().find(|volume| volume.name == mount.name);
        let is_whole = mount.sub_path.is_none() && mount.sub_path_expr.is_none();
        let is_writable = volume.and_then(Volume::persistent_read_only) == Some(false)
            && mount.read_only != Some(true);
        is_writable && is_whole && !mount.mount_path.starts_with('/')
    })
}

fn required_by_container(
    spec: &TaskSpec,
    container: &Container,
) -> impl Iterator<Item = Ability> + use<> {
    let context = container.security_context.as_ref();
    wanted([
        (Ability::Images, container.image.is_some()),
        (
            Ability::Mounts,
            needs_mounts(spec, container.volume_mounts.as_deref().unwrap_or_default())
                || context.is_some_and(|of| of.read_only_root_filesystem == Some(true)),
        ),
        (
            Ability::Users,
            context.is_some_and(|of| of.run_as_user.is_some()),
        ),
        (
            Ability::Seccomp,
            has_seccomp_filter(context.and_then(|of| of.seccomp_profile.as_ref())),
        ),
        (
            Ability::AppArmor,
            has_app_armor(context.and_then(|of| of.app_armor_profile.as_ref())),
        ),
    ])
}

fn wanted<const N: usize>(all: [(Ability, bool); N]) -> impl Iterator<Item = Ability> {
    all.into_iter()
        .filter_map(|(one, is_wanted)| is_wanted.then_some(one))
}

fn has_app_armor(profile: Option<&AppArmorProfile>) -> bool {
    profile.is_some_and(|profile| profile.type_ != "Unconfined")
}

fn has_seccomp_filter(profile: Option<&SeccompProfile>) -> bool {
    profile.is_some_and(|profile| profile.type_ != "Unconfined")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_task_needs_the_abilities_that_it_uses() {
        let filtered = json!({"seccompProfile": {"type": "RuntimeDefault"}});
        for (spec, expected) in [
            (
                json!({"command": ["true"], "network": {"mode": "Host"}}),
                None,
            ),
            (json!({"image": "app"}), Some(Ability::Images)),
            (
                json!({"initContainers": [{"name": "i", "image": "app"}]}),
                Some(Ability::Images),
            ),
            (
                json!({"network": {"mode": "Bridge"}}),
                Some(Ability::Mounts),
            ),
            (
                json!({"volumes": [{"name": "v", "image": {"reference": "app"}}]}),
                Some(Ability::Images),
            ),
            (json!({"namespaceUid": 2000}), Some(Ability::NamespaceUser)),
            (json!({"user": "web"}), Some(Ability::Users)),
            (
                json!({"rlimits": [{"resource": "CORE"}]}),
                Some(Ability::Rlimits),
            ),
            (json!({"securityContext": filtered}), Some(Ability::Seccomp)),
        ] {
            let needed = AbilitySet::required_by(&serde_json::from_value(spec.clone()).unwrap());
            let lacking = needed.first_missing_from(AbilitySet::default());
            assert_eq!(lacking, expected, "{spec}");
        }
    }

    #[test]
    fn only_a_relative_writable_persistent_volume_needs_no_mounts() {
        for (path, read_only, expected) in [
            ("data", false, None),
            ("data", true, Some(Ability::Mounts)),
            ("/data", false, Some(Ability::Mounts)),
        ] {
            let spec = json!({
                "volumes": [{"name": "v", "persistent": {"name": "db", "readOnly": read_only}}],
                "volumeMounts": [{"name": "v", "mountPath": path}],
            });
            let needed = AbilitySet::required_by(&serde_json::from_value(spec).unwrap());
            let lacking = needed.first_missing_from(AbilitySet::default());
            assert_eq!(lacking, expected, "{path} {read_only}");
        }
    }

    #[test]
    fn unknown_names_are_ignored() {
        let names = ["Images", "Pods", "Later"].map(str::to_owned);
        let expected = AbilitySet::from_iter([Ability::Images]);
        assert_eq!(AbilitySet::from_reported(&names), expected);
    }
}
