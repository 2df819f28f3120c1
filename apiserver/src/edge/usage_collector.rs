//! Follows the store, polls the agents, and ends an interval every ten seconds.

use std::cell::RefCell;
use std::convert::Infallible;
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt, StreamExt, stream};
use stoa_manifests::kinds::GROUP;
use stoa_manifests::wire::ResourceUsageSample;
use stoa_objects::keys;
use stoa_store::HistoryRecord;
use stoa_usage_history::{INTERVAL_S, UsageInterval, UsageReading};
use tokio::time::{Instant, MissedTickBehavior, interval_at, sleep, sleep_until, timeout};

use super::context::ApiContext;
use super::handlers::exec::usage;
use super::usage_history::{ClusterMeter, UsageHistoryHandle};
use crate::ambient;

const INTERVAL_MS: u64 = INTERVAL_S.unsigned_abs() * 1_000;

/// When in each interval the polls start: late, so that their readings are fresh at its end.
const POLL_OFFSET_MS: u64 = 7_000;

/// Each server starts up to this much earlier. Behind a load balancer, they would otherwise all wait
/// for an agent's one tunnel at the same time.
const POLL_JITTER_MS: u64 = 1_000;

/// The least time between two polls. Each costs the TLS handshake of a new tunnel, so beyond 1,000
/// agents each is polled less often, and the load stays the same.
const POLL_SPACING: Duration = Duration::from_millis(10);

/// Keeps up that rate even if most agents time out.
const POLLS_IN_FLIGHT_MAX: usize = 256;

/// Delay between two reads of the change history, so that the collector is not woken by every write.
const BATCH_INTERVAL: Duration = Duration::from_millis(50);

/// A read with this many changes has probably left some.
const FULL_BATCH: usize = 500;

/// How far the clocks of this host, and of the replica that stamped a change, may disagree.
const CLOCK_TOLERANCE_MS: u64 = 1_000;

const RESTART_DELAY: Duration = Duration::from_secs(1);

/// Records until the server stops, if the history is enabled. It takes a thread, because listing and
/// summing 100,000 tasks would delay requests.
pub(crate) fn spawn_collector(context: &Arc<ApiContext>) {
    let context = Arc::clone(context);
    let runtime = tokio::runtime::Handle::current();
    tokio::task::spawn_blocking(move || {
        let history = context.usage_history.get()?;
        runtime.block_on(context.shutdown.run_until_cancelled(async {
            loop {
                let Err(error) = UsageCollector::run(&context, history).await;
                tracing::debug!(%error, "the usage history has a gap");
                sleep(RESTART_DELAY).await;
            }
        }))
    });
}

/// One unbroken period of recording. Its times are milliseconds since `origin`.
struct UsageCollector<'a> {
    context: &'a ApiContext,
    /// The start of the first interval, by the monotonic clock and in Unix milliseconds.
    origin: (Instant, i64),
    cluster: RefCell<ClusterMeter>,
}

impl<'a> UsageCollector<'a> {
    /// Records until this replica cannot be sure of the cluster's state, or of the time.
    async fn run(
        context: &'a ApiContext,
        history: &UsageHistoryHandle,
    ) -> Result<Infallible, Box<dyn Error>> {
        context.store().barrier().await?;
        let now = Instant::now();
        let wall_ms = ambient::now().as_millisecond();
        let offset_ms = wall_ms.rem_euclid(INTERVAL_S * 1_000);
        let origin = now.checked_sub(Duration::from_millis(offset_ms.unsigned_abs()));
        let view = context.store().view();
        let collector = Self {
            context,
            origin: (
                origin.ok_or("the host has just booted")?,
                wall_ms - offset_ms,
            ),
            cluster: RefCell::new(ClusterMeter::new(offset_ms.unsigned_abs(), &view)),
        };
        let revision = view.revision();
        drop(view);
        tokio::select! {
            ended = collector.follow(revision, history) => ended,
            never = collector.poll_agents() => match never {},
        }
    }

    fn now_ms(&self) -> u64 {
        self.origin.0.elapsed().as_millis() as u64
    }

    fn instant(&self, at_ms: u64) -> Instant {
        self.origin.0 + Duration::from_millis(at_ms)
    }

