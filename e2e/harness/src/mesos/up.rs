//! A cluster started with `stoa up --replicas 3 --agents 2`, which restarts killed processes.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use kube::api::ListParams;
use kube::{Api, Client, ResourceExt};
use rustix::process::{Pid, Signal, kill_process};
use stoa_manifests::kinds::{Framework, Task};

use super::job::{ExternalJob, JobCommand};
use crate::{TestError, TestResult, connect, error, host, members, objects, process, wait};

/// Timeout for the cluster to become ready or to recover.
const READY_TIMEOUT: Duration = Duration::from_secs(120);

/// Timeout for the cluster to stop its tasks and exit.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);

const REPLICAS: usize = 3;

/// The cluster. If dropped without [`UpCluster::finish`], it keeps its files.
#[derive(Debug)]
pub(crate) struct UpCluster {
    root: PathBuf,
    job: Option<ExternalJob>,
    mesos_address: String,
}

impl UpCluster {
    /// Starts the cluster, on other ports if the default ones are in use, and waits until it is
    /// ready.
    ///
    /// # Errors
    /// Fails if it does not become ready.
    pub(crate) async fn start() -> TestResult<Self> {
        Self::start_with(&[]).await
    }

    /// Like [`Self::start`], with further flags of `stoa up`.
    pub(crate) async fn start_with(flags: &[&str]) -> TestResult<Self> {
        let dir = tempfile::Builder::new().prefix("stoa-mesos-").tempdir()?;
        let root = dir.keep();
        let line = JobCommand::new(host::stoa_binary()?)
            .args(&["up", "--replicas", "3", "--agents", "2"])
            .args(flags)
            .arg("--data-dir")
            .arg(root.join("cluster"));
        let job = ExternalJob::start(&line, &root, "up.log")?;
        let mut up = Self {
            root,
            job: Some(job),
            mesos_address: String::new(),
        };
        up.mesos_address = wait::until("`stoa up` to be ready", READY_TIMEOUT, async || {
            up.printed_mesos_address()
        })
        .await?;
        Ok(up)
    }

    /// Returns the Mesos addresses that `stoa up` printed, once it is ready.
    fn printed_mesos_address(&self) -> TestResult<String> {
        let output = match &self.job {
            Some(job) => job.output()?,
            None => String::new(),
        };
        let address = output.lines().find_map(|line| {
            let rest = line.trim().strip_prefix("mesos")?;
            Some(
                rest.trim_start_matches(':')
                    .split_whitespace()
                    .next()?
                    .to_owned(),
            )
        });
        error::ensure(output.contains("ready at"), || output.clone())?;
        address
            .ok_or_else(|| TestError::new(format!("`stoa up` printed no Mesos address: {output}")))
    }

    /// Returns a directory for client files, which is removed with the cluster.
    #[must_use]
    pub(crate) fn root(&self) -> &Path {
        &self.root
    }

    /// Returns the part of the master URL after `mesos://`.
    #[must_use]
    pub(crate) fn master(&self) -> &str {
        &self.mesos_address
    }

    /// Returns an admin client for a ready server.
    ///
    /// # Errors
    /// Fails if no server becomes ready.
    pub(crate) async fn client(&self) -> TestResult<Client> {
        wait::until("a server to be ready", READY_TIMEOUT, async || {
            let mut last_error = TestError::new("there is no server");
            for number in 1..=REPLICAS {
                let file = self.root.join(format!("cluster/s{number}/kubeconfig"));
                let attempt = async {
                    let client = connect::from_kubeconfig(&file).await?;
                    connect::get_text(&client, "/readyz").await?;
                    Ok::<_, TestError>(client)
                };
                match attempt.await {
                    Ok(client) => return Ok(client),
                    Err(error) => last_error = error,
                }
            }
            Err(last_error)
        })
        .await
    }

    /// Waits until all servers are reachable voters, so that the cluster can lose one.
    ///
    /// # Errors
    /// Fails on timeout.
    pub(crate) async fn wait_all_voters(&self) -> TestResult<()> {
        wait::until(
            "all servers to be reachable voters",
            READY_TIMEOUT,
            async || {
                let client = self.client().await?;
                members::check_all_voters(&client, REPLICAS).await.map(drop)
            },
        )
        .await
    }

    /// Kills the leader and returns its name.
    ///
    /// # Errors
    /// Fails if there is no leader.
    pub(crate) async fn kill_leader(&self) -> TestResult<String> {
        self.wait_all_voters().await?;
        let name = members::leader(&self.client().await?).await?;
        self.kill_server(&name).await
    }

