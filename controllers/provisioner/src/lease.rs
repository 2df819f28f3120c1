//! `GroupLease`: lets one provisioner of a group act at a time.
//!
//! The lease is in the group's status. Clocks are never compared: a standby takes over when it has
//! seen no change for [`LEASE_MS`], and the holder has given up before that.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use serde_json::{Value, json};
use stoa_manifests::kinds::AgentGroup;
use stoa_manifests::kinds::agent_group::{LEASE_MS, ProvisionerLease};

const RENEW_MS: u64 = 3_000;

/// How long the holder acts after it has sent a renewal. The rest of the lease is for its start
/// commands to end.
const HOLD_MS: u64 = LEASE_MS - 5_000;

/// Interval at which a standby shows that it runs.
const STANDBY_MS: u64 = 10_000;

/// Delay after a failed write, which is usually a conflict with the controllers.
const RETRY_MS: u64 = 200;

/// One provisioner's view of the lease.
#[derive(Debug, Default)]
pub(crate) struct GroupLease {
    holder: String,
    /// The group's resourceVersion, or `None` if it is unknown or gone.
    version: Option<u64>,
    /// The last one that the watch has shown.
    watched_version: Option<u64>,
    active: Option<ProvisionerLease>,
    is_standby: bool,
    /// When `active` was seen to change.
    changed_ms: u64,
    held_until_ms: u64,
    next_renewal_ms: u64,
    next_standby_ms: u64,
    /// The time at which the write in flight was sent.
    sent_ms: Option<u64>,
    /// Published with each renewal.
    pub(crate) lender_error: Option<String>,
    checks_hosts: bool,
}

impl GroupLease {
    pub(crate) fn new(holder: String, checks_hosts: bool) -> Self {
        Self {
            holder,
            checks_hosts,
            ..Self::default()
        }
    }

    pub(crate) fn is_held(&self, now_ms: u64) -> bool {
        self.is_own() && now_ms < self.held_until_ms
    }

    /// Returns the last time at which no standby can have taken over.
    pub(crate) const fn end_ms(&self) -> u64 {
        self.held_until_ms + (LEASE_MS - HOLD_MS) - 1_000
    }

    fn is_own(&self) -> bool {
        self.active
            .as_ref()
            .is_some_and(|lease| lease.holder == self.holder)
    }

    pub(crate) fn on_watched(&mut self, group: Option<&AgentGroup>, now_ms: u64) {
        self.watched_version = group.map(|group| crate::host::version(&group.metadata));
        self.observe(group, now_ms);
    }

    fn observe(&mut self, group: Option<&AgentGroup>, now_ms: u64) {
        let version = group.map(|group| crate::host::version(&group.metadata));
        if version.is_some() && version <= self.version {
            return;
        }
        let status = group.and_then(|group| group.status.as_ref());
        let active = status.and_then(|status| status.provisioner.clone());
        if active != self.active {
            (self.active, self.changed_ms) = (active, now_ms);
        }
        self.is_standby = status
            .and_then(|status| status.standby.as_ref())
            .is_some_and(|lease| lease.holder == self.holder);
        self.version = version;
    }

    pub(crate) fn on_written(&mut self, group: Option<&AgentGroup>, now_ms: u64) {
        let sent_ms = self.sent_ms.take().unwrap_or_default();
        let Some(group) = group else {
            // After a restore, the group has a lower version than the one that is known.
            if !self.is_held(now_ms) {
                self.version = self.watched_version;
            }
            self.next_renewal_ms = now_ms + RETRY_MS;
            return;
        };
        if self.version.is_some() {
            self.observe(Some(group), now_ms);
        }
        if self.is_own() {
            (self.held_until_ms, self.next_renewal_ms) = (sent_ms + HOLD_MS, sent_ms + RENEW_MS);
        }
    }

    /// Returns when the lease may next be renewed or taken.
    fn renewal_ms(&self) -> u64 {
        let is_taken = self.active.is_some() && !self.is_own();
        self.next_renewal_ms.max(if is_taken {
            self.changed_ms + LEASE_MS
        } else {
            0
        })
    }

    /// Returns the time of the next write, or that at which the lease is lost.
    pub(crate) fn next_ms(&self, now_ms: u64) -> Option<u64> {
        let standby_ms = if self.is_own() {
            u64::MAX
        } else {
            self.next_standby_ms
        };
        let write_ms = (self.version.is_some() && self.sent_ms.is_none())
            .then(|| self.renewal_ms().min(standby_ms));
        write_ms
            .into_iter()
            .chain(self.is_held(now_ms).then_some(self.held_until_ms))
            .min()
    }

    /// Returns the patch that is due.
    pub(crate) fn poll(&mut self, now_ms: u64) -> Option<Value> {
        if self.sent_ms.is_some() {
            return None;
        }

        let version = self.version?;
        let at = i64::try_from(now_ms)
            .ok()
            .and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
        let own = json!({
            "holder": self.holder,
            "renewedAt": at.map(MicroTime),
            "lenderError": self.lender_error,
            "checksHosts": self.checks_hosts,
        });
        let patch = if self.renewal_ms() <= now_ms {
            let mut status = json!({ "provisioner": own });
            if self.is_standby {
                status["standby"] = Value::Null;
            }
            json!({"metadata": {"resourceVersion": version.to_string()}, "status": status})
        } else if self.next_standby_ms <= now_ms && !self.is_own() {
            self.next_standby_ms = now_ms + STANDBY_MS;
            json!({"status": {"standby": own}})
        } else {
            return None;
        };
        self.sent_ms = Some(now_ms);
        Some(patch)
    }

    /// Returns the patch that removes this provisioner from the group, if it is there.
    pub(crate) fn release(&self) -> Option<Value> {
        let field = if self.is_own() {
            "provisioner"
        } else {
            self.is_standby.then_some("standby")?
        };
        Some(
            json!({"metadata": {"resourceVersion": self.version?.to_string()}, "status": {field: null}}),
        )
    }
}

#[cfg(test)]
mod tests {
    use stoa_manifests::kinds::agent_group::AgentGroupSpec;

    use super::*;

    #[test]
    fn the_lease_is_taken_again_after_a_restore() {
        let mut lease = GroupLease::new("p".to_owned(), false);
        let mut group = AgentGroup::new("g", AgentGroupSpec::default());
        for version in ["9", "5"] {
            group.metadata.resource_version = Some(version.to_owned());
            lease.on_watched(Some(&group), 0);
        }
        lease.on_written(None, 0);
        let patch = lease.poll(RETRY_MS).unwrap_or_default();
        assert_eq!(patch["metadata"]["resourceVersion"], "5");
    }
}
