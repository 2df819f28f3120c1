//! Tests of the plans, on ConfigMaps in a map.

use std::collections::BTreeMap;

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::ConfigMap;
use stoa_manifests::bundle::TransactionVerb;

use super::layout::{PART_BYTES, StorageLayout, StoredValue};
use super::log::{HEAD_KEY, LogAction, LogBounds, LogWrite, StoredLogHead};
use super::state::{VariableSwap, plan_expunge, plan_store};
use super::*;
use StorageOutcome::{Absent, Applied, Stale};

struct ConfigMapModel {
    layout: StorageLayout,
    objects: BTreeMap<String, ConfigMap>,
}

impl ConfigMapModel {
    fn new() -> Self {
        Self {
            layout: StorageLayout::new("default", "state", "zk:/a".to_owned()).unwrap(),
            objects: BTreeMap::new(),
        }
    }

    fn apply(&mut self, plan: StoragePlan) -> StorageOutcome {
        let operations = match plan {
            StoragePlan::Commit(operations) => operations,
            StoragePlan::Respond(outcome) => return outcome,
        };
        for operation in operations {
            let existed = self.objects.remove(&operation.target.name).is_some();
            assert_eq!(existed, operation.verb != TransactionVerb::Create);
            if operation.verb != TransactionVerb::Delete {
                let object = serde_json::from_value(operation.body).unwrap();
                self.objects.insert(operation.target.name, object);
            }
        }
        Applied
    }

    fn part(&self, key: &str, part: usize) -> Option<StoredValue> {
        let object = self.objects.get(&self.layout.object_name(key, part))?;
        Some(StoredValue::parse(object.clone()).unwrap())
    }

    fn store(&mut self, expected: &str, version: &str, bytes: usize) -> StorageOutcome {
        let swap = VariableSwap {
            name: "v".to_owned(),
            expected: expected.to_owned(),
            version: version.to_owned(),
            value: ByteString(vec![7; bytes]),
        };
        let current = self.part("v", 0).map(|value| value.header);
        self.apply(plan_store(&self.layout, &swap, current.as_ref()).unwrap())
    }

    fn expunge(&mut self, expected: &str) -> StorageOutcome {
        let current = self.part("v", 0).map(|value| value.header);
        self.apply(plan_expunge(&self.layout, expected, current.as_ref()))
    }

    fn head(&self) -> StoredLogHead {
        let parse = |value| StoredLogHead::parse(&self.layout, value).unwrap();
        self.part(HEAD_KEY, 0).map(parse).unwrap_or_default()
    }

    fn elect(&mut self, writer: &str) {
        let head = self.head();
        let operations = head.replace(&self.layout, writer, head.bounds).unwrap();
        self.apply(StoragePlan::Commit(operations));
    }

    fn write(
        &mut self,
        writer: &str,
        position: u64,
        action: LogAction,
    ) -> Result<StorageOutcome, StorageRefusal> {
        let write = LogWrite {
            writer: writer.to_owned(),
            position,
            action,
        };
        let plan = self.head().plan_write(&self.layout, &write)?;
        Ok(self.apply(plan))
    }
}

fn append() -> LogAction {
    LogAction::Append(ByteString(vec![1]))
}

#[test]
fn a_store_needs_the_current_version_and_may_be_repeated() {
    let mut model = ConfigMapModel::new();
    assert_eq!(model.expunge("any"), Absent);
    assert_eq!(model.store("any", "1", 0), Applied);
    assert_eq!(model.store("any", "1", 0), Applied);
    assert_eq!(model.store("any", "2", 1), Stale);
    assert_eq!(model.store("1", "2", 1), Applied);
    assert_eq!((model.expunge("1"), model.expunge("2")), (Stale, Applied));
}

#[test]
fn parts_follow_the_size_of_the_value_and_versions_do_not_mix() {
    let mut model = ConfigMapModel::new();
    model.store("", "1", PART_BYTES + 1);
    let first = model.part("v", 0).unwrap();
    let whole = first.clone().join(model.part("v", 1).unwrap()).unwrap();
    assert_eq!(whole.data.len(), PART_BYTES + 1);
    model.store("1", "2", PART_BYTES + 2);
    assert!(first.join(model.part("v", 1).unwrap()).is_none());
    model.store("2", "3", 1);
    assert_eq!(model.objects.len(), 1);
    model.store("3", "4", PART_BYTES + 1);
    model.expunge("4");
    assert!(model.objects.is_empty());
}

#[test]
fn sizes_are_limited() {
    let layout = ConfigMapModel::new().layout;
    let (data, name) = (vec![0; VALUE_BYTES_MAX + 1], "n".repeat(NAME_BYTES_MAX + 1));
    let refusal = |key, data| layout.put(key, "1", data, None).unwrap_err();
    assert_eq!(
        refusal("v", &data),
        StorageRefusal::ValueTooLarge(data.len())
    );
    assert_eq!(refusal(&name, &[]), StorageRefusal::NameTooLong(name.len()));
}

#[test]
fn only_the_last_elected_writer_appends_and_only_once() {
    let mut model = ConfigMapModel::new();
    assert_eq!(model.write("", 1, append()), Ok(Stale));
    model.elect("a");
    assert!(model.write("a", 0, append()).is_err());
    assert_eq!(model.write("a", 1, append()), Ok(Applied));
    assert_eq!(model.write("a", 1, append()), Ok(Applied));
    assert!(model.write("a", 3, append()).is_err());
    model.elect("b");
    assert_eq!(model.write("a", 2, append()), Ok(Stale));
    assert_eq!(model.write("b", 2, append()), Ok(Applied));
    assert_eq!(model.objects.len(), 3);
}

#[test]
fn a_truncation_moves_the_beginning_forward_within_the_log() {
    let mut model = ConfigMapModel::new();
    model.elect("a");
    for position in 1..=3 {
        model.write("a", position, append()).unwrap();
    }
    for (ending, to, beginning) in [(4, 3, 3), (5, 1, 3), (6, 99, 6)] {
        model.write("a", ending, LogAction::Truncate(to)).unwrap();
        let bounds = model.head().bounds;
        assert_eq!(bounds, LogBounds { beginning, ending });
        let objects = model.objects.values().map(|one| one.metadata.clone());
        let cleanup = bounds.plan_cleanup(&model.layout, objects.collect());
        model.apply(StoragePlan::Commit(cleanup));
        let kept = (1..=6).filter(|position| model.part(&position.to_string(), 0).is_some());
        assert!(kept.eq(beginning..=ending));
    }
}

#[test]
fn a_read_stays_within_the_bounds() {
    let bounds = LogBounds {
        beginning: 2,
        ending: 5,
    };
    for (from, to, problem) in [
        (4, 3, "to < from"),
        (1, 3, "truncated position"),
        (2, 6, "past end of log"),
    ] {
        let refusal = bounds.start_read(from, to).unwrap_err();
        assert_eq!(refusal, StorageRefusal::BadRange(problem));
    }
    assert_eq!(bounds.start_read(2, 5).unwrap().wanted(), Some(2));
    let empty = LogBounds::default().start_read(0, 0).unwrap();
    assert_eq!(empty.wanted(), None);
}
