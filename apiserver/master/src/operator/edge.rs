//! All code of the operator API that uses the network or the clock.
#![allow(clippy::disallowed_methods, reason = "this module reads the clock")]

mod cache;

mod response_cache;

pub(crate) mod perform;

pub(crate) mod stream;

pub use cache::OperatorCache;

use super::master_details::MasterDetails;
use crate::context::MasterContext;

/// Returns this server's current details.
pub(crate) fn details(context: &MasterContext) -> MasterDetails {
    MasterDetails {
        info: context.master_info(),
        server: context.server.clone(),
        started: context.started,
        now: now(),
        listeners: context.cache.listeners(),
    }
}

/// Returns the current time.
pub(crate) fn now() -> jiff::Timestamp {
    jiff::Timestamp::now()
}
