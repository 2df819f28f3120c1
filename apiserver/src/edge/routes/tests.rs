//! The router and the authoriser read every path alike.

use axum::Router;
use axum::body::Body;
use axum::extract::{MatchedPath, Request};
use axum::routing::any;
use futures::FutureExt;
use stoa_objects::task_subresources::{SESSION_SUBRESOURCES, STREAM_SUBRESOURCES};
use tower::ServiceExt;

use super::{TASK, route_patterns};
use crate::edge::transport::request_info::{canonical, resource_path};

/// Names that are also words of paths, and one that is invalid.
const NAMES: [&str; 6] = ["x", "namespaces", "watch", "why", "pro%78y", "a%2Fb"];

fn pattern_router() -> Router {
    let route = |router: Router, pattern: String| {
        router.route(
            &pattern,
            any(|matched: MatchedPath| async { axum::Extension(matched) }),
        )
    };
    route_patterns().into_iter().fold(Router::new(), route)
}

fn matched(router: &Router, path: &str) -> Option<String> {
    let request = Request::get(&*canonical(path)).body(Body::empty()).unwrap();
    let response = router
        .clone()
        .oneshot(request)
        .now_or_never()
        .unwrap()
        .unwrap();
    Some(
        response
            .extensions()
            .get::<MatchedPath>()?
            .as_str()
            .to_owned(),
    )
}

/// Returns the pattern with each of the names for each of its parameters.
fn paths(pattern: &str, names: &[&str]) -> Vec<String> {
    let mut paths = vec![String::new()];
    for segment in pattern.split('/').skip(1) {
        let words = if segment.starts_with('{') {
            names
        } else {
            &[segment]
        };
        let extended = paths
            .iter()
            .flat_map(|path| words.iter().map(move |word| format!("{path}/{word}")));
        paths = extended.collect();
    }
    paths
}

fn attributes(path: &str) -> Option<[Option<String>; 6]> {
    let path = resource_path(path)?;
    Some([
        Some(path.group),
        Some(path.version),
        Some(path.resource),
        path.namespace,
        path.name,
        path.subresource,
    ])
}

#[test]
fn every_spelling_reaches_its_route() {
    let router = pattern_router();
    for pattern in route_patterns() {
        let path = &paths(&pattern, &["x"])[0];
        for spelling in [
            path.clone(),
            format!("{path}/"),
            path.replace('/', "//"),
            path.replace('i', "%69"),
        ] {
            assert_eq!(
                matched(&router, &spelling).as_ref(),
                Some(&pattern),
                "{spelling}"
            );
        }
    }
}

#[test]
fn a_route_serves_only_what_was_authorised() {
    let router = pattern_router();
    for path in route_patterns()
        .iter()
        .flat_map(|pattern| paths(pattern, &NAMES))
    {
        let Some(pattern) = matched(&router, &path) else {
            continue;
        };
        // The rest of a path through a proxy belongs to the Pod.
        let own = path.split("/proxy/").next().unwrap();
        assert!(!own.contains("%2F"), "{path}");
        let authorised = attributes(&path);
        let served = attributes(&pattern);
        assert_eq!(
            authorised.is_some(),
            served.is_some(),
            "{path} at {pattern}"
        );
        for (authorised, served) in authorised.iter().flatten().zip(served.iter().flatten()) {
            let is_parameter = served.as_ref().is_some_and(|word| word.starts_with('{'));
            assert!(
                authorised == served || is_parameter && authorised.is_some(),
                "{path} at {pattern}"
            );
        }
    }
}

#[test]
fn every_subresource_that_an_agent_serves_has_a_route() {
    let patterns = route_patterns();
    let streams = STREAM_SUBRESOURCES.iter().map(|stream| stream.name);
    for name in streams.chain(SESSION_SUBRESOURCES.iter().copied()) {
        assert!(patterns.contains(&format!("{TASK}/{name}")), "{name}");
    }
}
