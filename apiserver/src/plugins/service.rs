//! Admission of the network kinds: the steps that need other objects or the user's permissions.

pub(crate) mod allocation;

pub(crate) mod permissions;

use std::collections::BTreeSet;

use bytes::Bytes;
use k8s_openapi::Resource;
use k8s_openapi::api::core::v1::{Endpoints, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::{IPAddress, Ingress, IngressClass};
use objects::status::StatusError;
use objects::{keys, object};
use serde_json::Value;

use crate::kinds::network::claims;
use crate::kinds::network::endpoints::{addresses_of_endpoints, addresses_of_slice};
use crate::kinds::network::ingress::{BUILT_IN_CLASS, CLASS_ANNOTATION, DEFAULT_ANNOTATION};
use crate::kinds::{self, decode};
use crate::staged_txn::StagedTxn;
use crate::write::{ObjectWrite, WriteContext};

/// Admits a valid object, and assigns a Service its cluster IP and node ports.
///
/// # Errors
/// 403 for a missing permission, 422 for an address that cannot be used, 500 if a range is full.
pub(crate) fn admit(
    staged: &mut StagedTxn,
    write: &ObjectWrite,
    context: &WriteContext<'_>,
    object: &mut Value,
    old: Option<&Value>,
) -> Result<(), StatusError> {
    let resource = &write.resource;
    if write.is_service() {
        let mut service: Service = decode(object)?;
        let old = old.map(decode::<Service>).transpose()?;
        permissions::check_service(staged, write, context, &service, old.as_ref())?;
        allocation::assign(staged, &mut service)?;
        kinds::encode_into(object, &service);
        return Ok(());
    }
    let is_unchanged = |fields: &[&str]| {
        old.is_some_and(|old| fields.iter().all(|field| old[field] == object[field]))
    };
    if context.user.is_system() {
        Ok(())
    } else if kinds::is::<Endpoints>(resource) && !is_unchanged(&["subsets"]) {
        let endpoints: Endpoints = decode(object)?;
        let addresses = addresses_of_endpoints(&endpoints);
        permissions::check_endpoints(staged, write, context, object, &addresses)
    } else if kinds::is::<EndpointSlice>(resource) && !is_unchanged(&["endpoints", "ports"]) {
        let slice: EndpointSlice = decode(object)?;
        permissions::check_endpoints(staged, write, context, object, &addresses_of_slice(&slice))
    } else {
        Ok(())
    }
}

/// Keeps the IPAddress of a Service, without which a second Service could get the address.
///
/// # Errors
/// 403.
pub(crate) fn check_deletion(
    staged: &mut StagedTxn,
    write: &ObjectWrite,
) -> Result<(), StatusError> {
    if kinds::is::<IPAddress>(&write.resource)
        && claims::is_in_use(staged, &write.key()) == Some(true)
    {
        const TEXT: &str = "a Service has this address; delete the Service instead";
        return Err(StatusError::forbidden(
            &write.resource.group_resource(),
            &write.name,
            TEXT,
        ));
    }
    Ok(())
}

/// Frees the addresses of the object that is about to be removed, if it is a Service.
pub(crate) fn on_removal(staged: &mut StagedTxn, key: &Bytes) {
    if keys::parse(key).is_some_and(|parts| (parts.group, parts.plural) == ("", "services")) {
        claims::release(staged, key, &BTreeSet::new());
    }
}

/// Gives a new Ingress without a class the default class. Of several defaults the newest counts, and
/// the built-in one last.
///
/// # Errors
/// 400 if the object does not decode.
pub(crate) fn default_ingress_class(
    staged: &StagedTxn,
    write: &ObjectWrite,
    object: &mut Value,
) -> Result<(), StatusError> {
    if !kinds::is::<Ingress>(&write.resource) {
        return Ok(());
    }
    let mut ingress: Ingress = decode(object)?;
    let annotations = ingress.metadata.annotations.as_ref();
    let is_annotated = annotations.is_some_and(|all| all.contains_key(CLASS_ANNOTATION));
    let spec = ingress.spec.get_or_insert_default();
    if is_annotated || spec.ingress_class_name.is_some() {
        return Ok(());
    }
    let prefix = keys::resource_prefix(IngressClass::GROUP, IngressClass::URL_PATH_SEGMENT);
    let classes = staged.view().prefix(&prefix);
    let classes = classes.filter_map(|item| {
        let class = object::decode_as::<IngressClass>(&item.value)?.metadata;
        let is_default = class.annotations?.get(DEFAULT_ANNOTATION)? == "true";
        let name = class.name.filter(|_| is_default)?;
        Some((name != BUILT_IN_CLASS, item.create_revision, name))
    });
    spec.ingress_class_name = classes.max().map(|(_, _, name)| name);
    kinds::encode_into(object, &ingress);
    Ok(())
}
