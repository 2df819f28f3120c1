//! The values of the `authorizer` library, which runs authorization checks against the caller's
//! policy (`apiserver/pkg/cel/library/authz.go`).

use std::fmt;
use std::sync::Arc;

use super::ExtensionValue;
use crate::types::CelType;
use crate::value::Value;

pub(crate) const AUTHORIZER: &str = "kubernetes.authorization.Authorizer";
pub(crate) const PATH_CHECK: &str = "kubernetes.authorization.PathCheck";
pub(crate) const GROUP_CHECK: &str = "kubernetes.authorization.GroupCheck";
pub(crate) const RESOURCE_CHECK: &str = "kubernetes.authorization.ResourceCheck";
pub(crate) const DECISION: &str = "kubernetes.authorization.Decision";

/// Makes authorization decisions for one user. The API server implements it with the policy that
/// authorized the request.
pub trait CelAuthorizer: fmt::Debug + Send + Sync {
    /// Returns an authorizer for a service account, under the same policy.
    fn service_account(&self, namespace: &str, name: &str) -> Arc<dyn CelAuthorizer>;

    /// Checks whether the user may perform `verb` on a resource.
    fn check(&self, attributes: &CelResourceAttributes, verb: &str) -> CelAuthzDecision;

    /// Checks whether the user may perform `verb` on a non-resource path.
    fn check_path(&self, path: &str, verb: &str) -> CelAuthzDecision;
}

/// The resource that an authorization check applies to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CelResourceAttributes {
    /// API group; empty for the core group.
    pub group: String,
    /// The plural resource name.
    pub resource: String,
    /// The subresource, or empty for the object itself.
    pub subresource: String,
    /// The namespace, or empty for cluster-scoped resources and for all namespaces.
    pub namespace: String,
    /// The object name, or empty for all objects.
    pub name: String,
}

/// The result of an authorization check. Policy evaluation cannot fail, so there is no error field.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CelAuthzDecision {
    /// Whether the action is allowed.
    pub allowed: bool,
    /// The reason for the decision. May be empty.
    pub reason: Arc<str>,
}

/// A value of the authorizer library: an authorizer, a partially built check, or a decision.
#[derive(Clone, Debug)]
pub enum AuthzValue {
    Authorizer(Arc<dyn CelAuthorizer>),
    PathCheck(Arc<dyn CelAuthorizer>, Arc<str>),
    GroupCheck(Arc<dyn CelAuthorizer>, Arc<str>),
    ResourceCheck(Arc<dyn CelAuthorizer>, Arc<CelResourceAttributes>),
    Decision(CelAuthzDecision),
}

impl AuthzValue {
    pub(crate) const fn type_name(&self) -> &'static str {
        match self {
            Self::Authorizer(_) => AUTHORIZER,
            Self::PathCheck(..) => PATH_CHECK,
            Self::GroupCheck(..) => GROUP_CHECK,
            Self::ResourceCheck(..) => RESOURCE_CHECK,
            Self::Decision(_) => DECISION,
        }
    }
}

impl CelType<'_> {
    /// The type of `authorizer`.
    pub const AUTHORIZER: Self = Self::Named(AUTHORIZER);

    /// The type of `authorizer.requestResource`.
    pub const RESOURCE_CHECK: Self = Self::Named(RESOURCE_CHECK);
}

impl Value<'_> {
    /// Creates the value of `authorizer`.
    #[must_use]
    pub fn authorizer(policy: Arc<dyn CelAuthorizer>) -> Self {
        AuthzValue::Authorizer(policy).into()
    }

    /// Creates the value of `authorizer.requestResource`.
    #[must_use]
    pub fn resource_check(
        policy: Arc<dyn CelAuthorizer>,
        attributes: Arc<CelResourceAttributes>,
    ) -> Self {
        AuthzValue::ResourceCheck(policy, attributes).into()
    }
}

impl From<AuthzValue> for Value<'_> {
    fn from(authz: AuthzValue) -> Self {
        Self::Extension(Arc::new(ExtensionValue::Authz(authz)))
    }
}

/// These values are never equal. An expression that compares them fails.
impl PartialEq for AuthzValue {
    fn eq(&self, _: &Self) -> bool {
        false
    }
}

impl fmt::Display for AuthzValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.type_name())
    }
}
