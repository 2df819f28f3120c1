//! The request rates that Throttle objects allow. `flow_control.rs` enforces them.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use stoa_manifests::kinds::{GROUP, Throttle, ThrottleSpec};
use stoa_objects::derived::{Derive, Derived, KeyRevision};
use stoa_objects::user::User;
use stoa_objects::{keys, object};
use stoa_registry::authorize::{Authorizer, is_superuser};
use stoa_store::{KvItem, ReplicatedStore};

/// Requests per second, by user.
#[derive(Debug)]
pub(crate) struct ThrottleRates(pub(crate) BTreeMap<String, u32>);

/// Returns the user's limit, which is at least 1.
pub(crate) fn requests_per_second(
    rates: &Derived<ThrottleRates>,
    store: &ReplicatedStore,
    user: &User,
) -> Option<u32> {
    // An administrator must be able to delete any Throttle, and an agent to send its heartbeats.
    if is_superuser(user) || Authorizer::is_hard_wired(user) {
        return None;
    }
    let rates = rates.at(&store.view());
    rates.0.get(&user.name).copied()
}

impl Derive for ThrottleRates {
    type Part = Option<ThrottleSpec>;

    fn prefix() -> Bytes {
        keys::resource_prefix(GROUP, "throttles")
    }

    fn part(item: &KvItem) -> Self::Part {
        object::decode_as::<Throttle>(&item.value).map(|throttle| throttle.spec)
    }

    fn whole(parts: &[(KeyRevision, Arc<Self::Part>)]) -> Self {
        let mut rates = BTreeMap::new();
        for spec in parts.iter().flat_map(|(_, spec)| &**spec) {
            let lowest = rates.entry(spec.user.clone()).or_insert(u32::MAX);
            *lowest = spec.requests_per_second.clamp(1, *lowest);
        }
        Self(rates)
    }
}
