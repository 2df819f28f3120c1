//! `POST …/serviceaccounts/NAME/token` issues a service account token. Also serves the OpenID
//! discovery document and the JWKS, with which others verify such tokens.

use axum::extract::{Path, Request, State};
use axum::response::Response;
use bytes::Bytes;
use http::{HeaderValue, header};
use jiff::Timestamp;
use k8s_openapi::api::storage::v1::TokenRequest;
use serde_json::{Value, json};
use stoa_manifests::kinds::Task;
use stoa_objects::body::{self, RawBody};
use stoa_objects::status::{GroupResource, StatusError};
use stoa_objects::user::{AGENTS, User};
use stoa_objects::{keys, metadata, object};
use stoa_registry::authorize::agent_name;
use stoa_registry::ids::IdSequence;
use stoa_registry::kinds::pod::pair::task_key;
use stoa_registry::plugins::agent::projects_token;
use stoa_registry::vault::Vault;
use stoa_store::StoreView;

use crate::ambient;
use crate::authn::claims::{TokenObjectRef, TokenObjects};
use crate::authn::issuer::TokenParams;
use crate::authn::request::{BoundObjectReference, TokenRequestSpec};
use crate::edge::context::ApiContext;
use crate::edge::extract::{ApiState, RequestInfo};
use crate::edge::transport::negotiate::{self, header_text};
use crate::edge::transport::response;
use crate::engine::unstored::UnstoredRequest;

/// Handles a TokenRequest.
pub(crate) async fn handle(
    State(context): ApiState,
    Path((namespace, name)): Path<(String, String)>,
    info: RequestInfo,
    request: Request,
) -> Result<Response, StatusError> {
    let namespace = namespace.as_str();
    let name = name.as_str();
    let mut body = read_body(&context, request).await?;
    let (given, _) = TokenRequestSpec::parse(&body, namespace, name)?;
    // Admission sees the default lifetime.
    if body["spec"]["expirationSeconds"].is_null() {
        json_patch::merge(
            &mut body,
            &json!({"spec": {"expirationSeconds": given.lifetime_s()}}),
        );
    }
    context.store().barrier().await?;
    let admitted = context.engine.admit_token_request(
        UnstoredRequest {
            user: &info.user,
            plural: "serviceaccounts",
            namespace: Some(namespace),
            name,
            subresource: "token",
            object: body,
        },
        &info.params,
    );
    let (body, of_admission) = Box::pin(admitted).await?;
    let (spec, mut warnings) = TokenRequestSpec::parse(&body, namespace, name)?;
    warnings.extend(of_admission);
    let view = context.store().view();
    check_pod(&view, &info.user, (namespace, name), &spec)?;
    let objects = token_objects((&view, context.engine.vault()), namespace, name, &spec)?;
    let reply = issue(&context, objects, &spec)?;
    let mut response = response::value(201, &reply);
    response::add_warnings(&mut response, warnings.iter());
    Ok(response)
}

/// Issues a token of a Pod for a CSI driver, and returns the status of that TokenRequest. A Task has no account.
pub(super) fn for_pod(
    context: &ApiContext,
    (namespace, name): (&str, &str),
    request: &TokenRequest,
) -> Result<Option<Value>, StatusError> {
    let view = context.store().view();
    let task = view.get(&task_key(namespace, name));
    let Some(pod) = task.and_then(|item| object::decode_as::<Task>(&item.value)?.spec.pod) else {
        return Ok(None);
    };
    let spec = TokenRequestSpec {
        audiences: Vec::from_iter(Some(request.audience.clone()).filter(|it| !it.is_empty())),
        expiration_seconds: request.expiration_seconds,
        bound_object_ref: Some(BoundObjectReference {
            kind: "Pod".to_owned(),
            api_version: "v1".to_owned(),
            name: name.to_owned(),
            uid: pod.uid,
        }),
    };
    let objects = token_objects(
        (&view, context.engine.vault()),
        namespace,
        &pod.service_account_name,
        &spec,
    )?;
    Ok(Some(issue(context, objects, &spec)?["status"].take()))
}

/// Reads the body as a value.
pub(crate) async fn read_body(
    context: &ApiContext,
    request: Request,
) -> Result<Value, StatusError> {
    let media = negotiate::typed_media(header_text(request.headers(), header::CONTENT_TYPE))?;
    let limit = context.limits.body_bytes;
    let bytes = context.body_reader.read(request.into_body(), limit).await?;
    Ok(body::parse(&RawBody { bytes, media })?.value)
}

/// The objects that the token will depend on. All of them must exist.
fn token_objects(
    stored: (&StoreView, &Vault),
    namespace: &str,
    name: &str,
    spec: &TokenRequestSpec,
) -> Result<TokenObjects, StatusError> {
    let find = |plural: &str, name: &str| {
        let found = uid(stored, &keys::object("", plural, Some(namespace), name));
        let uid =
            found.ok_or_else(|| StatusError::not_found(&GroupResource::new("", plural), name))?;
        Ok::<_, StatusError>(TokenObjectRef {
            name: name.to_owned(),
            uid,
        })
    };
    let serviceaccount = find("serviceaccounts", name)?;
    let mut secret = None;
    let mut pod = None;
    if let Some(bound) = spec.bound_object()? {
        let (slot, plural) = if bound.kind == "Pod" {
            (&mut pod, "pods")
        } else {
            (&mut secret, "secrets")
        };
        bound.check_uid(&slot.insert(find(plural, &bound.name)?).uid)?;
    }
    Ok(TokenObjects {
        namespace: namespace.to_owned(),
        serviceaccount,
        secret,
        node: pod
            .as_ref()
            .and_then(|pod| node_of(stored, namespace, &pod.name)),
        pod,
    })
}

