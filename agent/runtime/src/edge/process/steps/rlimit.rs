//! Sets the rlimits of a Mesos task.

use std::io::{self, ErrorKind};

use manifests::kinds::{MesosRlimit, MesosRlimitResource};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Sets both limits. Unless `may_raise`, the hard limit must not exceed the current one.
pub(super) fn set(limit: MesosRlimit, may_raise: bool) -> io::Result<()> {
    let resource = resource(limit.resource);
    let [current, maximum] = [limit.soft, limit.hard].map(|own| own.map(i64::unsigned_abs));
    if let Some(allowed) = getrlimit(resource).maximum
        && !may_raise
        && maximum.is_none_or(|wanted| wanted > allowed)
    {
        let message = format!("a hard limit above {allowed} needs the permission capabilities");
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
