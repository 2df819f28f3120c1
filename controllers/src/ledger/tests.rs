//! Checks that the incrementally updated aggregates match a full recomputation.

use stoa_manifests::resources::{ResourceList, Resources};

use super::*;
use crate::time::UnixMillis;

fn resources(text: &str) -> Resources {
    text.parse::<ResourceList>().unwrap().exact().unwrap()
}

fn order(ledger: &Ledger) -> String {
    let names: Vec<&str> = ledger.by_load().map(|(_, agent)| &**agent).collect();
    names.join(" ")
}

#[test]
fn totals_and_load_order_match_the_accounts() {
    let mut ledger = Ledger::default();
    let names: Vec<ObjectName> = ["a", "b", "c"].map(ObjectName::from).to_vec();
    for name in &names {
        ledger.set_capacity(name, resources("cpus=4;mem=8Gi;ports=[1-9]"));
    }
    assert_eq!(*ledger.total(), resources("cpus=12;mem=24Gi"));
    assert!(ledger.free().is_zero() && order(&ledger).is_empty());
    for name in &names {
        ledger.set_open(name, true);
    }
    assert_eq!(order(&ledger), "a b c");
    let owner = ChargeOwner::Task("t".to_owned());
    ledger.charge(&names[0], &owner, &None, &resources("cpus=3"));
    ledger.charge(&names[1], &owner, &None, &resources("mem=2Gi"));
    assert_eq!(order(&ledger), "c b a");
    assert_eq!(*ledger.free(), resources("cpus=9;mem=22Gi"));
    let held = ReservationHold {
        framework: None,
        task: None,
        pool: "p".into(),
        resources: resources("cpus=2"),
        exclusive: false,
        nominee_leaves_at: UnixMillis::EPOCH,
    };
    ledger.set_hold(&names[2], &ObjectKey::new("", "c/p"), Some(held));
    assert_eq!(order(&ledger), "b c a");
    ledger.release(&names[0], &owner, &None, &resources("cpus=3"));
    ledger.set_open(&names[1], false);
    assert_eq!(order(&ledger), "a c");
    let accounts = names.iter().filter_map(|name| ledger.get(name));
    let open = accounts.filter(|account| account.is_open());
    let free = open.fold(Resources::default(), |sum, account| {
        sum.saturating_add(&account.free(&None).without_ports())
    });
    assert_eq!(*ledger.free(), free);
}

#[test]
fn only_changes_that_may_free_capacity_are_journaled() {
    let mut ledger = Ledger::default();
    let name = ObjectName::from("a");
    let owner = ChargeOwner::Task("t".to_owned());
    let one = resources("cpus=1");
    ledger.set_capacity(&name, resources("cpus=4"));
    assert_eq!(ledger.stamp(), 0, "nobody can use a closed agent");
    ledger.set_open(&name, true);
    let opened = ledger.stamp();
    ledger.charge(&name, &owner, &None, &one);
    assert_eq!(ledger.stamp(), opened);
    ledger.release(&name, &owner, &None, &one);
    let roomier: Vec<&ObjectName> = ledger.freed_since(opened).unwrap().collect();
    assert_eq!(roomier, [&name]);
}

#[test]
fn removed_agent_leaves_no_state() {
    let mut ledger = Ledger::default();
    let name = ObjectName::from("a");
    let owner = ChargeOwner::Task("t".to_owned());
    let one = resources("cpus=1;ports=[1-2]");
    ledger.set_capacity(&name, resources("cpus=4;ports=[1-9]"));
    ledger.set_open(&name, true);
    ledger.charge(&name, &owner, &None, &one);
    ledger.set_open(&name, false);
    ledger.set_capacity(&name, Resources::default());
    assert!(ledger.get("a").is_some(), "a task is charged yet");
    ledger.release(&name, &owner, &None, &one);
    assert!(ledger.get("a").is_none() && ledger.total().is_zero());
    assert!(!ledger.account(&name).is_open());
}

#[test]
fn an_account_without_its_tasks_keeps_the_charges_of_its_volumes() {
    let mut ledger = Ledger::default();
    let name = ObjectName::from("a");
    let key = |name: &str| ObjectKey::new("team", name);
    let reserved = Some(key("reservation"));
    let steps = [
        ("one", None, Some("disk=1Gi")),
        ("two", None, Some("disk=2Gi")),
        ("three", reserved.clone(), Some("disk=4Gi")),
        ("one", None, Some("disk=8Gi")),
        ("two", reserved.clone(), Some("disk=2Gi")),
        ("three", None, None),
        ("one", None, None),
        ("two", None, None),
    ];
    for (volume, source, size) in steps {
        let charge = size.map(|size| VolumeCharge {
            source,
            amount: resources(size),
            is_usable: true,
        });
        ledger.set_volume(&name, &key(volume), charge);
        let account = ledger.account(&name);
        assert_eq!(account.has_volume(&key(volume)), size.is_some());
        for source in [&None, &reserved] {
            assert_eq!(
                account.with_only([]).charged(source),
                account.charged(source)
            );
        }
    }
    assert!(ledger.get("a").is_none());
}
