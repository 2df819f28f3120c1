//! `ServerLeases`: the liveness of the servers that hold Mesos scheduler streams.
//!
//! A crashed server cannot report that its streams closed, so each server renews a Lease. The
//! leader measures the Lease's duration from the moment that it observed the renewal, so the clocks
//! of two hosts are never compared.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::coordination::v1::Lease;
use stoa_manifests::duration::Span;

use crate::model::RawObject;
use crate::object_cache::ObjectDelta;
use crate::time::UnixMillis;

/// Namespace of the Leases.
const NAMESPACE: &str = "kube-system";

/// Prefix of the Lease names. The server's name follows the prefix.
const PREFIX: &str = "stoa-mesos-";

/// Default Lease duration. Servers renew every 2 s.
const DEFAULT_LEASE: Span = Span::from_secs(10);

/// The Lease expiry of each server.
#[derive(Debug, Default)]
pub(super) struct ServerLeases {
    expiries: BTreeMap<String, UnixMillis>,
}

impl ServerLeases {
    /// Handles a change of a Lease.
    pub(super) fn observe(&mut self, delta: &ObjectDelta<RawObject<Lease>>, now: UnixMillis) {
        let Some(lease) = &delta.new else { return };
        if *lease.key.namespace != *NAMESPACE {
            return;
        }
        let Some(server) = lease.key.name.strip_prefix(PREFIX) else {
            return;
        };
        let version = |lease: &Arc<RawObject<Lease>>| lease.meta.version;
        if delta.old.as_ref().map(version) == Some(version(lease)) {
            // The version is unchanged, so this event comes from a relist and is not a renewal.
            return;
        }
        let spec = lease.object.spec.as_ref();
        let seconds = spec.and_then(|spec| spec.lease_duration_seconds);
        let seconds = seconds.and_then(|seconds| u64::try_from(seconds).ok());
        let duration = seconds.map_or(DEFAULT_LEASE, Span::from_secs);
        // Forget servers whose Lease expired long ago.
        self.expiries
            .retain(|_, until| until.saturating_add(DEFAULT_LEASE) > now);
        self.expiries
            .insert(server.to_owned(), now.saturating_add(duration));
    }

    /// Returns the time until which a scheduler stream counts as open, unless its server renews the
    /// Lease again.
    ///
    /// The stream gets at least one default Lease duration from `seen_at`, when it was first
    /// observed. The reason is that a recovered server may accept a stream before the leader
    /// observes its renewal.
    pub(super) fn stream_expiry(&self, server: &str, seen_at: UnixMillis) -> UnixMillis {
        let known = self.expiries.get(server).copied();
        known
            .unwrap_or(UnixMillis::EPOCH)
            .max(seen_at.saturating_add(DEFAULT_LEASE))
    }
}
