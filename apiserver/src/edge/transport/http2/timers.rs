//! HTTP/2 keepalive and timeouts: ping a silent client, close an idle connection, and drop one that
//! stops reading.

use std::future::Future;
use std::pin::Pin;
use std::task::Context;
use std::time::Duration;

use tokio::time::{Instant, Sleep};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

/// A client that has sent nothing for this long is pinged, and has the same time again to respond.
const PING_INTERVAL: Duration = Duration::from_secs(30);

/// The time limits of a connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ConnectionTimeouts {
    /// How long a client may be idle, or go without reading its responses.
    pub(crate) idle: Duration,
    /// How long open streams may take to finish after GOAWAY.
    pub(crate) drain: Duration,
}

/// Counters that show whether a connection is active.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ConnectionActivity {
    /// Bytes received.
    pub(super) received: u64,
    /// Bytes sent, if more are pending.
    pub(super) sent_while_pending: Option<u64>,
    /// The latest stream, if no request is in progress.
    pub(super) idle_after_stream: Option<u32>,
}

/// What the connection must do now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TimerAction {
    Nothing,
    Ping,
    GoAway,
    Abort,
}

/// The timers of one connection.
#[derive(Debug)]
pub(super) struct ConnectionTimers {
    timeouts: ConnectionTimeouts,
    timer: Pin<Box<Sleep>>,
    /// Fires when the server stops. None afterwards.
    stop: Option<Pin<Box<WaitForCancellationFutureOwned>>>,
    activity: ConnectionActivity,
    /// When each counter last changed.
    quiet_since: Instant,
    stalled_since: Instant,
    idle_since: Instant,
    has_pinged: bool,
    /// True if the timer has fired since the last call of `take_stall_check`.
    has_fired: bool,
    /// When GOAWAY was sent.
    goaway_at: Option<Instant>,
}

impl ConnectionTimers {
    pub(super) fn new(timeouts: ConnectionTimeouts, shutdown: CancellationToken) -> Self {
        let now = Instant::now();
        let timer = tokio::time::sleep_until(now + timeouts.idle.min(PING_INTERVAL));
        Self {
            timeouts,
            timer: Box::pin(timer),
            stop: Some(Box::pin(shutdown.cancelled_owned())),
            activity: ConnectionActivity::default(),
            quiet_since: now,
            stalled_since: now,
            idle_since: now,
            has_pinged: false,
            has_fired: false,
            goaway_at: None,
        }
    }

