//! Explains the recovery state: what is held, why, and until when.

use stoa_manifests::kinds::recovery::{HoldScope, OutageCause, RecoveryHold, RecoveryStatus};

use super::{count, first_names};
use crate::finding::{Finding, finding, phrase};

/// Returns the findings about a hold, and about the wait after a restore.
pub(crate) fn describe_waits(status: &RecoveryStatus) -> Vec<Finding> {
    let restored = status.awaits_inventories().then(|| {
        finding!(
            RestoreHold,
            "the cluster was restored: placement and workloads wait until the agents have \
             reported their runs and volumes"
        )
    });
    let hold = status.hold.iter().flat_map(describe_hold);
    restored.into_iter().chain(hold).collect()
}

/// Says what may have made most agents unreachable. `refused` of them have said why.
pub(crate) fn likely_cause(status: &RecoveryStatus, refused: usize) -> Option<Finding> {
    let cause = status.hold.as_ref()?.cause;
    if !matches!(
        cause,
        OutageCause::MassPartition | OutageCause::MostAgentsLost
    ) {
        return None;
    }
    if refused == 0 {
        return Some(finding!(
            RecoveryHold,
            "that suggests a power cut or a network partition"
        ));
    }
    Some(finding!(
        RecoveryHold,
        "the network works for {agents}, whose authentication fails; see AuthenticationFailed",
        agents = count(refused, "agent")
    ))
}

/// Returns the findings about the objects that a restore holds.
pub(crate) fn describe_differences(ids: &[String]) -> Vec<Finding> {
    if ids.is_empty() {
        return Vec::new();
    }
    vec![
        finding!(
            RestoreHold,
            "held since the restore: {objects}",
            objects = first_names(ids)
        ),
        finding!(
            Advice,
            "`stoa recovery list` shows how they differ from the snapshot; keep or discard each"
        ),
    ]
}

/// Returns the findings about a state that holds nothing.
pub(crate) fn describe_last_hold(status: &RecoveryStatus) -> Vec<Finding> {
    let last = status
        .outages
        .iter()
        .max_by_key(|outage| &outage.until)
        .map(|outage| {
            finding!(
                PastHold,
                "the last hold ended at {until}: {cause}",
                until = format!("{:.0}", outage.until.0),
                cause = outage.cause.describe()
            )
        });
    let summary = finding!(State, "recoverystate/cluster holds nothing");
    [summary].into_iter().chain(last).collect()
}

/// Returns the findings about a hold.
fn describe_hold(hold: &RecoveryHold) -> Vec<Finding> {
    let held = if hold.cause.affects(HoldScope::Cluster) {
        finding!(
            RecoveryHold,
            "held: replacement of unreachable agents' tasks and Pods, preemption, removal of \
             idle or late hosts, and the timeouts of frameworks, tolerations, drains, Jobs and \
             rollouts"
        )
    } else {
        finding!(
            RecoveryHold,
            "held: replacement of unreachable agents' tasks and Pods"
        )
    };
    let agents = match hold.missing_agents {
        1 => "1 agent".to_owned(),
        count => format!("{count} agents"),
    };
    let until = hold
        .ends_at
        .as_ref()
        .map(|at| phrase!(", until {at}", at = format!("{:.0}", at.0)));
    vec![
        finding!(
            RecoveryHold,
            "the cluster has been recovering since {since}: {cause}",
            since = format!("{:.0}", hold.since.0),
            cause = hold.cause.describe()
        ),
        held,
        finding!(
            RecoveryHold,
            "waits for {agents}{until}; `stoa get agents` lists all agents",
            agents,
            until
        ),
        finding!(
            Advice,
            "if a host is gone, `stoa delete agent NAME` replaces its work immediately"
        ),
    ]
}
