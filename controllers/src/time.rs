//! `UnixMillis`: an instant. A length of time is a [`Span`].
//!
//! The difference of two instants is a span, and an instant plus a span is an instant. The
//! operators overflow as those of `u64` do, so use the saturating methods for a time that a user or
//! another host has chosen.

use std::ops::{Add, AddAssign, Sub};
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{MicroTime, Time};
use stoa_manifests::duration::Span;
use stoa_manifests::kinds::recovery::{HoldScope, RecoveryStatus};

pub(crate) type TimerQueue<K> = stoa_client::timer_queue::TimerQueue<K, UnixMillis>;
pub(crate) type KeyedTimers<K> = stoa_client::timer_queue::KeyedTimers<K, UnixMillis>;

/// An instant, in whole milliseconds since the Unix epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct UnixMillis(u64);

impl UnixMillis {
    /// The earliest instant, and the default. A timer with this time is due at once.
    pub const EPOCH: Self = Self(0);

    /// The latest instant, which no clock reaches. A period with this end is unlimited.
    pub const NEVER: Self = Self(u64::MAX);

    /// Creates an instant from milliseconds since the epoch.
    #[inline]
    #[must_use]
    pub const fn from_ms(ms: u64) -> Self {
        Self(ms)
    }

    /// Converts a timestamp. One before 1970 becomes [`Self::EPOCH`].
    #[inline]
    #[must_use]
    pub fn from_timestamp(timestamp: Timestamp) -> Self {
        Self::checked_from_timestamp(timestamp).unwrap_or(Self::EPOCH)
    }

    /// Converts a timestamp, unless it is before 1970.
    #[inline]
    #[must_use]
    pub fn checked_from_timestamp(timestamp: Timestamp) -> Option<Self> {
        u64::try_from(timestamp.as_millisecond()).ok().map(Self)
    }

    /// Returns the milliseconds since the epoch.
    #[inline]
    #[must_use]
    pub const fn ms(self) -> u64 {
        self.0
    }

    /// Returns the instant `span` later, at most [`Self::NEVER`].
    #[inline]
    #[must_use]
    pub const fn saturating_add(self, span: Span) -> Self {
        Self(self.0.saturating_add(span.ms()))
    }

    /// Returns the instant `span` earlier, at least [`Self::EPOCH`].
    #[inline]
    #[must_use]
    pub const fn saturating_sub(self, span: Span) -> Self {
        Self(self.0.saturating_sub(span.ms()))
    }

    /// Returns the time since `earlier`, or zero if `earlier` is later.
    #[inline]
    #[must_use]
    pub const fn saturating_since(self, earlier: Self) -> Span {
        Span::from_ms(self.0.saturating_sub(earlier.0))
    }

    /// Returns the time between two instants, in either order.
    #[inline]
    #[must_use]
    pub const fn abs_diff(self, other: Self) -> Span {
        Span::from_ms(self.0.abs_diff(other.0))
    }

    /// Rounds down to a whole second, which is the precision of most timestamps in objects.
    #[inline]
    #[must_use]
    pub const fn whole_second(self) -> Self {
        self.round_down(Span::from_secs(1))
    }

    /// Rounds down to a multiple of `step` since the epoch. `step` must not be zero.
    #[inline]
    #[must_use]
    pub const fn round_down(self, step: Span) -> Self {
        Self(self.0 - self.0 % step.ms())
    }

    /// Rounds up to a multiple of `step` since the epoch. `step` must not be zero.
    #[inline]
    #[must_use]
    pub const fn round_up(self, step: Span) -> Self {
        Self(self.0.next_multiple_of(step.ms()))
    }
}

impl Add<Span> for UnixMillis {
    type Output = Self;

    #[inline]
    fn add(self, span: Span) -> Self {
        Self(self.0 + span.ms())
    }
}

impl Add<Duration> for UnixMillis {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        self.saturating_add(Span::from_ms(
            duration.as_millis().try_into().unwrap_or(u64::MAX),
        ))
    }
}

impl AddAssign<Span> for UnixMillis {
    #[inline]
    fn add_assign(&mut self, span: Span) {
        *self = *self + span;
    }
}

impl Sub<Span> for UnixMillis {
    type Output = Self;

    #[inline]
    fn sub(self, span: Span) -> Self {
        Self(self.0 - span.ms())
    }
}

impl Sub for UnixMillis {
    type Output = Span;

    #[inline]
    fn sub(self, earlier: Self) -> Span {
        Span::from_ms(self.0 - earlier.0)
    }
}

impl From<u64> for UnixMillis {
    #[inline]
    fn from(ms: u64) -> Self {
        Self(ms)
    }
}

impl From<&Time> for UnixMillis {
    #[inline]
    fn from(time: &Time) -> Self {
        Self::from_timestamp(time.0)
    }
}

impl From<&MicroTime> for UnixMillis {
    #[inline]
    fn from(time: &MicroTime) -> Self {
        Self::from_timestamp(time.0)
    }
}

/// The deadlines of [`RecoveryStatus`], which pause during an outage, for instants and spans.
pub(crate) trait PausedDeadlines {
    /// See [`RecoveryStatus::deadline_ms`].
    fn deadline(&self, scope: HoldScope, since: UnixMillis, duration: Span) -> Option<UnixMillis>;

    /// See [`RecoveryStatus::after_outages_ms`].
    fn after_outages(&self, scope: HoldScope, since: UnixMillis, duration: Span) -> UnixMillis;

    /// See [`RecoveryStatus::expiry_ms`].
    fn expiry(&self, end: UnixMillis) -> UnixMillis;
}

impl PausedDeadlines for RecoveryStatus {
    fn deadline(&self, scope: HoldScope, since: UnixMillis, duration: Span) -> Option<UnixMillis> {
        self.deadline_ms(scope, since.0, duration.ms())
            .map(UnixMillis)
    }

    fn after_outages(&self, scope: HoldScope, since: UnixMillis, duration: Span) -> UnixMillis {
        UnixMillis(self.after_outages_ms(scope, since.0, duration.ms()))
    }

    fn expiry(&self, end: UnixMillis) -> UnixMillis {
        UnixMillis(self.expiry_ms(end.0))
    }
}
