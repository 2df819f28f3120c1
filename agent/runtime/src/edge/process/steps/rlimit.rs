//! Sets the rlimits of a task.

use std::io::{self, ErrorKind};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use stoa_manifests::kinds::{MesosRlimit, MesosRlimitResource};

/// The soft limit of the stack under containerd.
const IMAGE_STACK_BYTES: u64 = 8 << 20;

/// Gives an image's program the stack that it has elsewhere. With the agent's unlimited one, glibc
/// would give each thread only 2 MiB.
pub(in crate::edge::process) fn limit_image_stack() -> io::Result<()> {
    let inherited = getrlimit(Resource::Stack);
    if inherited.current.is_some() {
        return Ok(());
    }
    let limit = Rlimit {
        current: Some(IMAGE_STACK_BYTES),
        ..inherited
    };
    Ok(setrlimit(Resource::Stack, limit)?)
}

/// Sets both limits. Unless `may_raise`, the hard limit must not exceed the current one.
pub(super) fn set(limit: MesosRlimit, may_raise: bool) -> io::Result<()> {
    let resource = resource(limit.resource);
    let [current, maximum] = [limit.soft, limit.hard].map(|own| own.map(i64::unsigned_abs));
    if let Some(allowed) = getrlimit(resource).maximum
        && !may_raise
        && maximum.is_none_or(|wanted| wanted > allowed)
    {
        let message = format!(
            "the agent's own hard limit is {allowed}; lower the task's, or have an administrator \
             raise it in the agent's unit. Only a Mesos task with the permission capabilities may \
             exceed it"
        );
        return Err(io::Error::new(ErrorKind::PermissionDenied, message));
    }
    Ok(setrlimit(resource, Rlimit { current, maximum })?)
}

const fn resource(name: MesosRlimitResource) -> Resource {
    match name {
        MesosRlimitResource::As => Resource::As,
        MesosRlimitResource::Core => Resource::Core,
        MesosRlimitResource::Cpu => Resource::Cpu,
        MesosRlimitResource::Data => Resource::Data,
        MesosRlimitResource::Fsize => Resource::Fsize,
        MesosRlimitResource::Locks => Resource::Locks,
        MesosRlimitResource::Memlock => Resource::Memlock,
        MesosRlimitResource::Msgqueue => Resource::Msgqueue,
        MesosRlimitResource::Nice => Resource::Nice,
        MesosRlimitResource::Nofile => Resource::Nofile,
        MesosRlimitResource::Nproc => Resource::Nproc,
        MesosRlimitResource::Rss => Resource::Rss,
        MesosRlimitResource::Rtprio => Resource::Rtprio,
        MesosRlimitResource::Rttime => Resource::Rttime,
        MesosRlimitResource::Sigpending => Resource::Sigpending,
        MesosRlimitResource::Stack => Resource::Stack,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hard_limit_is_not_raised_without_permission() {
        // The kernel always limits the number of open files.
        let limit = MesosRlimit {
            resource: MesosRlimitResource::Nofile,
            soft: None,
            hard: None,
        };
        let message = set(limit, false).unwrap_err().to_string();
        assert!(message.contains("permission capabilities"), "{message}");
    }
}
