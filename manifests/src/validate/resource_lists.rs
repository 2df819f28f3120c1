//! Validates lists of resources: requests, limits, quotas and capacities.

use super::{SemanticValidator, ValueAtPath};
use crate::codec;
use crate::resources::{PORTS, REVOCABLE_CPUS, ResourceList, Resources, canonical};
use crate::schema::FieldError;

impl SemanticValidator {
    /// Validates a resource list and returns its amounts, which are empty if the list is absent.
    /// Returns `None` if it is invalid.
    pub(super) fn resources(&mut self, list: &ValueAtPath<'_>) -> Option<Resources> {
        let amounts = self.amounts(list)?;
        let keys = list.value.as_object().into_iter().flatten();
        let names: ResourceList = keys.map(|(key, _)| (key, 0)).collect();
        for problem in names.duplicate_names() {
            self.invalid(&list.field(&problem.key), &problem.message);
        }
        if amounts.has_revocable() && !list.path.ends_with("quota.limits") {
            let reason = "cannot be requested, reserved or guaranteed; request cpus, and make the task revocable";
            self.invalid(&list.field(REVOCABLE_CPUS), reason);
        }
        Some(amounts)
    }

    /// Like [`Self::resources`], but allows a resource under several names if the list parses.
    pub(super) fn amounts(&mut self, list: &ValueAtPath<'_>) -> Option<Resources> {
        if list.value.is_null() {
            return Some(Resources::default());
        }
        let read: ResourceList = codec::from_value(list.value).ok()?;
        match read.exact() {
            Ok(resources) => Some(resources),
            Err(problems) => {
                for problem in problems {
                    self.invalid(&list.field(&problem.key), &problem.message);
                }
                None
            }
        }
    }

    pub(super) fn forbid_ports(&mut self, list: &ValueAtPath<'_>, reason: &str) {
        if list.value.get(PORTS).is_some() {
            self.errors
                .push(FieldError::forbidden(list.field(PORTS).path, reason));
        }
    }

    /// Validates that each given limit is at least the corresponding amount in `floor`.
    pub(super) fn at_min(
        &mut self,
        limits: &ValueAtPath<'_>,
        limit_amounts: &Resources,
        floor: &Resources,
        what: &str,
    ) {
        for (key, limit) in limits.fields() {
            let name = canonical(key);
            if name != PORTS && limit_amounts.get(name) < floor.get(name) {
                let min = Resources::new([(name, floor.get(name))]).to_list();
                let min = min.get(name).map(ToString::to_string).unwrap_or_default();
                self.invalid(&limit, &format!("is less than {what}, {min}"));
            }
        }
    }
}
