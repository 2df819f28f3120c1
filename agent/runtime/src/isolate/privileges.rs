//! A container's user and privileges: the task's security context, overridden by the container's
//! own.

use k8s_openapi::api::core::v1::{Capabilities, SeccompProfile, SecurityContext};

use super::{PlanContext, namespace_user, profile};
use crate::confine::seccomp::SeccompPolicy;
use crate::confine::{
    APP_ARMOR_DEFAULT, HostFeatures, IsolationStep, ProcessIdentity, USERS_UNSUPPORTED, capability,
};

/// The effective privileges of one container.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ContainerPrivileges {
    pub(super) privileged: bool,
    pub(super) read_only: bool,
    /// `None` keeps the agent's user and all its capabilities.
    pub(super) identity: Option<ProcessIdentity>,
    /// The step that replaces `identity` if the command runs as the unprivileged user of its
    /// Kubernetes namespace.
    namespace_user: Option<IsolationStep>,
    filter: Option<SeccompPolicy>,
    /// Whether exec may grant more privileges (`allowPrivilegeEscalation`).
    allows_escalation: bool,
}

impl ContainerPrivileges {
    /// Returns the steps in a valid order. Installing a seccomp filter needs either `CAP_SYS_ADMIN`
    /// or `no_new_privs`, so if escalation is allowed, the filter is installed before privileges
    /// are dropped.
    pub(super) fn steps(&self) -> Vec<IsolationStep> {
        let identity = self.identity.clone().map(IsolationStep::Identity);
        let identity = self.namespace_user.clone().or(identity);
        let filter = self.filter.clone();
        let filter = filter.map(|profile| IsolationStep::SystemCalls { profile });
        if self.allows_escalation {
            return filter.into_iter().chain(identity).collect();
        }
        let steps = identity.into_iter().chain([IsolationStep::NoNewPrivileges]);
        steps.chain(filter).collect()
    }
}

