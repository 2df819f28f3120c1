//! The load of an account. Offers are no load, so that an unused one does not change which agent is best.

use std::borrow::Cow;

use stoa_manifests::resources::{Ratio, Resources};

use super::{AgentAccount, AgentLoad};

impl AgentAccount {
    /// Returns the load: the largest fraction of any resource that is used or reserved.
    #[must_use]
    pub fn load(&self) -> Ratio {
        self.load.share
    }

    /// Returns the load after an additional charge of `more` from unreserved resources.
    #[must_use]
    pub(crate) fn load_with(&self, more: &Resources) -> Ratio {
        AgentLoad::new(&self.total, &self.free_or_offered().saturating_sub(more)).share
    }

    /// Returns the unreserved resources that would be free without offers. That is less than `free` plus
    /// `offered` while a binding waits for an offer to be rescinded.
    pub(super) fn free_or_offered(&self) -> Cow<'_, Resources> {
        if self.offered.is_zero() {
            return Cow::Borrowed(&self.free);
        }
        let used = self.unreserved.saturating_sub(&self.offered);
        let used = self
            .charged_by_reservation
            .values()
            .fold(used, |sum, part| sum.saturating_add(part));
        Cow::Owned(
            self.total
                .saturating_sub(&used)
                .saturating_sub(&self.unused_holds(None)),
        )
    }

    /// Like [`Self::free_upper_bound`], for a task that may take the place of offers.
    pub(crate) fn usable_upper_bound(&self) -> Cow<'_, Resources> {
        if self.offered.is_zero() {
            self.free_upper_bound()
        } else {
            Cow::Owned(self.free_upper_bound().saturating_add(&self.offered))
        }
    }
}