fn node_of(stored: (&StoreView, &Vault), namespace: &str, pod: &str) -> Option<TokenObjectRef> {
    let task = stored.0.get(&task_key(namespace, pod))?;
    let name = object::decode_as::<Task>(&task.value)?.spec.agent?;
    let uid = uid(stored, &keys::object("", "nodes", None, &name))?;
    Some(TokenObjectRef { name, uid })
}

/// Checks that a token for a Pod is for the Pod's own account. An agent gets only such tokens, for
/// the Pods that it runs, and only with an audience that their volumes name.
fn check_pod(
    view: &StoreView,
    user: &User,
    (namespace, account): (&str, &str),
    spec: &TokenRequestSpec,
) -> Result<(), StatusError> {
    let bound = spec
        .bound_object_ref
        .as_ref()
        .filter(|bound| bound.kind == "Pod");
    let task = bound.and_then(|bound| view.get(&task_key(namespace, &bound.name)));
    let task = task.and_then(|item| object::decode_as::<Task>(&item.value));
    let is_projected = task
        .as_ref()
        .is_some_and(|task| projects_token(&task.spec, &spec.audiences));
    let (agent, pod) = task
        .map(|task| (task.spec.agent, task.spec.pod))
        .unwrap_or_default();
    let is_own = pod.map(|pod| pod.service_account_name == account);
    if user.is_in(AGENTS)
        && (is_own != Some(true) || agent.is_none() || agent.as_deref() != agent_name(user))
    {
        let text =
            "an agent may request only tokens that are bound to its own Pods, for their accounts";
        return Err(StatusError::forbidden_text(text));
    }
    if user.is_in(AGENTS) && !is_projected {
        return Err(StatusError::forbidden_text(format!(
            "an agent may request only tokens that a volume of the Pod projects, and none has the \
             audiences {:?}",
            spec.audiences
        )));
    }
    if is_own == Some(false) {
        let text = format!(
            "cannot bind token for serviceaccount {account:?} to a pod that runs as another"
        );
        return Err(StatusError::bad_request(text));
    }
    Ok(())
}

fn uid((view, vault): (&StoreView, &Vault), key: &Bytes) -> Option<String> {
    let object = object::decode(&vault.open(view.get(key)?));
    Some(metadata::text(&object, "uid").to_owned())
}

fn issue(
    context: &ApiContext,
    objects: TokenObjects,
    spec: &TokenRequestSpec,
) -> Result<Value, StatusError> {
    let issuer = &context.authenticator.issuer;
    let now = ambient::now();
    let now_s = context.cas.clock.issue_time(ambient::now_s())?;
    let id = IdSequence::new(ambient::seed()).uid();
    let lifetime_s = spec.lifetime_s();
    let namespace = objects.namespace.clone();
    let name = objects.serviceaccount.name.clone();
    let mut audiences = spec.audiences.clone();
    if audiences.is_empty() {
        audiences.push(issuer.audience().to_owned());
    }
    let wanted = TokenParams {
        audiences: audiences.clone(),
        lifetime_s,
        objects,
    };
    let (token, expires_s) = issuer
        .issue(wanted, now_s, id)
        .ok_or_else(|| StatusError::internal("the token cannot be signed"))?;
    let expires = i64::try_from(expires_s)
        .ok()
        .and_then(|s| Timestamp::from_second(s).ok());
    let mut shown = json!({"audiences": audiences, "expirationSeconds": lifetime_s});
    if let Some(bound) = &spec.bound_object_ref {
        shown["boundObjectRef"] = json!({
            "kind": bound.kind, "apiVersion": bound.api_version, "name": bound.name, "uid": bound.uid,
        });
    }
    Ok(json!({
        "kind": "TokenRequest", "apiVersion": "authentication.k8s.io/v1",
        "metadata": {
            "name": name, "namespace": namespace, "creationTimestamp": metadata::format_time(now),
        },
        "spec": shown,
        "status": {"token": token, "expirationTimestamp": expires.map(metadata::format_time)},
    }))
}

/// `/.well-known/openid-configuration`.
pub(crate) async fn discovery(State(context): ApiState) -> Response {
    let address = context.client_address();
    let document = context.authenticator.issuer.discovery(&address);
    cacheable(response::value(200, &document))
}

/// `/openid/v1/jwks`.
pub(crate) async fn key_set(State(context): ApiState) -> Response {
    let text = context.authenticator.issuer.key_set().to_string();
    cacheable(response::bytes(200, "application/jwk-set+json", text))
}

/// Lets caches keep the response for as long as Kubernetes does.
fn cacheable(mut response: Response) -> Response {
    let hour = HeaderValue::from_static("public, max-age=3600");
    response.headers_mut().insert(header::CACHE_CONTROL, hour);
    response
}
