//! Every route of the API, with the permission that it needs.
//!
//! All stored kinds share the fallback, since they come and go with CustomResourceDefinitions. The
//! router matches the canonical path (`transport/request_info.rs`). The tenant isolation test sends
//! requests to every route of [`table`].

use std::collections::BTreeSet;
use std::sync::{Arc, LazyLock};

use axum::Router;
use axum::extract::Request;
use axum::middleware::{Next, from_fn, from_fn_with_state};
use axum::response::Response;
use axum::routing::{MethodRouter, any, delete, get, post};
use http::{Method, Uri};
use stoa_manifests::kinds::{GROUP, VERSION};
use stoa_objects::status::{GroupResource, StatusError};

use super::authorize::{self, Access};
use super::context::ApiContext;
use super::extract::{ApiState, RequestInfo};
use super::handlers::exec::{self, usage};
use super::handlers::{
    agent_config, agent_images, agent_proxy, backup_review, ca_rotation, claim_transfer, console,
    csi, data_keys, discovery_docs, explanations, gpus, health, heartbeat, image_archives,
    ingress_secrets, inventory, join, join_tokens, kept_runs, manifest_review, members,
    mesos_access, metrics, node_proxy, overview, pod_proxy, resources, run_history, sandbox_files,
    saved_logs, scores, search, self_service, server_load, snapshot, token_request, top,
    transactions, tunnels, uploads, usage_history, variables, view,
};
use crate::flow_control::current;

const STOA: &str = "/apis/stoa.dev/v1";
const STOA_NAMESPACE: &str = "/apis/stoa.dev/v1/namespaces/{namespace}";
const AGENT: &str = "/apis/stoa.dev/v1/agents/{name}";
const TASK: &str = "/apis/stoa.dev/v1/namespaces/{namespace}/tasks/{name}";
const TASK_GROUP: &str = "/apis/stoa.dev/v1/namespaces/{namespace}/taskgroups/{name}";
const JOB: &str = "/apis/batch/v1/namespaces/{namespace}/jobs/{name}";
const CORE_NAMESPACE: &str = "/api/v1/namespaces/{namespace}";
const POD: &str = "/api/v1/namespaces/{namespace}/pods/{name}";
const SERVICE: &str = "/api/v1/namespaces/{namespace}/services/{name}";

type Methods = MethodRouter<Arc<ApiContext>>;

/// Routes with the same layers.
struct RouteGroup {
    /// Each route exists below each of these.
    prefixes: &'static [&'static str],
    access: Access,
    /// False if the handlers are cheap, or have limits of their own.
    needs_permit: bool,
    routes: Vec<(&'static str, Methods)>,
}

