//! Which namespace may use which pool: a pool's `spec.namespaces`, and the annotation that confines
//! a namespace to some pools.
//!
//! Only pools that a write newly refers to are checked, so an object that later lost access to its
//! pool can still be changed and deleted. The controllers allocate nothing to such an object.

use std::collections::BTreeSet;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use stoa_manifests::codec;
use stoa_manifests::kinds::pool::POOLS_ANNOTATION;
use stoa_manifests::kinds::{
    FrameworkSpec, GROUP, ReservationSpec, ResourcePoolSpec, VERSION, VolumeSpec,
};
use stoa_manifests::names;
use stoa_objects::status::{StatusCause, StatusError};
use stoa_objects::user::RequestAttributes;
use stoa_objects::{keys, metadata};

use crate::authorize::is_superuser;
use crate::draft::DraftObject;
use crate::plugins::AdmissionAttributes;
use crate::staged_txn::StagedTxn;
use crate::write::WriteContext;

/// The pools that a stored Framework, Reservation or Volume names.
#[derive(Debug, Deserialize)]
struct NamedPools {
    pool: String,
    #[serde(default)]
    pools: Vec<String>,
}

/// The namespaces that a stored ResourcePool names.
#[derive(Debug, Deserialize)]
struct NamedNamespaces {
    #[serde(default)]
    namespaces: Vec<String>,
}

/// Checks the annotation that confines a Namespace to some pools.
pub(crate) fn check_namespace(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    let object = &request.object;
    let old = request.old;
    if old.is_some_and(|old| annotation(old) != annotation(object)) {
        let setting = format!("the annotation {POOLS_ANNOTATION}");
        check_cluster_wide_write(request.context, object, &setting)
            .map_err(|text| request.forbidden(&text))?;
    }
    let causes = annotation_causes(object, old);
    request.write.resource.reject_invalid(object, causes)
}

/// Checks the namespaces that a ResourcePool names.
pub(crate) fn check_pool_namespaces(
    request: &mut AdmissionAttributes<'_>,
) -> Result<(), StatusError> {
    let causes = namespaces_causes(&request.object, request.old);
    request
        .write
        .resource
        .reject_invalid(&request.object, causes)
}

/// Checks that the namespace may use the pools of a Framework, Reservation or Volume.
pub(crate) fn check_use(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    // The Volume of a claim has the pool of the claim's namespace, not one of its own.
    if request.context.adopted_uid.is_some() {
        return Ok(());
    }
    if !request.changes_spec() {
        return Ok(());
    }

    let mut known = BTreeSet::new();
    if let Some(before) = request.old.and_then(spec::<NamedPools>) {
        known.insert(before.pool);
        known.extend(before.pools);
    }

    let namespace = request.namespace();
    let pools = named_pools(&request.write.resource.kind, &request.object);
    for pool in pools.unwrap_or_default() {
        if !known.contains(pool) {
            check_pool(request.staged, namespace, pool).map_err(|text| request.forbidden(&text))?;
        }
    }
    Ok(())
}

/// Checks the permissions for what a Reservation takes from others.
pub(crate) fn check_reservation_sources(
    request: &mut AdmissionAttributes<'_>,
) -> Result<(), StatusError> {
    let context = request.context;
    let namespace = request.namespace();
    let old = request.old;
    check_reservation(request.staged, context, namespace, &request.object, old)
        .map_err(|text| request.forbidden(&text))
}

fn spec<T: DeserializeOwned>(object: &Value) -> Option<T> {
    codec::from_value::<T>(&object["spec"]).ok()
}

fn annotation(namespace: &Value) -> Option<&str> {
    namespace["metadata"]["annotations"][POOLS_ANNOTATION].as_str()
}

fn annotation_causes(object: &Value, old: Option<&Value>) -> Vec<StatusCause> {
    let new = annotation(object).filter(|new| old.and_then(annotation) != Some(*new));
    let is_name = |pool: &str| names::dns_subdomain(pool.trim()).is_none();
    let bad = new.filter(|new| !new.split(',').all(is_name));
    let cause = bad.map(|bad| {
        let field = format!("metadata.annotations[{POOLS_ANNOTATION}]");
        let text = "must be a comma-separated list of pool names, e.g. \"eng.batch,shared\"; or remove \
             the annotation";
        StatusCause::invalid(field, &json!(bad), text)
    });
    cause.into_iter().collect()
}

fn namespaces_causes(object: &DraftObject, old: Option<&Value>) -> Vec<StatusCause> {
    let Ok(new) = object.spec::<ResourcePoolSpec>() else {
        return Vec::new();
    };
    let before = old.and_then(spec::<NamedNamespaces>);
    if before.is_some_and(|before| before.namespaces == new.namespaces) {
        return Vec::new();
    }
    let causes = new.namespaces.iter().enumerate().filter_map(|(n, name)| {
        let problem = names::dns_label(name)?;
        Some(StatusCause::invalid(
            format!("spec.namespaces[{n}]"),
            &json!(name),
            &problem,
        ))
    });
    causes.collect()
}

