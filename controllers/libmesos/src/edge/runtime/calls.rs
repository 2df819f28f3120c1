//! The thread that sends a driver's calls: delivery, completion and backoff.

use std::time::Duration;

use super::{DriverRuntime, RuntimeState, SubscriptionSession, call_outcome};
use crate::driver::{CallOutcome, DriverCall, DriverProtocol};
use crate::edge::connection::{MasterConnection, hang_up};
use crate::edge::system;

/// Backoff range for retrying a call to a busy server.
const BUSY_BACKOFF_MS: std::ops::Range<u64> = 100..2_000;

impl<P: DriverProtocol + Send + 'static> DriverRuntime<P> {
    pub(super) fn run_calls(&self) {
        let mut open: Option<(SubscriptionSession, MasterConnection)> = None;
        let mut backoff_ms = BUSY_BACKOFF_MS.start;
        let next = |state: &mut RuntimeState<P>| {
            let session = state.session.clone()?;
            let (call, bytes) = state.driver.next_call()?;
            Some((session, call, bytes))
        };
        while let Some((session, call, bytes)) = self.wait_for(next) {
            let outcome = self.deliver(&session, &mut open, &bytes);
            if self.complete_call(&session, call, outcome) {
                backoff_ms = BUSY_BACKOFF_MS.start;
            } else {
                drop(self.wait_while(Duration::from_millis(backoff_ms), |state| {
                    !state.driver.is_finished() && session.is_same(state.session.as_ref())
                }));
                backoff_ms = (backoff_ms * 2).min(BUSY_BACKOFF_MS.end);
            }
        }
    }

    /// Reports the outcome of a call to the driver. Returns true if the server accepted the call or
    /// refused it permanently.
    ///
    /// The lock is held from the session comparison until the outcome is recorded. Otherwise a
    /// stream opened in between would be marked as broken, and no call would be sent on that
    /// stream.
    fn complete_call(
        &self,
        session: &SubscriptionSession,
        call: DriverCall,
        mut outcome: CallOutcome,
    ) -> bool {
        self.with_state(|state| {
            let is_current = session.is_same(state.session.as_ref());
            match outcome {
                CallOutcome::Accepted
                | CallOutcome::Failed(_)
                | CallOutcome::Unknown
                | CallOutcome::Busy => {}
                // The call was sent for an earlier stream, so retry it: the current server may
                // accept it.
                CallOutcome::Unreachable | CallOutcome::Stale(_) | CallOutcome::Refused(_)
                    if !is_current =>
                {
                    outcome = CallOutcome::Busy;
                }
                CallOutcome::Unreachable | CallOutcome::Stale(_) => hang_up(&session.socket),
                CallOutcome::Refused(_) => {}
            }
            let is_done = matches!(outcome, CallOutcome::Accepted | CallOutcome::Refused(_));
            state.driver.complete_call(call, outcome, system::now());
            is_done
        })
    }

    fn deliver(
        &self,
        session: &SubscriptionSession,
        open: &mut Option<(SubscriptionSession, MasterConnection)>,
        call: &[u8],
    ) -> CallOutcome {
        let kept = open
            .take()
            .filter(|(owner, _)| owner.is_same(Some(session)))
            .and_then(|(_, connection)| connection.if_idle());
        let connection = kept.map_or_else(|| (self.target.connect)(&session.address), Ok);
        let Ok(mut connection) = connection else {
            return CallOutcome::Unreachable;
        };
        let headers = self.headers(session.id.as_deref());
        let Ok(response) = connection.call(P::PATH, &headers, call) else {
            return CallOutcome::Unknown;
        };
        *open = Some((session.clone(), connection));
        call_outcome(response)
    }
}
