//! The multi-host cluster: by default, servers `s1` to `s3` on hosts `m1` to `m3`, and agents `a4`
//! and `a5` on `m4` and `m5`. Nodes are started with the commands of `docs/operate/operations.md`,
//! and faults are injected by node name.

mod command_lines;
mod network;
mod ready;
mod settings;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use kube::Client;
use rustix::process::{Pid, Signal, kill_process};

use crate::multi_host::Options;
use crate::named_processes::NamedProcesses;
use crate::nemesis::TestNetwork;
use crate::{TestError, TestResult, command, connect, error, objects, process};

use crate::host::run_tool;
pub(super) use ready::ensure_created;
pub(super) use settings::ClusterSettings;

/// The pool and the framework of all tasks here.
pub(super) const TENANT: &str = "people";

/// The default servers.
pub(super) const SERVERS: [&str; 3] = ["s1", "s2", "s3"];

/// The default agents.
pub(super) const AGENTS: [&str; 2] = ["a4", "a5"];

/// A cluster on simulated hosts. If dropped without [`MultiHostCluster::finish`], it keeps its
/// files and prints the tails of its logs.
#[derive(Debug)]
pub(super) struct MultiHostCluster {
    /// Dropped before the network that they use.
    processes: NamedProcesses,
    stoa: PathBuf,
    net: Arc<TestNetwork>,
    /// Distinguishes the hosts of two clusters in one network.
    site: &'static str,
    /// The last arguments of `stoa` for each node.
    args: BTreeMap<String, Vec<String>>,
    settings: ClusterSettings,
    startup_time: Duration,
    /// Counter for the names of probe tasks.
    probes: usize,
}

impl MultiHostCluster {
    /// Sets up the hosts with this `stoa` binary and waits until all servers and agents are ready.
    ///
    /// # Errors
    /// Fails if one of them is not ready in time.
    pub(super) async fn start(options: &Options, stoa: &Path) -> TestResult<Self> {
        Self::start_with(options, stoa, ClusterSettings::DEFAULT).await
    }

    /// Like [`Self::start`], with other settings.
    ///
    /// # Errors
    /// Fails if a server or agent is not ready in time.
    pub(super) async fn start_with(
        options: &Options,
        stoa: &Path,
        settings: ClusterSettings,
    ) -> TestResult<Self> {
        let net = Arc::new(TestNetwork::create(&Vec::from_iter(settings.host_names()))?);
        Self::create_hosts(options, stoa, settings, (net, ""))?
            .bring_up()
            .await
    }

    /// Starts two clusters in one network.
    ///
    /// # Errors
    /// Fails if a server or agent is not ready in time.
    pub(super) async fn start_two(
        options: &Options,
        [first, second]: [ClusterSettings; 2],
    ) -> TestResult<[Self; 2]> {
        let second_hosts = second.host_names().map(|host| format!("b{host}"));
        let names: Vec<String> = first.host_names().chain(second_hosts).collect();
        let net = Arc::new(TestNetwork::create(&names)?);
        let start = |settings, site| {
            Self::create_hosts(options, &options.stoa, settings, (Arc::clone(&net), site))
        };
        Ok([
            start(first, "")?.bring_up().await?,
            start(second, "b")?.bring_up().await?,
        ])
    }

    async fn bring_up(self) -> TestResult<Self> {
        let (started, settings, mut cluster) = (Instant::now(), self.settings, self);
        cluster.create_ca().await?;
        for server in settings.servers {
            let args = cluster.initial_member_args(server)?;
            cluster.launch(server, args)?;
        }
        for server in settings.servers {
            cluster.wait_server_ready(server).await?;
        }
        for agent in settings.agents {
            if let Some(size) = settings.agent_disk {
                let dir = cluster.processes.root().join(host_of(agent));
                let dir = dir.display();
                run_tool(&format!("mkfs.ext4 -q -N 40000 {dir}.ext4 {size}"))?;
                run_tool(&format!("mount -o loop {dir}.ext4 {dir}"))?;
            }
            let args = cluster.agent_args(agent)?;
            cluster.launch(agent, args)?;
        }
        cluster.wait_agents_ready().await?;
        cluster.startup_time = started.elapsed();
        objects::create_tenant(&cluster.client("s1").await?, TENANT, 1.0).await?;
        Ok(cluster)
    }

