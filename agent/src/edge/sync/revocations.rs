//! Keeps the servers' copy of their Revocations in memory, and returns it to a restored cluster
//! (docs/decisions/105-restored-credentials.md).

use stoa_manifests::wire::{Heartbeat, RevocationsCopy};

#[derive(Debug, Default)]
pub(super) struct KeptRevocations {
    /// The id of the cluster that has acknowledged the last heartbeat.
    cluster: String,
    current: Option<RevocationsCopy>,
    /// The copy of the cluster before it, until a heartbeat has delivered that.
    former: Option<RevocationsCopy>,
}

impl KeptRevocations {
    pub(super) fn add_to(&self, heartbeat: Heartbeat) -> Heartbeat {
        Heartbeat {
            revocations_version: Some(self.current.as_ref().map_or(0, |copy| copy.version)),
            former_revocations: self.former.clone(),
            ..heartbeat
        }
    }

    pub(super) fn on_ack(&mut self, cluster: &str, copy: Option<RevocationsCopy>) {
        self.former = None;
        if self.cluster != cluster {
            cluster.clone_into(&mut self.cluster);
            self.former = self.current.take();
        }
        if copy.is_some() {
            self.current = copy;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_copy_is_returned_once_to_another_cluster() {
        let copy = |version| RevocationsCopy {
            version,
            ..RevocationsCopy::default()
        };
        let mut kept = KeptRevocations::default();
        for (cluster, received, version, returned) in [
            ("1", None, 0, None),
            ("1", Some(7), 7, None),
            ("1", None, 7, None),
            ("2", Some(3), 3, Some(7)),
            ("2", None, 3, None),
            ("3", None, 0, Some(3)),
        ] {
            kept.on_ack(cluster, received.map(copy));
            let next = kept.add_to(Heartbeat::default());
            assert_eq!(next.revocations_version, Some(version));
            assert_eq!(next.former_revocations, returned.map(copy));
        }
    }
}
