//! The layer of every route that reads what a request wants, and checks that its user may do it.

use std::sync::Arc;

use axum::extract::{OriginalUri, Request, State};
use axum::middleware::Next;
use axum::response::Response;
use http::request::Parts;
use http::{Method, header};
use stoa_objects::params::Params;
use stoa_objects::selector::field;
use stoa_objects::status::{GroupResource, StatusError};
use stoa_objects::user::RequestAttributes;

use super::audit::AuditRecord;
use super::auth::access_grant::AccessGrant;
use super::context::ApiContext;
use super::extract::{Caller, RequestInfo};
use super::handlers::{console, node_proxy};
use super::transport::request_info::{self, ResourcePath};
use super::transport::response;

/// Which permission a route needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Access {
    /// None.
    Public,
    /// That for the method and the path, which names no resource.
    Path,
    /// Like `Path`, but a browser is led to the console without it.
    Root,
    /// That for the verb and the resource that the request names.
    Verb,
    /// `Verb` if the path names a resource, and otherwise `Path`.
    VerbOrPath,
    /// That for the object without the subresource. Whoever may get an object may have it explained.
    Object,
    /// `create`, whatever the method. A GET opens a WebSocket, and can do as much as a POST.
    Session,
    /// Like `Session` if the request opens a WebSocket, and otherwise like `Verb`.
    SessionIfUpgrade,
    /// That to exec into the task. A sandbox can hold secrets.
    Exec,
    /// That to exec into every Task of the namespace. The permission for one Task does not cover a
    /// history of the same name.
    ExecAnyTask,
    /// That to exec into every Pod of the namespace, since any of them may have the claim.
    ExecAnyPod,
    /// That to accept offers. Scores predict the refusals of accepts, so the roles of schedulers
    /// cover them.
    AcceptOffers,
    /// Like `Verb`, but `nodes/pods` is enough for the page of the node's Pods.
    NodeProxy,
}

/// Authorises a request. That for a resource continues with its [`RequestInfo`].
pub(super) async fn layer(
    State((context, access)): State<(Arc<ApiContext>, Access)>,
    request: Request,
    next: Next,
) -> Result<Response, StatusError> {
    let (mut head, body) = request.into_parts();
    if let Some(OriginalUri(uri)) = head.extensions.remove() {
        head.uri = uri;
    }

    match (access, head.extensions.remove::<ResourcePath>()) {
        (Access::Public, None) => {}
        (Access::Root, None) if console::is_page_request(&head.method, &head.headers) => {}
        (Access::Path | Access::Root | Access::VerbOrPath, None) => {
            authorize_path(&context, &head)?
        }
        // The route does not fit the path, so no permission would be the right one.
        (Access::Public | Access::Path | Access::Root, Some(_)) | (_, None) => {
            return Ok(response::unknown_path());
        }
        (_, Some(path)) => {
            let info = authorize_resource(&context, access, path, &mut head)?;
            head.extensions.insert(info);
        }
    }
    Ok(next.run(Request::from_parts(head, body)).await)
}

fn authorize_path(context: &ApiContext, head: &Parts) -> Result<(), StatusError> {
    let verb = match head.method {
        Method::HEAD => "get".to_owned(),
        _ => head.method.as_str().to_ascii_lowercase(),
    };
    let path = request_info::normalize(head.uri.path());
    let path = path.as_deref().unwrap_or(head.uri.path());
    let caller = head.extensions.get::<Caller>();
    let user = caller.and_then(|caller| caller.user.as_ref());
    context
        .engine
        .authorizer()
        .authorize_path(user, &verb, path)
}

fn authorize_resource(
    context: &ApiContext,
    access: Access,
    path: ResourcePath,
    head: &mut Parts,
) -> Result<RequestInfo, StatusError> {
    let Some(Caller {
        user: Some(user),
        authentication,
        ..
    }) = head.extensions.remove()
    else {
        return Err(StatusError::unauthorized());
    };
    // The query of a proxied request belongs to the Pod.
    let query = if path.is_proxy() {
        None
    } else {
        head.uri.query()
    };
    let params = Params::parse(query.unwrap_or_default())?;
    let Some(mut verb) = request_info::verb(&head.method, &path, params.watch) else {
        let resource = GroupResource::new(&path.group, &path.resource);
        return Err(StatusError::method_not_allowed(
            &resource,
            head.method.as_str(),
        ));
    };
    if matches!(access, Access::Session | Access::ExecAnyPod)
        || access == Access::SessionIfUpgrade && head.headers.contains_key(header::UPGRADE)
    {
        verb = "create";
    }

    let requested = attributes(verb, &path, &params);
    let audit = head.extensions.get::<AuditRecord>().cloned();
    if let Some(record) = &audit {
        record.set_resource(&requested);
    }

    let authorizer = context.engine.authorizer();
    let mut needed = permission(access, requested);
    if access == Access::NodeProxy
        && let Some(narrower) = node_proxy::pods_permission(&needed, &head.uri)
        && authorizer.authorize(&user, &narrower).is_ok()
    {
        needed = narrower;
    }
    authorizer.authorize(&user, &needed)?;
    let grant = AccessGrant::new(authentication, needed);
    Ok(RequestInfo {
        user,
        path,
        params,
        verb,
        grant,
        audit,
    })
}

/// Returns the permission that the route needs for such a request.
fn permission(access: Access, mut requested: RequestAttributes) -> RequestAttributes {
    let (resource, subresource) = match access {
        Access::Public
        | Access::Path
        | Access::Root
        | Access::Verb
        | Access::VerbOrPath
        | Access::Session
        | Access::SessionIfUpgrade
        | Access::NodeProxy => return requested,
        Access::Object => {
            requested.subresource.clear();
            return requested;
        }
        Access::Exec => (None, "exec"),
        Access::ExecAnyTask => (Some("tasks"), "exec"),
        Access::ExecAnyPod => (Some("pods"), "exec"),
        Access::AcceptOffers => (Some("offers"), "accept"),
    };
    requested.verb = "create".to_owned();
    requested.subresource = subresource.to_owned();
    if let Some(resource) = resource {
        requested.resource = resource.to_owned();
        requested.name.clear();
    }
    requested
}

fn attributes(verb: &str, path: &ResourcePath, params: &Params) -> RequestAttributes {
    RequestAttributes {
        verb: verb.to_owned(),
        group: path.group.clone(),
        version: path.version.clone(),
        resource: path.resource.clone(),
        subresource: path.subresource.clone().unwrap_or_default(),
        namespace: path.namespace.clone().unwrap_or_default(),
        name: name(verb, path, params).unwrap_or_default(),
        field_selector: params.field_selector.clone(),
    }
    .with_own_namespace()
}

/// Returns the object name for authorization. A list that selects one name counts as a request for
/// that object.
fn name(verb: &str, path: &ResourcePath, params: &Params) -> Option<String> {
    let everywhere = matches!(verb, "list" | "watch" | "deletecollection");
    let selected = || field::required_name(&params.field_selector);
    let own = path.name.clone();
    own.or_else(|| everywhere.then(selected).flatten())
}
