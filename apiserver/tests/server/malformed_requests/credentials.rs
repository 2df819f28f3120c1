//! Tokens in the wrong place, and oddly formatted tokens. Forged, expired and revoked ones are in
//! `tokens.rs`; certificates are in `hostile.rs`.

use super::{anonymous, get, populated_server};

const OWN: &str = "/api/v1/namespaces/a/configmaps/own";

#[tokio::test(flavor = "multi_thread")]
async fn malformed_bearer_tokens() {
    let (server, _admin) = populated_server(|_| {}).await;
    let dialer = anonymous(&server);
    let long = "x".repeat(48 << 10);
    for (value, code) in [
        ("Bearer tenant-token", 200),
        ("bearer tenant-token", 200),
        ("BEARER   tenant-token  ", 200),
        ("Bearer\ttenant-token", 401),
        ("Bearer", 401),
        ("Bearer ", 401),
        ("Bearer \t ", 401),
        ("tenant-token", 401),
        ("Bearertenant-token", 401),
        ("Token tenant-token", 401),
        ("Basic dGVuYW50OnRlbmFudC10b2tlbg==", 401),
        ("Bearer tenant-token tenant-token", 401),
        ("Bearer tenant-token, Bearer proxy-token", 401),
        ("Bearer tenant-token,proxy-token", 401),
        ("Bearer \"tenant-token\"", 401),
        ("Bearer tenant-toke", 401),
        ("Bearer tenant-token2", 401),
        ("Bearer TENANT-TOKEN", 401),
        ("Bearer tenant%2dtoken", 401),
        ("Bearer tenant", 401),
        ("Bearer 1", 401),
        ("Bearer \u{e9}", 401),
        ("Bearer ..", 401),
        ("Bearer eyJhbGciOiJub25lIn0.e30.", 401),
        (&*format!("Bearer {long}"), 401),
        (&*format!("Bearer tenant-token{}", ".".repeat(9_000)), 401),
    ] {
        let responses = get(&dialer, OWN, &format!("Authorization: {value}\r\n")).await;
        assert_eq!(responses.codes(), [code], "{value}");
    }
    for query in [
        "access_token=tenant-token",
        "token=tenant-token",
        "bearer=tenant-token",
        "Authorization=Bearer%20tenant-token",
        "Impersonate-User=tenant",
    ] {
        let responses = get(&dialer, &format!("{OWN}?{query}"), "").await;
        assert_eq!(responses.codes(), [401], "{query}");
    }
    let protocol = "base64url.bearer.authorization.k8s.io.dGVuYW50LXRva2Vu";
    let socket = format!("Upgrade: websocket\r\nSec-WebSocket-Protocol: {protocol}\r\n");
    assert_eq!(get(&dialer, OWN, &socket).await.codes(), [401]);
    server.stop().await;
}
