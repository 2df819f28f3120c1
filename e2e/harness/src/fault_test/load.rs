//! Open-loop write load: a fixed rate, regardless of earlier responses. A failed write is retried
//! once on another replica with the same request ID.
//!
//! At most one second's writes are in flight. On a host that is too slow for the rate, the backlog
//! would otherwise grow until every request times out.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use stoa_store::{Revision, Txn, TxnOp};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::node::{CallError, StoreNodeClient};
use crate::{TestError, TestResult, error, wait};

/// Interval at which due writes are sent.
const TICK: Duration = Duration::from_millis(2);
/// Timeout for in-flight writes after the load stops.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for the next successful write.
const NEXT_ACK_TIMEOUT: Duration = Duration::from_secs(60);

/// Parameters of a write load.
#[derive(Clone, Debug)]
pub(crate) struct WriteLoadConfig {
    /// Writes per second.
    pub rate: u32,
    /// Number of keys. Write `n` goes to key `n` modulo this.
    pub keys: u64,
    /// Value size in bytes, at least eight, since a value starts with the write's number.
    pub value_bytes: usize,
    /// The first write's number. No number may be used twice.
    pub first_number: u64,
}

/// A write that was acknowledged.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AckedWrite {
    /// The write's number.
    pub number: u64,
    /// The revision it was given.
    pub revision: Revision,
    /// When it was sent.
    pub sent_at: Instant,
    /// When the acknowledgement arrived.
    pub acked_at: Instant,
}

/// The outcomes of all writes.
#[derive(Clone, Debug, Default)]
pub(crate) struct WriteLog {
    /// The acknowledged writes, in order of arrival.
    pub acks: Vec<AckedWrite>,
    /// The numbers and errors of the other writes, which may still have been applied.
    pub failed: Vec<(u64, String)>,
    /// The next unused write number.
    pub next_number: u64,
}

/// A running write load.
#[derive(Debug)]
pub(crate) struct WriteLoad {
    shared: Arc<WriteLoadState>,
    stop: CancellationToken,
    pacer: JoinHandle<u64>,
}

#[derive(Debug)]
struct WriteLoadState {
    clients: Vec<StoreNodeClient>,
    config: WriteLoadConfig,
    /// Makes this load's request IDs unique.
    salt: u64,
    log: Mutex<WriteLog>,
    in_flight: TaskTracker,
}

impl WriteLoad {
    /// Starts writing through these clients, round robin.
    #[must_use]
    pub(crate) fn start(clients: Vec<StoreNodeClient>, config: WriteLoadConfig) -> Self {
        let shared = Arc::new(WriteLoadState {
            clients,
            config,
            salt: rand::random(),
            log: Mutex::default(),
            in_flight: TaskTracker::new(),
        });
        let stop = CancellationToken::new();
        let pacer = tokio::spawn(send_at_rate(Arc::clone(&shared), stop.clone()));
        Self {
            shared,
            stop,
            pacer,
        }
    }

    /// Returns the time from `instant` until a write sent after it is acknowledged.
    ///
    /// # Errors
    /// Fails on timeout.
    pub(crate) async fn time_to_next_ack(&self, instant: Instant) -> TestResult<Duration> {
        wait::until(
            "the next acknowledged write",
            NEXT_ACK_TIMEOUT,
            async || {
                let log = self.shared.log();
                let later = log
                    .acks
                    .iter()
                    .rev()
                    .take_while(|ack| ack.acked_at > instant);
                let sent_later = later.filter(|ack| ack.sent_at > instant);
                let first = sent_later.map(|ack| ack.acked_at).min();
                first
                    .map(|ended| ended.duration_since(instant))
                    .ok_or_else(|| TestError::new(format!("{:?}", log.failed.last())))
            },
        )
        .await
    }

    /// Waits for the outcomes of the writes that are in flight now. Sending continues.
    ///
    /// # Errors
    /// Fails on timeout.
    pub(crate) async fn wait_for_in_flight(&self) -> TestResult<()> {
        let next = self.shared.log().next_number;
        let sent = next.saturating_sub(self.shared.config.first_number);
        wait::until("the in-flight writes", DRAIN_TIMEOUT, async || {
            let log = self.shared.log();
            let acked = log.acks.iter().map(|ack| ack.number);
            let ended = acked.chain(log.failed.iter().map(|(number, _)| *number));
            let ended = ended.filter(|number| *number < next).count() as u64;
            error::ensure(ended == sent, || format!("{ended} of {sent} have ended"))
        })
        .await
    }

