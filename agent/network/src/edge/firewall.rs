//! Reads the host's firewall, and keeps the agent's rules in it. The rules outlive the agent.

use std::process::Command;
use std::{fs, io};

use rustix::io::Errno;
use stoa_runtime::host_problem::HostProblem;
use tracing::info;

use super::mac::agent_id;
use super::socket::{NetlinkSocket, is_errno};
use crate::firewall::marks::AgentTraffic;
use crate::firewall::ruleset::{self, ForeignTable};
use crate::firewall::{self, NAME_PREFIX};
use crate::link::Mac;
use crate::nftables::batch::NftBatch;

/// How often in a row an edit is planned again because another transaction came first.
const RETRIES_MAX: usize = 8;

/// One agent's part of the host's firewall. All methods block.
#[derive(Debug)]
pub(super) struct HostFirewall {
    name: String,
    may_edit: bool,
    /// What the last call of [`Self::ensure`] was given.
    traffic: Option<AgentTraffic>,
    /// False if the firewall must be read again.
    pub(super) is_current: bool,
    /// A table that drops the agent's packets, and that the agent cannot open.
    pub(super) problem: Option<HostProblem>,
}

impl HostFirewall {
    pub(super) fn new(owner: Mac, may_edit: bool) -> Self {
        Self {
            name: format!("{NAME_PREFIX}{}", agent_id(owner)),
            may_edit,
            traffic: None,
            is_current: false,
            problem: None,
        }
    }

    /// Lets this traffic through. `None` removes the agent's rules.
    pub(super) fn ensure(&mut self, traffic: Option<AgentTraffic>) -> io::Result<()> {
        if self.is_current && self.traffic == traffic {
            return Ok(());
        }
        self.traffic = traffic;
        let mut written = self.write();
        for _ in 0..RETRIES_MAX {
            if written
                .as_ref()
                .is_err_and(|error| is_errno(error, Errno::RESTART))
            {
                written = self.write();
            }
        }
        self.is_current = written.is_ok();
        written
    }

    fn write(&mut self) -> io::Result<()> {
        let socket = NetlinkSocket::netfilter()?;
        let generation = ruleset::read_generation(&socket.request(&ruleset::get_generation())?);
        let generation = generation.ok_or(io::ErrorKind::InvalidData)?;
        let tables = read_tables(&socket)?;
        self.problem = if self.traffic.is_some() {
            tables.iter().find_map(|table| table.problem(self.may_edit))
        } else {
            None
        };
        let is_needed = self.may_edit && tables.iter().any(ForeignTable::needs_rule);
        let traffic = if is_needed {
            self.traffic.as_ref()
        } else {
            None
        };
        if let Some(batch) =
            firewall::edit_rules(&tables, generation, &self.name, traffic.is_some())
        {
            socket.request(&batch)?;
            info!(comment = %self.name, "updated the agent's rules in the host's firewall");
        }
        if let Some(traffic) = traffic {
            socket.request(&traffic.replace_table(&self.name))?;
        } else if socket.has_rules(&self.name, "input")? {
            socket.request(&NftBatch::delete_table(&self.name))?;
        }
        Ok(())
    }
}

/// Reads the tables with which other programs filter IPv4 packets.
pub(super) fn read_tables(socket: &NetlinkSocket) -> io::Result<Vec<ForeignTable>> {
    let chains = socket.request(&ruleset::dump_chains())?;
    let mut tables = Vec::new();
    for body in socket.request(&ruleset::dump_tables())? {
        if let Some(mut table) = ForeignTable::parse(&body, &chains) {
            let rules = socket.request(&table.dump_rules())?;
            table.add_rules(&rules);
            tables.push(table);
        }
    }
    Ok(tables)
}

/// Checks legacy iptables, if the host uses it. Reading its table would otherwise create it.
pub(super) fn legacy_problem() -> Option<HostProblem> {
    let tables = fs::read_to_string("/proc/thread-self/net/ip_tables_names").ok()?;
    tables.lines().find(|name| *name == "filter")?;
    let saved = Command::new("iptables-legacy-save")
        .args(["-t", "filter"])
        .output()
        .ok()?;
    firewall::legacy_problem(&String::from_utf8_lossy(&saved.stdout))
}