    fn create_hosts(
        options: &Options,
        stoa: &Path,
        settings: ClusterSettings,
        (net, site): (Arc<TestNetwork>, &'static str),
    ) -> TestResult<Self> {
        let mut processes = NamedProcesses::create("stoa-hosts-")?;
        processes.keeps_files = options.keep;
        for dir in settings.host_names().chain(["runs".into()]) {
            std::fs::create_dir_all(processes.root().join(dir))?;
        }
        Ok(Self {
            processes,
            stoa: stoa.to_owned(),
            net,
            site,
            args: BTreeMap::new(),
            settings,
            startup_time: Duration::ZERO,
            probes: 0,
        })
    }

    /// Creates the CA with a standalone server and copies it to every server's host, as the guide
    /// describes.
    async fn create_ca(&mut self) -> TestResult<()> {
        let first = "s0";
        let args = self.standalone_args(first)?;
        self.launch(first, args)?;
        self.wait_server_ready(first).await?;
        self.stop(first).await?;
        let made = self.data_dir(first).join("pki");
        for server in self.settings.servers {
            let pki = self.pki_dir(server);
            std::fs::create_dir_all(&pki)?;
            for file in ["ca.crt", "ca.key"] {
                std::fs::copy(made.join(file), pki.join(file))?;
            }
        }
        Ok(std::fs::remove_dir_all(self.data_dir(first))?)
    }

    /// Starts a node on its host.
    pub(super) fn launch(&mut self, name: &str, args: Vec<String>) -> TestResult<()> {
        self.ensure_stopped(name)?;
        let mut line: Vec<OsString> = vec![
            format!(
                "--net={}",
                TestNetwork::namespace_path(&self.network_name(name)).display()
            )
            .into(),
            self.stoa.clone().into(),
        ];
        line.extend(args.iter().map(Into::into));
        self.args.insert(name.to_owned(), args);
        self.processes.launch(name, "nsenter".into(), line)
    }

    /// Starts a further agent, on the host that its number names.
    ///
    /// # Errors
    /// Fails if it does not run a task in time.
    pub(super) async fn add_agent(&mut self, name: &str) -> TestResult<()> {
        let args = self.agent_args(name)?;
        self.launch(name, args)?;
        self.run_probe_task(name).await.map(drop)
    }

    /// Returns how long it took for all servers and agents to become ready.
    pub(super) const fn startup_time(&self) -> Duration {
        self.startup_time
    }

    /// Returns the directory in which each task appends a line to its own file when it runs.
    pub(super) fn runs_dir(&self) -> PathBuf {
        self.processes.root().join("runs")
    }

    /// Returns a path outside all hosts, which survives their loss.
    pub(super) fn shared_path(&self, name: &str) -> PathBuf {
        self.processes.root().join(name)
    }

    /// Returns the `stoa` binary.
    pub(super) fn binary(&self) -> &Path {
        &self.stoa
    }

    /// Switches the `stoa` binary for later node starts and commands.
    pub(super) fn set_binary(&mut self, stoa: &Path) {
        stoa.clone_into(&mut self.stoa);
    }

    /// Sends SIGKILL.
    ///
    /// # Errors
    /// Fails if the node is not running.
    pub(super) async fn kill(&mut self, name: &str) -> TestResult<()> {
        self.processes.get_mut(name)?.kill().await
    }

    /// Sends SIGTERM and waits for a graceful exit.
    ///
    /// # Errors
    /// Fails if the node does not exit, or exits with an error.
    pub(super) async fn stop(&mut self, name: &str) -> TestResult<()> {
        let code = self.processes.get_mut(name)?.stop().await?;
        error::ensure(code == Some(0), || {
            format!("{name} exited with {code:?} after SIGTERM")
        })
    }

    /// Shuts down an agent's host in systemd's order: the tasks, the agent, the link, and any other
    /// process.
    ///
    /// # Errors
    /// Fails if `stoa agent shutdown` or the agent fails.
    pub(super) async fn shut_down_host(&mut self, agent: &str) -> TestResult<()> {
        let data_dir = self.data_dir(agent);
        let network = format!("--net={}", self.host_network(agent)?.0.display());
        let (stoa, dir) = (
            self.stoa.display().to_string(),
            data_dir.display().to_string(),
        );
        let args = [
            network.as_str(),
            &stoa,
            "agent",
            "shutdown",
            "--data-dir",
            &dir,
        ];
        let output =
            command::run(Path::new("nsenter"), &args, &[], self.processes.root(), "").await?;
        output.ok()?;
        self.stop(agent).await?;
        self.set_link(agent, false)?;
        process::kill_leftovers(&data_dir);
        Ok(())
    }

    /// Restarts a node with its previous arguments.
    ///
    /// # Errors
    /// Fails if it is still running.
    pub(super) fn restart(&mut self, name: &str) -> TestResult<()> {
        let args = self.args_mut(name)?.clone();
        self.launch(name, args)
    }

    /// Restarts a node with one more flag.
    ///
    /// # Errors
    /// Fails if it is still running.
    pub(super) fn restart_with(&mut self, name: &str, flag: &str) -> TestResult<()> {
        self.args_mut(name)?.push(flag.to_owned());
        self.restart(name)
    }

    /// Starts a wiped server so that it joins the cluster of `other`.
    ///
    /// # Errors
    /// Fails if it is still running or `other` has no join token.
    pub(super) fn join(&mut self, name: &str, other: &str) -> TestResult<()> {
        let args = self.join_args(name, &self.url(other)?, &self.token(other, "server")?)?;
        self.launch(name, args)
    }

    /// Sends SIGSTOP. The node's connections stay open but idle.
    ///
    /// # Errors
    /// Fails if it is not running.
    pub(super) fn freeze(&self, name: &str) -> TestResult<()> {
        self.signal(name, Signal::STOP)
    }

    /// Sends SIGCONT.
    ///
    /// # Errors
    /// Fails if the node is not running.
    pub(super) fn thaw(&self, name: &str) -> TestResult<()> {
        self.signal(name, Signal::CONT)
    }

    fn signal(&self, name: &str, signal: Signal) -> TestResult<()> {
        let pid = Pid::from_raw(self.processes.pid(name)?.cast_signed());
        let pid = pid.ok_or_else(|| TestError::new("there is no process 0"))?;
        Ok(kill_process(pid, signal)?)
    }

    /// Deletes a server's data directory but keeps its copy of the CA.
    ///
    /// # Errors
    /// Fails if the server is running.
    pub(super) fn wipe(&self, name: &str) -> TestResult<()> {
        self.ensure_stopped(name)?;
        Ok(std::fs::remove_dir_all(self.data_dir(name))?)
    }

    /// Returns an admin client for this server.
    ///
    /// # Errors
    /// Fails if its kubeconfig is missing or invalid.
    pub(super) async fn client(&self, server: &str) -> TestResult<Client> {
        connect::at_url(&self.kubeconfig(server), &self.url(server)?).await
    }

    /// Runs `stoa` as the administrator and returns its stdout. Offline commands work without a
    /// running server.
    ///
    /// # Errors
    /// Fails with the command's output if it fails.
    pub(super) async fn stoa(&self, args: &[&str]) -> TestResult<String> {
        let mut env = vec![("HOME", self.processes.root().to_owned())];
        if self.running_servers().next().is_some() {
            let (server, _) = self.any_ready_server().await?;
            env.push(("KUBECONFIG", self.kubeconfig(&server)));
        }
        command::run(&self.stoa, args, &env, self.processes.root(), "")
            .await?
            .ok()
    }

    fn running_servers(&self) -> impl Iterator<Item = &str> {
        let names = self.processes.names();
        names.filter(|name| name.starts_with('s') && self.processes.is_running(name))
    }

    fn ensure_stopped(&self, name: &str) -> TestResult<()> {
        error::ensure(!self.processes.is_running(name), || {
            format!("{name} is still running")
        })
    }

    fn args_mut(&mut self, name: &str) -> TestResult<&mut Vec<String>> {
        let args = self.args.get_mut(name);
        args.ok_or_else(|| TestError::new(format!("there is no {name}")))
    }

    /// Shuts down the cluster after a successful test.
    pub(super) fn finish(mut self) {
        if self.settings.agent_disk.is_some() && !self.processes.keeps_files {
            self.processes.kill_all();
            for agent in self.settings.agents {
                let dir = self.processes.root().join(host_of(agent));
                drop(run_tool(&format!("umount -l {}", dir.display())));
            }
        }
        self.processes.finish();
    }
}

/// Returns a node's host: `m4` for `a4`. `s0`, which only creates the CA, runs on `m1`.
fn host_of(node: &str) -> String {
    match node.get(1..) {
        Some("0") | None => "m1".to_owned(),
        Some(number) => format!("m{number}"),
    }
}
