//! Counts requests by verb, resource and code, and measures how long they take.

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use http::{Method, StatusCode};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;
use stoa_objects::registry::ResourceRegistry as Resources;

use crate::edge::transport::request_info::{self, ResourcePath};

/// Maximum number of label sets. Users can define any number of resources; those beyond the limit
/// count as `other`.
const LABEL_SETS_MAX: usize = 2_000;

/// Histogram buckets, from the read of a small object up to the request timeout.
const BUCKETS_S: [f64; 14] = [
    0.000_1, 0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.1, 0.25, 1.0, 5.0, 15.0, 60.0,
];

/// Resources that are served without a descriptor.
const STOA_ENDPOINTS: [&str; 14] = [
    "transactions",
    "join",
    "heartbeats",
    "members",
    "splits",
    "overview",
    "problems",
    "queue",
    "search",
    "gpus",
    "datakeys",
    "serverloads",
    "storedbytes",
    "usage",
];

type VerbLabel = [(&'static str, &'static str); 1];
type CounterLabels = (
    [(&'static str, Cow<'static, str>); 2],
    [(&'static str, u16); 1],
);

/// The metric labels of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RequestLabels {
    verb: &'static str,
    /// Empty for non-resource paths.
    resource: Cow<'static, str>,
}

impl RequestLabels {
    /// Derives the labels from a request.
    pub(crate) fn from_request(method: &Method, path: Option<&ResourcePath>, query: &str) -> Self {
        let Some(path) = path else {
            let is_read = matches!(*method, Method::GET | Method::HEAD);
            return Self {
                verb: if is_read { "get" } else { "other" },
                resource: Cow::Borrowed(""),
            };
        };
        let mut pairs = query.split('&');
        let watches = pairs.any(|pair| matches!(pair, "watch" | "watch=true" | "watch=1"));
        let resource = match (&*path.resource, path.subresource.as_deref()) {
            // The most frequent of all requests of a large cluster.
            ("agents", Some("heartbeat")) => Cow::Borrowed("agents/heartbeat"),
            ("agents", Some("metrics")) => Cow::Borrowed("agents/metrics"),
            // A log request lasts as long as the client keeps reading.
            ("tasks", Some("log")) => Cow::Borrowed("tasks/log"),
            ("runhistories", Some("log")) => Cow::Borrowed("runhistories/log"),
            (resource, _) => Cow::Owned(resource.to_owned()),
        };
        Self {
            verb: request_info::verb(method, path, watches).unwrap_or("other"),
            resource,
        }
    }

    /// Returns the verb and the resource.
    pub(crate) fn route(&self) -> (&'static str, &str) {
        (self.verb, &self.resource)
    }

    fn is_known(&self, resources: &Resources) -> bool {
        matches!(self.resource, Cow::Borrowed(_))
            || STOA_ENDPOINTS.contains(&&*self.resource)
            || resources.iter().any(|one| one.plural == self.resource)
    }
}

/// The request counters and latency histograms. Cloning is cheap.
#[derive(Clone, Debug)]
pub(crate) struct RequestMetrics {
    total: Family<CounterLabels, Counter>,
    /// How many sets of labels there are.
    label_sets: Arc<AtomicUsize>,
    latency: Family<VerbLabel, Histogram, fn() -> Histogram>,
}

impl Default for RequestMetrics {
    fn default() -> Self {
        Self {
            total: Family::default(),
            label_sets: Arc::default(),
            latency: Family::new_with_constructor(|| Histogram::new(BUCKETS_S)),
        }
    }
}

impl RequestMetrics {
    /// Records a request when its response starts. `resources` is called only for new label sets: a
    /// path that names no known resource gets no label of its own.
    pub(crate) fn observe(
        &self,
        request_labels: &RequestLabels,
        code: StatusCode,
        duration: Duration,
        resources: impl FnOnce() -> Arc<Resources>,
    ) {
        let verb = request_labels.verb;
        self.latency
            .get_or_create(&[("verb", verb)])
            .observe(duration.as_secs_f64());
        let labels = |resource: Cow<'static, str>| -> CounterLabels {
            let texts = [("verb", Cow::Borrowed(verb)), ("resource", resource)];
            (texts, [("code", code.as_u16())])
        };
        let exact = labels(request_labels.resource.clone());
        if let Some(count) = self.total.get(&exact) {
            count.inc();
            return;
        }
        let has_capacity = self.label_sets.load(Relaxed) < LABEL_SETS_MAX;
        let admitted = if has_capacity && request_labels.is_known(&resources()) {
            self.label_sets.fetch_add(1, Relaxed);
            exact
        } else {
            labels(Cow::Borrowed("other"))
        };
        self.total.get_or_create(&admitted).inc();
    }

    pub(crate) fn register(&self, to: &mut Registry) {
        let help = "Requests handled, by verb, resource and status code";
        to.register("stoa_requests", help, self.total.clone());
        let help = "Time from the arrival of a request to the start of its response";
        to.register("stoa_request_seconds", help, self.latency.clone());
    }
}

