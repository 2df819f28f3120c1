//! Decides whether an agent process may take its identity over from the *holder*: the process in the
//! Agent's `status.bootId`.
//!
//! After a reboot, a data directory looks exactly like a copy on another host. The difference is that
//! the holder of a copied one still sends heartbeats (decision 065).

use stoa_manifests::wire::HolderActivity;

/// The shortest silence that shows that the holder is gone: two and a half default heartbeat
/// intervals. A copy may have been started with a shorter interval than the holder's.
const SILENCE_MIN_MS: u64 = 10_000;

/// This many heartbeats show that the holder is alive. One may be a dead process's last, and late.
const HEARTBEATS_ALIVE: u64 = 2;

/// What this data directory shows about the holder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HolderOrigin {
    /// It has used this very directory in this boot, so the directory's lock proves that it has exited.
    Predecessor,
    /// It may have used this directory before a reboot, or the one of which this is a copy.
    Unknown,
    /// It has never used this directory.
    Foreign,
}

/// The holder, as the Agent object describes it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct IdentityHolder {
    pub(crate) origin: HolderOrigin,
    /// Whether it has advertised the address of this host.
    pub(crate) has_own_address: bool,
    /// Whether it has timed out or reported its shutdown.
    pub(crate) is_unreachable: bool,
    /// Whether the object is from a snapshot. The process may then be long gone.
    pub(crate) is_from_snapshot: bool,
}

/// What an agent process must do next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TakeoverVerdict {
    TakeOver,
    /// Observe the holder again.
    Wait,
    /// Another host has the identity. This is permanent: that host's later silence may be a reboot
    /// or a partition.
    Duplicate,
}

/// Consecutive observations of one holder. Start a new one after a failed request.
#[derive(Debug)]
pub(crate) struct HolderWatch {
    silence_ms: u64,
    /// The leader's count at the last observation. A new leader starts again at zero.
    counted: Option<u64>,
    /// The holder's heartbeats since the first observation.
    heard: u64,
    /// The first observation, or the last one with a new heartbeat.
    quiet_since_ms: u64,
}

impl IdentityHolder {
    /// Whether this is an ordinary restart, which needs no observation.
    pub(crate) fn has_exited(&self) -> bool {
        self.origin == HolderOrigin::Predecessor && self.has_own_address
    }
}

impl HolderWatch {
    pub(crate) fn new(heartbeat_ms: u64, now_ms: u64) -> Self {
        Self {
            silence_ms: (heartbeat_ms.saturating_mul(5) / 2).max(SILENCE_MIN_MS),
            counted: None,
            heard: 0,
            quiet_since_ms: now_ms,
        }
    }

    /// Whether a live holder would have sent a heartbeat, or registered again, by now.
    pub(crate) const fn has_lasted(&self, now_ms: u64) -> bool {
        now_ms.saturating_sub(self.quiet_since_ms) >= self.silence_ms
    }

    /// Takes one observation. There is no `activity` if the Agent has lost its holder since it was read,
    /// as when it was created again.
    pub(crate) fn observe(
        &mut self,
        holder: IdentityHolder,
        activity: Option<HolderActivity>,
        now_ms: u64,
    ) -> TakeoverVerdict {
        // At this host's own address, a foreign holder means that the disk was rolled back.
        let is_elsewhere = !holder.has_own_address && !holder.is_from_snapshot;
        if holder.origin == HolderOrigin::Foreign && is_elsewhere {
            return TakeoverVerdict::Duplicate;
        }
        let Some(activity) = activity else {
            return TakeoverVerdict::TakeOver;
        };
        let before = self.counted.replace(activity.heartbeats);
        if let Some(before) = before.filter(|before| *before < activity.heartbeats) {
            self.heard += activity.heartbeats - before;
            self.quiet_since_ms = now_ms;
        }
        let is_silent_for = |ms: u64| holder.is_unreachable || activity.silent_ms >= ms;
        let is_gone = if holder.has_own_address {
            is_silent_for(self.silence_ms) || holder.is_from_snapshot && activity.heartbeats == 0
        } else {
            // The host that kept the address goes first, also if both return at the same time.
            is_silent_for(self.silence_ms.saturating_mul(2)) && self.has_lasted(now_ms)
        };
        if self.heard >= HEARTBEATS_ALIVE {
            TakeoverVerdict::Duplicate
        } else if is_gone {
            TakeoverVerdict::TakeOver
        } else {
            TakeoverVerdict::Wait
        }
    }
}