    /// Returns the action that is due, and registers a wake-up for the next one.
    pub(super) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        activity: ConnectionActivity,
    ) -> TimerAction {
        let stops = self
            .stop
            .as_mut()
            .is_some_and(|stop| stop.as_mut().poll(cx).is_ready());
        if stops {
            self.stop = None;
        }
        let mut action = if stops {
            self.go_away()
        } else {
            TimerAction::Nothing
        };
        while self.timer.as_mut().poll(cx).is_ready() {
            let now = Instant::now();
            self.has_fired = true;
            action = match self.check(now, activity) {
                TimerAction::Nothing => action,
                other @ (TimerAction::Ping | TimerAction::GoAway | TimerAction::Abort) => other,
            };
            let next = now + self.period();
            self.timer.as_mut().reset(next);
        }
        action
    }

    /// Returns the stall timeout if the streams are due to be checked for stalls.
    pub(super) fn take_stall_check(&mut self) -> Option<Duration> {
        std::mem::take(&mut self.has_fired).then_some(self.timeouts.idle)
    }

    fn period(&self) -> Duration {
        let usual = self.timeouts.idle.min(PING_INTERVAL);
        self.goaway_at
            .map_or(usual, |_| usual.min(self.timeouts.drain))
    }

    fn go_away(&mut self) -> TimerAction {
        let now = Instant::now();
        self.goaway_at = Some(now);
        let next = now + self.period();
        self.timer.as_mut().reset(next);
        TimerAction::GoAway
    }

    fn check(&mut self, now: Instant, activity: ConnectionActivity) -> TimerAction {
        let before = std::mem::replace(&mut self.activity, activity);
        if activity.received != before.received {
            self.quiet_since = now;
            self.has_pinged = false;
        }
        if activity.sent_while_pending.is_none()
            || activity.sent_while_pending != before.sent_while_pending
        {
            self.stalled_since = now;
        }
        if activity.idle_after_stream.is_none()
            || activity.idle_after_stream != before.idle_after_stream
        {
            self.idle_since = now;
        }
        let ConnectionTimeouts { idle, drain } = self.timeouts;
        let is_over = |since: Instant, limit: Duration| now.duration_since(since) >= limit;
        let stops = self.stop.is_none();
        match self.goaway_at {
            _ if is_over(self.stalled_since, idle)
                || is_over(self.quiet_since, PING_INTERVAL * 2) =>
            {
                TimerAction::Abort
            }
            Some(left)
                if is_over(left, drain) && (stops || activity.idle_after_stream.is_some()) =>
            {
                TimerAction::Abort
            }
            None if is_over(self.idle_since, idle) => {
                self.goaway_at = Some(now);
                TimerAction::GoAway
            }
            _ if is_over(self.quiet_since, PING_INTERVAL) && !self.has_pinged => {
                self.has_pinged = true;
                TimerAction::Ping
            }
            _ => TimerAction::Nothing,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    const BUSY: ConnectionActivity = ConnectionActivity {
        received: 1,
        sent_while_pending: None,
        idle_after_stream: None,
    };

    fn timers() -> ConnectionTimers {
        let timeouts = ConnectionTimeouts {
            idle: SECOND * 10,
            drain: SECOND * 5,
        };
        ConnectionTimers::new(timeouts, CancellationToken::new())
    }

    /// Returns the action at each of these seconds while the counters do not change.
    fn actions(
        timers: &mut ConnectionTimers,
        activity: ConnectionActivity,
        seconds: &[u32],
    ) -> Vec<TimerAction> {
        let start = timers.idle_since;
        let look = |second: &u32| timers.check(start + SECOND * *second, activity);
        seconds.iter().map(look).collect()
    }

    #[tokio::test]
    async fn an_idle_connection_gets_goaway_and_is_then_aborted() {
        let idle = ConnectionActivity {
            idle_after_stream: Some(1),
            ..BUSY
        };
        let found = actions(&mut timers(), idle, &[1, 9, 11, 12, 16]);
        assert_eq!(
            found,
            [
                TimerAction::Nothing,
                TimerAction::Nothing,
                TimerAction::GoAway,
                TimerAction::Nothing,
                TimerAction::Abort
            ]
        );
    }

    #[tokio::test]
    async fn a_client_that_stops_reading_is_aborted() {
        let stalled = ConnectionActivity {
            sent_while_pending: Some(7),
            ..BUSY
        };
        let found = actions(&mut timers(), stalled, &[1, 10, 11]);
        assert_eq!(
            found,
            [
                TimerAction::Nothing,
                TimerAction::Nothing,
                TimerAction::Abort
            ]
        );
    }

    #[tokio::test]
    async fn a_silent_client_is_pinged() {
        let found = actions(&mut timers(), BUSY, &[1, 30, 31, 40, 61]);
        let expected = [
            TimerAction::Nothing,
            TimerAction::Nothing,
            TimerAction::Ping,
            TimerAction::Nothing,
            TimerAction::Abort,
        ];
        assert_eq!(found, expected);
        let mut upkeep = timers();
        let talking = |received| ConnectionActivity { received, ..BUSY };
        for received in 1..10 {
            assert_eq!(
                actions(&mut upkeep, talking(u64::from(received)), &[received * 25]),
                [TimerAction::Nothing]
            );
        }
    }
}
