//! What a browser's request reveals about the page that sent it, and the console's cookie.

use std::net::IpAddr;

use http::request::Parts;
use http::{HeaderValue, header};
use stoa_objects::status::StatusError;

/// How many of the console's cookies are tried. A browser has one for each port of the host.
const COOKIES_MAX: usize = 32;

/// The `host[:port]` that the client connected to.
fn host(head: &Parts) -> &str {
    let named = head.headers.get(header::HOST);
    let named = named.and_then(|host| host.to_str().ok());
    let host = named.or(head.uri.authority().map(|host| host.as_str()));
    host.unwrap_or_default()
}

fn host_and_port(head: &Parts) -> (&str, Option<u16>) {
    let split = host(head).rsplit_once(':');
    let split = split.and_then(|(name, port)| Some((name, Some(port.parse().ok()?))));
    split.unwrap_or((host(head), None))
}

/// Prevents DNS rebinding, in which another site's name resolves to this host.
///
/// # Errors
/// 403 unless the host is `localhost` or a loopback address.
pub(crate) fn check_loopback_host(head: &Parts) -> Result<(), StatusError> {
    let (name, _) = host_and_port(head);
    let address = name.trim_matches(['[', ']']).parse::<IpAddr>();
    if name.eq_ignore_ascii_case("localhost") || address.is_ok_and(|ip| ip.is_loopback()) {
        Ok(())
    } else {
        Err(StatusError::forbidden_text(
            "the console's HTTP port serves only `localhost` and loopback addresses; use the API's \
             HTTPS port for other host names",
        ))
    }
}

/// Checks that the page which sent the request has this server's origin.
///
/// # Errors
/// 403.
pub(crate) fn check_same_origin(head: &Parts) -> Result<(), StatusError> {
    let is_own = |origin: &HeaderValue| {
        let origin = origin.to_str().unwrap_or_default().split_once("://");
        origin.is_some_and(|(_, site)| site == host(head))
    };
    // `Sec-Fetch-Site` stays right behind a proxy that rewrites the host. WebSockets lack it.
    let is_allowed = match head.headers.get("sec-fetch-site") {
        Some(site) => site == "same-origin",
        None => head.headers.get(header::ORIGIN).is_none_or(is_own),
    };
    if is_allowed {
        Ok(())
    } else {
        Err(StatusError::forbidden_text(
            "only the console's own pages may start or use a console session",
        ))
    }
}

fn cookie_prefix(cluster_id: u128) -> String {
    format!("stoa-session-{:08x}-", cluster_id & 0xffff_ffff)
}

/// Returns the values of this cluster's cookies.
pub(crate) fn session_cookies(head: &Parts, cluster_id: u128) -> Vec<&str> {
    let prefix = cookie_prefix(cluster_id);
    let lines = head.headers.get_all(header::COOKIE).iter();
    // Another application on this host may have set a cookie that is not ASCII.
    let cookies = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
    let cookies = cookies.filter_map(|one| str::from_utf8(one).ok()?.trim().split_once('='));
    let own = cookies.filter(|(name, _)| name.starts_with(&prefix));
    own.map(|(_, value)| value).take(COOKIES_MAX).collect()
}

/// Returns a `Set-Cookie` value. The name has the port, so that signing in at one replica does not
/// replace the cookie of another one on the same host.
pub(crate) fn set_cookie(
    head: &Parts,
    (cluster_id, is_tls): (u128, bool),
    value: &str,
    max_age_s: u64,
) -> String {
    let prefix = cookie_prefix(cluster_id);
    let port = host_and_port(head).1;
    let port = port.unwrap_or(0);
    let secure = if is_tls { "; Secure" } else { "" };
    format!(
        "{prefix}{port}={value}; Path=/; Max-Age={max_age_s}; HttpOnly; SameSite=Strict{secure}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn head(lines: &[(&str, &str)]) -> Parts {
        let mut request = http::Request::builder();
        for (name, value) in lines {
            request = request.header(*name, value.as_bytes());
        }
        request.body(()).unwrap().into_parts().0
    }

    #[test]
    fn only_loopback_names_are_served() {
        let is_served = |host: &&str| check_loopback_host(&head(&[("host", host)])).is_ok();
        let served = ["127.0.0.1:7440", "LocalHost", "[::1]:80", "[::1]"];
        assert!(served.iter().all(is_served));
        let others = ["", "a.test:1", "localhost.a.test", "localhost:x", "0.0.0.0"];
        assert!(!others.iter().any(is_served));
    }

    #[test]
    fn other_origins_are_refused() {
        for (line, is_allowed) in [
            (("accept", "*/*"), true),
            (("sec-fetch-site", "same-origin"), true),
            (("sec-fetch-site", "same-site"), false),
            (("sec-fetch-site", "cross-site"), false),
            (("origin", "http://h:1"), true),
            (("origin", "http://h:2"), false),
            (("origin", "null"), false),
        ] {
            let found = check_same_origin(&head(&[("host", "h:1"), line]));
            assert_eq!(found.is_ok(), is_allowed, "{line:?}");
        }
    }

    #[test]
    fn cookies_are_named_by_cluster_and_port() {
        assert_eq!(
            set_cookie(&head(&[("host", "h:1")]), (10, true), "v", 9),
            "stoa-session-0000000a-1=v; Path=/; Max-Age=9; HttpOnly; SameSite=Strict; Secure"
        );
        let head = head(&[
            ("cookie", "é=é; stoa-session-0000000a-1=one;;x"),
            ("cookie", "stoa-session-0000000b-1=other"),
            ("cookie", "stoa-session-0000000a-2=two"),
        ]);
        assert_eq!(session_cookies(&head, 10), ["one", "two"]);
    }
}
