//! The command lines of servers and agents.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::Path;

use crate::{TestResult, host};

/// Name and ports of a server.
#[derive(Clone, Debug)]
pub(super) struct ServerNode {
    pub(super) name: String,
    api: u16,
    peer: u16,
    mesos: Option<u16>,
}

/// Name and port of an agent.
#[derive(Clone, Debug)]
pub(super) struct AgentNode {
    name: String,
    port: u16,
}

/// Allocates free ports for servers `s1` to `s<count>`, including a Mesos port if `mesos` is set.
pub(super) fn servers(count: usize, mesos: bool) -> TestResult<BTreeMap<String, ServerNode>> {
    let node = |number: usize| {
        let name = format!("s{number}");
        Ok((name.clone(), ServerNode::new(name, mesos)?))
    };
    (1..=count).map(node).collect()
}

impl ServerNode {
    pub(super) fn new(name: String, mesos: bool) -> TestResult<Self> {
        Ok(Self {
            name,
            api: host::free_port()?,
            peer: host::free_port()?,
            mesos: mesos.then(host::free_port).transpose()?,
        })
    }

    pub(super) fn api_address(&self) -> String {
        format!("127.0.0.1:{}", self.api)
    }

    /// Returns the address for peer traffic.
    pub(super) fn peer_address(&self) -> String {
        format!("127.0.0.1:{}", self.peer)
    }

    /// Returns the address of the Mesos listener, if enabled.
    pub(super) fn mesos_address(&self) -> Option<String> {
        self.mesos.map(|port| format!("127.0.0.1:{port}"))
    }

    pub(super) fn url(&self) -> String {
        format!("https://{}", self.api_address())
    }

    fn args(&self, root: &Path) -> Vec<OsString> {
        let mut args = flags(&[
            ("server", ""),
            ("--name", &self.name),
            ("--data-dir", &path(&root.join(&self.name))),
            ("--listen", &self.api_address()),
            ("--peer-listen", &self.peer_address()),
        ]);
        if let Some(address) = self.mesos_address() {
            args.extend(flags(&[("--mesos-listen", &address)]));
        }
        args
    }

    /// Returns the arguments for an initial member. Existing data on disk takes precedence over
    /// them.
    pub(super) fn initial_member_args(
        &self,
        root: &Path,
        all: &BTreeMap<String, Self>,
    ) -> Vec<OsString> {
        let mut args = self.args(root);
        args.extend(flags(&[("--pki-dir", &path(&root.join("pki")))]));
        if all.len() > 1 {
            let list: Vec<_> = all
                .values()
                .map(|s| format!("{}={}", s.name, s.peer_address()))
                .collect();
            args.extend(flags(&[("--initial-cluster", &list.join(","))]));
        }
        args
    }

    /// Returns the arguments for joining a running cluster.
    pub(super) fn join_args(&self, root: &Path, url: &str, token: &str) -> Vec<OsString> {
        let mut args = self.args(root);
        args.extend(flags(&[("--join", url), ("--token", token)]));
        args
    }
}

impl AgentNode {
    pub(super) fn new(name: &str) -> TestResult<Self> {
        Ok(Self {
            name: name.to_owned(),
            port: host::free_port()?,
        })
    }

    pub(super) fn args(&self, root: &Path, servers: &[String], token: &str) -> Vec<OsString> {
        flags(&[
            ("agent", ""),
            ("--name", &self.name),
            ("--data-dir", &path(&root.join(&self.name))),
            ("--listen", &format!("127.0.0.1:{}", self.port)),
            ("--server", &servers.join(",")),
            ("--token", token),
        ])
    }
}

/// Flattens flags and values into arguments, omitting empty values.
fn flags(pairs: &[(&str, &str)]) -> Vec<OsString> {
    let words = pairs.iter().flat_map(|&(flag, value)| [flag, value]);
    words
        .filter(|word| !word.is_empty())
        .map(Into::into)
        .collect()
}

fn path(path: &Path) -> String {
    path.display().to_string()
}
