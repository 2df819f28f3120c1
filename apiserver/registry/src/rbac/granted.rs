//! The rules that the roles and bindings of a view grant.

use std::sync::Arc;

use bytes::Bytes;
use stoa_objects::derived::{Derive, KeyRevision, PartChange};
use stoa_objects::{keys, object};
use stoa_store::KvItem;

use crate::rbac::parse::RbacObject;
use crate::rbac::{GROUP, RbacIndex};

impl Derive for RbacIndex {
    /// `None` for an object that is neither a role nor a binding.
    type Part = Option<Arc<RbacObject>>;

    /// The key prefix of all kinds in the RBAC group.
    fn prefix() -> Bytes {
        format!("/{GROUP}/").into()
    }

    fn part(item: &KvItem) -> Self::Part {
        let parts = keys::parse(&item.key)?;
        RbacObject::parse(&parts, &object::decode(item)).map(Arc::new)
    }

    fn whole(objects: &[(KeyRevision, Arc<Self::Part>)]) -> Self {
        let objects = objects
            .iter()
            .filter_map(|(_, object)| Option::clone(object));
        Self::from_objects(&objects.collect::<Vec<_>>())
    }

    fn updated(&self, changes: &[PartChange<Self::Part>]) -> Option<Self> {
        let mut index = self.clone();
        for PartChange { old, new } in changes {
            let [old, new] = [old, new].map(|part| part.as_deref().and_then(Option::as_deref));
            if old
                .into_iter()
                .chain(new)
                .any(|it| self.is_in_aggregation(it))
            {
                return None;
            }
            old.into_iter().for_each(|object| index.remove(object));
            new.into_iter().for_each(|object| index.insert(object));
        }
        Some(index)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::{Value, json};
    use stoa_objects::derived::Derived;
    use stoa_objects::user::User;
    use stoa_store::{MemoryStore, Txn, TxnOp};

    use super::*;

    const NAMES: [&str; 2] = ["a", "b"];

    /// Puts or deletes a role or binding. The bits choose its content.
    fn operation((plural, namespace, name, bits): (&str, &str, &str, [bool; 5])) -> TxnOp {
        let namespace = (!plural.starts_with("cluster")).then_some(namespace);
        let key = keys::object(GROUP, plural, namespace, name);
        let pick = |at: usize, choices: [&str; 2]| Value::from(choices[usize::from(bits[at])]);
        let selectors = Vec::from_iter(bits[1].then(|| json!({"matchLabels": {"part": "a"}})));
        let object = json!({
            "metadata": {"name": name, "labels": {"part": pick(0, NAMES)}},
            "aggregationRule": {"clusterRoleSelectors": selectors},
            "rules": [{"apiGroups": [""], "resources": [pick(2, NAMES)], "verbs": [name]}],
            "roleRef": {"kind": pick(0, ["Role", "ClusterRole"]), "name": pick(1, NAMES)},
            "subjects": [{"kind": pick(2, ["User", "Group"]), "name": "a"}, {"kind": "User", "name": pick(3, NAMES)}],
        });
        if bits[3] && bits[4] {
            TxnOp::Delete { key }
        } else {
            TxnOp::Put {
                key,
                value: object::encode(&object),
            }
        }
    }

    proptest! {
        #[test]
        fn an_updated_index_grants_what_a_new_one_does(
            transactions in prop::collection::vec(prop::collection::vec((
                prop::sample::select(vec!["roles", "clusterroles", "rolebindings", "clusterrolebindings"]),
                prop::sample::select(NAMES.to_vec()),
                prop::sample::select(NAMES.to_vec()),
                any::<[bool; 5]>(),
            ), 1..3), 1..12),
        ) {
            let mut store = MemoryStore::default();
            let cached = Derived::<RbacIndex>::default();
            for writes in transactions {
                let ops = writes.into_iter().map(operation).collect();
                store.apply(0, &Txn { request_id: 0, stamp_ms: 0, guards: Vec::new(), ops });
                let indexes = [cached.at(store.view()), Derived::<RbacIndex>::default().at(store.view())];
                for (user, namespace) in [("a", "a"), ("a", "b"), ("b", "a"), ("b", "")] {
                    let user = User::new(user, "a");
                    let [updated, new] = indexes.each_ref().map(|it| format!("{:?}", Vec::from_iter(it.grants(&user, namespace))));
                    prop_assert_eq!(updated, new);
                }
            }
        }
    }
}
