//! Fault injection for store nodes: network partitions and disk power loss. Both need root, and
//! report it if they are unavailable.

pub(crate) mod disk;
pub(crate) mod net;

pub(crate) use disk::{LoopDisk, LoopDisks};
pub(crate) use net::TestNetwork;

use std::path::Path;

use crate::command::is_installed;

/// Returns why this host cannot inject network or disk faults, or `None` if it can.
#[must_use]
pub fn unavailable_reason() -> Option<String> {
    if !rustix::process::geteuid().is_root() {
        return Some("network namespaces and loop mounts need root".to_owned());
    }
    if !Path::new("/dev/loop-control").exists() {
        return Some("this host has no loop devices".to_owned());
    }
    let missing = ["ip", "mkfs.ext4", "mount", "umount"];
    let missing = missing.into_iter().find(|tool| !is_installed(tool));
    missing.map(|tool| format!("`{tool}` is not installed"))
}
