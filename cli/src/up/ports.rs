//! Picks local ports: the preferred one if it is free, and never one that another `up` has chosen
//! but not bound yet.

use std::collections::BTreeSet;
use std::fs::{self, File, OpenOptions};
use std::net::TcpListener;

use rustix::fs::{FlockOperation, flock};

use crate::exit::{CliError, CliResult};

/// Maximum attempts to find a free port.
const TRIES: usize = 64;

/// Chosen ports, each held by a lock file until this is dropped.
#[derive(Debug, Default)]
pub(crate) struct LocalPortLocks {
    held: Vec<File>,
}

impl LocalPortLocks {
    /// Returns the preferred port if it is free, or else any free port. Never returns one in
    /// `taken`.
    pub(crate) fn pick(&mut self, preferred: u16, taken: &BTreeSet<u16>) -> CliResult<u16> {
        if !taken.contains(&preferred)
            && TcpListener::bind(("127.0.0.1", preferred)).is_ok()
            && self.hold(preferred)
        {
            return Ok(preferred);
        }
        for _ in 0..TRIES {
            let listener = TcpListener::bind(("127.0.0.1", 0))
                .map_err(|e| CliError::new("no port of 127.0.0.1 is free").because(e))?;
            let port = listener.local_addr()?.port();
            if !taken.contains(&port) && self.hold(port) {
                return Ok(port);
            }
        }
        Err(CliError::new("no port of 127.0.0.1 is free"))
    }

    /// Locks the port. Returns false if another `up` holds it, and true if the lock file cannot be
    /// created.
    fn hold(&mut self, port: u16) -> bool {
        let dir = std::env::temp_dir().join("stoa-ports");
        let file = fs::create_dir_all(&dir).and_then(|()| {
            let mut options = OpenOptions::new();
            options
                .create(true)
                .truncate(false)
                .write(true)
                .open(dir.join(port.to_string()))
        });
        let Ok(file) = file else { return true };
        let free = flock(&file, FlockOperation::NonBlockingLockExclusive).is_ok();
        if free {
            self.held.push(file);
        }
        free
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_taken_port_is_replaced() {
        let holder = TcpListener::bind(("127.0.0.1", 0)).unwrap();
        let taken = holder.local_addr().unwrap().port();
        assert_ne!(
            LocalPortLocks::default()
                .pick(taken, &BTreeSet::new())
                .unwrap(),
            taken
        );
    }

    #[test]
    fn two_that_choose_at_once_choose_differently() {
        let (mut one, mut other) = (LocalPortLocks::default(), LocalPortLocks::default());
        let port = one.pick(0, &BTreeSet::new()).unwrap();
        assert_ne!(other.pick(port, &BTreeSet::new()).unwrap(), port);
        drop(one);
        assert_eq!(other.pick(port, &BTreeSet::new()).unwrap(), port);
    }
}
