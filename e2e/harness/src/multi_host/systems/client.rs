//! Calls the shell functions of `e2e/systems/NAME.sh` in a system's Pods, and keeps the records that
//! the system has acknowledged. A record is a number.
//!
//! | function | does |
//! |---|---|
//! | `prepare` | creates a table, if the system needs one. It may be called again |
//! | `write FIRST LAST` | writes these records, and prints those that were acknowledged |
//! | `read_all` | prints all records |

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::path::{Path, PathBuf};

use super::stateful_sets::SystemMember;
use super::{PAUSE, STEP_TIMEOUT, retry};
use crate::mesos::job::{ExternalJob, JobCommand};
use crate::multi_host::cluster::MultiHostCluster;
use crate::{TestResult, command, error, host};

/// Records for each start of a client, which for a JVM takes seconds.
const BATCH_SIZE: u64 = 20;

/// A system's client. It does not borrow the cluster, so it can write while faults are injected.
#[derive(Debug)]
pub(super) struct SystemClient {
    stoa: PathBuf,
    /// The flags with which `stoa` reaches any server.
    connection: [String; 2],
    script: String,
    next_record: Cell<u64>,
    acknowledged: RefCell<BTreeSet<u64>>,
    /// The output of the last write, which explains why writes do not resume.
    last_write: RefCell<String>,
}

impl SystemClient {
    pub(super) fn new(cluster: &MultiHostCluster, stoa: &Path, name: &str) -> TestResult<Self> {
        let script = host::repository_root().join(format!("e2e/systems/{name}.sh"));
        Ok(Self {
            stoa: stoa.to_owned(),
            connection: cluster.connection_flags()?,
            script: format!("prepare() {{ :; }}\n{}", std::fs::read_to_string(script)?),
            next_record: Cell::new(0),
            acknowledged: RefCell::default(),
            last_write: RefCell::default(),
        })
    }

    fn exec_args<'a>(&'a self, pod: &'a str, line: &'a str) -> [&'a str; 8] {
        let [kubeconfig, servers] = &self.connection;
        [kubeconfig, servers, "exec", pod, "--", "bash", "-c", line]
    }

    /// Calls a function in the Pod, and returns what it wrote to stdout and stderr.
    pub(super) async fn call(&self, pod: &str, function: &str) -> TestResult<String> {
        let line = format!("{}\n{function}", self.script);
        let command = JobCommand::new(&self.stoa).args(&self.exec_args(pod, &line));
        let dir = tempfile::tempdir()?;
        let output = ExternalJob::run(&command, dir.path(), "output", STEP_TIMEOUT).await;
        output.map_err(|e| e.context(&format!("`{function}` in {pod}")))
    }

    /// Calls a function in the Pod, and returns the records that it printed and its stderr. The
    /// exit code does not matter: a client may be killed after it has printed an acknowledgement.
    async fn records(&self, pod: &str, function: &str) -> TestResult<(BTreeSet<u64>, String)> {
        let line = format!("{}\n{function}", self.script);
        let args = self.exec_args(pod, &line);
        let output = command::run(&self.stoa, &args, &[], Path::new("/"), "").await?;
        let words = output.stdout.split_whitespace();
        Ok((words.flat_map(str::parse).collect(), output.stderr))
    }

    /// Writes from each member's Pod in turn. A record whose write failed is not written again.
    pub(super) async fn keep_writing(&self, members: &[SystemMember]) -> Infallible {
        loop {
            for member in members {
                let first = self.next_record.get();
                self.next_record.set(first + BATCH_SIZE);
                let write = format!("write {first} {}", first + BATCH_SIZE - 1);
                let outcome = self.records(&member.name, &write).await;
                let (records, said) = outcome.unwrap_or_else(|e| (BTreeSet::new(), e.to_string()));
                self.acknowledged.borrow_mut().extend(records);
                self.last_write.replace(said);
                tokio::time::sleep(PAUSE).await;
            }
        }
    }

    /// Waits until a write that starts after this call is acknowledged.
    pub(super) async fn wait_for_write(&self) -> TestResult<()> {
        let first = self.next_record.get();
        retry("a write to be acknowledged", async || {
            let is_written = self.acknowledged.borrow().last() >= Some(&first);
            error::ensure(is_written, || self.last_write.borrow().clone())
        })
        .await
    }

    /// Waits until the client in each member's Pod reads every acknowledged record.
    pub(super) async fn read_back(&self, members: &[SystemMember]) -> TestResult<()> {
        for SystemMember { name, .. } in members {
            retry(&format!("{name} to read all records"), async || {
                let (found, said) = self.records(name, "read_all").await?;
                let missing = &*self.acknowledged.borrow() - &found;
                error::ensure(missing.is_empty(), || {
                    let (count, first) = (missing.len(), missing.first());
                    format!("{count} are missing, from {first:?} on\n{said}")
                })
            })
            .await?;
        }
        Ok(())
    }

    /// Describes the writes so far.
    pub(super) fn progress(&self) -> String {
        let (acknowledged, sent) = (self.acknowledged.borrow().len(), self.next_record.get());
        format!("{acknowledged} of {sent} records acknowledged")
    }
}
