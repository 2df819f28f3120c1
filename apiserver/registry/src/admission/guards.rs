//! Finds a policy or webhook that sees Pods or claims, and that a Task or a Volume would get around.
//!
//! Match conditions and expressions are written for the other kind, so they cannot be evaluated. They
//! count as true. A wildcard is no rule for Stoa's kinds either: Gatekeeper, for example, gets every
//! object, and allows those for which it has no constraint.

use serde_json::Value;
use stoa_manifests::kinds::GROUP;
use stoa_objects::registry::builtin::admission::{
    MUTATING, MUTATING_POLICIES, POLICIES, VALIDATING,
};

use super::matching::AdmissionMatcher;
use super::snapshot::AdmissionSnapshot;

/// A resource of Kubernetes' core group, and Stoa's own resource that does the same.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Counterparts {
    pub(crate) core: &'static str,
    pub(crate) own: &'static str,
}

impl Counterparts {
    pub(crate) const TASKS: Self = Self {
        core: "pods",
        own: "tasks",
    };

    pub(crate) const VOLUMES: Self = Self {
        core: "persistentvolumeclaims",
        own: "volumes",
    };
}

/// A write of one of Stoa's own kinds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OwnWrite<'a> {
    pub(crate) resources: Counterparts,
    /// `CREATE` or `UPDATE`.
    pub(crate) operation: &'static str,
    pub(crate) namespace: &'a Value,
    /// Only its labels are read.
    pub(crate) object: &'a Value,
    /// The stored object, if only the labels change. What selects that one has let it stay.
    pub(crate) relabelled: Option<&'a Value>,
}

/// A webhook, or a policy with one of its bindings.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AdmissionGuard<'a> {
    /// The resource and the name of the policy or the configuration.
    pub(crate) plural: &'static str,
    pub(crate) name: &'a str,
    matcher: &'a AdmissionMatcher,
    binding: Option<&'a AdmissionMatcher>,
    exempt: &'a [String],
}

/// Returns all that can reject or change an object.
pub(crate) fn all(snapshot: &AdmissionSnapshot) -> impl Iterator<Item = AdmissionGuard<'_>> {
    let policies = [
        (POLICIES, &snapshot.policies),
        (MUTATING_POLICIES, &snapshot.mutating_policies),
    ];
    let policies = policies.into_iter().flat_map(|(plural, all)| {
        all.iter().flat_map(move |active| {
            let bindings = active.bindings.iter();
            let enforcing = bindings.filter(move |binding| plural != POLICIES || binding.denies());
            enforcing.map(move |binding| AdmissionGuard {
                plural,
                name: &active.policy.name,
                matcher: &active.policy.matcher,
                binding: Some(&binding.matcher),
                exempt: &active.policy.exempt,
            })
        })
    });

    let webhooks = [
        (VALIDATING, &snapshot.validating),
        (MUTATING, &snapshot.mutating),
    ];
    let webhooks = webhooks.into_iter().flat_map(|(plural, all)| {
        all.iter().map(move |hook| AdmissionGuard {
            plural,
            name: &hook.configuration,
            matcher: &hook.matcher,
            binding: None,
            exempt: &hook.exempt,
        })
    });
    policies.chain(webhooks)
}

impl AdmissionGuard<'_> {
    /// Whether it would see the write if that were of the core resource, but has no rule for the write.
    pub(crate) fn is_bypassed_by(&self, write: &OwnWrite<'_>) -> bool {
        let Counterparts { core, own } = write.resources;
        if self.exempt.iter().any(|name| name == own) {
            return false;
        }
        // An update can give a Task what only a new Pod could have.
        let covers_core = |operation| self.covers(operation, ("", core));
        if !covers_core("CREATE") && !covers_core(write.operation) {
            return false;
        }
        if self.matcher.names(write.operation, (GROUP, own))
            && self.covers(write.operation, (GROUP, own))
        {
            return false;
        }

        let selects = |object: &Value| {
            let mut matchers = self.binding.into_iter().chain([self.matcher]);
            matchers.all(|matcher| matcher.selects(write.namespace, object))
        };
        selects(write.object) && !write.relabelled.is_some_and(selects)
    }

    fn covers(&self, operation: &str, resource: (&str, &str)) -> bool {
        let binding_covers = |binding: &AdmissionMatcher| {
            if binding.has_no_rule() {
                !binding.excludes(operation, resource)
            } else {
                binding.covers(operation, resource)
            }
        };
        self.matcher.covers(operation, resource) && self.binding.is_none_or(binding_covers)
    }
}
