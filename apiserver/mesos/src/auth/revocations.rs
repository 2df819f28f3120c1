//! A cache of user Revocations, which invalidate passwords as well as tokens.

use std::collections::BTreeMap;

use client::ListWatchUpdate;
use jiff::Timestamp;
use kube::ResourceExt;
use manifests::kinds::Revocation;

/// Maps a Revocation's name to a user and a time in Unix seconds. The user's credentials issued up
/// to that time are revoked.
type RevokedUsers = BTreeMap<String, (String, i64)>;

/// All Revocations that name a user.
#[derive(Default)]
pub(super) struct Revocations {
    /// `None` until the initial list is complete.
    synced: Option<RevokedUsers>,
    /// The Revocations received so far while a list is in progress.
    listing: Option<RevokedUsers>,
}

impl Revocations {
    /// Returns true once the initial list is complete.
    pub(super) fn is_synced(&self) -> bool {
        self.synced.is_some()
    }

    /// Applies a change to a Revocation.
    pub(super) fn apply(&mut self, change: ListWatchUpdate<Revocation>) {
        let entries = self.listing.as_mut().or(self.synced.as_mut());
        match change {
            ListWatchUpdate::Reset => self.listing = Some(RevokedUsers::new()),
            ListWatchUpdate::Item(revocation) => {
                let name = revocation.name_any();
                let until = revocation
                    .spec
                    .issued_before
                    .or(revocation.metadata.creation_timestamp);
                if let (Some(entries), Some(user)) = (entries, revocation.spec.user) {
                    entries.insert(
                        name,
                        (user, until.map_or(i64::MAX, |time| time.0.as_second())),
                    );
                }
            }
            ListWatchUpdate::Deleted(revocation) => {
                if let Some(entries) = entries {
                    entries.remove(&revocation.name_any());
                }
            }
            ListWatchUpdate::Synced(_) => self.synced = self.listing.take().or(self.synced.take()),
        }
    }

    /// Returns true if the credential issued to `user` at `issued_at` is revoked. As with tokens, a
    /// credential issued in the same second as the Revocation counts as revoked.
    pub(super) fn is_revoked(&self, user: &str, issued_at: Timestamp) -> bool {
        let mut entries = self.synced.iter().flat_map(RevokedUsers::values);
        entries.any(|(revoked, until_s)| revoked == user && issued_at.as_second() <= *until_s)
    }
}
