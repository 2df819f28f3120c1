//! Which nodes get a daemon next, and which daemons are deleted.

use k8s_openapi::api::apps::v1::DaemonSetSpec;

use super::placement::DaemonFit;
use crate::cached_pod::CachedPod;
use crate::object::ApiObject;
use crate::pods;
use crate::replicas::{self, PercentRounding, resolve};

/// A node and the Pods of one DaemonSet on it.
#[derive(Debug)]
pub(super) struct DaemonNode<'a> {
    pub name: &'a str,
    pub fit: DaemonFit,
    /// The active ones first, and of those the oldest.
    pub pods: Vec<DaemonPod<'a>>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct DaemonPod<'a> {
    pub pod: &'a CachedPod,
    pub is_updated: bool,
    pub is_available: bool,
}

/// How outdated Pods are replaced.
#[derive(Clone, Copy, Debug)]
pub(super) enum DaemonStrategy {
    OnDelete,
    /// The old Pod goes first, while fewer than this many nodes lack an available one.
    Replace(usize),
    /// The new Pod starts beside the old one, on at most this many nodes.
    Surge(usize),
}

#[derive(Debug, Default)]
pub(super) struct DaemonChanges<'a> {
    /// The names of nodes.
    pub creations: Vec<&'a str>,
    pub deletions: Vec<&'a CachedPod>,
}

impl<'a> DaemonNode<'a> {
    fn active(&self) -> impl Iterator<Item = DaemonPod<'a>> {
        self.pods
            .iter()
            .copied()
            .filter(|it| pods::is_active(it.pod))
    }
}

impl DaemonStrategy {
    pub(super) fn of(spec: &DaemonSetSpec, nodes: &[DaemonNode<'_>]) -> Self {
        let strategy = spec.update_strategy.clone().unwrap_or_default();
        let desired = nodes
            .iter()
            .filter(|node| node.fit == DaemonFit::Runs)
            .count();
        let rolling = strategy.rolling_update.unwrap_or_default();
        let [surge, unavailable] = [rolling.max_surge, rolling.max_unavailable].map(|value| {
            usize::try_from(resolve(value.as_ref(), desired as i64, PercentRounding::Up))
                .unwrap_or(0)
        });
        match (strategy.type_.as_deref(), surge) {
            (Some("OnDelete"), _) => Self::OnDelete,
            (_, 0) => Self::Replace(unavailable.max(1)),
            _ => Self::Surge(surge),
        }
    }

    /// Returns the changes, apart from the deletion of Pods that have ended.
    pub(super) fn changes<'a>(self, nodes: &[DaemonNode<'a>]) -> DaemonChanges<'a> {
        let mut changes = DaemonChanges::default();
        let (leaving, staying): (Vec<_>, Vec<_>) =
            nodes.iter().partition(|node| node.fit == DaemonFit::Leaves);
        let evicted = leaving.iter().flat_map(|node| &node.pods).map(|it| it.pod);
        changes
            .deletions
            .extend(evicted.filter(|pod| !pod.is_terminating()));
        match self {
            Self::OnDelete => changes.keep_one(&staying),
            Self::Replace(unavailable_max) => {
                changes.keep_one(&staying);
                changes.replace(&staying, unavailable_max);
            }
            Self::Surge(surge_max) => changes.surge(&staying, surge_max),
        }
        changes
    }
}

impl<'a> DaemonChanges<'a> {
    /// A daemon may hold ports and files of its host, so the next starts only when it is gone.
    fn keep_one(&mut self, nodes: &[&DaemonNode<'a>]) {
        for node in nodes {
            if node.pods.is_empty() && node.fit == DaemonFit::Runs {
                self.creations.push(node.name);
            }
            self.deletions
                .extend(node.active().skip(1).map(|it| it.pod));
        }
    }

    fn replace(&mut self, nodes: &[&DaemonNode<'a>], unavailable_max: usize) {
        let mut allowed = unavailable_max;
        let mut candidates = Vec::new();
        for node in nodes
            .iter()
            .filter(|node| node.fit == DaemonFit::Runs || !node.pods.is_empty())
        {
            let kept = node.active().next();
            let outdated = kept.filter(|it| !it.is_updated).map(|it| it.pod);
            if kept.is_some_and(|it| it.is_available) {
                candidates.extend(outdated);
            } else {
                allowed = allowed.saturating_sub(1);
                self.deletions.extend(outdated);
            }
        }
        self.deletions.extend(candidates.into_iter().take(allowed));
    }

    fn surge(&mut self, nodes: &[&DaemonNode<'a>], surge_max: usize) {
        let mut allowed = surge_max;
        let mut candidates = Vec::new();
        let mut desired = nodes.iter().filter(|node| node.fit == DaemonFit::Runs);
        let is_covered = desired.all(|node| node.active().any(|it| it.is_available));
        for node in nodes {
            let (new, old): (Vec<_>, Vec<_>) = node.active().partition(|it| it.is_updated);
            self.deletions.extend(
                new.iter()
                    .skip(1)
                    .chain(old.iter().skip(1))
                    .map(|it| it.pod),
            );
            let awaits_backoff = node.pods.iter().any(|it| pods::is_finished(it.pod));
            match (new.first(), old.first(), node.fit == DaemonFit::Runs) {
                (Some(new), Some(old), _) if new.is_available || !replicas::is_ready(old.pod) => {
                    self.deletions.push(old.pod);
                }
                (Some(_), Some(_), _) => allowed = allowed.saturating_sub(1),
                (None, Some(_), true) if awaits_backoff => allowed = allowed.saturating_sub(1),
                (None, Some(old), true) if old.is_available => candidates.push(node.name),
                (None, _, true) if !awaits_backoff => self.creations.push(node.name),
                // The node gets no new Pod, so its old one goes when the others can do without it.
                (None, Some(old), false) if is_covered || !old.is_available => {
                    self.deletions.push(old.pod)
                }
                _ => {}
            }
        }
        self.creations.extend(candidates.into_iter().take(allowed));
    }
}
