//! A network that can be partitioned. Each node has its own network namespace, attached by a veth
//! pair to one bridge, which the clients also use.
//!
//! One direction is cut by giving the sender a bogus MAC address for the receiver, so its packets
//! are silently lost while all other directions work. Clients are never partitioned, so they can
//! observe both sides.

use std::path::{Path, PathBuf};

use crate::host::run_tool;
use crate::{TestError, TestResult};

/// Prefix of all namespaces and links, used to find leftovers.
const PREFIX: &str = "stoa-e2e-";
const BRIDGE: &str = "stoa-e2e-br";
/// Node addresses count up from this.
const FIRST_HOST_OCTET: usize = 11;
/// An unused MAC address.
const BLACKHOLE_MAC: &str = "02:de:ad:00:00:01";

/// The nodes' network namespaces, removed on drop.
#[derive(Debug)]
pub struct TestNetwork {
    names: Vec<String>,
}

impl TestNetwork {
    /// The address at which nodes reach this process.
    pub(crate) const BRIDGE_IP: &str = "10.77.0.1";

    /// Creates a connected namespace for each name, after removing leftovers of an earlier run.
    ///
    /// # Errors
    /// Fails without root, `ip`, or kernel support for bridges and veth.
    pub fn create(names: &[String]) -> TestResult<Self> {
        remove_leftovers();
        let net = Self {
            names: names.to_vec(),
        };
        ip(&format!("link add {BRIDGE} type bridge"))?;
        ip(&format!("addr add {}/24 dev {BRIDGE}", Self::BRIDGE_IP))?;
        ip(&format!("link set {BRIDGE} up"))?;
        for name in names {
            net.attach(name)?;
        }
        Ok(net)
    }

    fn attach(&self, name: &str) -> TestResult<()> {
        let netns = namespace(name);
        let veth = format!("{PREFIX}{name}");
        ip(&format!("netns add {netns}"))?;
        ip(&format!(
            "link add {veth} type veth peer name eth0 netns {netns}"
        ))?;
        ip(&format!("link set {veth} master {BRIDGE} up"))?;
        ip(&format!("-n {netns} link set lo up"))?;
        ip(&format!(
            "-n {netns} addr add {}/24 dev eth0",
            self.ip_address(name)?
        ))?;
        ip(&format!("-n {netns} link set eth0 up"))
    }

    /// Returns a node's IP address.
    ///
    /// # Errors
    /// Fails if there is no such node.
    pub fn ip_address(&self, name: &str) -> TestResult<String> {
        let index = self.names.iter().position(|known| known == name);
        let index = index.ok_or_else(|| TestError::new(format!("`{name}` has no namespace")))?;
        Ok(format!("10.77.0.{}", FIRST_HOST_OCTET + index))
    }

    /// Returns the `ip` arguments that run a command in this node's namespace.
    #[must_use]
    pub fn netns_exec_args(name: &str) -> Vec<String> {
        let netns = namespace(name);
        ["netns", "exec", &netns].map(str::to_owned).to_vec()
    }

    /// Returns the path of a node's namespace, for `nsenter --net=FILE`. Unlike `ip netns exec`,
    /// that keeps the cgroup mounts in `/sys`.
    #[must_use]
    pub(crate) fn namespace_path(name: &str) -> PathBuf {
        Path::new("/run/netns").join(namespace(name))
    }

    /// Sets the node's link up or down. While it is down, clients cannot reach the node either.
    ///
    /// # Errors
    /// Fails if there is no such node.
    pub(crate) fn set_link(&self, name: &str, is_up: bool) -> TestResult<()> {
        let state = if is_up { "up" } else { "down" };
        ip(&format!("-n {} link set eth0 {state}", namespace(name)))
    }

    /// Drops all traffic from one node to another.
    ///
    /// # Errors
    /// Fails if `ip` fails.
    pub fn drop_traffic(&self, from: &str, to: &str) -> TestResult<()> {
        let (netns, host) = (namespace(from), self.ip_address(to)?);
        ip(&format!(
            "-n {netns} neigh replace {host} lladdr {BLACKHOLE_MAC} dev eth0 nud permanent"
        ))
    }

    /// Partitions the node from all others in both directions.
    ///
    /// # Errors
    /// Fails if `ip` fails.
    pub fn isolate(&self, name: &str) -> TestResult<()> {
        for other in self.names.iter().filter(|other| *other != name) {
            self.drop_traffic(name, other)?;
            self.drop_traffic(other, name)?;
        }
        Ok(())
    }

    /// Removes all partitions.
    ///
    /// # Errors
    /// Fails if `ip` fails.
    pub(crate) fn heal(&self) -> TestResult<()> {
        for name in &self.names {
            ip(&format!(
                "-n {} neigh flush nud permanent dev eth0",
                namespace(name)
            ))?;
        }
        Ok(())
    }
}

impl Drop for TestNetwork {
    fn drop(&mut self) {
        remove_leftovers();
    }
}

fn namespace(name: &str) -> String {
    format!("{PREFIX}{name}")
}

/// Removes all test links and namespaces, including those of other runs. The caller must hold
/// the host lock exclusively, or be isolated.
fn remove_leftovers() {
    let test_names = |text: String| {
        let words = text.split_whitespace().map(str::to_owned);
        let words = words.map(|word| word.split(['@', ':']).next().unwrap_or("").to_owned());
        words
            .filter(|word| word.starts_with(PREFIX))
            .collect::<Vec<_>>()
    };
    // It may already be gone.
    for link in test_names(ip_output("-o link show")) {
        drop(ip(&format!("link del {link}")));
    }
    for netns in test_names(ip_output("netns list")) {
        drop(ip(&format!("netns del {netns}")));
    }
}

fn ip_output(args: &str) -> String {
    run_tool(&format!("ip {args}")).unwrap_or_default()
}

fn ip(args: &str) -> TestResult<()> {
    run_tool(&format!("ip {args}")).map(drop)
}
