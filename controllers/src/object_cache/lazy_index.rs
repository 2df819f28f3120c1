//! `LazyIndex`: finds the objects of one kind by owner or by label. It is built by the first
//! lookup, so a kind that nobody looks up this way costs neither time nor memory.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use stoa_client::index::{IndexTerm, RelationIndex};

use super::ObjectDelta;
use crate::model::{CacheKey, HasLabels, HasMeta};

/// Returns the terms under which an object is indexed.
type TermsOf<T> = fn(&T) -> Vec<IndexTerm>;

type KeysByTerm<K> = RelationIndex<K, ()>;

/// The keys of objects by term, such as an owner's uid.
#[derive(Debug)]
pub(super) struct LazyIndex<T: HasMeta>(OnceLock<(TermsOf<T>, KeysByTerm<T::Key>)>);

impl<T: HasMeta> LazyIndex<T> {
    pub(super) const fn new() -> Self {
        Self(OnceLock::new())
    }

    /// Returns the keys of the objects with this term. The first call indexes `all`.
    pub(super) fn lookup<'a>(
        &'a self,
        term: &IndexTerm,
        terms_of: TermsOf<T>,
        all: impl Iterator<Item = &'a Arc<T>>,
    ) -> Option<&'a BTreeMap<T::Key, ()>> {
        let (_, index) = self.0.get_or_init(|| {
            let mut index = RelationIndex::default();
            all.for_each(|object| index.insert(terms_of(object), object.key(), &()));
            (terms_of, index)
        });
        index.get(term)
    }

    /// Follows a change, if the index has been built.
    pub(super) fn observe(&mut self, delta: &ObjectDelta<T>) {
        let Some((terms_of, index)) = self.0.get_mut() else {
            return;
        };
        let [old, new] = [&delta.old, &delta.new]
            .map(|version| version.as_deref().map(*terms_of).unwrap_or_default());
        if old == new {
            return;
        }
        let key = delta.latest().key();
        index.remove(&old, key);
        index.insert(new, key, &());
    }
}

/// The terms have no namespace, because a cluster-scoped owner has dependents in all.
pub(super) fn owner_terms<T: HasMeta>(object: &T) -> Vec<IndexTerm> {
    let owners = object.meta().owners.iter();
    owners
        .map(|owner| IndexTerm::owner("", &owner.uid))
        .collect()
}

pub(super) fn label_terms<T: HasLabels>(object: &T) -> Vec<IndexTerm> {
    let namespace = object.key().to_object_key().namespace;
    let labels = object.labels().into_iter().flatten();
    labels
        .map(|(key, value)| IndexTerm::label(&namespace, key, value))
        .collect()
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::ConfigMap;
    use serde_json::json;

    use crate::model::{Cacheable, ObjectKey, RawObject};
    use crate::object_cache::KindCache;
    use crate::time::UnixMillis;

    type ConfigMaps = KindCache<RawObject<ConfigMap>>;

    fn put(cache: &mut ConfigMaps, namespace: &str, name: &str, app: &str) {
        let owner =
            json!({"apiVersion": "v1", "kind": "X", "name": "x", "uid": format!("uid-{app}")});
        let metadata = json!({
            "namespace": namespace, "name": name, "labels": {"app": app}, "ownerReferences": [owner],
        });
        let object = serde_json::from_value(json!({ "metadata": metadata })).unwrap();
        cache.upsert(RawObject::parse(object, UnixMillis::EPOCH));
    }

    /// Returns the objects of an app in namespace `n` by label, and in all namespaces by owner.
    fn found(cache: &ConfigMaps, app: &str) -> [String; 2] {
        let by_label: Vec<_> = cache.with_label("n", "app", app).collect();
        let by_owner: Vec<_> = cache.owned_by(&format!("uid-{app}")).collect();
        [by_label, by_owner].map(|objects| {
            let keys: Vec<String> = objects
                .iter()
                .map(|object| object.key.to_string())
                .collect();
            keys.join(" ")
        })
    }

    #[test]
    fn lookups_see_changes_before_and_after_the_first() {
        let mut cache = ConfigMaps::default();
        put(&mut cache, "n", "a", "web");
        put(&mut cache, "other", "b", "web");
        assert_eq!(found(&cache, "web"), ["n/a", "n/a other/b"]);

        put(&mut cache, "n", "c", "web");
        put(&mut cache, "n", "a", "db");
        cache.remove(&ObjectKey::new("other", "b"));
        assert_eq!(found(&cache, "web"), ["n/c", "n/c"]);
        assert_eq!(found(&cache, "db"), ["n/a", "n/a"]);

        // A new list lacks `c`, which then comes back with another label.
        cache.reset();
        put(&mut cache, "n", "a", "db");
        cache.finish_list(1);
        put(&mut cache, "n", "c", "db");
        assert_eq!(found(&cache, "web"), ["", ""]);
        assert_eq!(found(&cache, "db"), ["n/a n/c", "n/a n/c"]);
    }
}
