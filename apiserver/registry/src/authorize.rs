//! Authorization: one policy for every request and every operation of a transaction. Hard-wired
//! rules are checked first, then RBAC (`rbac.rs`). Anything that neither allows is forbidden.

mod own_pool;
mod paths;

use std::sync::Arc;

use serde_json::Value;
use stoa_manifests::csi::ACTING_AGENT_FIELD;
use stoa_manifests::kinds::agent::LEASE_NAMESPACE;
use stoa_objects::derived::Derived;
use stoa_objects::status::{GroupResource, StatusError};
use stoa_objects::user::{
    AGENTS, ANONYMOUS, AUTHENTICATED, CONTROLLERS, JOINERS, MASTERS, RequestAttributes, SERVERS,
    UNAUTHENTICATED, User,
};
use stoa_store::StoreView;

pub use self::paths::{DISCOVERY_PATHS, ISSUER_PATHS};
use self::paths::{PRIVILEGED_PATHS, first_segment, is_discovery, is_public};
use crate::rbac::{PolicyRule, RbacIndex};

const GROUP: &str = "stoa.dev";

/// The authorization mode of an engine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AuthorizationMode {
    /// Everybody may do everything; for tests.
    Open,
    /// The hard-wired rules and RBAC.
    #[default]
    Closed,
}

/// Returns the mode that a real server uses.
#[must_use]
pub fn policy() -> AuthorizationMode {
    AuthorizationMode::Closed
}

impl AuthorizationMode {
    /// Everybody may do everything; for tests.
    #[must_use]
    pub fn open() -> Self {
        Self::Open
    }
}

/// The authorization policy at one revision.
#[derive(Clone, Debug)]
pub struct Authorizer {
    source: RoleSource,
}

/// The source of roles.
#[derive(Clone, Debug)]
enum RoleSource {
    /// Everything is allowed; for tests.
    Open,
    /// These roles.
    Fixed(Arc<RbacIndex>),
    /// The roles of a view. They are read only if the hard-wired rules do not decide.
    Stored(Arc<Derived<RbacIndex>>, StoreView),
}

/// The reason why a request is allowed.
enum AllowReason {
    HardWired,
    /// The user sees only a part of the pool.
    OwnPool,
    Granted(Arc<str>),
}

impl Default for Authorizer {
    /// A policy without roles.
    fn default() -> Self {
        Self::with_roles(Arc::default())
    }
}

impl Authorizer {
    /// Everybody may do everything; for tests.
    #[must_use]
    pub fn open() -> Self {
        Self {
            source: RoleSource::Open,
        }
    }

    /// A policy with these roles.
    #[must_use]
    pub fn with_roles(rules: Arc<RbacIndex>) -> Self {
        Self {
            source: RoleSource::Fixed(rules),
        }
    }

    /// A policy with the roles of a view.
    #[must_use]
    pub fn from_view(index: Arc<Derived<RbacIndex>>, view: StoreView) -> Self {
        Self {
            source: RoleSource::Stored(index, view),
        }
    }

    fn roles(&self) -> Arc<RbacIndex> {
        match &self.source {
            RoleSource::Open => Arc::default(),
            RoleSource::Fixed(rules) => Arc::clone(rules),
            RoleSource::Stored(granted, view) => granted.at(view),
        }
    }

    /// True if everything is allowed; for tests.
    #[must_use]
    pub fn is_open(&self) -> bool {
        matches!(self.source, RoleSource::Open)
    }

    /// Checks whether the user may do this.
    ///
    /// # Errors
    /// 403 with Kubernetes' text.
    pub fn authorize(
        &self,
        user: &User,
        attributes: &RequestAttributes,
    ) -> Result<(), StatusError> {
        match self.decide(user, attributes) {
            Some(_) => Ok(()),
            None => Err(forbidden_error(
                user,
                attributes,
                &self.missing_roles_note(user, &attributes.namespace),
            )),
        }
    }

    /// Returns the reason why the request is allowed (empty for a hard-wired rule), or `None` if it
    /// is forbidden.
    #[must_use]
    pub fn allow_reason(&self, user: &User, attributes: &RequestAttributes) -> Option<String> {
        self.decide(user, attributes).map(AllowReason::text)
    }

