//! No data is lost or given to another claim, and a claim gets its latest data back.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::checks::ensure;
use crate::fields::{number, text};
use crate::host::{SimulatedHost, qualified};
use crate::server::SimulatedServer;
use crate::stored_object::StoredObject;

pub(super) const CLAIMS: &str = "persistentvolumeclaims";

/// Volumes are named by their uid, and claims by their qualified name.
#[derive(Debug, Default)]
pub(super) struct DataLedger {
    /// The claim whose process has written to each volume.
    writers: BTreeMap<String, String>,
    /// The volume to which each claim has last written.
    latest: BTreeMap<String, String>,
    /// The volumes that the user had not given up when the servers were lost, with the index of their host.
    wanted: BTreeMap<String, usize>,
}

pub(super) fn is_live(object: &StoredObject) -> bool {
    object.value()["metadata"]["deletionTimestamp"].is_null()
}

pub(super) fn by_uid<'a>(
    server: &'a SimulatedServer,
    plural: &str,
    uid: &str,
) -> Option<&'a StoredObject> {
    let found = server
        .all(plural)
        .find(|it| it.value()["metadata"]["uid"] == uid);
    found.map(|it| &**it)
}

/// Whether a StatefulSet deletes this claim, because it has fewer replicas.
fn is_scaled_away(set: &StoredObject, claim: &str) -> bool {
    let spec = &set.value()["spec"];
    let ordinal = claim.strip_prefix(&qualified(set, &format!("data-{}-", set.name)));
    spec["persistentVolumeClaimRetentionPolicy"]["whenScaled"] == "Delete"
        && ordinal.and_then(|it| it.parse().ok()) >= Some(number(&spec["replicas"]))
}

/// Whether a claim stays, unless the user changes something.
fn stays(claim: &StoredObject, server: &SimulatedServer) -> bool {
    let owner = claim.value()["metadata"]["ownerReferences"][0]["uid"].as_str();
    let name = qualified(claim, &claim.name);
    is_live(claim)
        && owner.is_none_or(|uid| by_uid(server, "statefulsets", uid).is_some())
        && !server
            .all("statefulsets")
            .any(|set| is_scaled_away(set, &name))
}

impl DataLedger {
    /// Notes which data the user wants, by the last state of the servers that are lost.
    pub(super) fn on_servers_lost(&mut self, hosts: &[SimulatedHost], lost: &SimulatedServer) {
        for (index, host) in hosts.iter().enumerate() {
            for uid in host.disk.volumes.keys() {
                let volume = by_uid(lost, "volumes", uid).filter(|it| is_live(it));
                let Some(volume) = volume.filter(|_| !self.wanted.contains_key(uid)) else {
                    continue;
                };
                let mut claims = lost.all(CLAIMS).filter(|it| stays(it, lost));
                let is_claimed = claims.any(|it| it.value()["spec"]["volumeName"] == volume.name);
                let is_retained =
                    |it: &Value| it["spec"]["persistentVolumeReclaimPolicy"] == "Retain";
                let described = lost.get("persistentvolumes", &volume.name);
                // No modelled process mounts a Volume without a claim.
                if described.is_none() {
                    self.writers.insert(uid.clone(), volume.name.clone());
                }
                if is_claimed || described.is_none_or(is_retained) {
                    self.wanted.insert(uid.clone(), index);
                }
                self.latest.retain(|_, own| is_claimed || own != uid);
            }
        }
    }

    /// The user has applied this StatefulSet.
    pub(super) fn on_applied(&mut self, set: &StoredObject) {
        let writers = &self.writers;
        self.wanted.retain(|uid, _| {
            writers
                .get(uid)
                .is_none_or(|claim| !is_scaled_away(set, claim))
        });
    }

    /// Returns the volume that a claim must get back, and the index of its host.
    pub(super) fn wanted_by(&self, claim: &str) -> Option<(&String, &usize)> {
        self.wanted.get_key_value(self.latest.get(claim)?)
    }

    pub(super) fn check_write(&mut self, claim: &str, uid: &str) -> Result<(), String> {
        self.latest.insert(claim.to_owned(), uid.to_owned());
        let writer = self
            .writers
            .entry(uid.to_owned())
            .or_insert_with(|| claim.to_owned());
        ensure(writer == claim, || {
            format!("{claim} gets the data of {writer}")
        })
    }

    pub(super) fn check_deletion(&mut self, uid: &str) -> Result<(), String> {
        self.latest.retain(|_, own| own != uid);
        let writer = self.wanted.remove(uid).and(self.writers.remove(uid));
        writer.map_or(Ok(()), |writer| {
            Err(format!(
                "the data of {writer} is deleted with the volume {uid}"
            ))
        })
    }

    /// Returns how the disks differ from the snapshot.
    pub(super) fn situations(
        &self,
        hosts: &[SimulatedHost],
        snapshot: &SimulatedServer,
    ) -> BTreeSet<&'static str> {
        let mut found = BTreeSet::new();
        for (uid, record) in hosts.iter().flat_map(|host| &host.disk.volumes) {
            let size = format!("{}Gi", record.bytes >> 30);
            found.extend(match by_uid(snapshot, "volumes", uid) {
                None => Some("a volume is newer than the snapshot"),
                Some(old) => (old.value()["spec"]["size"] != size).then_some("a volume has grown"),
            });
        }
        for claim in snapshot.all(CLAIMS) {
            let old = snapshot.get("volumes", &text(&claim.value()["spec"]["volumeName"]));
            found.extend(old.and_then(|old| {
                match self.wanted_by(&qualified(claim, &claim.name)) {
                    None => Some("a claim of the snapshot was deleted, or has no data"),
                    Some((uid, _)) if old["metadata"]["uid"] != **uid => {
                        Some("a claim was deleted and created again")
                    }
                    Some(_) => (!stays(claim, snapshot))
                        .then_some("the snapshot deletes a claim that the user kept"),
                }
            }));
        }
        let mut others = self.latest.keys().filter_map(|claim| claim.split_once('/'));
        let is_shared = others.any(|(_, name)| self.latest.contains_key(name));
        found.extend(is_shared.then_some("claims of one name have data in two namespaces"));
        found
    }
}
