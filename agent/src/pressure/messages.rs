//! Status messages for runs that are frozen or evicted under pressure, and the Agent's conditions.

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use stoa_manifests::condition::Condition;
use stoa_manifests::resources::Milli;
use stoa_runtime::disk_space;

use super::{LeftoverMemory, PressureResource, UsageAndRequest};

/// Returns the `status.message` of a frozen run.
pub(super) fn frozen(resource: PressureResource, usage: UsageAndRequest) -> String {
    let what = match resource {
        PressureResource::Memory => "memory",
        PressureResource::Pids => "process ids",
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
        PressureResource::Pids => "pids",
        PressureResource::Cpu => "cpu",
    };
    let account = describe_usage(resource, usage);
    format!("The node was low on resource: {what}. {account}")
}

/// Returns the `status.message` of a run whose files exceed its limit. A Pod's starts like the kubelet's.
pub(crate) fn disk_limit_exceeded(is_pod: bool, used: u64, limit: u64) -> String {
    let [used, limit] = [used, limit].map(disk_space::format_bytes);
    let start = if is_pod {
        "Pod ephemeral local storage usage exceeds the total limit of containers"
    } else {
        "The task exceeds its disk limit of"
    };
    format!("{start} {limit}. Its writable layers, sandbox, logs and emptyDirs use {used}")
}

/// Builds the `MemoryPressure` condition, with the kubelet's reasons.
pub(crate) fn memory_condition(
    is_short: bool,
    leftover: LeftoverMemory,
    now: Timestamp,
) -> Condition {
    let shortage = describe_memory_shortage(leftover);
    let text = if is_short {
        ("KubeletHasInsufficientMemory", shortage.as_str())
    } else {
        ("KubeletHasSufficientMemory", "enough memory is free")
    };
    condition("MemoryPressure", is_short, text, now)
}

fn describe_memory_shortage(leftover: LeftoverMemory) -> String {
    // Amounts are rounded down, because each new message is a write.
    let step = PressureResource::Memory.tolerance();
    let amount =
        |bytes: u64| (bytes >= step).then(|| disk_space::format_bytes(bytes - bytes % step));
    let shared = amount(leftover.shared_bytes).map(|amount| {
        format!(
            "ended tasks have left {amount} in a tmpfs of the host, such as /tmp or /dev/shm, or in \
             shared memory, which only deleting it frees"
        )
    });
    let kernel = amount(leftover.kernel_bytes)
        .map(|amount| format!("{amount} of kernel memory cannot be attributed to a running task"));
    let general = "the host's or the allocatable memory is nearly used up; tasks above their request are evicted";
    let causes: Vec<String> = shared.into_iter().chain(kernel).collect();
    if causes.is_empty() {
        general.to_owned()
    } else {
        format!("memory has run short: {}", causes.join("; "))
    }
}

/// Builds the `PIDPressure` condition, with the kubelet's reasons.
pub(crate) fn pid_condition(is_short: bool, now: Timestamp) -> Condition {
    let text = if is_short {
        (
            "KubeletHasInsufficientPID",
            "process ids are nearly used up; the tasks that have the most are evicted",
        )
    } else {
        ("KubeletHasSufficientPID", "enough process ids are free")
    };
    condition("PIDPressure", is_short, text, now)
}

fn condition(
    kind: &str,
    is_true: bool,
    (reason, message): (&str, &str),
    now: Timestamp,
) -> Condition {
    Condition {
        kind: kind.to_owned(),
        status: if is_true { "True" } else { "False" }.to_owned(),
        reason: Some(reason.to_owned()),
        message: Some(message.to_owned()),
        last_transition_time: Some(Time(now)),
    }
}

fn describe_usage(
    resource: PressureResource,
    UsageAndRequest { used, requested }: UsageAndRequest,
) -> String {
    let text = |amount: u64| match resource {
        PressureResource::Memory => disk_space::format_bytes(amount),
        PressureResource::Pids => amount.to_string(),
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