    /// Kills the server that serves this framework's subscription and returns its name.
    ///
    /// # Errors
    /// Fails if the framework is not connected.
    pub(crate) async fn kill_server_of(&self, framework: &str) -> TestResult<String> {
        self.wait_all_voters().await?;
        let name = wait::until("the framework to be connected", READY_TIMEOUT, async || {
            let framework = self.framework(framework).await?;
            let connection = framework.status.unwrap_or_default().connection;
            let connection = connection.filter(|connection| connection.connected);
            let connection = connection.ok_or_else(|| TestError::new("it is not"))?;
            Ok(connection.server)
        })
        .await?;
        self.kill_server(&name).await
    }

    async fn kill_server(&self, name: &str) -> TestResult<String> {
        let members = members::list(&self.client().await?).await?;
        let pid = members.iter().find(|member| member.name == name);
        let pid = pid.and_then(|member| i32::try_from(member.pid?).ok());
        kill(pid.ok_or_else(|| TestError::new(format!("{name} has no process")))?)?;
        Ok(name.to_owned())
    }

    /// Kills an agent, which `stoa up` restarts.
    ///
    /// # Errors
    /// Fails if it is not running.
    pub(crate) fn kill_agent(&self, name: &str) -> TestResult<()> {
        let words = format!("\0--name\0{name}\0");
        let pids = self.find_processes(&words)?;
        let [pid] = pids[..] else {
            return Err(TestError::new(format!(
                "expected one process for {name}, found {}",
                pids.len()
            )));
        };
        kill(pid)
    }

    /// Kills one task process whose command line contains `word`. Returns the number of matching
    /// processes.
    ///
    /// # Errors
    /// Fails if there is none.
    pub(crate) fn kill_task(&self, word: &str) -> TestResult<usize> {
        let pids = self.find_processes(word)?;
        let pid = pids.last().copied();
        kill(pid.ok_or_else(|| TestError::new(format!("no process matches {word}")))?)?;
        Ok(pids.len())
    }

    /// Returns true if a task process has `word` in its command line.
    ///
    /// # Errors
    /// Fails if `/proc` cannot be read.
    pub(crate) fn has_process(&self, word: &str) -> TestResult<bool> {
        Ok(!self.find_processes(word)?.is_empty())
    }

    /// Finds this cluster's processes by a substring of their NUL-separated command line.
    fn find_processes(&self, pattern: &str) -> TestResult<Vec<i32>> {
        let root = self.root.join("cluster").display().to_string();
        let mut found = Vec::new();
        for entry in fs::read_dir("/proc")?.flatten() {
            let name = entry.file_name();
            let Some(pid) = name.to_str().and_then(|name| name.parse::<i32>().ok()) else {
                continue;
            };
            // A process may exit during the scan.
            let read = |file: &str| fs::read(entry.path().join(file)).unwrap_or_default();
            let line = String::from_utf8_lossy(&read("cmdline")).into_owned();
            let all = line.clone() + &String::from_utf8_lossy(&read("environ"));
            if line.contains(pattern) && all.contains(&root) {
                found.push(pid);
            }
        }
        found.sort_unstable();
        Ok(found)
    }

    /// Returns the newest framework with this Mesos name.
    ///
    /// # Errors
    /// Fails if there is none.
    pub(crate) async fn framework(&self, name: &str) -> TestResult<Framework> {
        let api: Api<Framework> = Api::namespaced(self.client().await?, objects::NAMESPACE);
        let all = api.list(&ListParams::default()).await?.items.into_iter();
        let ours = all.filter(|framework| {
            let info = framework.spec.mesos.as_ref();
            info.is_some_and(|info| info["name"] == name)
        });
        let newest = ours.max_by_key(ResourceExt::creation_timestamp);
        newest.ok_or_else(|| TestError::new(format!("no framework is called {name}")))
    }

    /// Returns the tasks of the framework with this name.
    ///
    /// # Errors
    /// Fails if there is no such framework.
    pub(crate) async fn tasks(&self, framework: &str) -> TestResult<Vec<Task>> {
        let id = self.framework(framework).await?.name_any();
        let mut tasks = objects::list_tasks(&self.client().await?).await?;
        tasks.retain(|task| task.spec.framework == id);
        Ok(tasks)
    }

    /// Stops the cluster and removes its files unless `keep` is set.
    ///
    /// # Errors
    /// Fails if it does not stop.
    pub(crate) async fn finish(mut self, keep: bool) -> TestResult<()> {
        if let Some(job) = self.job.take() {
            job.stop(STOP_TIMEOUT).await?;
        }
        process::kill_leftovers(&self.root);
        if !keep {
            fs::remove_dir_all(&self.root)?;
        }
        Ok(())
    }
}

impl Drop for UpCluster {
    fn drop(&mut self) {
        if self.job.take().is_some() {
            process::kill_leftovers(&self.root);
            eprintln!("files of the cluster: {}", self.root.display());
        }
    }
}

fn kill(pid: i32) -> TestResult<()> {
    let pid = Pid::from_raw(pid).ok_or_else(|| TestError::new("there is no process 0"))?;
    Ok(kill_process(pid, Signal::KILL)?)
}
