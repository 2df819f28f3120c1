//! Copies of the tables that protect runs and depend on the servers. A restarted agent restores a
//! lost table from its copy until it has reached a server.
//!
//! A copy is the netlink batch that creates the table. It is not synced, because an agent that
//! adopts no run discards it, and no run's network survives a reboot.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use super::socket::NetlinkSocket;

#[derive(Debug)]
pub(super) struct SavedTables(PathBuf);

impl SavedTables {
    pub(super) fn new(networks: &Path) -> Self {
        Self(networks.join("tables"))
    }

    pub(super) fn save(&self, table: &str, batch: &[u8]) -> io::Result<()> {
        let draft = self.0.join("draft");
        fs::create_dir_all(&self.0)?;
        fs::write(&draft, batch)?;
        fs::rename(draft, self.0.join(table))
    }

    /// Writes the copy to the kernel, if there is one.
    pub(super) fn restore(&self, table: &str) -> io::Result<()> {
        match fs::read(self.0.join(table)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            batch => NetlinkSocket::netfilter()?.request(&batch?).map(drop),
        }
    }

    pub(super) fn discard(&self) {
        let _missing = fs::remove_dir_all(&self.0);
    }
}
