//! RBAC: the rules of roles and bindings, who has them, and whether some rules cover others. All of
//! it depends only on stored objects. `authorize.rs` consults it after the hard-wired rules,
//! `kinds/rbac.rs` validates the objects, and `plugins/escalation.rs` checks who may write them.
//!
//! Rules follow `plugin/pkg/auth/authorizer/rbac` and `pkg/registry/rbac` of Kubernetes.

pub(crate) mod rule;

pub(crate) mod cover;

pub mod parse;

pub(crate) mod aggregate;

pub(crate) mod grants;

mod granted;

pub use grants::RbacIndex;
pub use rule::PolicyRule;
pub use stoa_objects::registry::builtin::rbac::GROUP;

/// Prefix of service accounts' user names.
const SERVICE_ACCOUNT_PREFIX: &str = "system:serviceaccount:";

/// The user name of a service account.
#[must_use]
pub(crate) fn service_account(namespace: &str, name: &str) -> String {
    format!("{SERVICE_ACCOUNT_PREFIX}{namespace}:{name}")
}

/// Namespace and name, if the user is a service account.
#[must_use]
pub fn as_service_account(user: &str) -> Option<(&str, &str)> {
    let (namespace, name) = user.strip_prefix(SERVICE_ACCOUNT_PREFIX)?.split_once(':')?;
    let legal = stoa_manifests::names::dns_label(namespace).is_none()
        && stoa_manifests::names::dns_subdomain(name).is_none();
    legal.then_some((namespace, name))
}
