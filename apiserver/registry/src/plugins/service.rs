//! Admission of the network kinds: the steps that need other objects or the user's permissions.

pub mod allocation;

pub(crate) mod permissions;

use k8s_openapi::Resource;
use k8s_openapi::api::core::v1::{Endpoints, Service};
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use objects::status::StatusError;
use objects::{keys, object};

use crate::draft::decode;
use crate::kinds::network::endpoints::{addresses_of_endpoints, addresses_of_slice};
use crate::kinds::network::ingress::{BUILT_IN_CLASS, CLASS_ANNOTATION, DEFAULT_ANNOTATION};
use crate::plugins::AdmissionAttributes;
use crate::staged_txn::StagedTxn;

/// Admits a valid Service, and assigns its cluster IP and node ports.
///
/// # Errors
/// 403 for a missing permission, 422 for an address that cannot be used, 500 if a range is full.
pub(crate) fn admit(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    let (staged, object) = (&mut *request.staged, &mut request.object);
    let old = request.old.map(decode::<Service>).transpose()?;
    permissions::check_service(
        staged,
        request.write,
        request.context,
        object.typed()?,
        old.as_ref(),
    )?;
    object.edit(|service| allocation::assign(staged, service))?
}

/// Checks the addresses that a user writes to Endpoints or to an EndpointSlice.
pub(crate) fn check_endpoints(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    let (write, context, object) = (request.write, request.context, &request.object);
    let is_kept = |field| request.old.is_some_and(|old| old[field] == object[field]);
    if context.user.is_system() || ["subsets", "endpoints", "ports"].into_iter().all(is_kept) {
        return Ok(());
    }
    let addresses = match write.resource.is::<Endpoints>() {
        true => addresses_of_endpoints(object.typed()?),
        false => addresses_of_slice(object.typed()?),
    };
    permissions::check_endpoints(request.staged, write, context, object, &addresses)
}

/// Gives a new Ingress without a class the default class. Of several defaults the newest counts, and
/// the built-in one last.
///
/// # Errors
/// 400 if the object does not decode.
pub(crate) fn default_ingress_class(
    request: &mut AdmissionAttributes<'_>,
) -> Result<(), StatusError> {
    request
        .object
        .edit(|ingress| set_default_class(request.staged, ingress))
}

fn set_default_class(staged: &StagedTxn, ingress: &mut Ingress) {
    let annotations = ingress.metadata.annotations.as_ref();
    let is_annotated = annotations.is_some_and(|all| all.contains_key(CLASS_ANNOTATION));
    let spec = ingress.spec.get_or_insert_default();
    if is_annotated || spec.ingress_class_name.is_some() {
        return;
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
}
