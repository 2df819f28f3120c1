//! `PlannedLaunches`: the tasks that the accepts of a request bind. The plan commits only if the leader's
//! allocator allows them (decision 071).

use std::collections::BTreeMap;

use stoa_manifests::accept::{AcceptRefusal, LaunchRefusal, LaunchReview, RefusalCause};
use stoa_manifests::kinds::GROUP;
use stoa_objects::status::{GroupResource, StatusCause, StatusError};

/// What a plan launches.
#[derive(Debug, Default)]
pub struct PlannedLaunches {
    /// The request to the allocator.
    pub review: LaunchReview,
    /// One for each of its launches.
    pub(crate) accepts: Vec<PlannedAccept>,
}

/// Where an accept is in its request.
#[derive(Debug)]
pub(crate) struct PlannedAccept {
    /// The index of its operation, if the request is a transaction.
    pub operation: Option<usize>,
    /// The name of the offer in its URL.
    pub name: String,
    /// The uids of the tasks that may wait instead of starting, by their path in the body.
    pub may_wait: BTreeMap<String, String>,
}

impl PlannedLaunches {
    /// Whether the plan launches nothing.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.accepts.is_empty()
    }

    /// Returns the uids of the tasks that a `maxRunning` refuses, and that may wait for it.
    #[must_use]
    pub fn capped(&self, refusals: &[LaunchRefusal]) -> Vec<String> {
        let uid_of = |LaunchRefusal { launch, refusal }: &LaunchRefusal| {
            if refusal.cause != RefusalCause::MaxRunningReached {
                return None;
            }
            let path = refusal.field.split('.').next()?;
            self.accepts.get(*launch)?.may_wait.get(path).cloned()
        };
        refusals.iter().filter_map(uid_of).collect()
    }

    /// Returns the failure of the first accept that is refused.
    #[must_use]
    pub fn failure(&self, refusals: &[LaunchRefusal]) -> StatusError {
        let first = refusals.iter().map(|it| it.launch).min();
        let Some(accept) = first.and_then(|at| self.accepts.get(at)) else {
            return StatusError::internal("the allocator has refused an unknown accept");
        };
        let own = refusals.iter().filter(|it| Some(it.launch) == first);
        let own: Vec<&AcceptRefusal> = own.map(|it| &it.refusal).collect();
        let causes = own.iter().map(|it| cause(it)).collect();
        let failure = match own.iter().find(|it| is_conflict(it)) {
            Some(stale) => {
                let offers = GroupResource::new(GROUP, "offers");
                StatusError::conflict(&offers, &accept.name, &stale.message).with_causes(causes)
            }
            None => StatusError::invalid(GROUP, "Offer", &accept.name, causes),
        };
        match accept.operation {
            Some(n) => failure.with_path_prefix(&format!("operations[{n}]")),
            None => failure,
        }
    }
}

/// Whether the cluster has changed since the offer (409), as opposed to a task that does not fit it (422).
const fn is_conflict(refusal: &AcceptRefusal) -> bool {
    matches!(
        refusal.cause,
        RefusalCause::OfferEnded
            | RefusalCause::TaskNotPending
            | RefusalCause::AgentUnavailable
            | RefusalCause::ClaimUnavailable
    )
}

fn cause(refusal: &AcceptRefusal) -> StatusCause {
    let mut cause = StatusCause::invalid_because(refusal.field.clone(), refusal);
    cause.reason = refusal.cause.reason();
    if is_conflict(refusal) {
        cause.message.clone_from(&refusal.message);
    }
    cause
}
