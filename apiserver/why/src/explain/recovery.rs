//! Explains the recovery state: what is held, why, and until when.

use manifests::kinds::recovery::{HoldScope, RecoveryHold, RecoveryStatus};

use super::first_names;

/// Returns the lines about a hold, and about the wait after a restore.
pub(crate) fn describe_waits(status: &RecoveryStatus) -> Vec<String> {
    const RESTORED: &str = "the cluster was restored: placement and workloads wait until the agents have \
        reported their runs and volumes";
    let restored = status.awaits_inventories().then(|| RESTORED.to_owned());
    let hold = status.hold.iter().flat_map(describe_hold);
    restored.into_iter().chain(hold).collect()
}

/// Returns the lines about the objects that a restore holds.
pub(crate) fn describe_differences(ids: &[String]) -> Vec<String> {
    if ids.is_empty() {
        return Vec::new();
    }
    vec![
        format!("held since the restore: {}", first_names(ids)),
        "`stoa recovery list` shows how they differ from the snapshot; keep or discard each"
            .to_owned(),
    ]
}

/// Returns the lines about a state that holds nothing.
pub(crate) fn describe_last_hold(status: &RecoveryStatus) -> Vec<String> {
    let last = status.outages.iter().max_by_key(|outage| &outage.until);
    let last = last.map(|outage| {
        format!(
            "the last hold ended at {:.0}: {}",
            outage.until.0,
            outage.cause.describe()
        )
    });
    let summary = "recoverystate/cluster holds nothing".to_owned();
    [summary].into_iter().chain(last).collect()
}

/// Returns the lines about a hold.
fn describe_hold(hold: &RecoveryHold) -> Vec<String> {
    let held = if hold.cause.affects(HoldScope::Cluster) {
        "held: replacement of unreachable agents' tasks and Pods, preemption, removal of idle or \
             late hosts, and the timeouts of frameworks, tolerations, drains, Jobs and rollouts"
    } else {
        "held: replacement of unreachable agents' tasks and Pods"
    };
    let agents = match hold.missing_agents {
        1 => "1 agent".to_owned(),
        count => format!("{count} agents"),
    };
    let until = hold
        .ends_at
        .as_ref()
        .map(|at| format!(", until {:.0}", at.0));
    vec![
        format!(
            "the cluster has been recovering since {:.0}: {}",
            hold.since.0,
            hold.cause.describe()
        ),
        held.to_owned(),
        format!(
            "waits for {agents}{}; `stoa get agents` lists all agents",
            until.unwrap_or_default()
        ),
        "if a host is gone, `stoa delete agent NAME` replaces its work immediately".to_owned(),
    ]
}