    /// Returns the suffix for a 403 message, which lists roles that the user is bound to but that
    /// do not exist. Usually empty.
    #[must_use]
    pub fn missing_roles_note(&self, user: &User, namespace: &str) -> String {
        match self.roles().missing_roles(user, namespace).as_slice() {
            [] => String::new(),
            [one] => format!("RBAC: {one}"),
            many => format!("RBAC: [{}]", many.join(", ")),
        }
    }

    fn decide(&self, user: &User, request: &RequestAttributes) -> Option<AllowReason> {
        if self.is_open() || is_superuser(user) {
            return Some(AllowReason::HardWired);
        }
        // Agents and joining hosts are Stoa components with a fixed purpose. Roles cannot extend
        // their permissions.
        if user.is_in(AGENTS) {
            let allowed = agent_name(user).is_some_and(|agent| agent_may(agent, request));
            return allowed.then_some(AllowReason::HardWired);
        }
        if user.is_in(JOINERS) {
            return joiner_may(request).then_some(AllowReason::HardWired);
        }
        if user.is_in(AUTHENTICATED) && is_self_service(request) {
            return Some(AllowReason::HardWired);
        }
        let roles = self.roles();
        let as_accept = || roles.allow(user, &choice_as_accept(request)?);
        match roles.allow(user, request).or_else(as_accept) {
            Some(by) => Some(AllowReason::Granted(Arc::clone(by))),
            None => self
                .gets_own_pool(user, request)
                .then_some(AllowReason::OwnPool),
        }
    }

    /// Checks whether a user or an anonymous client may access a non-resource path.
    ///
    /// # Errors
    /// 401 for anonymous clients, 403 for others.
    pub fn authorize_path(
        &self,
        user: Option<&User>,
        verb: &str,
        path: &str,
    ) -> Result<(), StatusError> {
        match user {
            _ if is_public(path) => Ok(()),
            None if self.allows_anonymous(verb, path) => Ok(()),
            None => Err(StatusError::unauthorized()),
            Some(user) if self.decide_path(user, verb, path).is_some() => Ok(()),
            Some(user) => Err(StatusError::forbidden_text(format!(
                "forbidden: User \"{}\" cannot {verb} path \"{path}\"",
                user.name
            ))),
        }
    }

    /// Returns the reason why the user may access this path, or `None` if it is forbidden.
    #[must_use]
    pub fn path_allow_reason(&self, user: &User, verb: &str, path: &str) -> Option<String> {
        self.decide_path(user, verb, path).map(AllowReason::text)
    }

    /// Whatever else is bound to anonymous clients has no effect.
    fn allows_anonymous(&self, verb: &str, path: &str) -> bool {
        let anonymous = User::new(ANONYMOUS, UNAUTHENTICATED);
        ISSUER_PATHS.contains(&path) && self.roles().allow_path(&anonymous, verb, path).is_some()
    }

    fn decide_path(&self, user: &User, verb: &str, path: &str) -> Option<AllowReason> {
        if self.is_open() || is_public(path) || is_superuser(user) {
            return Some(AllowReason::HardWired);
        }
        if user.is_in(JOINERS) {
            return None;
        }
        if user.is_in(AGENTS) {
            let allowed = !PRIVILEGED_PATHS.contains(&first_segment(path));
            return allowed.then_some(AllowReason::HardWired);
        }
        if user.is_in(AUTHENTICATED) && verb == "get" && is_discovery(path) {
            return Some(AllowReason::HardWired);
        }
        let roles = self.roles();
        roles
            .allow_path(user, verb, path)
            .cloned()
            .map(AllowReason::Granted)
    }

    /// The rules of a user in a namespace. With an empty namespace: in the whole cluster.
    #[must_use]
    pub fn rules(&self, user: &User, namespace: &str) -> Vec<Arc<[PolicyRule]>> {
        let roles = self.roles();
        let held = roles.grants(user, namespace);
        held.map(|held| Arc::clone(held.rules)).collect()
    }

