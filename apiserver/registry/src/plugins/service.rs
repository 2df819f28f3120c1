//! Admission of the network kinds: the steps that need other objects or the user's permissions.

pub mod allocation;

pub(crate) mod permissions;

use k8s_openapi::Resource;
use k8s_openapi::api::core::v1::{Endpoints, Namespace, Service};
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use stoa_manifests::ingress::IngressSettings;
use stoa_manifests::kinds::GROUP;
use stoa_manifests::kinds::ingress_parameters::{
    DEFAULT_PARAMETERS, IngressParameters, parameters_name,
};
use stoa_manifests::kinds::tenant::is_tenant;
use stoa_manifests::wire::{
    BUILTIN_INGRESS_CONTROLLER, CLASS_ALIAS_ANNOTATION, NO_DEFAULT_CERTIFICATE, class_alias,
    hosts_without_secret, ingress_class, ingress_hosts, is_builtin_ingress,
};
use stoa_objects::status::StatusError;
use stoa_objects::{keys, object};

use crate::draft::decode;
use crate::kinds::network::claims::shared_names::host_owner;
use crate::kinds::network::endpoints::{addresses_of_endpoints, addresses_of_slice};
use crate::kinds::network::ingress::{BUILT_IN_CLASS, CLASS_ANNOTATION, DEFAULT_ANNOTATION};
use crate::plugins::AdmissionAttributes;
use crate::staged_txn::StagedTxn;

