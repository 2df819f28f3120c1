//! Bit rot test: flips one bit at a time in a replica's files or in a backup. Each flip must be
//! detected or harmless. The test fails if the store opens with different contents or does not
//! report the corruption.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use stoa_store::{
    Options as StoreOptions, ReplicatedStore, Service, StartError, StoreBootstrap, StoreLimits,
    Txn, TxnError, TxnOp,
};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use crate::Measurement;
use crate::fault_test::TestReport;
use crate::measurement::{PerfTarget, to_f64};
use crate::node::pki;
use crate::{TestError, TestResult, host, wait};

/// A replica that neither serves nor fails within this time is considered hung.
const OPEN_TIMEOUT: Duration = Duration::from_secs(20);
/// Number of writes, a third of them overwrites. Enough for several segments, checkpoints and
/// deltas.
const WRITES: u64 = 900;
const KEYS: u64 = 600;
/// One in this many flips goes into a backup.
const BACKUP_FLIP_PERIOD: usize = 5;

/// Parameters of the bit rot test.
#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    /// Number of bits to flip, one at a time.
    #[arg(long, default_value_t = 1_000)]
    pub flips: usize,
    /// Seed for the choice of bits.
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
}

/// The undamaged replica and its expected state.
struct PristineReplica {
    dir: tempfile::TempDir,
    addr: String,
    revision: u64,
    digest: u128,
}

/// The effect of a bit flip.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FlipEffect {
    /// The store failed to start, or stopped, with an error.
    Detected,
    /// The state is unchanged.
    Harmless,
}

/// Runs the test.
///
/// # Errors
/// Fails with the bit's position if a flip is neither detected nor harmless.
pub async fn run(options: &Options) -> TestResult<TestReport> {
    let mut rng = StdRng::seed_from_u64(options.seed);
    let template = PristineReplica::create().await?;
    let (mut found, mut harmless, mut in_backups) = (0, 0, 0);
    for flip in 0..options.flips {
        let effect = if flip % BACKUP_FLIP_PERIOD == 0 {
            in_backups += 1;
            template.corrupt_backup(&mut rng)?
        } else {
            template.corrupt_replica(&mut rng).await?
        };
        match effect {
            FlipEffect::Detected => found += 1,
            FlipEffect::Harmless => harmless += 1,
        }
    }
    let share = to_f64(found + harmless) * 100.0 / to_f64(options.flips.max(1));
    Ok(TestReport {
        summary: format!(
            "{} flipped bits, {in_backups} of them in backups: {found} detected, {harmless} \
             harmless, none silent; revision {} each time it opened",
            options.flips, template.revision
        ),
        measurements: vec![Measurement::new(
            "flips detected or harmless",
            share,
            "%",
            PerfTarget::AtLeast(100.0),
        )],
    })
}

impl PristineReplica {
    async fn create() -> TestResult<Self> {
        let dir = tempfile::tempdir()?;
        pki::create(&dir.path().join("pki"))?;
        let addr = format!("127.0.0.1:{}", host::free_port()?);
        let mut template = Self {
            dir,
            addr,
            revision: 0,
            digest: 0,
        };
        let dir = template.data_dir();
        let (store, service) = template.start(&dir).await??;
        let stop = CancellationToken::new();
        let running = tokio::spawn(service.run(stop.clone()));
        for n in 0..WRITES {
            store.txn(nth_txn(n)).await?;
        }
        let status = store.status();
        (template.revision, template.digest) = (status.revision, status.digest);
        let chunks: Vec<Bytes> = store.backup().into_chunks(None).collect::<Result<_, _>>()?;
        fs::write(template.backup_path(), chunks.concat())?;
        stop.cancel();
        running.await??;
        Ok(template)
    }

    fn data_dir(&self) -> PathBuf {
        self.dir.path().join("origin")
    }

    fn backup_path(&self) -> PathBuf {
        self.dir.path().join("backup")
    }

    async fn start(
        &self,
        dir: &Path,
    ) -> TestResult<Result<(ReplicatedStore, Service), StartError>> {
        let limits = StoreLimits {
            segment_bytes: 128 << 10,
            txn_bytes_max: 32 << 10,
            checkpoint_entries: 100,
            keep_entries: 60,
            reserve_bytes: 0,
            heartbeat_ms: 10,
            election_ms: (20, 40),
            ..StoreLimits::default()
        };
        let peer_listener = wait::until("the port to be free", OPEN_TIMEOUT, async || {
            Ok(TcpListener::bind(&self.addr).await?)
        })
        .await?;
        let options = StoreOptions {
            name: "a".into(),
            data_dir: dir.to_owned(),
            peer_listener,
            peer_addr: self.addr.clone(),
            api_addr: self.addr.clone(),
            bootstrap: StoreBootstrap::Static {
                initial: vec![("a".into(), self.addr.clone())],
            },
            tls: pki::load(&self.dir.path().join("pki"))?,
            limits,
            faults: stoa_store::Faults::default(),
        };
        Ok(Box::pin(ReplicatedStore::start(options)).await)
    }

