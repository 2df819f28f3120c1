//! The quota on what a namespace's Uploads take of each server's disk.

use std::collections::HashSet;

use k8s_openapi::api::core::v1::ResourceQuota;
use stoa_manifests::kinds::upload::{Upload, UploadSpec};
use stoa_manifests::resources::Milli;
use stoa_objects::keys;
use stoa_objects::registry::builtin::admission::QUOTAS;

use crate::staged_txn::StagedTxn;

/// The limit of a namespace whose quotas have no entry. So it also holds for the tenants of earlier releases.
const DEFAULT_BYTES_MAX: i64 = 10 << 30;

/// Charged for each Upload and each entry of its list, which bounds inodes and the servers' memory too.
const ENTRY_BYTES: i64 = 32 << 10;

/// Returns the lowest limit among the namespace's quotas, or the default.
pub(crate) fn limit(staged: &StagedTxn, namespace: &str) -> Milli {
    let quotas = staged.keys(&keys::object("", QUOTAS, Some(namespace), ""));
    let limits = quotas.iter().filter_map(|key| {
        let hard = staged.peek::<ResourceQuota>(key)?.spec?.hard?;
        hard.get(Upload::QUOTA_ENTRY)?.0.parse::<Milli>().ok()
    });
    limits.min().unwrap_or_else(|| amount(DEFAULT_BYTES_MAX))
}

/// Returns what these Uploads take. A chunk is stored once for each user.
pub(crate) fn used<'a>(specs: impl Iterator<Item = &'a UploadSpec>) -> Milli {
    let mut seen = HashSet::new();
    let mut bytes = 0;
    for spec in specs {
        bytes += ENTRY_BYTES;
        for chunk in &spec.chunks {
            bytes += ENTRY_BYTES;
            // With the size, because a false one must not make the true chunk free.
            if seen.insert((&spec.user, &chunk.sha256, chunk.bytes)) {
                bytes += i64::from(chunk.bytes);
            }
        }
    }
    amount(bytes)
}

fn amount(bytes: i64) -> Milli {
    Milli::from_units(bytes).unwrap_or(Milli::MAX)
}