impl PlanContext<'_> {
    pub(super) fn privileges(&self) -> Result<ContainerPrivileges, String> {
        let task_context = &self.pod.security;
        let none = SecurityContext::default();
        let own = self.container.spec.security_context.as_ref();
        let own = own.unwrap_or(&none);
        let privileged = own.privileged.or(task_context.privileged).unwrap_or(false);
        let changes = own
            .capabilities
            .as_ref()
            .or(task_context.capabilities.as_ref());
        let capabilities = self.capabilities(privileged, changes)?;
        let read_only = own.read_only_root_filesystem;
        let read_only = read_only.or(task_context.read_only_root_filesystem);
        let escalation = own.allow_privilege_escalation;
        let escalation = escalation.or(task_context.allow_privilege_escalation);
        let wanted = own.seccomp_profile.as_ref();
        let wanted = wanted.or(task_context.seccomp_profile.as_ref());
        let identity = self.identity(own, capabilities)?;
        if let Some(user) = self.namespace_user() {
            let names_ids = identity.as_ref().is_some_and(ProcessIdentity::names_ids);
            let adds = changes.is_some_and(|changes| changes.add.iter().flatten().next().is_some());
            if privileged || names_ids || adds || escalation == Some(true) {
                return Err("namespaceUser: a command without an image cannot choose its user, groups or privileges".to_owned());
            }
            return Ok(ContainerPrivileges {
                privileged: false,
                read_only: read_only.unwrap_or(false),
                identity: None,
                namespace_user: Some(namespace_user::step(user, &self.prepared.device_groups)?),
                filter: self.seccomp_policy(false, Some(0), wanted)?,
                allows_escalation: false,
            });
        }
        Ok(ContainerPrivileges {
            privileged,
            read_only: read_only.unwrap_or(false),
            identity,
            namespace_user: None,
            filter: self.seccomp_policy(privileged, capabilities, wanted)?,
            allows_escalation: escalation.unwrap_or(true),
        })
    }

    /// Returns the step with which a rootless agent provides a user that its own namespace lacks. It
    /// precedes the seccomp filter, which may forbid new namespaces.
    pub(super) fn nested_user(
        &self,
        privileges: &ContainerPrivileges,
        features: &HostFeatures,
    ) -> Result<Option<IsolationStep>, String> {
        let identity = &privileges.identity;
        let Some(host) = features.rootless else {
            return Ok(None);
        };
        if self.image.is_some() {
            if !host.is_single_user {
                return Ok(None);
            }
            return Ok(identity.clone().map(IsolationStep::NestedUser));
        }
        if identity.as_ref().is_some_and(ProcessIdentity::names_ids) {
            return Err(USERS_UNSUPPORTED.to_owned());
        }
        Ok(features.host_user_step())
    }

    /// Lets a container write as the user of a rootless agent, if it has that user's UID and mounts
    /// the user's files. Returns the step that precedes the switch to that UID.
    pub(super) fn keep_user_id(
        &self,
        privileges: &mut ContainerPrivileges,
        features: &HostFeatures,
    ) -> Option<IsolationStep> {
        let host = features.rootless.filter(|host| !host.is_single_user)?;
        let identity = privileges.identity.as_mut()?;
        let uid: u32 = identity.user.as_ref()?.split(':').next()?.parse().ok()?;
        let mut mounts = self.container.spec.volume_mounts.iter().flatten();
        let writes_user_files = mounts.any(|mount| {
            mount.read_only != Some(true) && self.prepared.user_volumes.contains(&mount.name)
        });
        if uid != host.uid || !writes_user_files || self.image.is_none() {
            return None;
        }
        // The files that the image has for this UID now appear as root's.
        identity.ambient |=
            capability::FILE_ACCESS & identity.capabilities.unwrap_or(capability::ALL);
        Some(IsolationStep::SwapWithRoot(identity.clone()))
    }

    /// As under containerd, `RuntimeDefault` does not confine a privileged container.
    pub(super) fn app_armor_step(&self, privileges: &ContainerPrivileges) -> Option<IsolationStep> {
        let own = self.container.spec.security_context.as_ref();
        let own = own.and_then(|context| context.app_armor_profile.as_ref());
        let wanted = own.or(self.pod.security.app_armor_profile.as_ref())?;
        let profile = match &*wanted.type_ {
            "Unconfined" => return None,
            "RuntimeDefault" if privileges.privileged => return None,
            "RuntimeDefault" => APP_ARMOR_DEFAULT.to_owned(),
            _ => wanted.localhost_profile.clone().unwrap_or_default(),
        };
        Some(IsolationStep::AppArmor { profile })
    }

    /// Returns the capabilities to keep. `None` keeps all of the agent's.
    fn capabilities(
        &self,
        privileged: bool,
        changes: Option<&Capabilities>,
    ) -> Result<Option<u64>, String> {
        if privileged || (self.image.is_none() && changes.is_none()) {
            return Ok(None);
        }
        let default = match (self.image, self.pod_settings()) {
            (Some(_), Some(_)) => capability::POD_DEFAULT,
            (Some(_), None) => capability::DEFAULT,
            (None, _) => capability::ALL,
        };
        let add = changes.and_then(|changes| changes.add.as_deref());
        let drop = changes.and_then(|changes| changes.drop.as_deref());
        let set =
            capability::apply_changes(default, add.unwrap_or_default(), drop.unwrap_or_default());
        set.map(Some)
            .map_err(|problem| format!("securityContext.capabilities: {problem}"))
    }

    fn identity(
        &self,
        own: &SecurityContext,
        capabilities: Option<u64>,
    ) -> Result<Option<ProcessIdentity>, String> {
        let task_context = &self.pod.security;
        let number = own.run_as_user.or(task_context.run_as_user);
        let from_image = self.image.map(|image| match image.config.user.as_str() {
            "" => "0".to_owned(),
            user => user.to_owned(),
        });
        let user = match number {
            Some(number) => Some(validate_id("runAsUser", number)?.to_string()),
            None => self.container.user.clone().or(from_image),
        };
        let group = own.run_as_group.or(task_context.run_as_group);
        let group = group
            .map(|group| validate_id("runAsGroup", group))
            .transpose()?;
        let groups = task_context
            .supplemental_groups
            .iter()
            .chain(&task_context.fs_group);
        let mut groups = groups
            .map(|group| validate_id("supplementalGroups", *group))
            .collect::<Result<Vec<u32>, String>>()?;
        if self.image.is_some() {
            groups.extend(&self.prepared.device_groups);
        }

        let not_root = own.run_as_non_root.or(task_context.run_as_non_root);
        let identity = self.with_mesos_user(ProcessIdentity {
            user,
            group,
            groups,
            strict_groups: false,
            not_root: not_root.unwrap_or(false),
            capabilities,
            ..ProcessIdentity::default()
        })?;
        // A plain command keeps its identity and needs no step.
        if identity == ProcessIdentity::default() {
            return Ok(None);
        }
        // Do not make the sandbox writable for the user if a volume is mounted over it, at `/mnt`
        // for example. The volume has its own owner, and may contain a symlink at the sandbox's
        // path.
        // On the host, a Mesos task's user owns the sandbox already.
        let is_owned = self.image.is_none() && self.spec.mesos_account().is_some();
        let is_writable = self.has_sandbox() && !self.is_sandbox_covered() && !is_owned;
        Ok(Some(ProcessIdentity {
            sandbox: is_writable.then(|| self.sandbox().to_path_buf()),
            strict_groups: self.pod_settings().is_some_and(|pod| pod.strict_groups),
            ..identity
        }))
    }

    fn seccomp_policy(
        &self,
        privileged: bool,
        capabilities: Option<u64>,
        wanted: Option<&SeccompProfile>,
    ) -> Result<Option<SeccompPolicy>, String> {
        // As in Kubernetes, privileged implies unconfined, whatever profile is set.
        if privileged {
            return Ok(None);
        }
        let capabilities = capabilities.unwrap_or(capability::ALL);
        let default = SeccompPolicy::Default { capabilities };
        let Some(wanted) = wanted else {
            let is_confined = self.image.is_some() && self.pod_settings().is_none();
            return Ok(is_confined.then_some(default));
        };
        let name = wanted.localhost_profile.as_deref().unwrap_or_default();
        match wanted.type_.as_str() {
            "Unconfined" => Ok(None),
            "RuntimeDefault" => Ok(Some(default)),
            "Localhost" => {
                let text = self.prepared.profiles.get(name);
                let text =
                    text.ok_or_else(|| format!("there is no seccomp profile {name:?} here"))?;
                let filter = profile::parse(text, capabilities);
                filter
                    .map(|filter| Some(SeccompPolicy::Local(filter)))
                    .map_err(|problem| format!("the seccomp profile {name:?}: {problem}"))
            }
            other => Err(format!(
                "seccompProfile.type: {other:?} is none of RuntimeDefault, Localhost, Unconfined"
            )),
        }
    }
}

/// Validates a uid or gid. The highest value is reserved.
fn validate_id(field: &str, number: i64) -> Result<u32, String> {
    let fits = u32::try_from(number).ok().filter(|id| *id != u32::MAX);
    fits.ok_or_else(|| format!("securityContext.{field}: {number} is not a valid uid or gid"))
}
