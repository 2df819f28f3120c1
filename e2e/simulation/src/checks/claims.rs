//! A StatefulSet's data is deleted only as its retention policy says.

use std::collections::BTreeMap;

use serde_json::Value;

use super::ensure;
use crate::fields::{number, text};
use crate::scenario::{CLAIM_TEMPLATE, WORKLOAD};
use crate::server::{SimulatedServer, StoredChange};

const CLAIMS: &str = "persistentvolumeclaims";

/// The owner of each claim that is not being deleted, by the claim's uid.
#[derive(Debug, Default)]
pub(super) struct ClaimOwnerLedger(BTreeMap<String, Value>);

fn owner(claim: &Value) -> &Value {
    &claim["metadata"]["ownerReferences"][0]
}

fn is_terminating(object: &Value) -> bool {
    object["metadata"]["deletionTimestamp"].is_string()
}

fn deletes(set: &Value, when: &str) -> bool {
    set["spec"]["persistentVolumeClaimRetentionPolicy"][when] == "Delete"
}

impl ClaimOwnerLedger {
    /// A claim gets an owner only if the current policy says so, and is deleted only after the owner
    /// that it has at that moment. Its Volume is deleted only after it.
    pub(super) fn check(
        &mut self,
        changes: &[StoredChange],
        server: &SimulatedServer,
    ) -> Result<(), String> {
        for StoredChange { object, is_removal } in changes {
            let name = &object.name;
            if object.plural == "volumes" && (*is_removal || is_terminating(object.value())) {
                let mut claims = server.all(CLAIMS);
                let is_free = claims.all(|claim| claim.value()["spec"]["volumeName"] != **name);
                ensure(is_free, || format!("{name} is deleted before its claim"))?;
            } else if object.plural == CLAIMS {
                let claim = object.value();
                let (uid, owner) = (text(&claim["metadata"]["uid"]), owner(claim));
                if *is_removal || is_terminating(claim) {
                    let is_allowed = self.0.remove(&uid).is_none() || is_gone(owner, server);
                    ensure(is_allowed, || {
                        format!("{name} is deleted, but not after an owner")
                    })?;
                } else if self.0.insert(uid, owner.clone()).as_ref() != Some(owner) {
                    let is_allowed = owner.is_null() || may_own(owner, server);
                    ensure(is_allowed, || format!("{name} gets the owner {owner}"))?;
                }
            }
        }
        Ok(())
    }
}

fn is_gone(owner: &Value, server: &SimulatedServer) -> bool {
    let plural = format!("{}s", text(&owner["kind"]).to_lowercase());
    let found = server.get(&plural, &text(&owner["name"]));
    !owner.is_null()
        && found.is_none_or(|it| it["metadata"]["uid"] != owner["uid"] || is_terminating(it))
}

fn may_own(owner: &Value, server: &SimulatedServer) -> bool {
    let Some(set) = server.get("statefulsets", WORKLOAD) else {
        return false;
    };
    let mut wanted = (0..number(&set["spec"]["replicas"])).map(|at| format!("{WORKLOAD}-{at}"));
    if owner["kind"] == "Pod" {
        deletes(set, "whenScaled") && wanted.all(|pod| owner["name"] != pod)
    } else {
        deletes(set, "whenDeleted")
    }
}

/// Only the StatefulSet owns claims: with `whenDeleted: Delete` at least those of its Pods, and
/// otherwise none.
pub(super) fn check_settled(server: &SimulatedServer) -> Result<(), String> {
    let set = server.get("statefulsets", WORKLOAD);
    let uid = set.filter(|set| deletes(set, "whenDeleted"));
    let uid = uid.map_or(&Value::Null, |set| &set["metadata"]["uid"]);
    server.all(CLAIMS).try_for_each(|claim| {
        let mut pods = server.all("pods");
        let has_pod = pods.any(|pod| claim.name == format!("{CLAIM_TEMPLATE}-{}", pod.name));
        let owner = owner(claim.value());
        let is_right = owner["uid"] == *uid || (owner.is_null() && !has_pod);
        ensure(is_right && !is_terminating(claim.value()), || {
            format!(
                "the claim {} is not settled; its owner is {owner}",
                claim.name
            )
        })
    })
}
