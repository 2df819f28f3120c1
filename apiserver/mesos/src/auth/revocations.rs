//! A cache of user Revocations, which invalidate passwords as well as tokens.

use jiff::Timestamp;
use stoa_client::{ListWatchUpdate, Reflector};
use stoa_manifests::kinds::Revocation;

/// All Revocations that name a user: the user, and a time in Unix seconds. The user's credentials
/// issued up to that time are revoked.
#[derive(Default)]
pub(super) struct Revocations(Reflector<(String, i64)>);

impl Revocations {
    /// Returns true once the initial list is complete.
    pub(super) fn is_synced(&self) -> bool {
        self.0.is_synced()
    }

    /// Applies a change to a Revocation.
    pub(super) fn apply(&mut self, change: &ListWatchUpdate<Revocation>) {
        self.0.apply(change, |revocation| {
            let created = revocation.metadata.creation_timestamp.as_ref();
            let until = revocation.spec.issued_before.as_ref().or(created);
            let until_s = until.map_or(i64::MAX, |time| time.0.as_second());
            Some((revocation.spec.user.clone()?, until_s))
        });
    }

    /// Returns true if the credential issued to `user` at `issued_at` is revoked. As with tokens, a
    /// credential issued in the same second as the Revocation counts as revoked.
    pub(super) fn is_revoked(&self, user: &str, issued_at: Timestamp) -> bool {
        let mut entries = self.0.records().values();
        entries.any(|(revoked, until_s)| revoked == user && issued_at.as_second() <= *until_s)
    }
}
