//! Fills disks completely under load. Reads and deletes must keep working. Writes that need space
//! must be rejected or go to a new leader that has some, and must resume once space is freed.

use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use stoa_store::{Txn, TxnError, TxnOp, TxnOutcome};

use crate::Measurement;
use crate::fault_test::TestReport;
use crate::fault_test::acked_writes::{AckedWrites, dump};
use crate::fault_test::load::{WriteLoad, WriteLoadConfig, now_ms};
use crate::measurement::{PerfTarget, milliseconds};
use crate::nemesis::LoopDisks;
use crate::node::wire::NodeReadMode;
use crate::node::{CallError, StoreNodeClient};
use crate::store_cluster::{StoreCluster, StoreClusterConfig};
use crate::{TestError, TestResult, error, wait};

/// Enough for a few log segments, the state and the checkpoint reserve.
const DISK_MEBIBYTES: u64 = 256;
const KEYS: u64 = 1_000;
const VALUE_BYTES: usize = 4_096;
/// Deletes per transaction.
const DELETES_PER_TXN: usize = 100;
/// Timeout for the store to notice a full disk, or freed space.
const DETECT_TIMEOUT: Duration = Duration::from_secs(60);
/// Target for the time from freeing space to the next acknowledged write.
const RECOVERY_MAX_MS: f64 = 5_000.0;

/// Parameters of the disk-full test.
#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    /// Number of times to fill disks, alternating between the leader's and all of them.
    #[arg(long, default_value_t = 20)]
    pub rounds: usize,
    /// Writes per second.
    #[arg(long, default_value_t = 1_000)]
    pub rate: u32,
}

struct DiskFullTest {
    // Dropped first: a disk cannot be unmounted while a process uses it.
    cluster: StoreCluster,
    disks: LoopDisks,
    acked: AckedWrites,
    next_write: u64,
    /// Number of items written while there is space, to be deleted when there is none.
    ballast: u64,
}

/// Runs the test.
///
/// # Errors
/// Fails if a guarantee is violated.
pub async fn run(options: &Options) -> TestResult<TestReport> {
    let root = tempfile::tempdir()?;
    let mut test = DiskFullTest::start(root.path()).await?;
    let mut longest = Duration::ZERO;
    for round in 1..=options.rounds {
        let result = test.round(options.rate, round % 2 == 0).await;
        let back = result.map_err(|error| error.context(&format!("round {round}")))?;
        longest = longest.max(back);
    }
    let end = test.cluster.wait_converged().await?;
    Ok(TestReport {
        summary: format!(
            "disks were filled {} times, alternating between the leader's and all: no node \
             stopped, and all {} acknowledged writes were present each time; revision {}, digest \
             {:032x} everywhere",
            options.rounds,
            test.acked.count(),
            end.revision,
            end.digest
        ),
        measurements: vec![Measurement::new(
            "longest time from freed space to the next acknowledged write",
            milliseconds(longest),
            "ms",
            PerfTarget::AtMost(RECOVERY_MAX_MS),
        )],
    })
}

impl DiskFullTest {
    async fn start(root: &Path) -> TestResult<Self> {
        let mut config = StoreClusterConfig::new(3, root).limit("resident-bytes", 1 << 20);
        let disks = LoopDisks::create(&mut config, root, DISK_MEBIBYTES)?;
        Ok(Self {
            cluster: StoreCluster::start(config).await?,
            disks,
            acked: AckedWrites::new(KEYS),
            next_write: 0,
            ballast: 0,
        })
    }

    /// Runs one round. Returns the time from freeing space to the next acknowledged write.
    async fn round(&mut self, rate: u32, all_disks: bool) -> TestResult<Duration> {
        let leader = self.cluster.leader().await?;
        let victims = if all_disks {
            self.cluster.names()
        } else {
            vec![leader.clone()]
        };
        self.ballast += 1;
        let client = self.cluster.client(&leader)?;
        let first = put(&client, self.ballast).await;
        first.map_err(|e| TestError::from(e).context("the first write"))?;
        let config = WriteLoadConfig {
            rate,
            keys: KEYS,
            value_bytes: VALUE_BYTES,
            first_number: self.next_write,
        };
        let load = WriteLoad::start(self.cluster.clients(), config);
        load.time_to_next_ack(Instant::now()).await?;
        for name in &victims {
            self.disks.get(name)?.fill()?;
        }
        if all_disks {
            self.check_without_space().await?;
        } else {
            self.check_leader_moves(&load, &leader).await?;
        }
        for name in &victims {
            self.disks.get(name)?.remove_filler()?;
        }
        let back = load.time_to_next_ack(Instant::now()).await?;
        self.wait_for_writes().await?;
        self.drop_ballast().await?;
        let log = load.stop().await?;
        self.next_write = log.next_number;
        let whose = if all_disks {
            "all disks"
        } else {
            "the leader's disk"
        };
        let (acks, failed) = (log.acks.len(), log.failed.len());
        eprintln!("filled {whose}: {acks} writes, {failed} refused; recovered after {back:?}");
        self.acked.add_log(&log)?;
        self.verify().await?;
        Ok(back)
    }