    async fn corrupt_replica(&self, rng: &mut StdRng) -> TestResult<FlipEffect> {
        let copy = self.dir.path().join("copy");
        if copy.exists() {
            fs::remove_dir_all(&copy)?;
        }
        copy_tree(&self.data_dir(), &copy)?;
        let position = flip_bit_in_tree(&copy, rng)?;
        let opened = wait::timeout("opening the replica", OPEN_TIMEOUT, self.open(&copy)).await;
        opened
            .and_then(|effect| effect)
            .map_err(|error| error.context(&position))
    }

    /// Starts the store on the damaged copy and compares its state with the original.
    async fn open(&self, dir: &Path) -> TestResult<FlipEffect> {
        let (store, service) = match self.start(dir).await? {
            Ok(started) => started,
            Err(_error) => return Ok(FlipEffect::Detected),
        };
        let stop = CancellationToken::new();
        let running = tokio::spawn(service.run(stop.clone()));
        let read = store.barrier().await;
        let status = store.status();
        stop.cancel();
        let ended = running.await?;
        match (read, ended) {
            (Ok(_), Ok(())) if (status.revision, status.digest) == (self.revision, self.digest) => {
                Ok(FlipEffect::Harmless)
            }
            (Ok(_), Ok(())) => Err(TestError::new(format!(
                "SILENT: it opened at revision {} with digest {:032x}, expected {} and {:032x}",
                status.revision, status.digest, self.revision, self.digest
            ))),
            (Err(TxnError::Stopped(_)), _) | (_, Err(_)) => Ok(FlipEffect::Detected),
            (Err(other), Ok(())) => Err(TestError::new(format!(
                "the store does not report the corruption: {other}"
            ))),
        }
    }

    fn corrupt_backup(&self, rng: &mut StdRng) -> TestResult<FlipEffect> {
        let path = self.dir.path().join("rotten");
        fs::copy(self.backup_path(), &path)?;
        let position = flip_bit(&path, rng)?;
        match stoa_store::backup::verify(&path) {
            Err(_error) => Ok(FlipEffect::Detected),
            Ok(_) => Err(TestError::new(format!(
                "SILENT: a corrupt backup passed verification: {position}"
            ))),
        }
    }
}

fn nth_txn(n: u64) -> Txn {
    let key = Bytes::from(format!("key-{}", n * 7 % KEYS));
    let value = vec![(n % 251) as u8; 200 + (n * 37 % 1800) as usize];
    let op = if n.is_multiple_of(17) {
        TxnOp::Delete { key }
    } else {
        let value = value.into();
        TxnOp::Put { key, value }
    };
    Txn {
        request_id: 0,
        stamp_ms: n,
        guards: Vec::new(),
        ops: vec![op],
    }
}

/// Flips a bit chosen uniformly from all files. Lock files are empty and never chosen.
fn flip_bit_in_tree(root: &Path, rng: &mut StdRng) -> TestResult<String> {
    let mut files = Vec::new();
    collect_files(root, &mut files)?;
    let total: u64 = files.iter().map(|(_, len)| len).sum();
    let mut at = rng.random_range(0..total);
    for (path, len) in files {
        if at < len {
            return flip_bit(&path, rng);
        }
        at -= len;
    }
    Err(TestError::new("there is nothing to flip"))
}

/// Flips one bit of the file and returns its position.
fn flip_bit(path: &Path, rng: &mut StdRng) -> TestResult<String> {
    let mut bytes = fs::read(path)?;
    let at = rng.random_range(0..bytes.len());
    let bit = rng.random_range(0..8);
    bytes[at] ^= 1 << bit;
    fs::write(path, bytes)?;
    Ok(format!("bit {bit} of byte {at} of {}", path.display()))
}

fn collect_files(dir: &Path, files: &mut Vec<(PathBuf, u64)>) -> TestResult<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            collect_files(&path, files)?;
        } else {
            let len = fs::metadata(&path)?.len();
            files.push((path, len));
        }
    }
    files.sort();
    Ok(())
}

fn copy_tree(from: &Path, to: &Path) -> TestResult<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let path = entry?.path();
        let target = to.join(path.file_name().unwrap_or_default());
        if path.is_dir() {
            copy_tree(&path, &target)?;
        } else {
            fs::copy(&path, &target)?;
        }
    }
    Ok(())
}