#[cfg(test)]
mod tests {
    use super::HolderOrigin::{Foreign, Predecessor, Unknown};
    use super::TakeoverVerdict::{Duplicate, TakeOver, Wait};
    use super::*;

    const HERE: IdentityHolder = IdentityHolder {
        origin: Unknown,
        has_own_address: true,
        is_unreachable: false,
        is_from_snapshot: false,
    };
    const ELSEWHERE: IdentityHolder = IdentityHolder {
        has_own_address: false,
        ..HERE
    };

    /// Observes every second, and returns the verdict and its second. `leader` returns the holder's
    /// heartbeats and its seconds of silence.
    fn decide(holder: IdentityHolder, leader: fn(u64) -> (u64, u64)) -> (TakeoverVerdict, u64) {
        let mut watch = HolderWatch::new(4_000, 0);
        let verdicts = (0..100).map(|second| {
            let (heartbeats, silent_s) = leader(second);
            let activity = HolderActivity {
                heartbeats,
                silent_ms: silent_s * 1_000,
            };
            (
                watch.observe(holder, Some(activity), second * 1_000),
                second,
            )
        });
        { verdicts }.find(|(verdict, _)| *verdict != Wait).unwrap()
    }

    #[test]
    fn a_reboot_waits_only_until_the_previous_process_is_silent() {
        assert_eq!(decide(HERE, |s| (7, s + 40)), (TakeOver, 0));
        assert_eq!(decide(HERE, |s| (7, s + 3)), (TakeOver, 7), "a fast one");
        assert_eq!(decide(HERE, |s| (0, s)), (TakeOver, 10), "with the leader");
        let late = |s: u64| s.checked_sub(2).map_or((7, s), |since| (8, since));
        assert_eq!(decide(HERE, late), (TakeOver, 12), "a late heartbeat");
        let stopped = IdentityHolder {
            is_unreachable: true,
            ..HERE
        };
        assert_eq!(decide(stopped, |s| (7, s)), (TakeOver, 0));
    }

    #[test]
    fn a_host_at_a_new_address_lets_the_old_one_go_first() {
        assert_eq!(decide(ELSEWHERE, |s| (7, s + 400)), (TakeOver, 10));
        assert_eq!(decide(ELSEWHERE, |s| (0, s)), (TakeOver, 20));
    }

    #[test]
    fn a_live_holder_keeps_its_identity() {
        for holder in [HERE, ELSEWHERE] {
            assert_eq!(decide(holder, |s| (50 + s / 4, s % 4)), (Duplicate, 8));
            let new_leader = |s: u64| s.checked_sub(3).map_or((50, s), |s| (s / 4, s % 4));
            assert_eq!(decide(holder, new_leader), (Duplicate, 11));
        }
        let slow_return = |s: u64| s.checked_sub(17).map_or((0, s), |s| (1 + s / 4, s % 4));
        assert_eq!(decide(ELSEWHERE, slow_return), (Duplicate, 21), "an outage");
    }

    #[test]
    fn only_a_foreign_holder_at_another_address_proves_a_second_host() {
        for (holder, is_from_snapshot, verdict) in [
            (ELSEWHERE, false, (Duplicate, 0)),
            (HERE, false, (TakeOver, 10)),
            (HERE, true, (TakeOver, 0)),
            (ELSEWHERE, true, (TakeOver, 20)),
        ] {
            let holder = IdentityHolder {
                origin: Foreign,
                is_from_snapshot,
                ..holder
            };
            assert_eq!(decide(holder, |s| (0, s)), verdict, "{holder:?}");
        }
    }

    #[test]
    fn a_restart_and_an_agent_without_a_holder_cause_no_wait() {
        let origin = Predecessor;
        assert!(IdentityHolder { origin, ..HERE }.has_exited());
        let cloned_with_memory = IdentityHolder {
            origin,
            ..ELSEWHERE
        };
        assert!(!cloned_with_memory.has_exited());
        assert_eq!(HolderWatch::new(4_000, 0).observe(HERE, None, 0), TakeOver);
    }
}
