//! Resources in written form (`ResourceList`) and as exact numbers (`Resources`).
//!
//! As in Mesos, every scalar is an integer number of thousandths. There are no floats, and all
//! arithmetic is checked. The written form preserves the original text.

mod bytes;
mod exact;
mod list;
mod quantity;
mod ranges;
mod ratio;
mod scalar_map;

pub(crate) use bytes::suspicious_amount_warning;
pub use exact::{ResourceShortfall, Resources, amount_text, quantity_text};
pub(crate) use list::Amount;
pub use list::{ResourceEntryError, ResourceList};
pub use quantity::{Milli, QuantityError};
pub(crate) use ranges::RangeError;
pub use ranges::Ranges;
pub use ratio::Ratio;
pub use scalar_map::ScalarMap;

/// CPU cores.
pub const CPUS: &str = "cpus";

/// CPUs that other tasks have requested and leave idle, as the allocator accounts for them. Nothing
/// requests them by this name. Only a pool's limits may list it.
pub const REVOCABLE_CPUS: &str = "stoa.dev/revocable-cpus";

/// Memory, in bytes.
pub const MEM: &str = "mem";

/// Disk space, in bytes.
pub const DISK: &str = "disk";

/// GPUs. Must be a whole number.
pub const GPUS: &str = "gpus";

/// Network ports, the only resource that is a set of ranges.
pub const PORTS: &str = "ports";

/// Processes and threads. This is only a task limit; agents do not offer it.
pub const PIDS: &str = "pids";

/// Maps the Kubernetes spelling of a resource name to Stoa's.
#[must_use]
pub fn canonical(name: &str) -> &str {
    match name {
        "ephemeral-storage" => DISK,
        "nvidia.com/gpu" | "amd.com/gpu" => GPUS,
        other => digest_name(other),
    }
}

/// Returns the name under which a resource enters the digest of a process. Running tasks have their
/// digests stored, and agents compute them too, so another alias here would restart tasks.
fn digest_name(name: &str) -> &str {
    match name {
        "cpu" => CPUS,
        "memory" => MEM,
        other => other,
    }
}

/// Maps Stoa's name of a resource to the one that Pods and Nodes use.
#[must_use]
pub fn kubernetes_name(name: &str) -> &str {
    match name {
        CPUS => "cpu",
        MEM => "memory",
        DISK => "ephemeral-storage",
        GPUS => "nvidia.com/gpu",
        other => other,
    }
}

/// Returns true for resources measured in bytes, which are printed with binary suffixes.
fn is_byte_resource(name: &str) -> bool {
    name == MEM || name == DISK
}

#[cfg(test)]
mod tests;
