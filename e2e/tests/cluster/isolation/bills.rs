//! The bill of users: B reads its own, and has no route to A's.

use std::time::Duration;

use kube::Client;
use stoa_harness::{TestResult, connect, error, wait};
use stoa_usage_history::UsageHistory;

use super::transport::{IsolationClient, IsolationRequest};
use super::{A, B};

const API: &str = "/apis/stoa.dev/v1";

pub(super) async fn check(admin: &Client, client: &IsolationClient) -> TestResult<()> {
    let namespaces = |text: &str| {
        let history: UsageHistory = serde_json::from_str(text)?;
        let series = history.series.into_iter();
        TestResult::Ok(Vec::from_iter(series.filter_map(|user| user.namespace)))
    };
    wait::until("both bills", Duration::from_secs(60), async || {
        let all = connect::get_text(admin, &format!("{API}/usage/users")).await?;
        let billed = namespaces(&all)?;
        let is_billed = |tenant: &str| billed.iter().any(|name| name == tenant);
        error::ensure(is_billed(A) && is_billed(B), || all.clone())
    })
    .await?;

    let own = IsolationRequest::get(format!("{API}/namespaces/{B}/usage/users"));
    let (_, response) = client.send(&own).await?;
    // The headers are printed in braces too.
    let body = response.find("}{").map_or("", |end| &response[end + 1..]);
    let billed = namespaces(body)?;
    let is_own = !billed.is_empty() && billed.iter().all(|name| name == B);
    error::ensure(is_own, || response.clone())?;

    for place in [format!("{API}/namespaces/{A}"), API.to_owned()] {
        let request = IsolationRequest::get(format!("{place}/usage/users"));
        let (code, response) = client.send(&request).await?;
        error::ensure(code == 403, || format!("{request:?}: {code} {response}"))?;
    }
    Ok(())
}
