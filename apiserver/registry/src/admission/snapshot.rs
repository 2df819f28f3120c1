//! The compiled webhooks and policies of a store view, in evaluation order.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use stoa_objects::derived::{Derive, KeyRevision};
use stoa_objects::registry::ResourceDescriptor;
use stoa_objects::registry::builtin::admission::{
    BINDINGS, GROUP, MUTATING, MUTATING_BINDINGS, MUTATING_POLICIES, POLICIES, VALIDATING,
};
use stoa_objects::{keys, object};
use stoa_store::KvItem;

use super::matching::AdmissionMatcher;
use super::policy::{ActivePolicy, AdmissionPolicy, PolicyBinding};
use super::webhook_calls::WebhookCalls;
use super::webhook_config::AdmissionWebhook;
use crate::staged_txn::StagedTxn;

/// All webhooks and policies in one view of the store.
#[derive(Debug, Default)]
pub struct AdmissionSnapshot {
    /// Ordered by the names of their configurations.
    pub mutating: Vec<Arc<AdmissionWebhook>>,
    /// Ordered by the names of their configurations.
    pub validating: Vec<Arc<AdmissionWebhook>>,
    /// Validating policies that have a binding.
    pub policies: Vec<ActivePolicy>,
    /// Mutating policies that have a binding, ordered by name.
    pub mutating_policies: Vec<ActivePolicy>,
    matched: MatchedResources,
}

/// The resources that at least one webhook or policy matches.
#[derive(Debug, Default)]
struct MatchedResources {
    all: bool,
    named: BTreeMap<String, BTreeSet<String>>,
}

/// One compiled configuration object.
#[derive(Debug)]
pub enum AdmissionPart {
    /// The webhooks of a configuration.
    Webhooks(AdmissionPhase, Vec<Arc<AdmissionWebhook>>),
    /// A policy.
    Policy(AdmissionPhase, Arc<AdmissionPolicy>),
    /// The binding of a policy.
    Binding(AdmissionPhase, Arc<PolicyBinding>),
}

/// When a webhook or a policy runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AdmissionPhase {
    /// While the object may still change.
    Mutating,
    /// Once it is final.
    Validating,
}

impl Derive for AdmissionSnapshot {
    type Part = AdmissionPart;

    fn prefix() -> Bytes {
        format!("/{GROUP}/").into()
    }

    fn part(item: &KvItem) -> AdmissionPart {
        let object = object::decode(item);
        let plural = keys::parse(&item.key).map_or("", |key| key.plural);
        let phase = match plural {
            MUTATING | MUTATING_POLICIES | MUTATING_BINDINGS => AdmissionPhase::Mutating,
            _ => AdmissionPhase::Validating,
        };
        match plural {
            POLICIES | MUTATING_POLICIES => {
                AdmissionPart::Policy(phase, AdmissionPolicy::compile(&object).into())
            }
            BINDINGS | MUTATING_BINDINGS => {
                AdmissionPart::Binding(phase, PolicyBinding::from_json(&object).into())
            }
            MUTATING | VALIDATING => {
                let hooks = AdmissionWebhook::from_configuration(&object, item.mod_revision);
                AdmissionPart::Webhooks(phase, hooks.into_iter().map(Arc::new).collect())
            }
            _ => AdmissionPart::Webhooks(phase, Vec::new()),
        }
    }

    fn whole(parts: &[(KeyRevision, Arc<AdmissionPart>)]) -> Self {
        let mut made = Self::default();
        let mut policies = Vec::new();
        let mut bindings = BTreeMap::<_, Vec<_>>::new();
        for (_, part) in parts {
            match &**part {
                AdmissionPart::Webhooks(AdmissionPhase::Mutating, hooks) => {
                    made.mutating.extend_from_slice(hooks)
                }
                AdmissionPart::Webhooks(AdmissionPhase::Validating, hooks) => {
                    made.validating.extend_from_slice(hooks)
                }
                AdmissionPart::Policy(phase, policy) => policies.push((*phase, policy)),
                AdmissionPart::Binding(phase, binding) => {
                    let own = bindings.entry((*phase, &binding.policy_name)).or_default();
                    own.push(Arc::clone(binding));
                }
            }
        }
        for (phase, policy) in policies {
            let own = bindings.remove(&(phase, &policy.name));
            let active = own.map(|bindings| ActivePolicy {
                policy: Arc::clone(policy),
                bindings,
            });
            match phase {
                AdmissionPhase::Mutating => made.mutating_policies.extend(active),
                AdmissionPhase::Validating => made.policies.extend(active),
            }
        }
        let hooks = made.mutating.iter().chain(&made.validating);
        let matchings = hooks.map(|hook| &hook.matcher);
        let policies = made.policies.iter().chain(&made.mutating_policies);
        for matching in matchings.chain(policies.map(|it| &it.policy.matcher)) {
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

/// The admission state that a verb needs.
#[derive(Clone, Copy, Debug, Default)]
pub struct AdmissionContext<'a> {
    /// Webhooks and policies. None: admission is skipped.
    pub snapshot: Option<&'a AdmissionSnapshot>,
    /// The request's completed and pending webhook calls.
    pub webhook_calls: Option<&'a WebhookCalls>,
    /// True if nothing will be stored.
    pub dry_run: bool,
}
