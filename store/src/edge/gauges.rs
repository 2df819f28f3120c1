//! Metrics read from the running replica for each scrape: positions, sizes, roles.

use std::sync::atomic::AtomicU64;

use openraft::async_runtime::watch::WatchReceiver;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::registry::Registry;

use crate::edge::core::ReplicaCore;
use crate::edge::metrics::Label;
use crate::edge::wal::pool::LogSpace;
use crate::item::NodeId;

/// Prefix of all the store's metrics.
const PREFIX: &str = "stoa_store";

/// A gauge labelled with a member's id and name.
type PerPeerGauge<T> = Family<(Label<NodeId>, Label<String>), Gauge<T, AtomicU64>>;

/// Adds all gauges with their current values.
pub(crate) fn register(core: &ReplicaCore, registry: &mut Registry) {
    let to = registry.sub_registry_with_prefix(PREFIX);
    core.metrics.register(to);
    register_state_gauges(core, to);
    register_raft_gauges(core, to);
    register_condition_gauges(core, to);
    let stopped = core.stop_cause.get().is_some();
    gauge(
        to,
        "stopped",
        "1 when this replica has stopped",
        u64::from(stopped),
    );
    let alarmed = core.alarm.get().is_some();
    let help = "1 while replicas are known to hold different states";
    gauge(to, "diverged", help, u64::from(alarmed));
}

fn gauge(to: &mut Registry, name: &str, help: &str, value: u64) {
    to.register(name, help, ConstGauge::new(value));
}

fn register_state_gauges(core: &ReplicaCore, to: &mut Registry) {
    let view = core.published.view();
    let history = core.published.history_size();
    gauge(to, "items", "Objects in the store", view.len() as u64);
    gauge(to, "revision", "The store's revision", view.revision());
    let help = "Changes kept for watchers";
    gauge(to, "history_changes", help, history.changes as u64);
    let help = "Upper bound on the memory used by the change history";
    gauge(to, "history_bytes", help, history.bytes as u64);
    let help = "The oldest revision that can still be read or watched from";
    gauge(to, "history_oldest_revision", help, history.oldest);
    let help = "Bytes of values in memory; the rest are read from checkpoint files";
    gauge(
        to,
        "resident_bytes",
        help,
        core.checkpointer.resident_bytes(),
    );
}

fn register_condition_gauges(core: &ReplicaCore, to: &mut Registry) {
    let help = "How long the write to the log that is in progress has lasted";
    let pending = ConstGauge::new(core.metrics.log_sync_pending().as_secs_f64());
    to.register("log_sync_pending_seconds", help, pending);
    let help = "1 while this replica's clock differs by over 5 s from that of a majority";
    let is_skewed = core.obstacles().clock_skewed;
    gauge(to, "clock_skewed", help, u64::from(is_skewed));
    let offsets = PerPeerGauge::<f64>::default();
    for (id, node) in core.membership().nodes() {
        if let Some(offset_ms) = core.conditions.peer(*id).map(|peer| peer.offset_ms) {
            let labels = ([("peer", *id)], [("name", node.name.clone())]);
            offsets.get_or_create(&labels).set(offset_ms as f64 / 1e3);
        }
    }
    let help = "How far this member's clock is ahead of this replica's";
    to.register("peer_clock_offset_seconds", help, offsets);
}

fn register_raft_gauges(core: &ReplicaCore, to: &mut Registry) {
    let metrics = core.raft.metrics();
    let now = metrics.borrow_watched();
    let index = |at: Option<crate::raft::LogId>| at.map_or(0, |at| at.index);
    let applied = core.published.progress().applied_next.saturating_sub(1);
    gauge(to, "applied_index", "The last log entry applied", applied);
    let committed = index(now.cluster_committed.max(now.local_committed));
    let help = "The last log entry known to be committed";
    gauge(to, "committed_index", help, committed);
    let purged = index(now.purged);
    let first = now.purged.map_or(0, |at| at.index + 1);
    gauge(to, "log_first_index", "The first entry in the log", first);
    let last = now.last_log_index.unwrap_or(0);
    gauge(to, "log_last_index", "The last entry in the log", last);
    let help = "The last entry removed from the log";
    gauge(to, "log_purged_index", help, purged);
    let help = "The last entry in the latest checkpoint";
    gauge(to, "checkpoint_index", help, index(now.snapshot));
    gauge(to, "term", "The Raft term", now.vote.leader_id.term);
    let leadership = *core.leadership.borrow();
    let leads = u64::from(leadership.is_local);
    gauge(to, "is_leader", "1 while this replica is the leader", leads);
    let is_led = u64::from(leadership.leader.is_some());
    let help = "1 while this replica knows a leader";
    gauge(to, "has_leader", help, is_led);
    let help = "Disk space for the log: 0 ample, 1 low, 2 exhausted";
    let level = match *core.space.borrow() {
        LogSpace::Ample => 0,
        LogSpace::Tight | LogSpace::Low => 1,
        LogSpace::Exhausted => 2,
    };
    gauge(to, "log_space_level", help, level);
    let labels = |peer: NodeId| {
        let node = now.membership_config.get_node(&peer);
        let name = node.map_or_else(String::new, |node| node.name.clone());
        ([("peer", peer)], [("name", name)])
    };
    let behind = PerPeerGauge::<u64>::default();
    let others = now.replication.iter().flatten();
    for (peer, matched) in others.filter(|(id, _)| **id != core.id) {
        let lag = last.saturating_sub(index(*matched));
        behind.get_or_create(&labels(*peer)).set(lag);
    }
    let help = "Log entries a follower has not confirmed yet; shown by the leader";
    to.register("peer_behind_entries", help, behind);
    let reach = core.published.reach.borrow();
    let reachable = PerPeerGauge::<u64>::default();
    let caught_up = PerPeerGauge::<u64>::default();
    let members = now.membership_config.nodes();
    for (peer, node) in members.filter(|(id, _)| **id != core.id) {
        let is_here = u64::from(!reach.unreachable.contains(&node.name));
        reachable.get_or_create(&labels(*peer)).set(is_here);
        let keeps_up = u64::from(!core.records.is_behind(*peer));
        caught_up.get_or_create(&labels(*peer)).set(keeps_up);
    }
    let help = "1 while this member has applied all that this replica had 3 s ago";
    to.register("peer_caught_up", help, caught_up);
    let help = "1 while this member responds to this replica";
    to.register("peer_reachable", help, reachable);
    let help = "1 while this replica can reach a majority and accepts writes";
    gauge(to, "has_majority", help, u64::from(reach.majority));
}
