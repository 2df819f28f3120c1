//! B's requests to the API: every resource with every verb and selector, in B, in A and in all namespaces.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use serde_json::{Value, json};
use stoa_client::transaction::AVOID_SLOW_WEBHOOKS;
use stoa_harness::{TestResult, connect, error, wait};

use super::transport::{IsolationClient, IsolationRequest, IsolationTransport};
use super::{A, B, MARKER, MARKER_OF_B, check_no_marker};

/// Concurrent requests. Most are watches, which wait for their timeout.
const CONCURRENCY: usize = 96;

/// The response for a cluster-scoped resource below a namespace.
const NO_ROUTE: &str = "the server could not find the requested resource";

pub(super) const REPRESENTATIONS: [&str; 5] = [
    "application/json",
    "application/yaml,application/json",
    "application/vnd.kubernetes.protobuf,application/json",
    "application/json;as=Table;v=v1;g=meta.k8s.io",
    "application/json;as=PartialObjectMetadataList;v=v1;g=meta.k8s.io,\
     application/json;as=PartialObjectMetadata;v=v1;g=meta.k8s.io",
];

const TRANSPORTS: [IsolationTransport; 3] = [
    IsolationTransport::Http1,
    IsolationTransport::Http2,
    IsolationTransport::WebSocket,
];

/// A resource or subresource from discovery.
#[derive(Debug)]
pub(super) struct Resource {
    pub(super) group_version: String,
    pub(super) plural: String,
    subresource: Option<String>,
    namespaced: bool,
    verbs: Vec<String>,
}

impl Resource {
    fn has_verb(&self, verb: &str) -> bool {
        self.verbs.iter().any(|own| own == verb)
    }

    /// True if each tenant has an object `x` of it. Only the allocator makes offers: A's Mesos framework gets them.
    pub(super) fn has_sample(&self) -> bool {
        self.namespaced
            && self.has_verb("watch")
            && self.has_verb("create")
            && !["offers", "peersets"].contains(&self.plural.as_str())
    }

    /// The name of that object. A Pod cannot share its name with a Task.
    pub(super) fn sample_name(&self) -> &'static str {
        if self.plural == "pods" { "p" } else { "x" }
    }

    pub(super) fn collection(&self, namespace: Option<&str>) -> String {
        let place = namespace.map(|name| format!("/namespaces/{name}"));
        let (root, place) = (root(&self.group_version), place.unwrap_or_default());
        format!("{root}{place}/{}", self.plural)
    }
}

