//! Builds before 0.2.0 assigned no cluster IPs and node ports, and stored whatever a Service named.

use bytes::Bytes;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use serde_json::{Value, json};
use stoa_manifests::codec;
use stoa_objects::keys;
use stoa_store::StoreView;

use super::{Step, keys_of};
use crate::kinds::network::claims;
use crate::kinds::network::service::{EXTERNAL_IPS_HELD, HEADLESS, ServiceSpecExt};
use crate::plugins::service::allocation;
use crate::staged_txn::StagedTxn;

/// A server of such a build deleted a Service without its records.
pub(super) const FREE_UNUSED: Step = Step {
    name: "addresses of deleted Services",
    runs_on_copies: false,
    keys: |view| {
        let mut records = keys_of(view, "networking.k8s.io", "ipaddresses");
        records.extend(view.keys(keys::NODE_PORTS).map(|(key, _)| key));
        records
    },
    migrate: |staged, _, key| {
        if claims::is_in_use(staged, key) == Some(false) {
            staged.remove(key);
        }
        Ok(())
    },
};

/// Comes before any value is assigned. Of two Services that name the same value, the older keeps it.
pub(super) const RECORD_NAMED: Step = Step {
    name: "addresses that Services name",
    runs_on_copies: false,
    keys: services_oldest_first,
    migrate: |staged, context, key| {
        hold_external_ips(staged, key, context.now);
        if let Some(service) = staged.read(key) {
            claims::record(staged, key, &service, context.now);
        }
        Ok(())
    },
};

pub(super) const ASSIGN_MISSING: Step = Step {
    name: "addresses that Services lack",
    runs_on_copies: false,
    keys: services_oldest_first,
    migrate: |staged, context, key| allocation::complete(staged, key, context.now, |_| {}),
};

fn services_oldest_first(view: &StoreView) -> Vec<Bytes> {
    let prefix = keys::resource_prefix("", "services");
    let services = view.prefix(&prefix);
    let mut services = Vec::from_iter(services.map(|item| (item.create_revision, item.key)));
    services.sort();
    services.into_iter().map(|(_, key)| key).collect()
}

/// A Service whose cluster IP is not recorded was stored when every author could name any address.
fn hold_external_ips(staged: &mut StagedTxn, key: &Bytes, now: Timestamp) -> Option<()> {
    let mut object = Value::clone(&*staged.read(key)?);
    let service: Service = codec::from_value(&object).ok()?;
    let spec = service.spec.as_ref()?;
    let is_routed = spec.has_cluster_ip() && spec.cluster_ip.as_deref() != Some(HEADLESS);
    let has_external = !spec.external_ips.as_ref()?.is_empty();
    if !is_routed || !has_external || claims::has_recorded_address(staged, &service) {
        return None;
    }

    let mut status = service.status.unwrap_or_default();
    let conditions = status.conditions.get_or_insert_default();
    if conditions
        .iter()
        .any(|held| held.type_ == EXTERNAL_IPS_HELD)
    {
        return None;
    }
    conditions.push(Condition {
        type_: EXTERNAL_IPS_HELD.to_owned(),
        status: "True".to_owned(),
        reason: "StoredByEarlierRelease".to_owned(),
        message: "the externalIPs get no traffic until they are removed and added again, which \
                  needs the permission to use externalips"
            .to_owned(),
        last_transition_time: Time(now),
        observed_generation: None,
    });
    object["status"] = json!(status);
    staged.put(key, object);
    Some(())
}