    /// Returns true if hard-wired rules apply to this user.
    #[must_use]
    pub fn is_hard_wired(user: &User) -> bool {
        [AGENTS, JOINERS, SERVERS, CONTROLLERS]
            .into_iter()
            .any(|group| user.is_in(group))
    }

    /// The effective rules of a ClusterRole.
    #[must_use]
    pub fn cluster_role(&self, name: &str) -> Option<Arc<[PolicyRule]>> {
        self.roles().cluster_role(name).cloned()
    }

    /// Returns true if the object belongs to this agent: a task or volume bound to it, or its own
    /// Agent object. Only relevant for agents.
    #[must_use]
    pub fn owns(&self, user: &User, object: &Value) -> bool {
        self.is_open() || owns(user, object)
    }
}

impl AllowReason {
    fn text(self) -> String {
        match self {
            Self::HardWired | Self::OwnPool => String::new(),
            Self::Granted(by) => format!("RBAC: allowed by {by}"),
        }
    }
}

fn owns(user: &User, object: &Value) -> bool {
    let Some(agent) = agent_name(user) else {
        return true;
    };
    let text = |path: &str| {
        object
            .pointer(path)
            .and_then(Value::as_str)
            .unwrap_or_default()
    };
    match text("/kind") {
        "Task" | "Volume" => text("/spec/agent") == agent,
        "Agent" => text("/metadata/name") == agent,
        "Lease" => text("/metadata/namespace") == LEASE_NAMESPACE,
        // Every agent routes for the whole cluster. `agent_may` allows only reads.
        "Service" | "EndpointSlice" | "Ingress" | "IngressClass" | "NetworkPolicy"
        | "ServiceCIDR" | "PodNetwork" | "PodBlock" | "PeerSet" | "IngressParameters" => true,
        _ => false,
    }
}

/// The agent's name, if the user is an agent.
#[must_use]
pub fn agent_name(user: &User) -> Option<&str> {
    let name = user.name.strip_prefix("stoa:agent:")?;
    if !user.is_in(AGENTS) {
        return None;
    }
    Some(name)
}

/// Returns true if the user is in a group that may do everything.
#[must_use]
pub fn is_superuser(user: &User) -> bool {
    [MASTERS, SERVERS, CONTROLLERS]
        .into_iter()
        .any(|group| user.is_in(group))
}

/// True for the requests that the console and `stoa run` need of every user. Their handlers return only what is
/// the user's own, or what the user may list.
fn is_self_service(request: &RequestAttributes) -> bool {
    request.group == GROUP
        && request.namespace.is_empty()
        && request.subresource.is_empty()
        && matches!(
            (&*request.verb, &*request.resource),
            (
                "create",
                "consolelinks" | "manifestreviews" | "sealedvariables"
            ) | ("list" | "delete", "consolesessions")
                | ("list", "selfnamespaces" | "search" | "gpus")
        )
}

fn joiner_may(attributes: &RequestAttributes) -> bool {
    attributes.group == GROUP && attributes.resource == "join" && attributes.verb == "create"
}

