//! `RelationIndex`: finds the cached objects of one kind by owner or by label.
//! `SelectorIndex`: finds the label selectors that match an object.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use stoa_manifests::selector::{LabelOperator, matches_labels};

/// What the objects of one index entry have in common.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct IndexTerm(String);

/// A value `V` for each object key `K`, under each of the object's terms.
#[derive(Debug)]
pub struct RelationIndex<K, V>(BTreeMap<IndexTerm, BTreeMap<K, V>>);

/// The label selectors of each key `K`. A selector is stored under one of its requirements, so a
/// lookup evaluates only those that share a label with the object, and those that require no value.
#[derive(Debug)]
pub struct SelectorIndex<K> {
    keys: RelationIndex<K, ()>,
    entries: BTreeMap<K, IndexedSelectors>,
}

#[derive(Debug)]
struct IndexedSelectors {
    selectors: Vec<LabelSelector>,
    terms: Vec<IndexTerm>,
}

// Neither namespaces nor label keys contain blanks, so terms are unambiguous.
impl IndexTerm {
    /// The objects of a namespace that have an owner with this uid.
    #[must_use]
    pub fn owner(namespace: &str, uid: &str) -> Self {
        Self(["owner", namespace, uid].join(" "))
    }

    /// The objects of a namespace that have this label.
    #[must_use]
    pub fn label(namespace: &str, key: &str, value: &str) -> Self {
        Self(["label", namespace, key, value].join(" "))
    }

    /// The objects of a namespace, whatever their labels.
    #[must_use]
    pub fn namespace(namespace: &str) -> Self {
        Self(["namespace", namespace].join(" "))
    }

    /// Returns the term of each label, and that of the namespace.
    #[must_use]
    pub fn of_labels(namespace: &str, labels: &BTreeMap<String, String>) -> Vec<Self> {
        let labels = labels.iter();
        let terms = labels.map(|(key, value)| Self::label(namespace, key, value));
        terms.chain([Self::namespace(namespace)]).collect()
    }

    /// Returns a list of terms for each of the selector's `matchLabels` and `In` expressions. An
    /// object that it matches has a term of every list.
    #[must_use]
    pub fn required_by(namespace: &str, selector: &LabelSelector) -> Vec<Vec<Self>> {
        let labels = selector.match_labels.iter().flatten();
        let labels = labels.map(|(key, value)| vec![Self::label(namespace, key, value)]);
        let mut required: Vec<Vec<Self>> = labels.collect();
        for expression in selector.match_expressions.iter().flatten() {
            if LabelOperator::parse(&expression.operator) == Some(LabelOperator::In) {
                let values = expression.values.iter().flatten();
                let terms = values.map(|value| Self::label(namespace, &expression.key, value));
                required.push(terms.collect());
            }
        }
        required
    }
}

impl<K, V> Default for RelationIndex<K, V> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<K: Ord + Clone, V: Clone> RelationIndex<K, V> {
    /// Returns the objects with this term, or `None` if there are none.
    #[must_use]
    pub fn get(&self, term: &IndexTerm) -> Option<&BTreeMap<K, V>> {
        self.0.get(term)
    }

    /// Returns the objects that have any of these terms.
    #[must_use]
    pub fn with_any(&self, terms: &[IndexTerm]) -> BTreeMap<&K, &V> {
        let entries = terms.iter().filter_map(|term| self.get(term));
        entries.flatten().collect()
    }

    /// Returns the first list of terms that has the fewest objects, or `None` if there are no lists.
    #[must_use]
    pub fn rarest(&self, lists: Vec<Vec<IndexTerm>>) -> Option<Vec<IndexTerm>> {
        lists.into_iter().min_by_key(|terms| self.count(terms))
    }

    /// Returns the number of objects under these terms.
    pub(crate) fn count(&self, terms: &[IndexTerm]) -> usize {
        let entries = terms.iter().filter_map(|term| self.get(term));
        entries.map(BTreeMap::len).sum()
    }

    /// Returns the objects that the selector may match. They must have been added under
    /// [`IndexTerm::of_labels`].
    #[must_use]
    pub fn candidates(&self, namespace: &str, selector: &LabelSelector) -> BTreeMap<&K, &V> {
        self.with_any(&self.terms_for(namespace, selector))
    }

    fn terms_for(&self, namespace: &str, selector: &LabelSelector) -> Vec<IndexTerm> {
        let rarest = self.rarest(IndexTerm::required_by(namespace, selector));
        rarest.unwrap_or_else(|| vec![IndexTerm::namespace(namespace)])
    }

    /// Adds an object under these terms.
    pub fn insert(&mut self, terms: Vec<IndexTerm>, key: &K, value: &V) {
        for term in terms {
            let objects = self.0.entry(term).or_default();
            objects.insert(key.clone(), value.clone());
        }
    }

    /// Removes an object from these terms.
    pub fn remove(&mut self, terms: &[IndexTerm], key: &K) {
        for term in terms {
            if let Some(objects) = self.0.get_mut(term) {
                objects.remove(key);
                if objects.is_empty() {
                    self.0.remove(term);
                }
            }
        }
    }
}