    /// Stops sending, waits for in-flight writes and returns all outcomes.
    ///
    /// # Errors
    /// Fails if in-flight writes do not complete.
    pub(crate) async fn stop(self) -> TestResult<WriteLog> {
        self.stop.cancel();
        let next = self.pacer.await?;
        self.shared.in_flight.close();
        let drained = self.shared.in_flight.wait();
        wait::timeout("the in-flight writes", DRAIN_TIMEOUT, drained).await?;
        let mut log = std::mem::take(&mut *self.shared.log());
        log.next_number = next;
        Ok(log)
    }
}

impl WriteLoadState {
    fn log(&self) -> MutexGuard<'_, WriteLog> {
        self.log.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Sends the due writes at every tick. Returns the next unused write number.
async fn send_at_rate(shared: Arc<WriteLoadState>, stop: CancellationToken) -> u64 {
    let start = Instant::now();
    let (mut sent, mut was_due) = (0, 0);
    let mut ticks = tokio::time::interval(TICK);
    while !stop.is_cancelled() {
        ticks.tick().await;
        let due = start.elapsed().as_millis() * u128::from(shared.config.rate) / 1_000;
        let free = (shared.config.rate as usize).saturating_sub(shared.in_flight.len());
        for _ in (std::mem::replace(&mut was_due, due)..due).take(free) {
            let write = write(Arc::clone(&shared), shared.config.first_number + sent);
            sent += 1;
            shared.log().next_number = shared.config.first_number + sent;
            shared.in_flight.spawn(write);
        }
    }
    shared.config.first_number + sent
}

async fn write(shared: Arc<WriteLoadState>, number: u64) {
    let started_at = Instant::now();
    let result = write_with_retry(&shared, number).await;
    let acked_at = Instant::now();
    let mut log = shared.log();
    match result {
        Ok(revision) => log.acks.push(AckedWrite {
            number,
            revision,
            sent_at: started_at,
            acked_at,
        }),
        Err(error) => log.failed.push((number, error.to_string())),
    }
}

/// Tries one replica, and retries once on another.
async fn write_with_retry(shared: &WriteLoadState, number: u64) -> Result<Revision, CallError> {
    let txn = txn(&shared.config, shared.salt, number);
    let client = |turn: u64| {
        let index = (number + turn) % shared.clients.len() as u64;
        &shared.clients[usize::try_from(index).unwrap_or(0)]
    };
    let outcome = match client(0).txn(txn.clone()).await {
        Err(error) if error.is_transient() => client(1).txn(txn).await?,
        other => other?,
    };
    Ok(outcome.revision())
}

fn txn(config: &WriteLoadConfig, salt: u64, number: u64) -> Txn {
    Txn {
        request_id: (u128::from(salt) << 64) | u128::from(number + 1),
        stamp_ms: now_ms(),
        guards: Vec::new(),
        ops: vec![TxnOp::Put {
            key: key(number % config.keys),
            value: value(number, config.value_bytes),
        }],
    }
}

/// Returns the Unix time in milliseconds, for transaction timestamps.
pub(crate) fn now_ms() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    now.map_or(0, |now| u64::try_from(now.as_millis()).unwrap_or(u64::MAX))
}

/// Prefix of all keys of a load.
pub(crate) const PREFIX: &[u8] = b"w/";

/// The key of this number.
pub(crate) fn key(number: u64) -> Bytes {
    Bytes::from([PREFIX, format!("{number:010}").as_bytes()].concat())
}

/// Parses the number of a load key.
pub(crate) fn key_number(key: &[u8]) -> Option<u64> {
    let digits = std::str::from_utf8(key.strip_prefix(PREFIX)?).ok()?;
    digits.parse().ok()
}

/// Returns a value that encodes the write's number.
pub(crate) fn value(number: u64, bytes: usize) -> Bytes {
    let mut value = number.to_le_bytes().to_vec();
    value.resize(bytes.max(8), b'.');
    Bytes::from(value)
}

/// Parses the write's number from a value.
pub(crate) fn value_number(value: &[u8]) -> Option<u64> {
    value.first_chunk().copied().map(u64::from_le_bytes)
}
