//! All code of the operator API that uses the network or the clock.
#![allow(clippy::disallowed_methods, reason = "this module reads the clock")]

mod cache;

mod response_cache;

pub(crate) mod perform;

pub(crate) mod stream;

pub(super) use cache::OperatorCache;

use super::master_details::MasterDetails;
use crate::operator::OperatorContext;

/// Returns this server's current details.
pub(crate) fn details(context: &OperatorContext) -> MasterDetails {
    MasterDetails {
        info: context.master.master_info().into(),
        server: context.master.server.clone(),
        started: context.master.started,
        now: now(),
        subscribers: context.cache.subscriber_count(),
        counters: context.counters.clone(),
    }
}

/// Returns the current time.
pub(crate) fn now() -> jiff::Timestamp {
    jiff::Timestamp::now()
}
