//! Who a process is, and what it may do: the task's wishes, overridden by the process's own.

use k8s_openapi::api::core::v1::{Capabilities, SeccompProfile, SecurityContext};

use super::{Context, namespace_user, profile};
use crate::task::confine::filter::Profile;
use crate::task::confine::{Identity, Step, capability};

/// What is true of one process.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Rights {
    pub(super) privileged: bool,
    pub(super) read_only: bool,
    /// None: it stays who the agent is, with all rights.
    pub(super) identity: Option<Identity>,
    /// Takes the place of `identity` for a command that runs as the user of its namespace.
    namespace_user: Option<Step>,
    filter: Option<Profile>,
    /// False: no program that it starts has more rights than it.
    gains: bool,
}

impl Rights {
    /// Whoever may gain rights later installs the filter while it still has some: the kernel asks for either.
    pub(super) fn steps(&self) -> Vec<Step> {
        let identity = self.identity.clone().map(Step::Identity);
        let identity = self.namespace_user.clone().or(identity);
        let filter = self.filter.clone();
        let filter = filter.map(|profile| Step::SystemCalls { profile });
        if self.gains {
            return filter.into_iter().chain(identity).collect();
        }
        let steps = identity.into_iter().chain([Step::NoNewPrivileges]);
        steps.chain(filter).collect()
    }
}

impl Context<'_> {
    pub(super) fn rights(&self) -> Result<Rights, String> {
        let whole = &self.pod.security;
        let none = SecurityContext::default();
        let own = self.member.container.security_context.as_ref();
        let own = own.unwrap_or(&none);
        let privileged = own.privileged.or(whole.privileged).unwrap_or(false);
        let changes = own.capabilities.as_ref().or(whole.capabilities.as_ref());
        let capabilities = self.capabilities(privileged, changes)?;
        let read_only = own.read_only_root_filesystem;
        let read_only = read_only.or(whole.read_only_root_filesystem);
        let gains = own.allow_privilege_escalation;
        let gains = gains.or(whole.allow_privilege_escalation);
        let wanted = own.seccomp_profile.as_ref();
        let wanted = wanted.or(whole.seccomp_profile.as_ref());
        let identity = self.identity(own, capabilities)?;
        if let Some(user) = self.namespace_user() {
            let names_ids = identity.is_some_and(|who| {
                who.user.is_some() || who.group.is_some() || !who.groups.is_empty()
            });
            let adds = changes.is_some_and(|changes| changes.add.iter().flatten().next().is_some());
            if privileged || names_ids || adds || gains == Some(true) {
                return Err("namespaceUser: a command without an image cannot choose its user, groups or privileges".to_owned());
            }
            return Ok(Rights {
                privileged: false,
                read_only: read_only.unwrap_or(false),
                identity: None,
                namespace_user: Some(namespace_user::step(user)?),
                filter: self.filter(false, Some(0), wanted)?,
                gains: false,
            });
        }
        Ok(Rights {
            privileged,
            read_only: read_only.unwrap_or(false),
            identity,
            namespace_user: None,
            filter: self.filter(privileged, capabilities, wanted)?,
            gains: gains.unwrap_or(true),
        })
    }

    /// None: whatever the agent has.
    fn capabilities(
        &self,
        privileged: bool,
        changes: Option<&Capabilities>,
    ) -> Result<Option<u64>, String> {
        if privileged || (self.image.is_none() && changes.is_none()) {
            return Ok(None);
        }
        let usual = if self.image.is_some() {
            capability::DEFAULT
        } else {
            capability::ALL
        };
        let add = changes.and_then(|changes| changes.add.as_deref());
        let drop = changes.and_then(|changes| changes.drop.as_deref());
        let set = capability::change(usual, add.unwrap_or_default(), drop.unwrap_or_default());
        set.map(Some)
            .map_err(|problem| format!("securityContext.capabilities: {problem}"))
    }

    fn identity(
        &self,
        own: &SecurityContext,
        capabilities: Option<u64>,
    ) -> Result<Option<Identity>, String> {
        let whole = &self.pod.security;
        let number = own.run_as_user.or(whole.run_as_user);
        let of_image = self.image.map(|image| match image.config.user.as_str() {
            "" => "0".to_owned(),
            user => user.to_owned(),
        });
        let user = match number {
            Some(number) => Some(id("runAsUser", number)?.to_string()),
            None => self.member.user.clone().or(of_image),
        };
        let group = own.run_as_group.or(whole.run_as_group);
        let group = group.map(|group| id("runAsGroup", group)).transpose()?;
        let groups = whole.supplemental_groups.iter().chain(&whole.fs_group);
        let groups: Result<Vec<u32>, String> = groups
            .map(|group| id("supplementalGroups", *group))
            .collect();
        let not_root = own.run_as_non_root.or(whole.run_as_non_root);
        let identity = Identity {
            user,
            group,
            groups: groups?,
            not_root: not_root.unwrap_or(false),
            capabilities,
            sandbox: None,
        };
        // A plain command stays who it is, at no cost.
        if identity == Identity::default() {
            return Ok(None);
        }
        // A volume over it, at `/mnt` for instance, has an owner of its own, and may have a link where the sandbox was.
        let sandbox = (!self.is_sandbox_covered()).then(|| self.sandbox().to_path_buf());
        Ok(Some(Identity {
            sandbox,
            ..identity
        }))
    }

    fn filter(
        &self,
        privileged: bool,
        capabilities: Option<u64>,
        wanted: Option<&SeccompProfile>,
    ) -> Result<Option<Profile>, String> {
        // As in Kubernetes: to be privileged means to be unconfined, whatever else is said.
        if privileged {
            return Ok(None);
        }
        let capabilities = capabilities.unwrap_or(capability::ALL);
        let usual = Profile::Default { capabilities };
        let Some(wanted) = wanted else {
            return Ok(self.image.map(|_| usual));
        };
        let name = wanted.localhost_profile.as_deref().unwrap_or_default();
        match wanted.type_.as_str() {
            "Unconfined" => Ok(None),
            "RuntimeDefault" => Ok(Some(usual)),
            "Localhost" => {
                let text = self.gathered.profiles.get(name);
                let text =
                    text.ok_or_else(|| format!("there is no seccomp profile {name:?} here"))?;
                let filter = profile::read(text, capabilities);
                filter
                    .map(|filter| Some(Profile::Local(filter)))
                    .map_err(|problem| format!("the seccomp profile {name:?}: {problem}"))
            }
            other => Err(format!(
                "seccompProfile.type: {other:?} is none of RuntimeDefault, Localhost, Unconfined"
            )),
        }
    }
}

/// The number of a user or group. The highest stands for none.
fn id(field: &str, number: i64) -> Result<u32, String> {
    let fits = u32::try_from(number).ok().filter(|id| *id != u32::MAX);
    fits.ok_or_else(|| format!("securityContext.{field}: {number} is no number of a user or group"))
}
