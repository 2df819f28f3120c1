//! The resources of a multi-container task: the sum of its containers' requests, unless the task
//! sets its own.

use serde_json::{Map, Value, json};
use stoa_manifests::kinds::{Task, TaskSpec};
use stoa_manifests::resources::ResourceList;
use stoa_manifests::{codec, sizes};

use crate::field::{Field, field};
use crate::task_fields::{TaskFields, decode_spec};

type SizeFn = fn(&TaskSpec) -> ResourceList;

/// The fields, and how each is computed.
const SIZES: [(Field<ResourceList>, SizeFn); 2] = [
    (field!(TaskSpec, resources), sizes::resources),
    (field!(TaskSpec, limits), sizes::limits),
];

/// Fills in `resources` and `limits` where they are absent. If they still equal the containers'
/// previous sum, they are recomputed, and removed with the last container.
pub(crate) fn complete(object: &mut Value, old: &Value) {
    let is_several = has_containers(object);
    let previous = field!(Task, spec).json(old);
    let Some(fields) = field!(Task, spec).json_mut(object) else {
        return;
    };
    if !(is_several || has_containers(old)) || fields == previous {
        return;
    }
    // A spec that cannot be decoded is rejected by later validation.
    let Ok(spec) = codec::from_value(fields) else {
        return;
    };
    let before = decode_spec(old);
    for (field, compute) in SIZES {
        let has = field.json(fields);
        let had = field.json(previous);
        let is_absent = has.is_null() || has.as_object().is_some_and(Map::is_empty);
        let was_computed = || {
            let before = before.as_ref().map(|before| json!(compute(before)));
            has == had && before.as_ref() == Some(had)
        };
        if !is_absent && !was_computed() {
            continue;
        }
        let size = if is_several {
            compute(&spec)
        } else {
            ResourceList::default()
        };
        if size.is_empty() {
            field.remove(fields);
        } else {
            field.set(fields, size);
        }
    }
}

fn has_containers(object: &Value) -> bool {
    !TaskFields::of(object).spec.containers.is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unset_resources_follow_the_containers() {
        let task = |cpu: &str, resources: &Value| {
            let requests = json!({"requests": {"cpu": cpu}});
            let container = json!({"name": "a", "image": "i", "resources": requests});
            let mut task = json!({"spec": {"containers": [container]}});
            if !resources.is_null() {
                task["spec"]["resources"] = resources.clone();
            }
            task
        };
        let none = Value::Null;
        let two = json!({"cpus": "2"});
        let said = json!({"cpus": "9"});
        for (before, resources, expected) in [
            (None, &none, json!({"cpus": "3"})),
            (None, &said, said.clone()),
            (Some(task("2", &two)), &two, json!({"cpus": "3"})),
            (Some(task("2", &two)), &said, said.clone()),
            (Some(task("2", &said)), &said, said.clone()),
        ] {
            let mut object = task("3", resources);
            complete(&mut object, &before.clone().unwrap_or_default());
            assert_eq!(object["spec"]["resources"], expected, "{before:?}");
            assert!(object["spec"]["limits"].is_null());
        }
        for (resources, expected) in [(&two, Value::Null), (&said, said.clone())] {
            let mut one = json!({"spec": {"command": ["true"], "resources": resources}});
            complete(&mut one, &task("2", resources));
            assert_eq!(one["spec"]["resources"], expected);
        }
        let mut plain = json!({"spec": {"command": ["true"]}});
        complete(&mut plain, &Value::Null);
        assert_eq!(plain, json!({"spec": {"command": ["true"]}}));
    }
}