fn root(group_version: &str) -> String {
    let base = if group_version == "v1" { "api" } else { "apis" };
    format!("/{base}/{group_version}")
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn text(value: &Value) -> String {
    value.as_str().unwrap().to_owned()
}

pub(super) async fn discover(admin: &kube::Client) -> TestResult<Vec<Resource>> {
    let groups = connect::get_json(admin, "/apis").await?;
    let versions = items(&groups["groups"]).flat_map(|group| items(&group["versions"]));
    let versions = versions.map(|version| text(&version["groupVersion"]));
    let mut found = Vec::new();
    for group_version in std::iter::once("v1".to_owned()).chain(versions) {
        let list = connect::get_json(admin, &root(&group_version)).await?;
        found.extend(items(&list["resources"]).map(|one| {
            let name = text(&one["name"]);
            let mut parts = name.split('/').map(str::to_owned);
            Resource {
                group_version: group_version.clone(),
                plural: parts.next().unwrap(),
                subresource: parts.next(),
                namespaced: one["namespaced"] == true,
                verbs: items(&one["verbs"]).map(text).collect(),
            }
        }));
    }
    Ok(found)
}

/// Builds all requests. Representations and transports rotate, so that each resource and each kind
/// of read is tried with all of them.
pub(super) async fn requests(
    admin: &kube::Client,
    resources: &[Resource],
) -> TestResult<Vec<IsolationRequest>> {
    let mut all = Vec::new();
    for resource in resources {
        if resource.has_verb("watch") {
            all.extend(read_requests(admin, resource).await?);
        } else if resource.has_verb("list") {
            let collections = [Some(B), Some(A), None].map(|place| resource.collection(place));
            all.extend(collections.map(IsolationRequest::get));
        }
        all.extend(object_requests(resource));
    }
    let paths = connect::get_json(admin, "/").await?;
    all.extend(items(&paths["paths"]).map(|path| IsolationRequest::get(text(path))));
    all.extend(route_requests());
    let mut watches = 0;
    for (n, request) in all.iter_mut().enumerate() {
        let is_watch = request.path.contains("timeoutSeconds");
        watches += usize::from(is_watch);
        let (turn, transports) = if is_watch { (watches, 3) } else { (n, 2) };
        request.transport = TRANSPORTS[turn % transports];
        if request.method == "GET" {
            request.accept = REPRESENTATIONS[turn % REPRESENTATIONS.len()];
        }
    }
    Ok(all)
}

/// Lists and watches with every selector that A's object matches.
async fn read_requests(
    admin: &kube::Client,
    resource: &Resource,
) -> TestResult<Vec<IsolationRequest>> {
    let in_a = resource.collection(resource.namespaced.then_some(A));
    let page = connect::get_json(admin, &format!("{in_a}?limit=1")).await?;
    let revision = text(&page["metadata"]["resourceVersion"]);
    let token = page["metadata"]["continue"].as_str().unwrap_or_default();
    let watch = "watch=true&timeoutSeconds=2";
    let forms = [
        format!("?limit=1&continue={token}"),
        "?resourceVersion=0".to_owned(),
        format!("?resourceVersion={revision}&resourceVersionMatch=Exact"),
        format!("?{watch}"),
        format!("?{watch}&resourceVersion={revision}"),
        format!(
            "?{watch}&sendInitialEvents=true&resourceVersionMatch=NotOlderThan&allowWatchBookmarks=true"
        ),
    ];
    let mut all = Vec::new();
    let selectors = selectors(admin, resource, &in_a).await?;
    for namespace in [Some(B), Some(A), None] {
        let collection = resource.collection(namespace);
        let is_own = namespace == Some(B) && resource.namespaced;
        // Outside its own namespace, B is rejected before the form of a read matters.
        let forms = forms.iter().step_by(if is_own { 1 } else { 3 });
        for (form, selector) in forms.flat_map(|form| selectors.iter().map(move |one| (form, one)))
        {
            all.push(IsolationRequest::get(format!(
                "{collection}{form}&{selector}&includeObject=Object"
            )));
        }
        let views = selectors.iter().map(|one| format!("sortBy=Name&{one}"));
        let views = views.chain(["search=marker&order=desc".to_owned(), watch.to_owned()]);
        all.extend(
            views.map(|query| IsolationRequest::get(format!("{collection}?view=true&{query}"))),
        );
        let root = root(&resource.group_version);
        let legacy = collection.replacen(&root, &format!("{root}/watch"), 1);
        all.extend(
            [String::new(), format!("/{}", resource.sample_name())]
                .map(|name| IsolationRequest::get(format!("{legacy}{name}?timeoutSeconds=2"))),
        );
    }
    Ok(all)
}

/// Label selectors, and a field selector for each field of A's object that the server can select by.
async fn selectors(
    admin: &kube::Client,
    resource: &Resource,
    in_a: &str,
) -> TestResult<Vec<String>> {
    let mut found = vec![
        "labelSelector=".to_owned(),
        "labelSelector=app%3Dx".to_owned(),
        format!("fieldSelector=metadata.namespace!%3D{B}"),
    ];
    let list = connect::get_json(admin, &format!("{in_a}?limit=10")).await?;
    let wanted = if resource.namespaced {
        resource.sample_name()
    } else {
        A
    };
    let object = items(&list["items"]).find(|one| one["metadata"]["name"] == wanted);
    let mut fields = Vec::new();
    collect_string_fields("", object.unwrap_or(&list["items"][0]), &mut fields);
    for field in fields.iter().filter(|field| !field.contains(MARKER)) {
        let selector = format!("fieldSelector={field}");
        let response = connect::get(admin, &format!("{in_a}?{selector}")).await?;
        found.extend(response.status.is_success().then_some(selector));
    }
    Ok(found)
}

/// Collects `path=value` for each simple string in an object.
fn collect_string_fields(path: &str, value: &Value, found: &mut Vec<String>) {
    let is_plain = |text: &str| {
        text.chars()
            .all(|c| c.is_ascii_alphanumeric() || "-.".contains(c))
    };
    if let Some(word) = value
        .as_str()
        .filter(|word| is_plain(word) && is_plain(path))
    {
        found.push(format!("{}%3D{word}", path.trim_start_matches('.')));
    }
    for (name, inner) in value.as_object().into_iter().flatten() {
        collect_string_fields(&format!("{path}.{name}"), inner, found);
    }
}

/// Builds requests for every other verb, alone and in a transaction. Writes in B, which would
/// succeed, are dry runs.
fn object_requests(resource: &Resource) -> Vec<IsolationRequest> {
    let mut all = Vec::new();
    let name = if resource.namespaced {
        resource.sample_name()
    } else {
        A
    };
    // The body names namespace A, whatever the path.
    let body = json!({"metadata": {"name": name, "namespace": A, "labels": {"app": "taken"}}});
    let json_patch = json!([{"op": "add", "path": "/metadata/labels", "value": {"app": "taken"}}]);
    for namespace in [Some(B), Some(A), None] {
        let query = if namespace == Some(B) && resource.namespaced {
            "?dryRun=All"
        } else {
            ""
        };
        let collection = resource.collection(namespace);
        let sub = resource.subresource.as_ref().map(|sub| format!("/{sub}"));
        let object = format!("{collection}/{name}{}", sub.as_deref().unwrap_or_default());
        if sub.is_none() && resource.has_verb("get") {
            all.push(IsolationRequest::get(format!("{object}/why")));
        }
        for verb in &resource.verbs {
            let (method, path, body) = match verb.as_str() {
                "list" | "watch" => continue,
                "get" => ("GET", &object, &Value::Null),
                "create" if sub.is_none() => ("POST", &collection, &body),
                "create" => ("POST", &object, &body),
                "update" => ("PUT", &object, &body),
                "patch" => ("PATCH", &object, &body),
                "delete" => ("DELETE", &object, &Value::Null),
                "deletecollection" => ("DELETE", &collection, &Value::Null),
                other => panic!("the verb {other} has no request here"),
            };
            all.push(IsolationRequest::new(
                method,
                format!("{path}{query}"),
                body,
            ));
        }
        let verbs = ["create", "update", "patch", "apply", "delete"].map(|verb| (verb, &body));
        for (verb, body) in verbs.into_iter().chain([("patch", &json_patch)]) {
            let operation = json!({
                "apiVersion": resource.group_version, "resource": resource.plural, "namespace": namespace,
                "name": name, "subresource": resource.subresource, "verb": verb, "body": body,
            });
            let whole = json!({"apiVersion": "stoa.dev/v1", "kind": "Transaction", "operations": [operation]});
            let path = format!("/apis/stoa.dev/v1/transactions{query}");
            if verb == "create" {
                let separator = if query.is_empty() { '?' } else { '&' };
                let as_controller = format!("{path}{separator}{AVOID_SLOW_WEBHOOKS}=true");
                all.push(IsolationRequest::new("POST", as_controller, &whole));
            }
            all.push(IsolationRequest::new("POST", path, &whole));
        }
    }
    all
}

/// Requests for every route of the server's table, in B, in A and in no namespace.
fn route_requests() -> Vec<IsolationRequest> {
    let mut paths = BTreeSet::new();
    for pattern in stoa_apiserver::route_patterns() {
        for path in places(&pattern).iter().flat_map(|place| instances(place)) {
            paths.extend(queries(&path).iter().map(|query| format!("{path}?{query}")));
            paths.insert(path);
        }
    }
    let methods = |path: String| {
        ["GET", "POST", "DELETE"]
            .map(|method| IsolationRequest::new(method, path.clone(), &Value::Null))
    };
    paths.into_iter().flat_map(methods).collect()
}

/// Returns a resource's pattern in each namespace and in none, wherever the server has it.
fn places(pattern: &str) -> Vec<String> {
    let pattern = pattern.replace("/namespaces/{namespace}", "");
    let root_segments = match pattern.split('/').nth(1) {
        Some("api") => 2,
        Some("apis") => 3,
        _ => return vec![pattern],
    };
    let Some((at, _)) = pattern.match_indices('/').nth(root_segments) else {
        return vec![pattern];
    };
    let (root, rest) = pattern.split_at(at);
    let namespaced = [B, A].map(|namespace| format!("{root}/namespaces/{namespace}{rest}"));
    namespaced.into_iter().chain([pattern.clone()]).collect()
}

/// Fills in a pattern's parameters with objects that exist.
fn instances(pattern: &str) -> BTreeSet<String> {
    let values = [
        ("agents/{name}", "agents/a1"),
        ("nodes/{name}", "nodes/a1"),
        ("pods/{name}", "pods/p"),
        ("resourcepools/{name}", "resourcepools/default"),
        ("{name}", "x"),
        ("{group}", "stoa.dev"),
        ("{version}", "v1"),
        ("{resource}", "tasks"),
        ("{check}", "ping"),
        ("{*file}", "api.js"),
        ("{*path}", "pods"),
    ];
    let fill = |path: String, (parameter, value)| path.replace(parameter, value);
    let path = values.into_iter().fold(pattern.to_owned(), fill);
    let paths = ["tasks", "users", "agents", "pools"].map(|kind| path.replace("{kind}", kind));
    assert!(!paths[0].contains('{'), "{path} needs a value here");
    paths.into()
}

/// The queries without which a route would refuse early, or would not show all that it can.
fn queries(path: &str) -> Vec<String> {
    let in_each = |rest: &str| [B, A, ""].map(|namespace| format!("namespace={namespace}{rest}"));
    let fixed: &[&str] = match path.rsplit('/').next().unwrap_or_default() {
        "overview" => return [in_each(""), in_each("&watch=true&timeoutSeconds=2")].concat(),
        "problems" => return in_each("").into(),
        "queue" => return in_each("&timeline=true").into(),
        "archive" => &["path=stdout", "uid=u&path=stdout"],
        "chunk" => &["sha256=0", "local=true"],
        "browse" if path.contains("/runhistories/") => &["uid=u"],
        "download" | "read" if path.contains("/runhistories/") => &["uid=u&path=stdout"],
        "download" | "read" => &["path=stdout"],
        "items" => &["indexes=1"],
        "log" => &["uid=u"],
        "plan" => &["action=cancel", "action=rerun"],
        "scores" => &["agents=all"],
        "search" => &["name=x"],
        "snapshot" => &["stale=true"],
        "whatif" => &["weight=2"],
        _ => &[],
    };
    fixed.iter().map(|query| (*query).to_owned()).collect()
}

/// Sends the requests. Those with A in their path must also be rejected, because not every response
/// would contain the marker.
pub(super) async fn send_all(
    client: &IsolationClient,
    requests: &[IsolationRequest],
) -> TestResult<()> {
    let send = async |request: &IsolationRequest| {
        let (code, response) = client.send(request).await?;
        check_no_marker(request, &response)?;
        let is_foreign = request.path.contains(&format!("/namespaces/{A}"));
        error::ensure(
            !is_foreign || code == 403 || response.contains(NO_ROUTE),
            || format!("{request:?}: {code} {response}"),
        )?;
        let is_live = response.contains(MARKER_OF_B) && response.contains("MODIFIED");
        TestResult::Ok(is_live.then_some((request.transport, request.accept)))
    };
    let sent = stream::iter(requests)
        .map(send)
        .buffer_unordered(CONCURRENCY);
    let live: Vec<_> = sent.try_collect().await?;
    let live: BTreeSet<_> = live.into_iter().flatten().collect();
    // On a busy host, no change may fall into any of the short watches of one form.
    for transport in TRANSPORTS {
        let missing = |accept: &&str| !live.contains(&(transport, *accept));
        for accept in REPRESENTATIONS.into_iter().filter(missing) {
            let query = "watch=true&timeoutSeconds=4&includeObject=Object";
            let mut request =
                IsolationRequest::get(format!("/api/v1/namespaces/{B}/configmaps?{query}"));
            (request.transport, request.accept) = (transport, accept);
            wait::until(
                "B to see its own changes",
                Duration::from_secs(60),
                async || {
                    let seen = send(&request).await?;
                    error::ensure(seen.is_some(), || format!("none through {request:?}"))
                },
            )
            .await?;
        }
    }
    Ok(())
}
