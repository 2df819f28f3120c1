//! Cross-site request protection for browsers on this host.
//!
//! A caller without credentials is identified by its process, and a browser's process belongs to
//! the local user no matter which page sends the request. Requests from other sites are therefore
//! rejected. Otherwise any web page could read and modify the cluster.

use std::net::IpAddr;

use stoa_mesos_listener::MesosRequest;

use super::error::OperatorError;

/// Returns the error for an unauthenticated cross-site browser request, or `None` if the request is
/// allowed.
pub(crate) fn check_cross_site(
    principal: Option<&str>,
    request: &MesosRequest,
) -> Option<OperatorError> {
    let site = request.header("sec-fetch-site");
    let origin = request.header("origin");
    // Only browsers send these two headers. A request with credentials is allowed, because a page
    // from another site has none.
    if principal.is_some() || site.is_none() && origin.is_none() {
        return None;
    }
    let host = request.header("host").unwrap_or_default();
    // Pages from the same host are allowed, on any port.
    let is_own = |origin: &str| {
        origin
            .split_once("://")
            .is_some_and(|(_, own)| host_name(own) == host_name(host))
    };
    let foreign = site == Some("cross-site") || origin.is_some_and(|origin| !is_own(origin));
    // Also reject host names other than `localhost`. In a DNS rebinding attack, another site's name
    // resolves to this host, so its pages appear to be same-site.
    (foreign || !is_ip_or_localhost(host_name(host))).then(|| {
        OperatorError::forbidden(
            "Cross-site requests require credentials: open this address directly, or send a \
             principal and its secret",
        )
    })
}

/// Returns the host without port and brackets.
fn host_name(host: &str) -> &str {
    let name = match host.rsplit_once(':') {
        Some((name, port)) if !port.ends_with(']') => name,
        Some(_) | None => host,
    };
    name.trim_start_matches('[').trim_end_matches(']')
}

/// Returns true for an IP address or `localhost`.
fn is_ip_or_localhost(name: &str) -> bool {
    name.eq_ignore_ascii_case("localhost") || name.parse::<IpAddr>().is_ok()
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use http::{HeaderMap, HeaderName, HeaderValue, Method};

    use super::*;

    fn request(headers: &[(&'static str, &'static str)]) -> MesosRequest {
        let headers = headers.iter().map(|(name, value)| {
            (
                HeaderName::from_static(name),
                HeaderValue::from_static(value),
            )
        });
        let place = "127.0.0.1:1".parse().unwrap();
        MesosRequest {
            method: Method::GET,
            path: "/state".to_owned(),
            query: None,
            headers: headers.collect::<HeaderMap>(),
            body: Bytes::new(),
            peer: place,
            local: place,
            tls: false,
            owner: None,
        }
    }

    #[test]
    fn cross_site_requests_are_rejected() {
        let host = "host";
        let site = "sec-fetch-site";
        let origin = "origin";
        for (headers, refused) in [
            (&[(host, "cluster.example:5050")][..], false),
            (&[(host, "127.0.0.1:5050"), (site, "none")], false),
            (
                &[
                    (host, "localhost:5050"),
                    (site, "same-site"),
                    (origin, "http://localhost:3000"),
                ],
                false,
            ),
            (
                &[
                    (host, "[::1]:5050"),
                    (site, "same-origin"),
                    (origin, "http://[::1]:5050"),
                ],
                false,
            ),
            (&[(host, "127.0.0.1:5050"), (site, "cross-site")], true),
            (
                &[(host, "127.0.0.1:5050"), (origin, "https://example.com")],
                true,
            ),
            (&[(host, "127.0.0.1:5050"), (origin, "null")], true),
            (&[(host, "example.com:5050"), (site, "same-origin")], true),
        ] {
            let requested = request(headers);
            assert_eq!(
                check_cross_site(None, &requested).is_some(),
                refused,
                "{headers:?}"
            );
            assert_eq!(check_cross_site(Some("p"), &requested), None, "{headers:?}");
        }
    }
}