    /// Checks that a node with free space becomes the leader and that writes continue.
    async fn check_leader_moves(&self, load: &WriteLoad, full: &str) -> TestResult<()> {
        wait::until(
            "a leader with free disk space",
            DETECT_TIMEOUT,
            async || {
                let leads = self.cluster.leader().await?;
                error::ensure(leads != full, || format!("`{full}` is still the leader"))
            },
        )
        .await?;
        load.time_to_next_ack(Instant::now()).await?;
        self.check_reads().await
    }

    /// Checks that writes that need space fail with `LowSpace`, while reads and deletes work.
    async fn check_without_space(&mut self) -> TestResult<()> {
        let clients = self.cluster.clients();
        let mut number = self.ballast;
        wait::until(
            "a write to fail for lack of disk space",
            DETECT_TIMEOUT,
            async || {
                let client = &clients[usize::try_from(number).unwrap_or(0) % clients.len()];
                match put(client, number + 1).await {
                    Err(CallError::Store(TxnError::LowSpace)) => Ok(()),
                    Ok(_) => {
                        number += 1;
                        Err(TestError::new("the write still succeeds"))
                    }
                    Err(other) => Err(other.into()),
                }
            },
        )
        .await?;
        self.ballast = number;
        self.check_reads().await?;
        let op = TxnOp::Delete {
            key: ballast_key(number),
        };
        write(&clients[0], vec![op]).await?;
        let running = self.cluster.running_names().len();
        error::ensure(running == clients.len(), || {
            format!("only {running} nodes still run")
        })
    }

    /// Checks that every replica serves linearizable reads.
    async fn check_reads(&self) -> TestResult<()> {
        for name in self.cluster.names() {
            let client = self.cluster.client(&name)?;
            let read = client
                .get(vec![ballast_key(1)], NodeReadMode::Linearizable)
                .await;
            let read = read?;
            error::ensure(read.items.len() == 1, || {
                format!("`{name}` is missing an acknowledged write")
            })?;
        }
        Ok(())
    }

    /// Waits until writes that need space succeed again.
    async fn wait_for_writes(&mut self) -> TestResult<()> {
        let client = self.cluster.client(&self.cluster.leader().await?)?;
        let number = self.ballast + 1;
        wait::until("a new item to be accepted", DETECT_TIMEOUT, async || {
            Ok(put(&client, number).await.map(drop)?)
        })
        .await?;
        self.ballast = number;
        Ok(())
    }

    /// Deletes all ballast except the first item, which `check_reads` uses. Otherwise it would fill
    /// the disks over many rounds.
    async fn drop_ballast(&mut self) -> TestResult<()> {
        let client = self.cluster.client(&self.cluster.leader().await?)?;
        let numbers: Vec<u64> = (2..=self.ballast).collect();
        for some in numbers.chunks(DELETES_PER_TXN) {
            let delete = |number: &u64| TxnOp::Delete {
                key: ballast_key(*number),
            };
            write(&client, some.iter().map(delete).collect()).await?;
        }
        self.ballast = self.ballast.min(1);
        Ok(())
    }

    async fn verify(&mut self) -> TestResult<()> {
        self.cluster.wait_converged().await?;
        for name in self.cluster.names() {
            let contents = dump(&self.cluster.client(&name)?).await?;
            let judged = self.acked.verify(&contents);
            judged.map_err(|error| error.context(&format!("replica `{name}`")))?;
        }
        Ok(())
    }
}

fn ballast_key(number: u64) -> Bytes {
    format!("ballast/{number}").into()
}

async fn put(client: &StoreNodeClient, number: u64) -> Result<TxnOutcome, CallError> {
    let op = TxnOp::Put {
        key: ballast_key(number),
        value: vec![b'.'; VALUE_BYTES].into(),
    };
    write(client, vec![op]).await
}

async fn write(client: &StoreNodeClient, ops: Vec<TxnOp>) -> Result<TxnOutcome, CallError> {
    let txn = Txn {
        request_id: 0,
        stamp_ms: now_ms(),
        guards: Vec::new(),
        ops,
    };
    client.txn(txn).await
}