/// Admits a valid Service, and assigns its cluster IP and node ports.
///
/// # Errors
/// 403 for a missing permission, 422 for an address that cannot be used, 500 if a range is full.
pub(crate) fn admit(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    let staged = &mut *request.staged;
    let object = &mut request.object;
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
    let write = request.write;
    let context = request.context;
    let object = &request.object;
    let is_kept = |field| request.old.is_some_and(|old| old[field] == object[field]);
    if context.user.is_system() || ["subsets", "endpoints", "ports"].into_iter().all(is_kept) {
        return Ok(());
    }
    let addresses = if write.resource.is::<Endpoints>() {
        addresses_of_endpoints(object.typed()?)
    } else {
        addresses_of_slice(object.typed()?)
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

/// Marks an Ingress whose class is an alias of the built-in one, and warns if its class does not exist.
pub(crate) fn resolve_ingress_class(
    request: &mut AdmissionAttributes<'_>,
) -> Result<(), StatusError> {
    let staged = &*request.staged;
    let warnings = &mut request.warnings;
    request.object.edit(|ingress: &mut Ingress| {
        let name = ingress_class(ingress).filter(|name| *name != BUILT_IN_CLASS);
        let class = name.and_then(|name| {
            let class = classes(staged).find(|(_, it)| it.metadata.name.as_deref() == Some(name));
            if class.is_none() {
                warnings.push(format!(
                    "the IngressClass {name} does not exist. For the agents to serve this Ingress, use the class \
                     stoa, or create {name} with the controller {BUILTIN_INGRESS_CONTROLLER}"
                ));
            }
            Some(class?.1)
        });
        let all = &mut ingress.metadata.annotations;
        match class_alias(class.as_ref()) {
            Some(alias) => all.get_or_insert_default().insert(CLASS_ALIAS_ANNOTATION.to_owned(), alias.to_owned()),
            None => all.as_mut().and_then(|all| all.remove(CLASS_ALIAS_ANNOTATION)),
        };
    })
}

/// Rejects a host that would take requests from another tenant's wildcard. An administrator's wildcard
/// only catches what nobody has claimed.
pub(crate) fn check_hosts(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    let namespace = request.namespace();
    let ingress: &Ingress = request.object.typed()?;
    for host in ingress_hosts(ingress) {
        let Some((_, domain)) = host.split_once('.') else {
            continue;
        };
        // A host that has an owner takes nothing more.
        if host_owner(request.staged, host).is_some() {
            continue;
        }
        let wildcard = format!("*.{domain}");
        let owner = host_owner(request.staged, &wildcard).filter(|owner| owner != namespace);
        let owner = owner.and_then(|owner| {
            let key = keys::object("", "namespaces", None, &owner);
            request.staged.peek::<Namespace>(&key)
        });
        if owner.is_some_and(|owner| is_tenant(&owner.metadata)) {
            return Err(request.forbidden(&format!(
                "another tenant serves the host {host} through {wildcard}; choose a host in another \
                 domain, or contact an administrator"
            )));
        }
    }
    Ok(())
}

/// Warns about the annotations and fields that the built-in Ingress does not honour.
pub(crate) fn warn_of_ignored_settings(
    request: &mut AdmissionAttributes<'_>,
) -> Result<(), StatusError> {
    let ingress = stoa_manifests::codec::from_value::<Ingress>(&request.object).ok();
    let Some(ingress) = ingress.filter(is_builtin_ingress) else {
        return Ok(());
    };
    let settings = IngressSettings::new(&ingress);
    let problems = settings.problems.into_iter();
    request
        .warnings
        .extend(problems.map(|problem| problem.message));

    let Some(spec) = &ingress.spec else {
        return Ok(());
    };
    if !settings.is_passthrough
        && !hosts_without_secret(spec).is_empty()
        && !has_default_certificate(request.staged, &ingress)
    {
        request.warnings.push(NO_DEFAULT_CERTIFICATE.to_owned());
    }
    let rules = spec.rules.iter().flatten();
    let paths = rules.flat_map(|rule| rule.http.iter().flat_map(|http| &http.paths));
    let mut backends = paths.map(|path| &path.backend).chain(&spec.default_backend);
    if backends.any(|backend| backend.resource.is_some()) {
        let warning = "a backend with `resource` returns 503: only a Service can be a backend";
        request.warnings.push(warning.to_owned());
    }
    Ok(())
}

/// Warns of a built-in class whose parameters do not exist.
pub(crate) fn warn_of_missing_parameters(
    request: &mut AdmissionAttributes<'_>,
) -> Result<(), StatusError> {
    let class: &IngressClass = request.object.typed()?;
    if let Some(name) = parameters_name(class).filter(|name| *name != DEFAULT_PARAMETERS)
        && parameters(request.staged, name).is_none()
    {
        request.warnings.push(format!(
            "the IngressParameters {name} do not exist, so the class has none until they are created"
        ));
    }
    Ok(())
}

/// Warns of the ConfigMaps by which other distributions configure the cluster's DNS.
pub(crate) fn warn_of_dns_config(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    if request.namespace() != "kube-system" {
        return Ok(());
    }
    let name = request.object["metadata"]["name"].as_str();
    if let Some(name @ ("coredns" | "coredns-custom" | "kube-dns")) = name {
        request.warnings.push(format!(
            "the ConfigMap {name} has no effect on the built-in DNS, which sends other names to each \
             host's name servers; configure those, or set dnsConfig or hostAliases in the Pods"
        ));
    }
    Ok(())
}

fn has_default_certificate(staged: &StagedTxn, ingress: &Ingress) -> bool {
    let name = ingress_class(ingress).unwrap_or(BUILT_IN_CLASS);
    let class = classes(staged).find(|(_, class)| class.metadata.name.as_deref() == Some(name));
    let found = class.and_then(|(_, class)| parameters(staged, parameters_name(&class)?));
    found.is_some_and(|found| found.spec.default_certificate.is_some())
}

fn parameters(staged: &StagedTxn, name: &str) -> Option<IngressParameters> {
    staged.peek(&keys::object(GROUP, "ingressparameters", None, name))
}

fn set_default_class(staged: &StagedTxn, ingress: &mut Ingress) {
    let annotations = ingress.metadata.annotations.as_ref();
    let is_annotated = annotations.is_some_and(|all| all.contains_key(CLASS_ANNOTATION));
    let spec = ingress.spec.get_or_insert_default();
    if is_annotated || spec.ingress_class_name.is_some() {
        return;
    }
    let defaults = classes(staged).filter_map(|(created, class)| {
        let is_default = class.metadata.annotations?.get(DEFAULT_ANNOTATION)? == "true";
        if !is_default {
            return None;
        }
        let name = class.metadata.name?;
        Some((name != BUILT_IN_CLASS, created, name))
    });
    spec.ingress_class_name = defaults.max().map(|(_, _, name)| name);
}

/// Returns every IngressClass with the revision that created it.
fn classes(staged: &StagedTxn) -> impl Iterator<Item = (impl Ord, IngressClass)> {
    let prefix = keys::resource_prefix(IngressClass::GROUP, IngressClass::URL_PATH_SEGMENT);
    let items = staged.list(&prefix).into_iter();
    items.filter_map(|item| Some((item.create_revision, object::decode_as(&item.value)?)))
}
