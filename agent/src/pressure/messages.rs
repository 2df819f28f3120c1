//! Status messages for runs that are frozen or evicted under pressure.

use manifests::resources::Milli;
use runtime::disk_space;

use super::{PressureResource, UsageAndRequest};

/// Returns the `status.message` of a frozen run.
pub(super) fn frozen(resource: PressureResource, usage: UsageAndRequest) -> String {
    let what = match resource {
        PressureResource::Memory => "memory",
        PressureResource::Disk => "disk space",
        PressureResource::Cpu => "CPU",
    };
    let account = describe_usage(resource, usage);
    format!("paused, because the host is short of {what}. {account}. It resumes automatically")
}

/// Returns the `status.message` of an evicted run. The message starts with the same words as the
/// kubelet's eviction message.
pub(super) fn evicted(resource: PressureResource, usage: UsageAndRequest) -> String {
    let what = match resource {
        PressureResource::Memory => "memory",
        PressureResource::Disk => "ephemeral-storage",
        PressureResource::Cpu => "cpu",
    };
    let account = describe_usage(resource, usage);
    format!("The node was low on resource: {what}. {account}")
}

fn describe_usage(
    resource: PressureResource,
    UsageAndRequest { used, requested }: UsageAndRequest,
) -> String {
    let text = |amount: u64| match resource {
        PressureResource::Memory | PressureResource::Disk => disk_space::format_bytes(amount),
        PressureResource::Cpu => {
            let amount = i64::try_from(amount).ok().and_then(Milli::new);
            format!("{} cpus", amount.unwrap_or(Milli::MAX))
        }
    };
    format!(
        "The task uses {}, and requested {}",
        text(used),
        text(requested)
    )
}
