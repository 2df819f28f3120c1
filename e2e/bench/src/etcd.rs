//! Runs etcd as the benchmark baseline: members on loopback, started as its documentation describes
//! and with its defaults, including fsync.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use stoa_harness::grpc::{Consistency, GrpcClient};
use stoa_harness::process::{ProcessSpec, TestProcess};
use stoa_harness::{TestResult, command, host, wait};

/// Timeout for the members to elect a leader and serve reads.
const READY_TIMEOUT: Duration = Duration::from_secs(60);

/// Name of the etcd binary.
pub const PROGRAM: &str = "etcd";

/// The error message if etcd is missing.
pub const NOT_INSTALLED: &str = "etcd is not installed (apt-get install etcd-server)";

/// A running etcd cluster.
#[derive(Debug)]
pub struct EtcdCluster {
    members: Vec<TestProcess>,
    addrs: Vec<SocketAddr>,
}

impl EtcdCluster {
    /// Starts the members with their data under `root`, and waits until each serves a linearizable
    /// read.
    ///
    /// # Errors
    /// Fails on timeout, with the log tail of any member that exited.
    pub async fn start(program: &Path, members: usize, root: &Path) -> TestResult<Self> {
        let configs = member_configs(members, root)?;
        let cluster: Vec<_> = configs
            .iter()
            .map(|config| format!("{}={}", config.name, config.peer_url()))
            .collect();
        let mut etcd = Self {
            members: Vec::new(),
            addrs: configs.iter().map(|config| config.client).collect(),
        };
        for config in &configs {
            etcd.members.push(TestProcess::start(
                config.spec(program, &cluster.join(",")),
            )?);
        }
        etcd.wait_ready().await?;
        Ok(etcd)
    }

    async fn wait_ready(&mut self) -> TestResult<()> {
        for addr in self.addrs.clone() {
            wait::until("an etcd member to serve reads", READY_TIMEOUT, async || {
                for member in &mut self.members {
                    member.ensure_alive()?;
                }
                let mut client = GrpcClient::connect(addr).await?;
                client.get(b"ready", Consistency::Linearizable).await
            })
            .await?;
        }
        Ok(())
    }

    /// Returns each member's client address.
    #[must_use]
    pub(crate) fn addrs(&self) -> &[SocketAddr] {
        &self.addrs
    }

    /// Returns the members' PIDs.
    #[must_use]
    pub(crate) fn pids(&self) -> Vec<u32> {
        self.members.iter().filter_map(TestProcess::pid).collect()
    }

    /// Stops all members.
    ///
    /// # Errors
    /// Fails if one has already exited or does not exit in time.
    pub async fn stop(mut self) -> TestResult<()> {
        for member in &mut self.members {
            member.stop().await?;
        }
        Ok(())
    }
}

/// Returns etcd's version string.
///
/// # Errors
/// Fails if etcd cannot be run.
pub async fn version(program: &Path) -> TestResult<String> {
    let dir = std::env::temp_dir();
    let output = command::run(program, &["--version"], &[], &dir, "").await?;
    let output = output.ok()?;
    let line = output.lines().next().unwrap_or_default();
    Ok(line.replace("etcd Version: ", "etcd "))
}

/// The directory and addresses of one member.
struct EtcdMemberConfig {
    name: String,
    dir: PathBuf,
    client: SocketAddr,
    peer: SocketAddr,
}

fn member_configs(members: usize, root: &Path) -> TestResult<Vec<EtcdMemberConfig>> {
    let config = |number: usize| {
        let name = format!("e{number}");
        Ok(EtcdMemberConfig {
            dir: root.join(&name),
            name,
            client: SocketAddr::from(([127, 0, 0, 1], host::free_port()?)),
            peer: SocketAddr::from(([127, 0, 0, 1], host::free_port()?)),
        })
    };
    (1..=members).map(config).collect()
}

impl EtcdMemberConfig {
    fn peer_url(&self) -> String {
        format!("http://{}", self.peer)
    }

    fn spec(&self, program: &Path, cluster: &str) -> ProcessSpec {
        let client = format!("http://{}", self.client);
        let peer = self.peer_url();
        let flags = [
            ("--name", self.name.as_str()),
            ("--listen-client-urls", &client),
            ("--advertise-client-urls", &client),
            ("--listen-peer-urls", &peer),
            ("--initial-advertise-peer-urls", &peer),
            ("--initial-cluster", cluster),
            ("--logger", "zap"),
            ("--log-level", "error"),
        ];
        let mut args: Vec<OsString> = flags
            .into_iter()
            .flat_map(|(flag, value)| [flag.into(), value.into()])
            .collect();
        args.push("--data-dir".into());
        args.push(self.dir.clone().into_os_string());
        ProcessSpec {
            program: program.to_owned(),
            args,
            log: self.dir.with_extension("log"),
        }
    }
}
