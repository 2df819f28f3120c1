//! Agent, Offer, Reservation, Volume and ResourcePool. Their schemas have most of their rules.

use manifests::codec;
use manifests::kinds::{GROUP, ReservationSpec, ResourcePoolSpec, VOLUME_FINALIZER, VolumePhase};
use manifests::restore::CLAIM_ANNOTATION;
use manifests::storage::VOLUME_NAMESPACE;
use objects::registry::ResourceDescriptor;
use objects::status::StatusCause;
use objects::{keys, metadata};
use serde_json::{Value, json};

use crate::draft::DraftObject;
use crate::kinds::{ObjectChange, ResourceStrategy, agent_labels};

pub(super) const AGENT: ResourceStrategy = ResourceStrategy {
    prepare: agent_labels::drop_restricted,
    prepare_subresource: |change, object| {
        record_notice_time(change, object);
        agent_labels::drop_restricted(change, object)
    },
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

/// Keeps `status.provisioning.noticedAt` in step with `endsAt`. The controllers compare it with the
/// creation times of tasks, so it comes from a server's clock and not from the provisioner's.
fn record_notice_time(change: &ObjectChange<'_>, agent: &mut DraftObject) {
    let before = &change.old.unwrap_or_default()["status"]["provisioning"];
    let host = &agent["status"]["provisioning"];
    let noticed_at = if host["endsAt"].is_null() {
        Value::Null
    } else if before["endsAt"].is_null() {
        Value::from(metadata::format_time(change.now))
    } else {
        before["noticedAt"].clone()
    };
    if host["noticedAt"] == noticed_at {
        return;
    }

    let Some(host) = agent.json_mut()["status"]["provisioning"].as_object_mut() else {
        return;
    };
    if noticed_at.is_null() {
        host.remove("noticedAt");
    } else {
        host.insert("noticedAt".to_owned(), noticed_at);
    }
}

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
    validate: |resource, object, old| {
        let mut causes = check_mesos_unchanged(resource, object, old);
        causes.extend(old.into_iter().flat_map(|old| check_period(object, old)));
        causes
    },
    ..ResourceStrategy::new((GROUP, "reservations"))
};

pub(super) const VOLUME: ResourceStrategy = ResourceStrategy {
    prepare: |change, object| {
        if change.old.is_none() {
            // The finalizer keeps the object until the agent has deleted the data.
            metadata::ensure_finalizer(object.json_mut(), VOLUME_FINALIZER);
            if is_copy_of_claims_volume(object) {
                object.json_mut()["status"] = json!({"phase": VolumePhase::Lost});
            }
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

/// Whether a new Volume is a claim's, which only the server creates. A backup tool has then restored the
/// object without its data, and the agent must not create it empty.
fn is_copy_of_claims_volume(volume: &Value) -> bool {
    // The object comes from outside the cluster, and may lack the annotation. Its name still tells.
    let uid = metadata::text(volume, "name").strip_prefix("pvc-");
    metadata::text(volume, "namespace") == VOLUME_NAMESPACE
        && volume["spec"]["csi"].is_null()
        && (volume["metadata"]["annotations"][CLAIM_ANNOTATION].is_string()
            || uid.is_some_and(|uid| uid.split('-').map(str::len).eq([8, 4, 4, 4, 12])))
}

/// Rejects the changes by which a reservation with a start would take more than it was confirmed for.
/// Tasks and other reservations have been placed around that. The controllers decide on an extension.
fn check_period(object: &Value, old: &Value) -> Vec<StatusCause> {
    let [new, old] = [object, old].map(|it| codec::from_value::<ReservationSpec>(&it["spec"]).ok());
    let Some((new, old)) = new.zip(old) else {
        return Vec::new();
    };
    if new.starts_at.is_none() && old.starts_at.is_none() {
        return Vec::new();
    }
    let is_resized = new.resources.exact().ok() != old.resources.exact().ok();
    let fixed = "may not be changed in a reservation with a start; create another instead";
    let changes = [
        ("spec.startsAt", new.starts_at != old.starts_at),
        ("spec.resources", is_resized),
        ("spec.exclusive", new.exclusive != old.exclusive),
    ];
    let causes = changes.into_iter().filter(|(_, is_changed)| *is_changed);
    causes
        .map(|(field, _)| StatusCause::forbidden(field, fixed))
        .collect()
}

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
