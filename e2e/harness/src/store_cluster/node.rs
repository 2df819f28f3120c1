//! One node of a store cluster: its process, command line and data directory.

use std::ffi::OsString;
use std::fs;
use std::io::ErrorKind;
use std::path::PathBuf;

use rustix::process::{Pid, Signal, kill_process};
use stoa_store::NodeId;

use crate::nemesis::TestNetwork;
use crate::node::StoreNodeClient;
use crate::process::{ProcessSpec, TestProcess};
use crate::store_cluster::plan::{StoreClusterConfig, StoreNodeLocation};
use crate::{TestError, TestResult, error, host};

/// A node, running or not.
#[derive(Debug)]
pub(super) struct StoreNodeProcess {
    pub(super) location: StoreNodeLocation,
    pub(super) process: TestProcess,
    pub(super) client: StoreNodeClient,
    /// The command line without the bootstrap flags.
    common_args: Vec<OsString>,
}

impl StoreNodeProcess {
    pub(super) fn start(
        config: &StoreClusterConfig,
        location: StoreNodeLocation,
        all: &[StoreNodeLocation],
    ) -> TestResult<Self> {
        fs::create_dir_all(&location.dir)?;
        let program = host::e2e_binary()?;
        let (program, common_args) = command_line(config, &location, program);
        let list = all.iter().map(|s| format!("{}={}", s.name, s.peer_addr));
        let list = list.collect::<Vec<_>>().join(",");
        let mut args = common_args.clone();
        args.extend(["--initial".into(), list.into()]);
        let log = config.root.join(format!("{}.log", location.name));
        let process = TestProcess::start(ProcessSpec { program, args, log })?;
        let client = StoreNodeClient::new(&location.client_addr);
        Ok(Self {
            location,
            process,
            client,
            common_args,
        })
    }

    /// Returns the command line for a member that has been added to the cluster.
    pub(super) fn join_args(&self, id: NodeId, cluster: u128, peers: &[String]) -> Vec<OsString> {
        let mut args = self.common_args.clone();
        let flags = [
            ("--join", id.to_string()),
            ("--cluster-id", format!("{cluster:032x}")),
            ("--peers", peers.join(",")),
        ];
        args.extend(
            flags
                .into_iter()
                .flat_map(|(flag, value)| [flag.into(), value.into()]),
        );
        args
    }

    pub(super) fn is_running(&self) -> bool {
        self.process.pid().is_some()
    }

    pub(super) fn signal(&self, signal: Signal) -> TestResult<()> {
        let pid = self.process.pid();
        let pid = pid.and_then(|pid| Pid::from_raw(pid.cast_signed()));
        let pid =
            pid.ok_or_else(|| TestError::new(format!("`{}` is not running", self.location.name)))?;
        Ok(kill_process(pid, signal)?)
    }

    /// Empties the directory but keeps it, since it may be a mount point.
    pub(super) fn wipe(&self) -> TestResult<()> {
        error::ensure(!self.is_running(), || {
            format!(
                "`{}` is running, so its data cannot be wiped",
                self.location.name
            )
        })?;
        for entry in fs::read_dir(&self.location.dir)? {
            let path = entry?.path();
            match fs::remove_dir_all(&path) {
                Err(e) if e.kind() == ErrorKind::NotADirectory => fs::remove_file(&path)?,
                other => other?,
            }
        }
        Ok(())
    }
}

/// Returns the program and arguments, wrapped in `ip netns exec` if the node has its own network
/// namespace.
fn command_line(
    config: &StoreClusterConfig,
    location: &StoreNodeLocation,
    program: PathBuf,
) -> (PathBuf, Vec<OsString>) {
    let mut flags: Vec<OsString> = vec!["node".into()];
    let pairs = [
        ("--name", OsString::from(&location.name)),
        ("--dir", location.dir.clone().into()),
        ("--peer-addr", OsString::from(&location.peer_addr)),
        ("--client-addr", OsString::from(&location.client_addr)),
        ("--pki", config.pki_dir().into()),
        ("--faults", OsString::from(&config.failpoints)),
    ];
    flags.extend(
        pairs
            .into_iter()
            .flat_map(|(flag, value)| [flag.into(), value]),
    );
    if let Some(addr) = &location.grpc_addr {
        flags.extend(["--grpc-addr".into(), addr.into()]);
    }
    for limit in &config.limits {
        flags.extend(["--limit".into(), limit.into()]);
    }
    if !config.partitions {
        return (program, flags);
    }
    let mut args: Vec<OsString> = TestNetwork::netns_exec_args(&location.name)
        .into_iter()
        .map(Into::into)
        .collect();
    args.push(program.into());
    args.extend(flags);
    ("ip".into(), args)
}