#[rustfmt::skip]
#[expect(clippy::too_many_lines, reason = "it is one table")]
fn table() -> Vec<RouteGroup> {
    vec![
        without_permit(&[""], Access::Root, vec![
            ("/", get(discovery_docs::root)),
        ]),
        without_permit(&["/console"], Access::Public, vec![
            ("", get(console::file)),
            ("/{*file}", get(console::file)),
            ("/oidc", get(console::provider).head(console::file)),
            ("/session", get(console::session).head(console::file).post(console::sign_in).delete(console::sign_out)),
        ]),
        without_permit(&["/healthz", "/livez", "/readyz"], Access::Path, vec![
            ("", get(health::health)),
            ("/{check}", get(health::health)),
        ]),
        without_permit(&[""], Access::Path, vec![
            ("/version", get(health::version)),
            ("/metrics", get(metrics::metrics)),
            ("/metrics/slis", get(health::metrics)),
            ("/stoa/v1/snapshot", get(snapshot::snapshot)),
            ("/.well-known/openid-configuration", get(token_request::discovery)),
            ("/openid/v1/jwks", get(token_request::key_set)),
            ("/api", get(discovery_docs::core_versions)),
            ("/api/{version}", get(discovery_docs::resources)),
            ("/apis", get(discovery_docs::all_groups)),
            ("/apis/{group}", get(discovery_docs::group)),
            ("/apis/{group}/{version}", get(discovery_docs::resources)),
            ("/openapi/v2", get(discovery_docs::openapi_v2)),
            ("/openapi/v3", get(discovery_docs::openapi_index)),
            ("/openapi/v3/api/{version}", get(discovery_docs::openapi)),
            ("/openapi/v3/apis/{group}/{version}", get(discovery_docs::openapi)),
        ]),

        // The cluster.
        with_permit(&[STOA], Access::Verb, vec![
            ("/transactions", post(transactions::handle)),
            ("/join", post(join::handle)),
            ("/jointokens", post(join_tokens::create)),
            ("/heartbeats", get(heartbeat::ages)),
            ("/members", get(members::list)),
            ("/members/{name}", delete(members::remove)),
            ("/members/{name}/promote", post(members::promote)),
            ("/members/{name}/transfer", post(members::transfer)),
            ("/splits", post(members::resolve_splits)),
            ("/authorities", get(ca_rotation::show).post(ca_rotation::begin)),
            ("/authorities/new/finish", post(ca_rotation::finish)),
            ("/datakeys", post(data_keys::rotate)),
            ("/serverloads", get(server_load::list)),
            ("/storedbytes", get(server_load::list_stored_bytes)),
            ("/imagearchives", get(image_archives::show).post(image_archives::add).delete(image_archives::remove)),
            ("/imagearchives/{name}/chunk", get(image_archives::transfer_chunk).post(image_archives::transfer_chunk)),
            ("/consolelinks", post(self_service::create_link)),
            ("/consolesessions", get(self_service::list_sessions)),
            ("/consolesessions/{name}", delete(self_service::delete_session)),
            ("/selfnamespaces", get(self_service::self_namespaces)),
            ("/sealedvariables", post(variables::seal)),
            ("/manifestreviews", post(manifest_review::handle)),
            ("/search", get(search::handle)),
            ("/gpus", get(gpus::list)),
        ]),

        // Agents.
        with_permit(&[AGENT], Access::Verb, vec![
            ("/heartbeat", post(heartbeat::handle)),
            ("/inventory", post(inventory::handle)),
            ("/keptruns", post(kept_runs::handle)),
            ("/logtails", post(saved_logs::save)),
            ("/token", post(join_tokens::create_for_agent)),
            ("/config", post(agent_config::handle)),
            ("/csi", post(csi::handle)),
            ("/ingresssecrets", post(ingress_secrets::handle)),
            ("/mesosaccess", post(mesos_access::handle)),
            ("/line", get(tunnels::open)),
            ("/relay", get(tunnels::lend)),
            ("/metrics", get(agent_proxy::metrics)),
        ]),
        with_permit(&[AGENT], Access::SessionIfUpgrade, vec![
            ("/images", get(agent_images::handle).post(agent_images::handle).delete(agent_images::handle)),
        ]),
        with_permit(&["/api/v1/nodes/{name}"], Access::NodeProxy, vec![
            ("/proxy", any(node_proxy::handle)),
            ("/proxy/{*path}", any(node_proxy::handle)),
        ]),

        // Running tasks.
        with_permit(&[TASK, POD], Access::Verb, vec![
            ("/log", get(agent_proxy::handle)),
        ]),
        with_permit(&[TASK], Access::Verb, vec![
            ("/sockets", get(agent_proxy::handle)),
        ]),
        with_permit(&[TASK, POD], Access::Session, vec![
            ("/attach", any(exec::handle)),
            ("/exec", any(exec::handle)),
            ("/portforward", any(exec::handle)),
        ]),
        with_permit(&[TASK, POD], Access::Exec, vec![
            ("/files/browse", any(sandbox_files::handle)),
            ("/files/read", any(sandbox_files::handle)),
            ("/files/download", any(sandbox_files::handle)),
            ("/files/archive", any(sandbox_files::handle)),
        ]),
        with_permit(&[POD, SERVICE], Access::Verb, vec![
            ("/proxy", any(pod_proxy::handle)),
            ("/proxy/{*path}", any(pod_proxy::handle)),
        ]),

        // Other objects in a namespace.
        with_permit(&[STOA_NAMESPACE], Access::Verb, vec![
            ("/backupreviews", post(backup_review::handle)),
            ("/uploadrequests", post(uploads::request)),
            ("/uploads/{name}/chunk", get(uploads::transfer_chunk).post(uploads::transfer_chunk)),
            ("/runhistories/{name}/log", get(run_history::row_log)),
        ]),
        with_permit(&[STOA_NAMESPACE], Access::ExecAnyTask, vec![
            ("/runhistories/{name}/archive", get(run_history::row_archive)),
            ("/runhistories/{name}/files/browse", get(run_history::row_files)),
            ("/runhistories/{name}/files/read", get(run_history::row_files)),
            ("/runhistories/{name}/files/download", get(run_history::row_files)),
        ]),
        with_permit(&[STOA_NAMESPACE], Access::AcceptOffers, vec![
            ("/frameworks/{name}/scores", get(scores::handle)),
        ]),
        with_permit(&[CORE_NAMESPACE], Access::Verb, vec![
            ("/serviceaccounts/{name}/token", post(token_request::handle)),
        ]),
        with_permit(&[CORE_NAMESPACE], Access::ExecAnyPod, vec![
            ("/persistentvolumeclaims/{name}/export", any(claim_transfer::handle)),
            ("/persistentvolumeclaims/{name}/import", any(claim_transfer::handle)),
        ]),

        // Usage.
        with_permit(&[STOA, STOA_NAMESPACE], Access::Verb, vec![
            ("/usage", get(usage::handle)),
            ("/usage/{kind}", get(usage_history::handle)),
        ]),
        with_permit(&["/apis/metrics.k8s.io/v1beta1"], Access::Verb, vec![
            ("/nodes", get(top::handle)),
            ("/nodes/{name}", get(top::handle)),
            ("/pods", get(top::handle)),
            ("/namespaces/{namespace}/pods", get(top::handle)),
            ("/namespaces/{namespace}/pods/{name}", get(top::handle)),
        ]),

        // Explanations.
        without_permit(&[STOA], Access::Object, vec![
            ("/overview", get(overview::handle)),
            ("/problems", get(explanations::handle)),
            ("/queue", get(explanations::handle)),
            ("/resourcepools/{name}/whatif", get(explanations::handle)),
        ]),
        without_permit(&["/api/{version}", "/apis/{group}/{version}"], Access::Object, vec![
            ("/{resource}/{name}/why", get(explanations::handle)),
            ("/namespaces/{namespace}/{resource}/{name}/why", get(explanations::handle)),
        ]),
        without_permit(&[TASK, TASK_GROUP, JOB], Access::Object, vec![
            ("/plan", get(explanations::handle)),
        ]),
        without_permit(&[JOB], Access::Object, vec![
            ("/indexes", get(explanations::handle)),
            ("/items", get(explanations::handle)),
            ("/statistics", get(explanations::handle)),
        ]),
        // Only the core group has Namespaces to explain. In others, this is a resource named `why`.
        without_permit(&["/apis/{group}/{version}"], Access::Verb, vec![
            ("/namespaces/{namespace}/why", any(resources::handle)),
        ]),
    ]
}

