//! The reservations in an agent's own `/state`. The agent does not know them, and gets them from a
//! server with the review of its client.

use std::collections::BTreeMap;

use kube::ResourceExt;
use serde_json::Value;
use stoa_manifests::kinds::{Agent, Reservation, VolumeObject};

use super::snapshot::{OperatorSnapshot, SnapshotKind, key};
use super::totals::SnapshotTotals;
use super::visibility::CallerVisibility;

/// Returns the agent's resources by role, as `/slaves` shows them to the same client. `may_list`
/// takes a plural resource name and a namespace.
pub(crate) fn visible_resources(
    agent: &Agent,
    reservations: Vec<Reservation>,
    volumes: Vec<VolumeObject>,
    may_list: impl Fn(&str, &str) -> bool,
) -> BTreeMap<String, Vec<Value>> {
    let mut snapshot = OperatorSnapshot::default();
    put_all(&mut snapshot, reservations);
    put_all(&mut snapshot, volumes);
    let visible = CallerVisibility::compute(&snapshot, may_list).filter(&snapshot);
    let mut totals = SnapshotTotals::from_snapshot(&visible);
    let own = totals.agents.remove(agent.name_any().as_str());
    own.unwrap_or_default().resources_by_role(agent)
}

fn put_all<K: SnapshotKind>(snapshot: &mut OperatorSnapshot, objects: Vec<K>) {
    for object in objects {
        snapshot.put::<K>(&key(object.meta()), object.into_cached(), false);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn a_client_sees_only_the_reservations_that_it_may_list() {
        let agent = json!({
            "metadata": {"name": "a1"}, "status": {"allocatable": {"cpus": "8"}},
            "spec": {"reserved": [{"pool": "fixed", "resources": {"cpus": "1"}}]},
        });
        let reservation = |(team, agent): (&str, &str)| {
            let object = json!({
                "metadata": {"namespace": team, "name": agent}, "status": {"agents": [agent]},
                "spec": {"pool": team, "count": 1, "resources": {"cpus": "2"}},
            });
            from_value(object).unwrap()
        };
        let all = [("own", "a1"), ("own", "a2"), ("other", "a1")].map(reservation);
        let agent = from_value(agent).unwrap();
        let found = visible_resources(&agent, all.into(), Vec::new(), |_, team| team == "own");
        let cpus = found
            .iter()
            .map(|(role, list)| (role, &list[0]["scalar"]["value"]));
        let cpus: BTreeMap<_, _> = cpus.collect();
        assert_eq!(json!(cpus), json!({"*": 5.0, "fixed": 1.0, "own": 2.0}));
    }
}