fn agent_may(agent: &str, request: &RequestAttributes) -> bool {
    let verb = request.verb.as_str();
    match (
        request.group.as_str(),
        request.resource.as_str(),
        request.subresource.as_str(),
    ) {
        (GROUP, "agents", "" | "status") => may_access_own_agent(agent, verb, request),
        (
            GROUP,
            "agents",
            "heartbeat" | "inventory" | "config" | "csi" | "ingresssecrets" | "mesosaccess",
        ) => request.name == agent && verb == "create",
        (GROUP, "podnetworks" | "podblocks" | "peersets" | "ingressparameters", "") => {
            matches!(verb, "get" | "list" | "watch")
        }
        // It shows whether a peer that fails a probe is alive.
        ("coordination.k8s.io", "leases", "") => {
            verb == "get" && request.namespace == LEASE_NAMESPACE
        }
        (GROUP, "agents", "logtails" | "keptruns") => request.name == agent && verb == "create",
        (GROUP, "imagearchives", "" | "chunk") => matches!(verb, "get" | "list"),
        // The handler checks that one of the agent's tasks names the Upload.
        (GROUP, "uploads", "" | "chunk") => verb == "get" && !request.name.is_empty(),
        (GROUP, "agents", "line") => request.name == agent && verb == "get",
        // `plugins/agent.rs` limits the patch to the removal of the finalizer.
        (GROUP, "volumes", "") if verb == "patch" => true,
        (GROUP, "tasks" | "volumes", "") => match verb {
            // Only the object shows which agent the task is bound to. The engine checks it with
            // `owns`.
            "get" => !request.name.is_empty(),
            "list" | "watch" => selects(&request.field_selector, "spec.agent", agent),
            _ => false,
        },
        (GROUP, "tasks" | "volumes", "status") => matches!(verb, "get" | "update" | "patch"),
        ("storage.k8s.io", "volumeattachments", "") => {
            matches!(verb, "list" | "watch")
                && selects(&request.field_selector, ACTING_AGENT_FIELD, agent)
        }
        // `join` lets an agent renew its certificate. The handler checks that it requests its own
        // name.
        (GROUP, "transactions" | "join", "") => verb == "create",
        // The handler checks that the token is bound to one of the agent's Pods.
        ("", "serviceaccounts", "token") => verb == "create",
        ("", "services", "")
        | ("discovery.k8s.io", "endpointslices", "")
        | (
            "networking.k8s.io",
            "ingresses" | "ingressclasses" | "networkpolicies" | "servicecidrs",
            "",
        ) => {
            matches!(verb, "get" | "list" | "watch")
        }
        ("" | "events.k8s.io", "events", "") => matches!(verb, "create" | "patch" | "update"),
        _ => false,
    }
}

fn may_access_own_agent(agent: &str, verb: &str, request: &RequestAttributes) -> bool {
    match verb {
        "get" | "update" | "patch" => request.name == agent,
        "list" | "watch" => {
            request.name == agent || selects(&request.field_selector, "metadata.name", agent)
        }
        // Only the body names the object. The handler and the engine check it with `owns`.
        "create" => request.name.is_empty() || request.name == agent,
        _ => false,
    }
}

/// Returns true if the selector requires the field to have this value. Terms are ANDed, so one such
/// term is enough. A selector with escapes is rejected: they could hide the end of a term, and
/// names never need them.
fn selects(selector: &str, field: &str, value: &str) -> bool {
    let demands = |term: &str| {
        let exact = term.split_once("==").or_else(|| term.split_once('='));
        exact.is_some_and(|(path, wanted)| path.trim() == field && wanted.trim() == value)
    };
    !selector.contains('\\') && selector.split(',').any(demands)
}

fn forbidden_error(user: &User, request: &RequestAttributes, note: &str) -> StatusError {
    let slash = if request.subresource.is_empty() {
        ""
    } else {
        "/"
    };
    let resource = format!("{}{slash}{}", request.resource, request.subresource);
    let scope = match request.namespace.as_str() {
        "" => "at the cluster scope".to_owned(),
        namespace => format!("in the namespace \"{namespace}\""),
    };
    let colon = if note.is_empty() { "" } else { ": " };
    let text = format!(
        "User \"{}\" cannot {} resource \"{resource}\" in API group \"{}\" {scope}{colon}{note}",
        user.name, request.verb, request.group
    );
    StatusError::forbidden(
        &GroupResource::new(&request.group, &request.resource),
        &request.name,
        &text,
    )
}

/// A choice launches a task as an accept does, so the roles of existing schedulers cover it. Returns that
/// accept, or `None` for any other request.
fn choice_as_accept(request: &RequestAttributes) -> Option<RequestAttributes> {
    let target = (&*request.group, &*request.resource, &*request.subresource);
    (target == (stoa_manifests::kinds::GROUP, "tasks", "choice")).then(|| RequestAttributes {
        resource: "offers".to_owned(),
        subresource: "accept".to_owned(),
        name: String::new(),
        ..request.clone()
    })
}

#[cfg(test)]
mod tests;
