//! `OfferPacing`: the least time between two offers of one agent to one Mesos framework.
//!
//! While short tasks end one after another, each would otherwise cause an offer of its own, which takes three
//! writes. An offer that has to wait stays a draft. It is charged, so the DRF order is the same, and later
//! rounds add to it.

use std::collections::BTreeMap;

use stoa_manifests::duration::Span;

use crate::model::{ObjectKey, ObjectName};
use crate::time::UnixMillis;
use crate::tracked_offers::{OfferIndex, TrackedOffer};

const OFFER_INTERVAL: Span = Span::from_ms(25);

/// The recent offers, and the drafts that wait because of them.
#[derive(Debug, Default)]
pub(super) struct OfferPacing {
    /// By framework and agent: when the next offer may be published.
    not_before: BTreeMap<(ObjectKey, ObjectName), UnixMillis>,
    /// In the order of their creation.
    waiting: Vec<ObjectKey>,
}

impl OfferPacing {
    /// Takes a round's new drafts. Returns those of this and earlier rounds that are to be published now.
    pub(super) fn take_due(
        &mut self,
        offers: &OfferIndex,
        created: Vec<ObjectKey>,
        is_paced: impl Fn(&ObjectKey) -> bool,
        now: UnixMillis,
    ) -> Vec<ObjectKey> {
        let pair =
            |offer: &TrackedOffer| (offer.target.framework.clone(), offer.target.agent.clone());
        let keys = std::mem::take(&mut self.waiting).into_iter().chain(created);
        let drafts = keys.filter_map(|key| offers.get(&key));
        let (waiting, due): (Vec<_>, Vec<_>) =
            drafts.partition(|draft| self.not_before.contains_key(&pair(draft)));

        self.waiting = waiting.iter().map(|draft| draft.key.clone()).collect();
        for offer in due.iter().filter(|offer| is_paced(offer.framework())) {
            self.not_before.insert(pair(offer), now + OFFER_INTERVAL);
        }
        due.iter().map(|offer| offer.key.clone()).collect()
    }

    /// Ends the intervals that have passed. Returns true if a draft may now be due.
    pub(super) fn expire(&mut self, now: UnixMillis) -> bool {
        let count = self.not_before.len();
        self.not_before.retain(|_, until| *until > now);
        self.not_before.len() < count && !self.waiting.is_empty()
    }

    /// Returns when the next interval ends, if any draft waits.
    pub(super) fn next_wake(&self) -> Option<UnixMillis> {
        self.waiting.first()?;
        self.not_before.values().min().copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ledger::ChargeTarget;

    fn key(name: &str) -> ObjectKey {
        ObjectKey {
            namespace: "default".into(),
            name: name.into(),
        }
    }

    #[test]
    fn only_a_second_offer_of_the_agent_to_the_framework_waits() {
        let mut offers = OfferIndex::default();
        let mut draft = |name, framework, agent: &str| {
            let target = ChargeTarget {
                framework: key(framework),
                pool: None,
                agent: agent.into(),
                source: None,
            };
            offers.insert(TrackedOffer::new(key(name), target, "pool".into()));
            key(name)
        };
        let first = vec![draft("a", "paced", "n1"), draft("b", "other", "n1")];
        let second = vec![
            draft("c", "paced", "n1"),
            draft("d", "paced", "n2"),
            draft("e", "other", "n1"),
        ];
        let is_paced = |framework: &ObjectKey| *framework == key("paced");
        let at = UnixMillis::from_ms;

        let mut pacing = OfferPacing::default();
        let due = pacing.take_due(&offers, first.clone(), is_paced, at(0));
        assert_eq!((due, pacing.next_wake()), (first, None));
        let due = pacing.take_due(&offers, second, is_paced, at(10));
        assert_eq!(due, [key("d"), key("e")]);

        assert_eq!(pacing.next_wake(), Some(at(25)));
        assert!(!pacing.expire(at(24)));
        assert!(pacing.expire(at(25)));
        let due = pacing.take_due(&offers, Vec::new(), is_paced, at(25));
        assert_eq!((due, pacing.next_wake()), (vec![key("c")], None));
    }
}
