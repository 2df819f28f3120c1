//! The entries of a ResourceQuota that are nearly used up.

use k8s_openapi::api::core::v1::ResourceQuota;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kube::ResourceExt;
use stoa_health::Health;
use stoa_manifests::resources::Milli;
use stoa_manifests::stored_bytes::QUOTA_ENTRY;

use crate::finding::{Finding, finding};

/// Above this share of an entry, its owner has to act before a rollout or a nightly job is rejected.
const FULL_PERCENT: i128 = 90;

/// Returns the quota's health and a finding for each such entry, if it has any.
pub(super) fn nearly_full(quota: &ResourceQuota) -> Option<(Health, Vec<Finding>)> {
    let status = quota.status.as_ref()?;
    let mut reason = "QuotaNearlyFull";
    let mut findings = Vec::new();
    for (entry, Quantity(hard)) in status.hard.as_ref()? {
        let Some(Quantity(used)) = status.used.as_ref()?.get(entry) else {
            continue;
        };
        if !is_nearly_full(used, hard) {
            continue;
        }
        if entry == QUOTA_ENTRY {
            reason = "StoreQuotaFull";
            findings.push(finding!(
                StoreQuotaFull,
                "the namespace's objects take {used} of {hard} ({entry}), and writes beyond that \
                 are rejected; delete objects of any kind, or have the quota raised",
                used,
                hard,
                entry
            ));
        } else {
            findings.push(finding!(
                QuotaNearlyFull,
                "{entry}: {used} of {hard} are used",
                entry,
                used,
                hard
            ));
        }
    }
    if findings.is_empty() {
        return None;
    }
    findings.push(finding!(
        Advice,
        "delete what is no longer needed, or raise the quota with `stoa edit resourcequota {name} \
         -n {namespace}`",
        name = quota.name_any(),
        namespace = quota.namespace().unwrap_or_default()
    ));
    Some((Health::problem(reason), findings))
}

/// A limit of 0 forbids a resource, and is not full while nothing uses that.
fn is_nearly_full(used: &str, hard: &str) -> bool {
    let amount = |text: &str| Some(i128::from(text.parse::<Milli>().ok()?.get()));
    amount(used)
        .zip(amount(hard))
        .is_some_and(|(used, hard)| used * 100 > hard * FULL_PERCENT)
}
