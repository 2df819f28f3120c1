//! Marks the requests and sockets that an agent makes for a task, so that a listener on loopback
//! does not trust them as the host's.

use std::io;
use std::os::fd::AsFd;

use rustix::fs::{Mode, Uid, fchmod, fchown};

/// The `Via` header of HTTP requests that an agent sends for a task. Unlike the socket mark set by
/// [`mark_for_task`], the header is preserved when a request passes through a proxy.
pub const AGENT_VIA: &str = "1.1 stoa-agent";

/// The uid that an agent sets as the owner of the sockets it opens for a task. No account has this
/// uid.
pub const AGENT_UID: u32 = u32::MAX - 1;

/// Marks an unconnected socket as opened by an agent for a task.
///
/// # Errors
/// `fchmod` fails on the socket.
pub fn mark_for_task(socket: impl AsFd) -> io::Result<()> {
    // Mark the socket in two ways, by its mode and by its owner. A server sees the mode only if it
    // can read the agent's `/proc/PID/fd`. Every server sees the owner, but only an agent running
    // as root can change it.
    fchmod(&socket, Mode::empty())?;
    let _not_root = fchown(&socket, Some(Uid::from_raw(AGENT_UID)), None);
    Ok(())
}
