//! The MAC address that identifies this agent's bridge.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

use stoa_runtime::edge::files::write_atomic;
use stoa_runtime::edge::kernel::clock;
use tracing::warn;

use crate::link::Mac;

/// Returns the MAC address of this agent's bridge. It is derived from a key in the data directory,
/// so it is stable across restarts.
pub(super) fn bridge_mac(dir: &Path) -> io::Result<Mac> {
    let path = dir.join("key");
    if let Some(owner) = read_mac(dir) {
        return Ok(owner);
    }
    let new_key = clock::uuid()?;
    // The agent still starts on a full disk, but will not recognize this bridge after a restart.
    if let Err(error) = write_atomic(&path, new_key.as_bytes()) {
        warn!(%error, "cannot write {}", path.display());
    }
    mac_from_key(&new_key).ok_or_else(|| ErrorKind::InvalidData.into())
}

/// Returns that address if the key exists.
pub(super) fn read_mac(dir: &Path) -> Option<Mac> {
    mac_from_key(&fs::read_to_string(dir.join("key")).ok()?)
}

/// Returns the eight hex digits in the names of the agent's tables.
pub(super) fn agent_id(owner: Mac) -> String {
    let [_, _, id @ ..] = owner;
    format!("{:08x}", u32::from_be_bytes(id))
}

fn mac_from_key(key: &str) -> Option<Mac> {
    let number = u32::from_str_radix(key.get(..8)?, 16).ok()?;
    let [a, b, c, d] = number.to_be_bytes();
    // 0x02 marks a locally administered MAC address. The second byte distinguishes the bridge from
    // runs, whose MAC addresses have 0 there.
    Some([0x02, 0x53, a, b, c, d])
}
