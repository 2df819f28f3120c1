//! Converts `linux_info`, `rlimit_info` and `tty_info`.

use k8s_openapi::api::core::v1::{Capabilities, SeccompProfile};
use serde::Deserialize;
use serde_json::Value;
use stoa_manifests::kinds::{MesosRlimit, MesosRlimitResource};

use super::{SpecDraft, TaskInfoError, non_empty};
use crate::message::{ContainerInfo, LinuxInfo, RlimitInfo, SeccompInfo};

impl SpecDraft {
    /// Call it after the image has been added.
    pub(super) fn add_linux(&mut self, from: &ContainerInfo) -> Result<(), TaskInfoError> {
        let linux = &from.linux_info;
        self.add_capabilities(linux)?;
        self.add_seccomp(&linux.seccomp)?;
        self.add_ipc(linux)?;
        self.container.host_pid = self.unless_default(linux.share_pid_namespace);
        let size = from.tty_info.as_ref().map(|tty| &tty.window_size);
        self.container.terminal = size.map(super::in_range).transpose()?;
        let mut rlimits = from.rlimit_info.rlimits.iter();
        rlimits.try_for_each(|rlimit| self.add_rlimit(rlimit))
    }

    /// Only a command without an image shares the host's namespaces by default.
    fn unless_default(&self, is_shared: Option<bool>) -> Option<bool> {
        is_shared.filter(|is_shared| *is_shared == self.spec.image.is_some())
    }

    /// Each of the two sets defaults to the other.
    fn add_capabilities(&mut self, from: &LinuxInfo) -> Result<(), TaskInfoError> {
        let current = &from.effective_capabilities;
        let deprecated = &from.capability_info;
        if current.is_some() && deprecated.is_some() {
            let names = "'capability_info' and 'effective_capabilities'";
            return Err(format!(
                "container.linux_info: only one of {names} may be set"
            ));
        }
        let effective = current.as_ref().or(deprecated.as_ref());
        let Some(bounding) = from.bounding_capabilities.as_ref().or(effective) else {
            return Ok(());
        };
        let effective = &effective.unwrap_or(bounding).capabilities;
        let bounding = &bounding.capabilities;
        if let Some(name) = effective.iter().find(|name| !bounding.contains(name)) {
            return Err(format!(
                "container.linux_info: the effective capability {name} is not a bounding one"
            ));
        }
        self.security.capabilities = Some(Capabilities {
            add: Some(bounding.clone()),
            drop: Some(vec!["ALL".to_owned()]),
        });
        self.container.ambient_capabilities.clone_from(effective);
        Ok(())
    }

    pub(super) fn add_seccomp(&mut self, from: &SeccompInfo) -> Result<(), TaskInfoError> {
        let localhost_profile = non_empty(&from.profile_name);
        let type_ = match (from.unconfined, &localhost_profile) {
            (false, None) => return Ok(()),
            (false, Some(_)) => "Localhost",
            (true, None) => "Unconfined",
            (true, Some(_)) => {
                let names = "'profile_name' and 'unconfined'";
                return Err(format!(
                    "container.linux_info.seccomp: set only one of {names}"
                ));
            }
        };
        self.security.seccomp_profile = Some(SeccompProfile {
            type_: type_.to_owned(),
            localhost_profile,
        });
        Ok(())
    }

    fn add_ipc(&mut self, from: &LinuxInfo) -> Result<(), TaskInfoError> {
        let is_private = from.ipc_mode == "PRIVATE";
        let size_mb = from.shm_size.filter(|mb| *mb > 0);
        if is_private {
            self.add_tmpfs("/dev/shm", size_mb.map(|mb| format!("{mb}Mi")));
        } else if size_mb.is_some() {
            return Err("container.linux_info.shm_size: needs ipc_mode PRIVATE".to_owned());
        }
        let is_set = is_private || from.ipc_mode == "SHARE_PARENT";
        self.container.host_ipc = self.unless_default(is_set.then_some(!is_private));
        Ok(())
    }

    pub(super) fn add_rlimit(&mut self, from: &RlimitInfo) -> Result<(), TaskInfoError> {
        let name = from.type_.trim_start_matches("RLMT_");
        let invalid = |reason: &str| format!("Invalid rlimit '{name}': {reason}");
        let resource = MesosRlimitResource::deserialize(Value::from(name)).ok();
        let resource = resource.ok_or_else(|| invalid("there is no such resource"))?;
        if from.soft.is_some() != from.hard.is_some() || from.soft > from.hard {
            return Err(invalid(
                "set both 'soft' and 'hard', with 'soft' at most 'hard', or neither",
            ));
        }
        // The kernel's own value for "unlimited" is the highest one.
        let finite = |limit: Option<u64>| i64::try_from(limit?).ok();
        self.container.rlimits.push(MesosRlimit {
            resource,
            soft: finite(from.soft),
            hard: finite(from.hard),
        });
        Ok(())
    }
}
