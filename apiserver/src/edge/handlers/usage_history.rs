//! `GET /apis/stoa.dev/v1/usage/{tasks|users|agents|pools}`, and `…/namespaces/NS/usage/{tasks|users}`:
//! this replica's usage history. It needs the permission to get `usage`.

use axum::body::Body;
use axum::extract::State;
use axum::response::Response;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jiff::Timestamp;
use stoa_manifests::duration::parse_time;
use stoa_objects::params::Params;
use stoa_objects::status::{GroupResource, StatusError};
use stoa_usage_history::{UsageKind, UsageQuery, UsageScope};

use crate::ambient;
use crate::edge::context::ApiContext;
use crate::edge::extract::{ApiState, RequestInfo};
use crate::edge::transport::response;
use crate::edge::usage_history::namespace_uid;

/// Returns one page of the history.
pub(crate) async fn handle(
    State(context): ApiState,
    info: RequestInfo,
) -> Result<Response, StatusError> {
    let query = query(
        scope(&context, &info).await?,
        &info.params,
        ambient::now().as_second(),
    )?;
    let disabled = "this server records no usage history; start it without --usage-history-bytes 0";
    let history = context
        .usage_history
        .get()
        .ok_or_else(|| StatusError::bad_request(disabled))?;
    let now_s = query.now_s;
    let page = tokio::time::timeout(context.limits.request_timeout, history.query(query)).await;
    let mut page = page.map_err(|_elapsed| StatusError::timeout("the usage history is busy"))??;
    // With the time of the first page, all pages have the same range.
    page.resume = page
        .resume
        .map(|key| URL_SAFE_NO_PAD.encode(format!("{now_s} {key}")));
    let body = serde_json::to_vec(&page).map_err(StatusError::internal)?;
    Ok(response::bytes(200, response::JSON, Body::from(body)))
}

async fn scope(context: &ApiContext, info: &RequestInfo) -> Result<UsageScope, StatusError> {
    let path = &info.path;
    let name = info.params.other("name").filter(|name| !name.is_empty());
    let kind = match (path.name.as_deref(), &path.namespace) {
        (Some("tasks"), _) => UsageKind::Task,
        (Some("users"), _) => UsageKind::User,
        (Some("agents"), None) => UsageKind::Agent,
        (Some("pools"), None) => UsageKind::Pool,
        _ => return Err(StatusError::no_such_resource()),
    };
    let Some(namespace) = &path.namespace else {
        if matches!(kind, UsageKind::Task | UsageKind::User) && name.is_some() {
            return Err(StatusError::bad_request(
                "name: the name of a task or user needs a namespace",
            ));
        }
        return Ok(UsageScope::new(kind, None, name));
    };
    // The caller was authorised for the namespace that has this name now, and not for an earlier one.
    let uid = || namespace_uid(&context.store().view(), namespace);
    if uid().is_none() {
        // This replica may lag behind the one where it has just been created.
        context.store().barrier().await?;
    }
    let uid = uid()
        .ok_or_else(|| StatusError::not_found(&GroupResource::new("", "namespaces"), namespace))?;
    Ok(UsageScope::new(kind, Some((namespace, &uid)), name))
}

fn query(scope: UsageScope, params: &Params, now_s: i64) -> Result<UsageQuery, StatusError> {
    if !params.label_selector.is_empty() || !params.field_selector.is_empty() {
        return Err(StatusError::bad_request(
            "the usage history has no selectors; use name",
        ));
    }
    let (now_s, resume) = match params.continue_.as_str() {
        "" => (now_s, String::new()),
        token => {
            parse_token(token).ok_or_else(|| StatusError::bad_request("continue: invalid token"))?
        }
    };
    let time = |key: &str, default| {
        let text = params.other(key).unwrap_or(default);
        parse_time(text, now_s)
            .map(Timestamp::as_second)
            .map_err(|error| StatusError::bad_request(format!("{key}: {error}")))
    };
    let since_s = time("since", "1h")?;
    let until_s = time("until", "0s")?;
    if since_s >= until_s.min(now_s) {
        return Err(StatusError::bad_request(
            "since: must be in the past, and before until",
        ));
    }
    let points = params
        .other("points")
        .map_or(Some(i64::MAX), |text| text.parse().ok());
    let points = points.filter(|points| *points > 0);
    Ok(UsageQuery {
        scope,
        now_s,
        since_s,
        until_s,
        points: points
            .ok_or_else(|| StatusError::bad_request("points: must be a positive number"))?,
        limit: usize::try_from(params.limit)
            .ok()
            .filter(|limit| *limit > 0)
            .unwrap_or(usize::MAX),
        resume,
    })
}

fn parse_token(token: &str) -> Option<(i64, String)> {
    let text = String::from_utf8(URL_SAFE_NO_PAD.decode(token).ok()?).ok()?;
    let (now_s, key) = text.split_once(' ')?;
    Some((
        Timestamp::from_second(now_s.parse().ok()?)
            .ok()?
            .as_second(),
        key.to_owned(),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_parsed_or_rejected() {
        let token = URL_SAFE_NO_PAD.encode("100000 a");
        for (text, expected) in [
            ("", Some((196_400, 200_000))),
            ("since=2d&until=1h", Some((27_200, 196_400))),
            (
                "since=1970-01-02&until=1970-01-02T02:00:00%2B01:00",
                Some((86_400, 90_000)),
            ),
            (&format!("continue={token}"), Some((96_400, 100_000))),
            ("continue=x", None),
            ("since=1970-01-02T02:00:00", None),
            ("since=1h&until=2h", None),
            ("since=2030-01-01&until=2031-01-01", None),
            ("since=30000000000w", None),
            ("points=0", None),
            ("labelSelector=a", None),
        ] {
            let scope = UsageScope::new(UsageKind::Pool, None, None);
            let query = query(scope, &Params::parse(text).unwrap(), 200_000);
            assert_eq!(
                query.ok().map(|one| (one.since_s, one.until_s)),
                expected,
                "{text}"
            );
        }
    }
}