    async fn follow(
        &self,
        revision: stoa_store::Revision,
        history: &UsageHistoryHandle,
    ) -> Result<Infallible, Box<dyn Error>> {
        let mut cursor = self.context.store().changes(revision)?;
        let mut start_ms = 0;
        loop {
            let end_ms = start_ms + INTERVAL_MS;
            while self.now_ms() < end_ms {
                let Ok(changes) =
                    tokio::time::timeout_at(self.instant(end_ms), cursor.next_records()).await
                else {
                    break;
                };
                if self.apply(&changes?, end_ms) < FULL_BATCH {
                    sleep(BATCH_INTERVAL).await;
                }
            }
            // A replica that is cut off would go on charging for tasks that have ended. This waits
            // through an election.
            let deadline = self.instant(end_ms + INTERVAL_MS);
            tokio::time::timeout_at(deadline, self.context.store().barrier()).await??;
            if Instant::now() > deadline {
                return Err("the server was stalled".into());
            }
            while let Some(changes) = cursor.next_records().now_or_never() {
                if self.apply(&changes?, end_ms) < FULL_BATCH {
                    break;
                }
            }
            history.record(UsageInterval {
                start_s: self.origin.1.saturating_add_unsigned(start_ms) / 1_000,
                samples: self.cluster.borrow_mut().meter.close(end_ms),
            });
            let expected_ms = self.origin.1.saturating_add_unsigned(self.now_ms());
            if ambient::now().as_millisecond().abs_diff(expected_ms) > CLOCK_TOLERANCE_MS {
                return Err("the clock has jumped".into());
            }
            start_ms = end_ms;
        }
    }

    /// Applies each change at the time of its stamp, which is the same on all replicas. Returns
    /// their number.
    fn apply(&self, changes: &[HistoryRecord], end_ms: u64) -> usize {
        let view = self.context.store().view();
        let now_ms = self.now_ms();
        let mut cluster = self.cluster.borrow_mut();
        for change in changes {
            let stamp_ms = change.stamp_ms.saturating_add_signed(-self.origin.1);
            let at_ms = stamp_ms.clamp(now_ms.saturating_sub(CLOCK_TOLERANCE_MS), now_ms);
            cluster.apply(at_ms.min(end_ms), change.key(), || change.new_item(), &view);
        }
        changes.len()
    }

    async fn poll_agents(&self) -> Infallible {
        let jitter_ms = u64::from(ambient::random_u32()) % POLL_JITTER_MS;
        let mut rounds = interval_at(
            self.instant(POLL_OFFSET_MS - jitter_ms),
            Duration::from_millis(INTERVAL_MS),
        );
        rounds.set_missed_tick_behavior(MissedTickBehavior::Skip);
        loop {
            rounds.tick().await;
            let prefix = keys::resource_prefix(GROUP, "agents");
            let stored: Vec<_> = self.context.store().view().keys(&prefix).collect();
            let names = stored
                .iter()
                .filter_map(|(key, _)| Some(keys::parse(key)?.name));
            // Only through tunnels, so that the server never dials agents that are gone.
            let agents = &self.context.agents;
            let has_tunnel = |name: &&str| agents.tunnels.is_connected(name);
            let (mut polled, mut others): (Vec<_>, Vec<_>) = names.partition(has_tunnel);
            if !agents.relay.peers().is_empty() {
                // These may have a tunnel to another server.
                polled.append(&mut others);
            }
            for name in others {
                self.cluster.borrow_mut().meter.miss(self.now_ms(), name);
            }
            let started = Instant::now();
            let poll = async |(index, name)| {
                sleep_until(started + POLL_SPACING * index).await;
                self.poll(name).await;
            };
            let polls = stream::iter((0_u32..).zip(polled));
            polls.for_each_concurrent(POLLS_IN_FLIGHT_MAX, poll).await;
        }
    }

    async fn poll(&self, name: &str) {
        let agents = &self.context.agents;
        if !agents.tunnels.is_connected(name) && !agents.relay.is_connected(name).await {
            return self.cluster.borrow_mut().meter.miss(self.now_ms(), name);
        }
        let response = timeout(usage::AGENT_TIMEOUT, usage::fetch(self.context, name, None)).await;
        let meter = &mut self.cluster.borrow_mut().meter;
        let Ok(Ok(usage)) = response else {
            return meter.miss(self.now_ms(), name);
        };
        let reading = |sample: ResourceUsageSample| UsageReading {
            cpu_us: sample.cpu_us,
            memory_bytes: sample.memory_bytes,
        };
        let tasks = usage.tasks.into_iter();
        let tasks = tasks.map(|one| ((one.namespace, one.name), one.attempt, reading(one.usage)));
        meter.read(self.now_ms(), name, reading(usage.host), tasks);
    }
}