#[cfg(test)]
mod tests {
    use prometheus_client::encoding::text;

    use super::*;

    #[test]
    fn labels_of_requests() {
        let tasks = "/apis/stoa.dev/v1/namespaces/default/tasks";
        let one = "/apis/stoa.dev/v1/namespaces/default/tasks/x";
        let log = "/apis/stoa.dev/v1/namespaces/default/tasks/x/log";
        let status = "/apis/stoa.dev/v1/namespaces/default/tasks/x/status";
        for (method, path, query, verb, resource) in [
            (Method::GET, tasks, "limit=5", "list", "tasks"),
            (Method::GET, tasks, "limit=5&watch=true", "watch", "tasks"),
            (Method::PATCH, one, "", "patch", "tasks"),
            (Method::GET, log, "follow", "get", "tasks/log"),
            (Method::PUT, status, "", "update", "tasks"),
            (Method::OPTIONS, tasks, "", "other", "tasks"),
            (Method::GET, "/readyz", "verbose", "get", ""),
            (Method::POST, "/nothing", "", "other", ""),
            (
                Method::POST,
                "/apis/stoa.dev/v1/agents/a1/heartbeat",
                "",
                "create",
                "agents/heartbeat",
            ),
        ] {
            let request_labels = RequestLabels::from_request(
                &method,
                request_info::resource_path(path).as_ref(),
                query,
            );
            assert_eq!(
                (request_labels.verb, &*request_labels.resource),
                (verb, resource),
                "{method} {path}"
            );
        }
    }

    #[test]
    fn only_resources_get_labels() {
        let requests = RequestMetrics::default();
        let none = || Arc::new(Resources::new(Vec::new(), 0));
        for (path, code) in [
            ("/apis/stoa.dev/v1/members", StatusCode::OK),
            ("/apis/stoa.dev/v1/members", StatusCode::OK),
            ("/api/v1/garbage-1", StatusCode::NOT_FOUND),
            ("/api/v1/garbage-2", StatusCode::NOT_FOUND),
        ] {
            let request_labels = RequestLabels::from_request(
                &Method::GET,
                request_info::resource_path(path).as_ref(),
                "",
            );
            requests.observe(&request_labels, code, Duration::from_micros(300), none);
        }
        let mut registry = Registry::default();
        requests.register(&mut registry);
        let mut shown = String::new();
        text::encode(&mut shown, &registry).unwrap();
        for line in [
            "stoa_requests_total{verb=\"list\",resource=\"members\",code=\"200\"} 2",
            "stoa_requests_total{verb=\"list\",resource=\"other\",code=\"404\"} 2",
            "stoa_request_seconds_bucket{le=\"0.00025\",verb=\"list\"} 0",
            "stoa_request_seconds_bucket{le=\"0.0005\",verb=\"list\"} 4",
        ] {
            assert!(shown.lines().any(|it| it == line), "{line}\n{shown}");
        }
    }
}
