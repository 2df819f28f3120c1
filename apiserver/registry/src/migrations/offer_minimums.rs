//! Removes the `demand.minimum` that the Mesos API took from a framework's `offer_filters`.
//!
//! Releases before 0.2.0 stored the filters there, and it would outlast them. The framework's next
//! subscription stores them in `demand.poolMinimums`.

use bytes::Bytes;
use serde_json::Value;
use stoa_manifests::kinds::GROUP;
use stoa_objects::status::StatusError;

use super::{Step, keys_of};
use crate::staged_txn::StagedTxn;
use crate::write::WriteContext;

pub(super) const STEP: Step = Step {
    name: "offer filters of Mesos frameworks",
    runs_on_copies: true,
    keys: |view| keys_of(view, GROUP, "frameworks"),
    migrate,
};

fn migrate(
    staged: &mut StagedTxn,
    _: &mut WriteContext<'_>,
    key: &Bytes,
) -> Result<(), StatusError> {
    let Some(stored) = staged.read(key) else {
        return Ok(());
    };
    let spec = &stored["spec"];
    let filters = spec["mesos"]["offer_filters"].as_object();
    let has_filters = filters.is_some_and(|filters| !filters.is_empty());
    if !has_filters || spec["demand"]["poolMinimums"].get(0).is_some() {
        return Ok(());
    }

    let mut framework = Value::clone(&stored);
    if let Some(Value::Object(demand)) = framework.pointer_mut("/spec/demand")
        && demand.remove("minimum").is_some()
    {
        staged.put(key, framework);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::migrations::testing::TestStore;

    #[test]
    fn only_a_minimum_that_stands_for_filters_is_removed() {
        let minimum = json!({"cpus": "2"});
        let own = json!([{"pool": "a", "anyOf": [minimum]}]);
        let cases = [
            ("old", json!({"a": {}}), json!([]), false),
            ("new", json!({"a": {}}), own, true),
            ("unfiltered", json!({}), json!([]), true),
        ];
        let frameworks = cases.each_ref().map(|(name, filters, pools, _)| {
            let demand = json!({"minimum": minimum, "poolMinimums": pools});
            json!({
                "apiVersion": "stoa.dev/v1", "kind": "Framework", "metadata": {"namespace": "n", "name": name},
                "spec": {"pool": "a", "demand": demand, "mesos": {"offer_filters": filters}},
            })
        });
        let mut store = TestStore::with(&frameworks);

        store.migrate(&STEP);

        for (name, _, _, is_kept) in cases {
            let framework = store.get("Framework", "n", name);
            assert_eq!(
                framework["spec"]["demand"]["minimum"] == minimum,
                is_kept,
                "{name}"
            );
        }
    }
}
