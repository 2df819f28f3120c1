//! The Revocations of users, which end their passwords as they end their tokens.

use std::collections::BTreeMap;

use client::Change;
use jiff::Timestamp;
use kube::ResourceExt;
use manifests::kinds::Revocation;

/// By the name of a Revocation: its user, and the second up to which their credentials are revoked.
type Entries = BTreeMap<String, (String, i64)>;

/// All Revocations that name a user.
#[derive(Default)]
pub(super) struct Revocations {
    /// None before the first list is complete.
    known: Option<Entries>,
    /// The list that is being read.
    listing: Option<Entries>,
}

impl Revocations {
    /// True once all have been read.
    pub(super) fn is_listed(&self) -> bool {
        self.known.is_some()
    }

    /// Applies a change.
    pub(super) fn take(&mut self, change: Change<Revocation>) {
        let entries = self.listing.as_mut().or(self.known.as_mut());
        match change {
            Change::Reset => self.listing = Some(Entries::new()),
            Change::Item(revocation) => {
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
            Change::Gone(revocation) => {
                if let Some(entries) = entries {
                    entries.remove(&revocation.name_any());
                }
            }
            Change::Synced(_) => self.known = self.listing.take().or(self.known.take()),
        }
    }

    /// Whether a credential is revoked. One from the very second of a Revocation is, as with tokens.
    pub(super) fn covers(&self, user: &str, issued_at: Timestamp) -> bool {
        let mut entries = self.known.iter().flat_map(Entries::values);
        entries.any(|(revoked, until_s)| revoked == user && issued_at.as_second() <= *until_s)
    }
}
