//! Maintains the agent and task metrics while they are being scraped. A server that is not scraped
//! does no work for them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::registry::Registry;
use stoa_manifests::kinds::GROUP;
use stoa_objects::{keys, object};
use stoa_store::{KeyChange, KvItem, ReplicatedStore, StoreView};
use tokio::sync::watch;

use crate::ambient;
use crate::cluster_counts::{ClusterCounts, CountedKind, CountedObject};

/// The counts are dropped after this long without a scrape. Prometheus scrapes every minute or more
/// often.
const IDLE_TIMEOUT: Duration = Duration::from_secs(600);

/// How long the first scrape waits for the initial count. 100,000 tasks take a fifth of a second.
const INITIAL_COUNT_TIMEOUT: Duration = Duration::from_secs(5);

/// Delay between two reads of the change history, so that a burst of changes is handled in few
/// batches.
const BATCH_INTERVAL: Duration = Duration::from_millis(20);

/// Backoff before a full recount, after falling behind the history.
const RECOUNT_BACKOFF: Duration = Duration::from_secs(1);

type LabelPairs<const N: usize> = [(&'static str, String); N];

/// The agent and task metrics. Cloning is cheap.
#[derive(Clone, Debug)]
pub(crate) struct ClusterGauges {
    /// Set by each scrape.
    scraped: Arc<watch::Sender<bool>>,
    /// `None` while there are no scrapes.
    counts: Arc<watch::Sender<Option<ClusterCounts>>>,
}

impl Default for ClusterGauges {
    fn default() -> Self {
        Self {
            scraped: Arc::new(watch::Sender::new(false)),
            counts: Arc::new(watch::Sender::new(None)),
        }
    }
}

impl ClusterGauges {
    /// Waits, with a timeout, until the counts are available.
    pub(crate) async fn ready(&self) {
        let mut counts = self.counts.subscribe();
        self.scraped.send_replace(true);
        let counted = counts.wait_for(Option::is_some);
        // On a timeout, the other metrics are still worth returning.
        _ = tokio::time::timeout(INITIAL_COUNT_TIMEOUT, counted).await;
    }

    /// Registers the metrics if the counts are available.
    pub(crate) fn register(&self, to: &mut Registry) {
        if let Some(counts) = &*self.counts.borrow() {
            register(counts, ambient::now().as_second(), to);
        }
    }

    /// Runs forever, and maintains the counts whenever there has been a recent scrape.
    pub(crate) async fn run(self, store: ReplicatedStore) {
        let mut scraped = self.scraped.subscribe();
        // The loop never ends, because this task holds a sender itself.
        while scraped.wait_for(|scraped| *scraped).await.is_ok() {
            tokio::select! {
                () = self.follow(&store) => {}
                () = idle(&mut scraped) => {}
            }
            // In this order, a concurrent scrape either gets the counts now or restarts the
            // counting.
            self.scraped.send_replace(false);
            self.counts.send_replace(None);
        }
    }

    /// Counts everything, then follows the changes. Counts again if the history no longer reaches back.
    async fn follow(&self, store: &ReplicatedStore) {
        loop {
            let view = store.view();
            let revision = view.revision();
            // Values that are not in memory are read from disk. If one cannot be read, the replica
            // stops.
            if let Ok(counted) = tokio::task::spawn_blocking(move || count_all(&view)).await {
                self.counts.send_modify(|counts| {
                    counts.get_or_insert_default().replace(counted);
                });
                if let Ok(mut cursor) = store.changes(revision) {
                    while let Ok(changes) = cursor.next().await {
                        self.apply(&changes);
                        tokio::time::sleep(BATCH_INTERVAL).await;
                    }
                }
            }
            tokio::time::sleep(RECOUNT_BACKOFF).await;
        }
    }

    fn apply(&self, changes: &[Arc<KeyChange>]) {
        let updates: Vec<_> = changes
            .iter()
            .filter_map(|change| counted_change(change))
            .collect();
        if updates.is_empty() {
            return;
        }
        self.counts.send_modify(|counts| {
            let counts = counts.get_or_insert_default();
            for (old, new) in &updates {
                counts.apply_change(old.as_ref(), new.as_ref());
            }
        });
    }
}

/// Completes once there has been no scrape for `IDLE_TIMEOUT`.
async fn idle(scraped: &mut watch::Receiver<bool>) {
    while let Ok(Ok(())) = tokio::time::timeout(IDLE_TIMEOUT, scraped.changed()).await {}
}

/// Counts all objects. Blocks.
fn count_all(view: &StoreView) -> ClusterCounts {
    let prefixes = CountedKind::ALL.map(|kind| (kind, keys::resource_prefix(GROUP, kind.plural())));
    let objects = prefixes.iter().flat_map(|(kind, prefix)| {
        let items = view.prefix(prefix);
        items.filter_map(move |item| CountedObject::parse(*kind, object::stored_json(&item)))
    });
    ClusterCounts::count(objects)
}

/// Returns the counted attributes of the object before and after the change, or `None` if its kind
/// is not counted.
fn counted_change(change: &KeyChange) -> Option<(Option<CountedObject>, Option<CountedObject>)> {
    let kind = CountedKind::from_key(&keys::parse(&change.key)?)?;
    let parse =
        |item: &Option<KvItem>| CountedObject::parse(kind, object::stored_json(item.as_ref()?));
    Some((parse(&change.old), parse(&change.new)))
}

fn register(metrics: &ClusterCounts, now_s: i64, to: &mut Registry) {
    let gauges = |name: &'static str, counts: BTreeMap<String, u64>| {
        let family = Family::<LabelPairs<1>, Gauge>::default();
        for (label, count) in counts {
            let count = i64::try_from(count).unwrap_or(i64::MAX);
            family.get_or_create(&[(name, label)]).set(count);
        }
        family
    };
    let phases = metrics.phases().into_iter();
    let phases = phases.map(|(phase, count)| (phase.into_owned(), count));
    let help = "Agents by phase; every server reports all of them";
    to.register("stoa_agents", help, gauges("phase", phases.collect()));
    let help = "Agents that get no tasks because their disk is nearly full";
    let full = ConstGauge::new(metrics.disk_pressure());
    to.register("stoa_agents_disk_pressure", help, full);
    let help = "Agents by the conditions that report a problem";
    let problems = gauges("condition", metrics.agent_problems());
    to.register("stoa_agent_problems", help, problems);
    let states = metrics.states();
    let states = states.map(|(state, count)| (state.to_string(), count));
    let help = "Tasks by state; every server reports all of them";
    to.register("stoa_tasks", help, gauges("state", states.collect()));
    let waiting = metrics.waiting();
    let waiting = waiting.map(|(reason, count)| (reason.to_owned(), count));
    let help = "Pending tasks, by the main reason they cannot be placed";
    let waiting = gauges("reason", waiting.collect());
    to.register("stoa_tasks_waiting", help, waiting);
    let help = "How long the oldest task that is ready to run has been waiting";
    let longest = ConstGauge::new(metrics.longest_wait_s(now_s));
    to.register("stoa_tasks_longest_wait_seconds", help, longest);
    let ended = Family::<LabelPairs<2>, Counter>::default();
    for (state, reason, count) in metrics.ended() {
        let labels = [("state", state.to_string()), ("reason", reason.to_owned())];
        ended.get_or_create(&labels).inc_by(count);
    }
    let help = "Runs that have ended since this server started counting, by state and reason";
    to.register("stoa_tasks_ended", help, ended);
}
