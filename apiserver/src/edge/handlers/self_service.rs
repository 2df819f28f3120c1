//! The routes through which every user manages their own access: `consolelinks`, `consolesessions`
//! and `selfnamespaces`.

use std::sync::Arc;

use axum::extract::{FromRequest, Path, Request, State};
use axum::response::Response;
use serde_json::json;
use stoa_manifests::kinds::{API_VERSION, GROUP};
use stoa_objects::keys;
use stoa_objects::status::{self, GroupResource, StatusError};
use stoa_objects::user::{RequestAttributes, User};
use stoa_registry::authorize::Authorizer;
use stoa_registry::rbac::PolicyRule;
use stoa_registry::read::ReadRevision;
use stoa_store::StoreView;

use super::console::attributes;
use crate::ambient;
use crate::authn::revoked;
use crate::authn::session::{self, ConsoleLink, SessionRecord, SessionStage};
use crate::edge::auth::console_sessions;
use crate::edge::context::ApiContext;
use crate::edge::extract::{ApiState, RequestInfo};
use crate::edge::transport::{request_info, response};

/// A request without parameters and without a body.
#[derive(Debug)]
pub(crate) struct NoArguments;

impl FromRequest<Arc<ApiContext>> for NoArguments {
    type Rejection = StatusError;

    async fn from_request(
        request: Request,
        context: &Arc<ApiContext>,
    ) -> Result<Self, StatusError> {
        let (head, body) = request.into_parts();
        let body = context.body_reader.read(body, 1 << 10).await?;
        let has_query = head.uri.query().is_some_and(|query| !query.is_empty());
        if has_query || !matches!(body.trim_ascii(), b"" | b"{}") {
            let path = request_info::resource_path(head.uri.path()).unwrap_or_default();
            let text = format!("{} take no parameters and no body", path.resource);
            return Err(StatusError::bad_request(text));
        }
        Ok(Self)
    }
}

pub(crate) async fn create_link(
    State(context): ApiState,
    info: RequestInfo,
    _: NoArguments,
) -> Result<Response, StatusError> {
    let authentication = info.grant.authentication();
    let secret = console_sessions::new_secret();
    let link = console_sessions::create(
        &context.authenticator,
        SessionStage::Link,
        authentication,
        &secret,
    )
    .await?;
    let link = ConsoleLink {
        code: format!("{}.{secret}", link.name),
        expiration_timestamp: link.expiration_timestamp,
        address: context.address.clone(),
        loopback_address: context.console.listen,
    };
    response::object(201, &link).map(response::confidential)
}

/// A user who may revoke any credential may also see and end any session.
fn manages_all_sessions(context: &ApiContext, user: &User) -> bool {
    let revoke = attributes("create", revoked::PLURAL, "");
    let authorizer = context.engine.authorizer();
    authorizer.allow_reason(user, &revoke).is_some()
}

pub(crate) async fn list_sessions(
    State(context): ApiState,
    RequestInfo { user, .. }: RequestInfo,
    _: NoArguments,
) -> Result<Response, StatusError> {
    let view = context.engine.view(ReadRevision::Latest).await?;
    let prefix = if manages_all_sessions(&context, &user) {
        SessionStage::Session.key("")
    } else {
        SessionStage::Session.key(&session::owner_prefix(&user.name))
    };
    let stored = view.prefix(&prefix);
    let now_s = ambient::now_s();
    let records = stored.filter_map(|item| SessionRecord::decode(&item.value, now_s));
    let items: Vec<_> = records.map(|record| record.session).collect();
    let list = json!({"kind": "ConsoleSessionList", "apiVersion": API_VERSION, "items": items});
    Ok(response::value(200, &list))
}

pub(crate) async fn delete_session(
    State(context): ApiState,
    Path(name): Path<String>,
    RequestInfo { user, .. }: RequestInfo,
    _: NoArguments,
) -> Result<Response, StatusError> {
    let resource = GroupResource::new(GROUP, "consolesessions");
    let found = console_sessions::find(context.store(), SessionStage::Session, &name).await?;
    found
        .filter(|found| found.session.owner() == user.name || manages_all_sessions(&context, &user))
        .ok_or_else(|| StatusError::not_found(&resource, &name))?;
    console_sessions::remove(context.store(), vec![SessionStage::Session.key(&name)]).await?;
    Ok(response::value(200, &status::deleted(&resource, &name, "")))
}

pub(crate) async fn self_namespaces(
    State(context): ApiState,
    RequestInfo { user, .. }: RequestInfo,
    _: NoArguments,
) -> Result<Response, StatusError> {
    let view = context.engine.view(ReadRevision::Latest).await?;
    let authorizer = context.engine.authorizer();
    let may_list = |group: &str, resource| {
        let list = RequestAttributes {
            group: group.to_owned(),
            ..attributes("list", resource, "")
        };
        authorizer.allow_reason(&user, &list).is_some()
    };
    let all_namespaces = may_list(GROUP, "tasks") || may_list("", "pods");
    let sees_every_name = all_namespaces || may_list("", "namespaces");
    let namespaces = if sees_every_name {
        namespace_names(&view)
    } else {
        bound_namespaces(&authorizer, &user, &view)
    };
    let found = json!({
        "kind": "SelfNamespaces", "apiVersion": API_VERSION,
        "namespaces": namespaces, "allNamespaces": all_namespaces,
    });
    Ok(response::value(200, &found))
}

/// Returns the namespaces in which a RoleBinding lets the user list something.
pub(super) fn bound_namespaces(
    authorizer: &Authorizer,
    user: &User,
    view: &StoreView,
) -> Vec<String> {
    // The rules of cluster-wide bindings come first. Everybody has some, so they do not count.
    let cluster_wide = authorizer.rules(user, "").len();
    let lists = |rule: &PolicyRule| rule.verbs.iter().any(|verb| verb == "list" || verb == "*");
    let is_bound = |namespace: &str| {
        let mut local = authorizer
            .rules(user, namespace)
            .into_iter()
            .skip(cluster_wide);
        local.any(|rules| rules.iter().any(lists))
    };
    let names = namespace_names(view).into_iter();
    names.filter(|name| is_bound(name)).collect()
}

fn namespace_names(view: &StoreView) -> Vec<String> {
    view.keys(&keys::resource_prefix("", "namespaces"))
        .filter_map(|(key, _)| Some(keys::parse(&key)?.name.to_owned()))
        .collect()
}
