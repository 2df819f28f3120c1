//! The compiled webhooks and policies of a store view, in evaluation order.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use objects::derived::{Derive, KeyRevision};
use objects::registry::ResourceDescriptor;
use objects::registry::builtin::admission::{
    BINDINGS, GROUP, MUTATING, MUTATING_BINDINGS, MUTATING_POLICIES, POLICIES, VALIDATING,
};
use objects::{keys, object};
use serde_json::Value;
use store::KvItem;

use super::matching::AdmissionMatcher;
use super::policy::AdmissionPolicy;
use super::webhooks::AdmissionWebhook;
use crate::staged_txn::StagedTxn;

/// All webhooks and policies in one view of the store.
#[derive(Debug, Default)]
pub struct AdmissionSnapshot {
    /// Ordered by the names of their configurations.
    pub mutating: Vec<Arc<AdmissionWebhook>>,
    /// Ordered by the names of their configurations.
    pub validating: Vec<Arc<AdmissionWebhook>>,
    /// Validating policies that have a binding.
    pub policies: Vec<AdmissionPolicy>,
    /// Mutating policies that have a binding, ordered by name.
    pub mutating_policies: Vec<AdmissionPolicy>,
    matched: MatchedResources,
}

/// The resources that at least one webhook or policy matches.
#[derive(Debug, Default)]
struct MatchedResources {
    all: bool,
    named: BTreeMap<String, BTreeSet<String>>,
}

impl Derive for AdmissionSnapshot {
    /// The configuration as it is stored.
    type Part = Value;

    fn prefix() -> Bytes {
        format!("/{GROUP}/").into()
    }

    fn part(item: &KvItem) -> Value {
        object::decode(item)
    }

    fn whole(configurations: &[(KeyRevision, Arc<Value>)]) -> Self {
        let all = |plural: &'static str| {
            let own = move |key: &[u8]| keys::parse(key).is_some_and(|key| key.plural == plural);
            let found = configurations.iter().filter(move |((key, _), _)| own(key));
            found.map(|((_, revision), object)| (*revision, &**object))
        };
        let hooks = |plural| -> Vec<Arc<AdmissionWebhook>> {
            let hooks = all(plural).flat_map(|(revision, object)| {
                AdmissionWebhook::from_configuration(object, revision)
            });
            hooks.map(Arc::new).collect()
        };
        let bound = |policies, bindings| -> Vec<AdmissionPolicy> {
            let bindings: Vec<Value> = all(bindings).map(|(_, object)| object.clone()).collect();
            let policies = all(policies).map(|(_, own)| AdmissionPolicy::compile(own, &bindings));
            policies.filter(|policy| !policy.is_unbound()).collect()
        };
        let mut made = Self {
            mutating: hooks(MUTATING),
            validating: hooks(VALIDATING),
            policies: bound(POLICIES, BINDINGS),
            mutating_policies: bound(MUTATING_POLICIES, MUTATING_BINDINGS),
            matched: MatchedResources::default(),
        };
        let hooks = made.mutating.iter().chain(&made.validating);
        let matchings = hooks.map(|hook| &hook.matcher);
        let policies = made.policies.iter().chain(&made.mutating_policies);
        for matching in matchings.chain(policies.map(|policy| &policy.matcher)) {
            made.matched.add(matching);
        }
        made
    }
}

impl AdmissionSnapshot {
    /// Compiles the policies as a transaction has left them so far. The webhooks are the stored ones:
    /// the server of a new webhook may be part of the transaction, and then cannot respond.
    pub(crate) fn with_staged_policies(staged: &StagedTxn) -> Self {
        let mut items = Vec::new();
        for plural in [MUTATING, VALIDATING] {
            items.extend(staged.view().prefix(&keys::resource_prefix(GROUP, plural)));
        }
        for plural in [POLICIES, BINDINGS, MUTATING_POLICIES, MUTATING_BINDINGS] {
            items.extend(staged.list(&keys::resource_prefix(GROUP, plural)));
        }
        let parts = items.iter().map(|item| {
            let version = (item.key.clone(), item.mod_revision);
            (version, Arc::new(Self::part(item)))
        });
        Self::whole(&Vec::from_iter(parts))
    }

    /// Returns false if no webhook or policy matches this resource, which is the common case.
    #[must_use]
    pub fn applies_to(&self, resource: &ResourceDescriptor) -> bool {
        let named = self.matched.named.get(&resource.group);
        (self.matched.all || named.is_some_and(|plurals| plurals.contains(&resource.plural)))
            && !is_exempt(resource)
    }
}

/// Returns true for the admission configuration resources. An administrator must be able to fix a
/// configuration that blocks every request.
fn is_exempt(resource: &ResourceDescriptor) -> bool {
    resource.group == GROUP
}

impl MatchedResources {
    fn add(&mut self, matching: &AdmissionMatcher) {
        match matching.named_resources() {
            None => self.all = true,
            Some(named) => {
                for (group, plural) in named {
                    self.named.entry(group).or_default().insert(plural);
                }
            }
        }
    }
}

/// Returns a string field of a configuration, or "" if it is missing.
pub(super) fn str_field<'a>(value: &'a Value, field: &str) -> &'a str {
    value.get(field).and_then(Value::as_str).unwrap_or_default()
}
