//! Status messages for runs that are frozen or evicted under pressure.

use manifests::resources::Milli;

use super::{PressureResource, UsageAndRequest};
use crate::disk_space;

/// Returns the `status.message` of a frozen run.
pub(super) fn paused(of: PressureResource, share: UsageAndRequest) -> String {
    let what = match of {
        PressureResource::Memory => "memory",
        PressureResource::Disk => "disk space",
        PressureResource::Cpu => "CPU",
    };
    let account = account(of, share);
    format!("paused, because the host is short of {what}. {account}. It resumes automatically")
}

/// Returns the `status.message` of an evicted run. It starts like the kubelet's.
pub(super) fn evicted(of: PressureResource, share: UsageAndRequest) -> String {
    let what = match of {
        PressureResource::Memory => "memory",
        PressureResource::Disk => "ephemeral-storage",
        PressureResource::Cpu => "cpu",
    };
    let account = account(of, share);
    format!("The node was low on resource: {what}. {account}")
}

fn account(of: PressureResource, UsageAndRequest { used, requested }: UsageAndRequest) -> String {
    let text = |amount: u64| match of {
        PressureResource::Memory | PressureResource::Disk => disk_space::text(amount),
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