impl<K> Default for SelectorIndex<K> {
    fn default() -> Self {
        Self {
            keys: RelationIndex::default(),
            entries: BTreeMap::new(),
        }
    }
}

impl<K: Ord + Clone> SelectorIndex<K> {
    /// Replaces the selectors of a key, which select in this namespace. Without selectors, the key
    /// is removed.
    pub fn set(
        &mut self,
        key: &K,
        namespace: &str,
        selectors: impl IntoIterator<Item = LabelSelector>,
    ) {
        if let Some(old) = self.entries.remove(key) {
            self.keys.remove(&old.terms, key);
        }
        let selectors: Vec<LabelSelector> = selectors.into_iter().collect();
        if selectors.is_empty() {
            return;
        }
        // The requirement with the fewest keys so far is chosen. A label that all selectors share
        // therefore gets no more keys than their other labels have.
        let mut terms = Vec::new();
        for selector in &selectors {
            terms.extend(self.keys.terms_for(namespace, selector));
        }
        self.keys.insert(terms.clone(), key, &());
        let entry = IndexedSelectors { selectors, terms };
        self.entries.insert(key.clone(), entry);
    }

    /// Returns, in order, the keys with a selector that matches an object with these labels.
    #[must_use]
    pub fn selecting(&self, namespace: &str, labels: &BTreeMap<String, String>) -> Vec<K> {
        if self.entries.is_empty() {
            return Vec::new();
        }
        let terms = IndexTerm::of_labels(namespace, labels);
        let candidates = self.keys.with_any(&terms).into_keys();
        let matching = candidates.filter(|key| {
            let mut selectors = self.entries[*key].selectors.iter();
            selectors.any(|selector| matches_labels(selector, labels))
        });
        matching.cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelectorRequirement;
    use proptest::collection::{btree_map, vec};
    use proptest::prelude::*;
    use proptest::sample::select;
    use stoa_manifests::selector::selector_of;

    use super::*;

    /// So few that selectors often match.
    fn word() -> impl Strategy<Value = String> {
        select(vec!["a", "b", "c"]).prop_map(str::to_owned)
    }

    fn labels() -> impl Strategy<Value = BTreeMap<String, String>> {
        btree_map(word(), word(), 0..3)
    }

    fn requirement() -> impl Strategy<Value = LabelSelectorRequirement> {
        let operators = select(vec!["In", "NotIn", "Exists", "DoesNotExist", "Unknown"]);
        let parts = (word(), operators, vec(word(), 0..3));
        parts.prop_map(|(key, operator, values)| LabelSelectorRequirement {
            key,
            operator: operator.to_owned(),
            values: Some(values),
        })
    }

    fn selector() -> impl Strategy<Value = LabelSelector> {
        let parts = (labels(), vec(requirement(), 0..3));
        parts.prop_map(|(labels, expressions)| LabelSelector {
            match_labels: Some(labels),
            match_expressions: Some(expressions),
        })
    }

    proptest! {
        #[test]
        fn selecting_finds_what_a_scan_finds(
            changes in vec((0..8_u8, word(), vec(selector(), 0..3)), 0..30),
            objects in vec((word(), labels()), 1..20),
        ) {
            let mut index = SelectorIndex::default();
            let mut all = BTreeMap::new();
            for (key, namespace, selectors) in changes {
                index.set(&key, &namespace, selectors.clone());
                all.insert(key, (namespace, selectors));
            }
            for (namespace, labels) in objects {
                let mut scanned: Vec<u8> = Vec::new();
                for (key, (own, selectors)) in &all {
                    if *own == namespace && selectors.iter().any(|it| matches_labels(it, &labels)) {
                        scanned.push(*key);
                    }
                }
                prop_assert_eq!(index.selecting(&namespace, &labels), scanned);
            }
            for key in all.keys() {
                index.set(key, "", None);
            }
            prop_assert!(index.keys.0.is_empty());
        }

        #[test]
        fn candidates_include_what_a_scan_finds(
            objects in vec(labels(), 0..20),
            wanted in selector(),
        ) {
            let mut index = RelationIndex::default();
            for (key, labels) in objects.iter().enumerate() {
                index.insert(IndexTerm::of_labels("n", labels), &key, &());
            }
            let candidates = index.candidates("n", &wanted);
            for (key, labels) in objects.iter().enumerate() {
                prop_assert!(candidates.contains_key(&key) || !matches_labels(&wanted, labels));
            }
        }
    }

    #[test]
    fn a_shared_label_does_not_make_every_selector_a_candidate() {
        let labels = |app: u8| {
            let all = ("all".to_owned(), "shared".to_owned());
            BTreeMap::from([all, ("app".to_owned(), app.to_string())])
        };
        let mut index = SelectorIndex::default();
        for app in 0..100_u8 {
            index.set(&app, "n", [selector_of(Some(&labels(app)))]);
        }
        let terms = IndexTerm::of_labels("n", &labels(7));
        assert_eq!(index.keys.with_any(&terms).len(), 2);
        assert_eq!(index.selecting("n", &labels(7)), [7]);
    }
}
