//! Agent, Offer, Reservation, Volume and ResourcePool. Their schemas have most of their rules.

use manifests::kinds::{GROUP, ResourcePoolSpec, VOLUME_FINALIZER};
use objects::registry::ResourceDescriptor;
use objects::status::StatusCause;
use objects::{keys, metadata};
use serde_json::{Value, json};

use crate::draft::DraftObject;
use crate::kinds::{ResourceStrategy, agent_labels};

pub(super) const AGENT: ResourceStrategy = ResourceStrategy {
    prepare: agent_labels::drop_restricted,
    prepare_subresource: agent_labels::drop_restricted,
    on_remove: |staged, key| {
        // The next agent with this name is a different host.
        if let Some(parts) = keys::parse(key) {
            staged.remove(&keys::agent_identity(parts.name));
            staged.remove(&keys::agent_ca(parts.name));
        }
    },
    status_has_quantities: true,
    ..ResourceStrategy::new((GROUP, "agents"))
};

pub(super) const OFFER: ResourceStrategy = ResourceStrategy {
    prepare: |change, object| {
        if change.old.is_none() {
            // Without a phase, field selectors on it could not find the offer.
            object.json_mut()["status"] = json!({"phase": "Open"});
        }
        Ok(())
    },
    is_operational: true,
    ..ResourceStrategy::new((GROUP, "offers"))
};

pub(super) const RECOVERY_STATE: ResourceStrategy = ResourceStrategy {
    is_operational: true,
    ..ResourceStrategy::new((GROUP, "recoverystates"))
};

pub(super) const RESERVATION: ResourceStrategy = ResourceStrategy {
    validate: check_mesos_unchanged,
    ..ResourceStrategy::new((GROUP, "reservations"))
};

pub(super) const VOLUME: ResourceStrategy = ResourceStrategy {
    prepare: |change, object| {
        if change.old.is_none() {
            // The finalizer keeps the object until the agent has deleted the data.
            metadata::ensure_finalizer(object.json_mut(), VOLUME_FINALIZER);
        }
        Ok(())
    },
    validate: check_mesos_unchanged,
    ..ResourceStrategy::new((GROUP, "volumes"))
};

pub(super) const POOL: ResourceStrategy = ResourceStrategy {
    default_by_name: |pool| {
        let defaults = json!(ResourcePoolSpec::defaults_for(metadata::text(pool, "name")));
        let Some(Value::Object(spec)) = pool.get_mut("spec") else {
            return;
        };
        for (field, default) in defaults.as_object().into_iter().flatten() {
            if spec.get(field).is_none_or(Value::is_null) {
                spec.insert(field.clone(), default.clone());
            }
        }
    },
    ..ResourceStrategy::new((GROUP, "resourcepools"))
};

/// Rejects a change to `spec.mesos`. A CEL rule cannot do this, because it does not see fields that
/// have no schema.
fn check_mesos_unchanged(
    resource: &ResourceDescriptor,
    object: &DraftObject,
    old: Option<&Value>,
) -> Vec<StatusCause> {
    if old.is_none_or(|old| old["spec"]["mesos"] == object["spec"]["mesos"]) {
        return Vec::new();
    }
    let kind = resource.kind.to_lowercase();
    let text = format!("may not be changed; create another {kind} instead");
    vec![StatusCause::forbidden("spec.mesos", &text)]
}