/// Returns the path of every route, with its parameters in braces.
#[must_use]
pub fn route_patterns() -> Vec<String> {
    let groups = table();
    let routes = groups.iter().flat_map(RouteGroup::routes);
    routes.map(|(pattern, _)| pattern).collect()
}

pub(super) fn router(context: &Arc<ApiContext>) -> Router {
    let authorization =
        |access| from_fn_with_state((Arc::clone(context), access), authorize::layer);
    let mut router = Router::new()
        .fallback(unrouted)
        .layer(authorization(Access::VerbOrPath));
    for group in table() {
        let mut routes = Router::new();
        for (pattern, methods) in group.routes() {
            routes = routes.route(&pattern, methods);
        }
        // Inside the layers, so that a 401 or a 403 comes first.
        routes = routes.method_not_allowed_fallback(not_allowed);
        if group.needs_permit {
            routes = routes.route_layer(from_fn(hold_permit));
        }
        router = router.merge(routes.route_layer(authorization(group.access)));
    }
    router.with_state(Arc::clone(context))
}

impl RouteGroup {
    fn routes(&self) -> impl Iterator<Item = (String, Methods)> {
        self.prefixes.iter().flat_map(|prefix| {
            let routes = self.routes.iter();
            routes.map(move |(path, methods)| (format!("{prefix}{path}"), methods.clone()))
        })
    }
}

fn with_permit(
    prefixes: &'static [&'static str],
    access: Access,
    routes: Vec<(&'static str, Methods)>,
) -> RouteGroup {
    RouteGroup {
        needs_permit: true,
        ..without_permit(prefixes, access, routes)
    }
}

fn without_permit(
    prefixes: &'static [&'static str],
    access: Access,
    routes: Vec<(&'static str, Methods)>,
) -> RouteGroup {
    RouteGroup {
        prefixes,
        access,
        needs_permit: false,
        routes,
    }
}

/// Waits for the user's turn. No such route has a view or a watch, although both are a GET.
async fn hold_permit(request: Request, next: Next) -> Result<Response, StatusError> {
    if let Some(info) = request.extensions().get::<RequestInfo>() {
        if info.params.flag("view") {
            return Err(view::unavailable());
        }
        if info.verb == "watch" {
            return Err(info.not_allowed());
        }
    }
    let _permit = current::acquire_permit().await?;
    Ok(next.run(request).await)
}

async fn not_allowed(method: Method, uri: Uri, info: Result<RequestInfo, Response>) -> StatusError {
    match info {
        Ok(info) => info.not_allowed(),
        Err(_no_resource) => {
            StatusError::method_not_allowed(&GroupResource::new("", uri.path()), method.as_str())
        }
    }
}

/// The collections of the table exist, so their objects answer 405 and not 404.
async fn unrouted(
    state: ApiState,
    info: RequestInfo,
    request: Request,
) -> Result<Response, StatusError> {
    static COLLECTIONS: LazyLock<BTreeSet<&str>> = LazyLock::new(|| {
        let groups = table().into_iter().filter(|group| group.prefixes == [STOA]);
        let routes = groups.flat_map(|group| group.routes);
        routes.map(|(path, _)| &path[1..]).collect()
    });
    let path = &info.path;
    if path.namespace.is_none()
        && (&*path.group, &*path.version) == (GROUP, VERSION)
        && COLLECTIONS.contains(&*path.resource)
    {
        return Err(info.not_allowed());
    }
    resources::handle(state, info, request).await
}

#[cfg(test)]
mod tests;
