//! Agent, Offer, Reservation, Volume and ResourcePool. Their schemas have most of their rules.

use serde_json::{Value, json};
use stoa_manifests::kinds::{
    Agent, GROUP, Offer, OfferPhase, Reservation, ResourcePoolSpec, VOLUME_FINALIZER, VolumeObject,
    VolumePhase,
};
use stoa_manifests::restore::CLAIM_ANNOTATION;
use stoa_manifests::storage::VOLUME_NAMESPACE;
use stoa_objects::registry::ResourceDescriptor;
use stoa_objects::status::StatusCause;
use stoa_objects::{keys, metadata};

use crate::draft::DraftObject;
use crate::field::{Field, field};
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
    let ends_at = field!(Agent, status?.provisioning?.ends_at);
    let noticed_at = field!(Agent, status?.provisioning?.noticed_at);
    let old = change.old.unwrap_or_default();
    let time = if !ends_at.is_set(agent) {
        Value::Null
    } else if ends_at.is_set(old) {
        noticed_at.json(old).clone()
    } else {
        Value::from(metadata::format_time(change.now))
    };
    if *noticed_at.json(agent) != time {
        noticed_at.set_json(agent.json_mut(), time);
    }
}

pub(super) const OFFER: ResourceStrategy = ResourceStrategy {
    prepare: |change, object| {
        if change.old.is_none() {
            // Without a phase, field selectors on it could not find the offer.
            field!(Offer, status).remove(object.json_mut());
            field!(Offer, status?.phase).set(object.json_mut(), OfferPhase::Open);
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
        let mesos = field!(Reservation, spec.mesos).untyped();
        let mut causes = check_mesos_unchanged(resource, &mesos, object, old);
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
                field!(VolumeObject, status).remove(object.json_mut());
                field!(VolumeObject, status?.phase).set(object.json_mut(), VolumePhase::Lost);
            }
        }
        Ok(())
    },
    validate: |resource, object, old| {
        let mesos = field!(VolumeObject, spec.mesos).untyped();
        check_mesos_unchanged(resource, &mesos, object, old)
    },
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
        && !field!(VolumeObject, spec.csi).is_set(volume)
        && (volume["metadata"]["annotations"][CLAIM_ANNOTATION].is_string()
            || uid.is_some_and(|uid| uid.split('-').map(str::len).eq([8, 4, 4, 4, 12])))
}

/// Rejects the changes by which a reservation with a start would take more than it was confirmed for.
/// Tasks and other reservations have been placed around that. The controllers decide on an extension.
fn check_period(object: &Value, old: &Value) -> Vec<StatusCause> {
    let [new, old] = [object, old].map(|reservation| field!(Reservation, spec).get(reservation));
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
    mesos: &Field<Value>,
    object: &DraftObject,
    old: Option<&Value>,
) -> Vec<StatusCause> {
    if old.is_none_or(|old| !mesos.differs(old, object)) {
        return Vec::new();
    }
    let kind = resource.kind.to_lowercase();
    let text = format!("may not be changed; create another {kind} instead");
    vec![StatusCause::forbidden(mesos.path(), &text)]
}
