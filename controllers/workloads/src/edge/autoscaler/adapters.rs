//! Reads custom and external metrics from the adapters that APIServices name.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use k8s_openapi::api::autoscaling::v2::{
    CrossVersionObjectReference, HorizontalPodAutoscaler, MetricIdentifier, MetricSpec,
};
use kube::Client;
use kube::core::{GroupVersionKind, Selector};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use tokio::time::timeout;

use super::describe;
use crate::autoscaler::CustomMetricValue;
use crate::object::ApiObject;

const ADAPTER_TIMEOUT: Duration = Duration::from_secs(5);

type AdapterResult = Result<Vec<CustomMetricValue>, String>;

#[derive(Deserialize)]
struct CustomMetricList {
    #[serde(default)]
    items: Option<Vec<CustomMetricValue>>,
}

/// Returns the values by the index of their metric. `pods` is the selector of the target.
pub(super) async fn read(
    client: &Client,
    autoscaler: &HorizontalPodAutoscaler,
    pods: &str,
) -> BTreeMap<usize, AdapterResult> {
    let metrics = autoscaler.spec.metrics.iter().flatten().enumerate();
    let reads = metrics
        .filter(|(_, it)| !it.type_.ends_with("Resource"))
        .map(async |(index, metric)| {
            let read = timeout(
                ADAPTER_TIMEOUT,
                Box::pin(read_one(client, autoscaler.namespace(), metric, pods)),
            )
            .await;
            let values = read.unwrap_or_else(|_late| Err("no response in time".to_owned()));
            (
                index,
                values.map_err(|problem| {
                    format!("cannot get the metric from its adapter: {problem}")
                }),
            )
        });
    join_all(Vec::from_iter(reads)).await.into_iter().collect()
}

async fn read_one(
    client: &Client,
    namespace: &str,
    spec: &MetricSpec,
    pods: &str,
) -> AdapterResult {
    let (group, versions, path): (_, &[_], _) = if let Some(own) = &spec.pods {
        let path = format!(
            "pods/*/{}&labelSelector={}",
            query(&own.metric, "metricLabelSelector")?,
            escape(pods)
        );
        ("custom", &["v1beta2", "v1beta1"], path)
    } else if let Some(own) = &spec.object {
        let object = object_path(client, &own.described_object).await?;
        (
            "custom",
            &["v1beta2", "v1beta1"],
            format!("{object}/{}", query(&own.metric, "metricLabelSelector")?),
        )
    } else {
        let own = spec.external.as_ref().ok_or("the metric has no source")?;
        (
            "external",
            &["v1beta1"],
            query(&own.metric, "labelSelector")?,
        )
    };
    let mut problem = String::new();
    for version in versions {
        let request = http::Request::get(format!(
            "/apis/{group}.metrics.k8s.io/{version}/namespaces/{namespace}/{path}"
        ));
        let request = request
            .body(Vec::new())
            .map_err(|error| error.to_string())?;
        match stoa_client::request::<CustomMetricList>(client, request).await {
            Ok(list) => return Ok(list.items.unwrap_or_default()),
            Err(kube::Error::Api(status)) if status.code == 404 => {
                problem = format!(
                    "{}; check the metric's name, and that an APIService serves {group}.metrics.k8s.io",
                    status.message
                );
            }
            Err(error) => return Err(describe(error)),
        }
    }
    Err(problem)
}

/// Returns the metric's name, and a query with its selector.
fn query(metric: &MetricIdentifier, parameter: &str) -> Result<String, String> {
    let selector = Selector::try_from(metric.selector.clone().unwrap_or_default())
        .map_err(|error| error.to_string())?;
    Ok(format!(
        "{}?{parameter}={}",
        escape(&metric.name),
        escape(&selector.to_string())
    ))
}

/// Only the metrics of the autoscaler's own namespace can be read, whichever one it names.
async fn object_path(
    client: &Client,
    object: &CrossVersionObjectReference,
) -> Result<String, String> {
    if object.kind == "Namespace" {
        return Ok("metrics".to_owned());
    }
    let api_version = object.api_version.as_deref().unwrap_or("v1");
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    if let Some(problem) = [version, group]
        .into_iter()
        .filter(|it| !it.is_empty())
        .find_map(stoa_manifests::names::dns_subdomain)
    {
        return Err(format!("{api_version:?} in describedObject: {problem}"));
    }
    let (resource, _) =
        kube::discovery::pinned_kind(client, &GroupVersionKind::gvk(group, version, &object.kind))
            .await
            .map_err(describe)?;
    let resource = format!("{}.{group}", resource.plural);
    Ok(format!(
        "{}/{}",
        resource.trim_end_matches('.'),
        escape(&object.name)
    ))
}

fn escape(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}