/// A RoleBinding can grant writes to its own Namespace object, so changing a setting that confines
/// the namespace requires a cluster-wide permission.
pub(super) fn check_cluster_wide_write(
    context: &WriteContext<'_>,
    object: &Value,
    setting: &str,
) -> Result<(), String> {
    let may = |verb: &str| {
        let attrs = RequestAttributes {
            verb: verb.to_owned(),
            version: "v1".to_owned(),
            resource: "namespaces".to_owned(),
            name: metadata::text(object, "name").to_owned(),
            ..RequestAttributes::default()
        };
        is_allowed(context, &attrs)
    };
    if may("patch") || may("update") {
        return Ok(());
    }
    Err(format!(
        "user {:?} may not change {setting}: that needs the verb patch on \
         namespaces from a ClusterRoleBinding; contact an administrator",
        context.user.name
    ))
}

fn named_pools<'a>(kind: &str, object: &'a DraftObject) -> serde_json::Result<Vec<&'a String>> {
    Ok(match kind {
        "Framework" => {
            let spec = object.spec::<FrameworkSpec>()?;
            std::iter::once(&spec.pool).chain(&spec.pools).collect()
        }
        "Reservation" => vec![&object.spec::<ReservationSpec>()?.pool],
        _volume => vec![&object.spec::<VolumeSpec>()?.pool],
    })
}

/// Returns the pool of a Pod that names none: the first to which the namespace is confined.
pub(crate) fn default_pool(staged: &mut StagedTxn, namespace: &str) -> Option<String> {
    let own = staged.read(&keys::object("", "namespaces", None, namespace))?;
    Some(annotation(&own)?.split(',').next()?.trim().to_owned())
}

/// Returns the pool and its ancestors, the nearest first.
pub(crate) fn lineage(pool: &str) -> impl Iterator<Item = &str> {
    std::iter::successors(Some(pool), |name| Some(name.rsplit_once('.')?.0))
}

/// Checks that the namespace may use the pool, which need not exist.
pub(crate) fn check_pool(
    staged: &mut StagedTxn,
    namespace: &str,
    pool: &str,
) -> Result<(), String> {
    let own = staged.read(&keys::object("", "namespaces", None, namespace));
    if let Some(allowed) = own.as_deref().and_then(annotation)
        && !allowed
            .split(',')
            .any(|name| lineage(pool).any(|above| above == name.trim()))
    {
        return Err(format!(
            "namespace {namespace:?} may not use pool {pool:?}: it is confined to {allowed:?} and \
             the pools below; name one of those, or have an administrator extend its annotation \
             {POOLS_ANNOTATION}"
        ));
    }
    let nearest = lineage(pool).find_map(|above| {
        let stored = staged.read(&keys::object(GROUP, "resourcepools", None, above))?;
        let NamedNamespaces { namespaces } = spec(&stored)?;
        (!namespaces.is_empty()).then_some((above, namespaces))
    });
    match nearest {
        Some((above, namespaces)) if !namespaces.iter().any(|name| name == namespace) => {
            Err(format!(
                "namespace {namespace:?} may not use pool {pool:?}: name another pool, or have an \
                 administrator add the namespace to spec.namespaces of pool {above:?}"
            ))
        }
        Some(_) | None => Ok(()),
    }
}

fn check_reservation(
    staged: &mut StagedTxn,
    context: &WriteContext<'_>,
    namespace: &str,
    object: &DraftObject,
    old: Option<&Value>,
) -> Result<(), String> {
    let Ok(new) = object.spec::<ReservationSpec>() else {
        return Ok(());
    };
    let before = old.and_then(spec::<ReservationSpec>);
    if before.as_ref() == Some(new) {
        return Ok(());
    }

    // Any change to the spec may select other agents.
    if new.drain && !is_allowed(context, &patch_attributes("agents", "", "")) {
        return Err(format!(
            "spec.drain stops other users' tasks, and user {:?} may not drain agents (the verb \
             patch on agents of {GROUP}): leave spec.drain out, or contact an administrator",
            context.user.name
        ));
    }
    let Some(from) = &new.from else { return Ok(()) };
    let (home, name) = from.split_once('/').unwrap_or((namespace, from));
    // Checked before the other reservation is read, so that the response does not reveal whether it exists.
    if home != namespace && !is_allowed(context, &patch_attributes("reservations", home, name)) {
        return Err(format!(
            "spec.from takes resources from a reservation of another namespace, which user {:?} \
             may not patch: name one of this namespace, or contact an administrator",
            context.user.name
        ));
    }
    if before.is_some_and(|before| before.from == new.from) {
        return Ok(());
    }
    let outer = staged.read(&keys::object(GROUP, "reservations", Some(home), name));
    let Some(outer) = outer.as_deref().and_then(spec::<NamedPools>) else {
        return Ok(());
    };
    check_pool(staged, namespace, &outer.pool).map_err(|text| format!("spec.from: {text}"))
}

fn patch_attributes(resource: &str, namespace: &str, name: &str) -> RequestAttributes {
    RequestAttributes {
        verb: "patch".to_owned(),
        group: GROUP.to_owned(),
        version: VERSION.to_owned(),
        resource: resource.to_owned(),
        namespace: namespace.to_owned(),
        name: name.to_owned(),
        ..RequestAttributes::default()
    }
}

fn is_allowed(context: &WriteContext<'_>, attrs: &RequestAttributes) -> bool {
    is_superuser(context.user)
        || context
            .authorizer
            .allow_reason(context.user, attrs)
            .is_some()
}
