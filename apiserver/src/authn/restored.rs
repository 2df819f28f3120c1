//! Decides on credentials that are older than a restore (docs/decisions/105-restored-credentials.md).

use std::sync::Arc;

use bytes::Bytes;
use stoa_manifests::kinds::GROUP;
use stoa_manifests::kinds::recovery::{RecoveryState, unix_ms};
use stoa_objects::derived::{Derive, KeyRevision};
use stoa_objects::status::StatusError;
use stoa_objects::{keys, object};
use stoa_store::KvItem;

/// What the RecoveryState says of credentials. Times are Unix seconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct CredentialCutoffs {
    /// The cluster that has written the state.
    cluster: Option<u128>,
    held_before_s: Option<u64>,
    revoked_before_s: Option<u64>,
}

impl Derive for CredentialCutoffs {
    type Part = Self;

    fn prefix() -> Bytes {
        keys::resource_prefix(GROUP, "recoverystates")
    }

    fn part(item: &KvItem) -> Self {
        let Some(RecoveryState { spec, status, .. }) = object::decode_as(&item.value) else {
            return Self::default();
        };
        Self {
            cluster: status.and_then(|status| status.cluster?.parse().ok()),
            held_before_s: spec.hold_credentials_before.map(|at| unix_ms(&at) / 1_000),
            revoked_before_s: (spec.revoke_credentials_before).map(|at| unix_ms(&at) / 1_000),
        }
    }

    fn whole(parts: &[(KeyRevision, Arc<Self>)]) -> Self {
        parts.first().map(|(_, part)| **part).unwrap_or_default()
    }
}

impl CredentialCutoffs {
    /// Returns those of the cluster that was restored at `restored_s`. Its servers respond before its
    /// first leader has recorded the hold.
    pub(crate) fn in_cluster(mut self, cluster: u128, restored_s: u64) -> Self {
        if self.cluster.is_some_and(|recorded| recorded != cluster) {
            self.held_before_s = Some(restored_s);
        }
        self
    }

    /// Returns those of a server that started at this time. It has written its kubeconfig then, which
    /// must work even if the cluster formed later, or while a clock was ahead.
    pub(crate) fn at_most(self, started_s: u64) -> Self {
        Self {
            held_before_s: self.held_before_s.map(|at_s| at_s.min(started_s)),
            revoked_before_s: self.revoked_before_s.map(|at_s| at_s.min(started_s)),
            ..self
        }
    }

    /// Checks a credential by its issue time. One without that is held, but never revoked, because its
    /// successors could not be told from it.
    ///
    /// # Errors
    /// 401.
    pub(crate) fn check(self, issued_s: Option<u64>) -> Result<(), StatusError> {
        if (issued_s.zip(self.revoked_before_s)).is_some_and(|(issued_s, at_s)| issued_s < at_s) {
            return Err(older_than_restore());
        }
        if (self.held_before_s).is_some_and(|at_s| issued_s.is_none_or(|issued_s| issued_s < at_s))
        {
            return Err(StatusError::unauthorized_text(
                "the cluster was restored, and holds earlier credentials because some may have been \
                 revoked. An administrator admits them with `stoa recovery keep credentials`, using \
                 the new kubeconfig in a server's data directory",
            ));
        }
        Ok(())
    }
}

/// The failure for a credential that a restore has ended permanently.
pub(crate) fn older_than_restore() -> StatusError {
    StatusError::unauthorized_text(
        "this credential is older than the cluster's restore, which has ended it: get a new one",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn accepted(cutoffs: CredentialCutoffs) -> [bool; 4] {
        [None, Some(98), Some(99), Some(100)].map(|issued_s| cutoffs.check(issued_s).is_ok())
    }

    #[test]
    fn older_credentials_are_held_or_revoked() {
        let kept = CredentialCutoffs {
            cluster: Some(1),
            ..CredentialCutoffs::default()
        };
        assert_eq!(accepted(kept.in_cluster(1, 100)), [true; 4]);

        let held = kept.in_cluster(2, 100);
        assert_eq!(accepted(held), [false, false, false, true]);
        assert_eq!(accepted(held.at_most(99)), [false, false, true, true]);
        assert_eq!(accepted(held.at_most(500)), accepted(held));

        let discarded = CredentialCutoffs {
            revoked_before_s: Some(100),
            ..kept
        };
        assert_eq!(accepted(discarded), [true, false, false, true]);
    }
}
