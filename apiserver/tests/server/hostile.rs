//! Anonymous clients, forged credentials and floods of garbage are rejected without affecting other
//! clients.

use kube::config::Kubeconfig;
use rcgen::{CertificateParams, DnType, Issuer, KeyPair};
use stoa_apiserver::pki::{CertAndKey, CertSubject, ClusterCa, kubeconfig};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use crate::raw_client::RawDialer;
use crate::rig::{TIMEOUT, TestApiServer, now_s, raw};

const YEAR_S: u64 = 366 * 24 * 60 * 60;

/// The CA itself issues no certificate that starts in the future.
fn admin_certificate(ca: &ClusterCa, start_year: i32) -> CertAndKey {
    let ca_key = KeyPair::from_pem(ca.key_pem()).unwrap();
    let issuer = Issuer::from_ca_cert_pem(ca.certificate_pem(), ca_key).unwrap();
    let mut params = CertificateParams::default();
    params.not_before = rcgen::date_time_ymd(start_year, 1, 1);
    let name = &mut params.distinguished_name;
    name.push(DnType::CommonName, "admin");
    name.push(DnType::OrganizationName, "system:masters");
    let key = KeyPair::generate().unwrap();
    CertAndKey {
        certificate: params.signed_by(&key, &issuer).unwrap().pem(),
        key: key.serialize_pem(),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn anonymous_and_forgers() {
    let server = TestApiServer::start().await;
    let ours = server.ca();
    let other = ClusterCa::create(now_s()).unwrap();
    let forged = other.issue(&CertSubject::Admin, &[], now_s()).unwrap();
    let expired = ours
        .issue(&CertSubject::Admin, &[], now_s() - 2 * YEAR_S)
        .unwrap();
    let premature = admin_certificate(&ours, 2200);
    let started = admin_certificate(&ours, 2000);
    let good = ours.issue(&CertSubject::Admin, &[], now_s()).unwrap();
    let token = |role| format!("Authorization: Bearer {role}\r\n");
    let get = |path: &str, header: &str| {
        format!("GET {path} HTTP/1.1\r\nHost: x\r\n{header}Connection: close\r\n\r\n")
    };
    const LIST: &str = "/apis/stoa.dev/v1/tasks";
    for (pair, request, code) in [
        (None, get("/version", ""), Some(200)),
        (None, get("/readyz", ""), Some(200)),
        (None, get(LIST, ""), Some(401)),
        (None, get("/apis", ""), Some(401)),
        (None, get("/nothing", ""), Some(401)),
        (
            None,
            get(
                LIST,
                "X-Remote-User: admin\r\nX-Remote-Group: system:masters\r\n",
            ),
            Some(401),
        ),
        (None, get(LIST, &token("x.y.z")), Some(401)),
        (
            None,
            get(LIST, &token(&server.handle.agent_token())),
            Some(403),
        ),
        (
            None,
            get(LIST, &token(&server.handle.server_token())),
            Some(403),
        ),
        (Some(&good), get(LIST, ""), Some(200)),
        (
            Some(&good),
            get(LIST, "Impersonate-User: nobody\r\n"),
            Some(403),
        ),
        (
            Some(&good),
            get(&format!("{LIST}?resourceVersion=99999999"), ""),
            Some(504),
        ),
        (Some(&good), get(LIST, &token("x.y.z")), Some(401)),
        (Some(&forged), get(LIST, ""), None),
        (Some(&expired), get(LIST, ""), None),
        (Some(&premature), get(LIST, ""), None),
        (Some(&started), get(LIST, ""), Some(200)),
    ] {
        let responses = RawDialer::with_certificate(&server, pair)
            .send_request(request.as_bytes())
            .await;
        assert_eq!(responses.codes().first().copied(), code, "{request}");
    }
    let text = kubeconfig(&other, &good, &server.handle.url());
    let client = server.client(Kubeconfig::from_yaml(&text).unwrap()).await;
    let refused = client.apiserver_version().await;
    assert!(
        refused.is_err(),
        "a client that trusts another CA must not connect"
    );
    server.stop().await;
}

/// A small deterministic generator of garbage.
struct GarbageGenerator(u64);

impl GarbageGenerator {
    fn roll(&mut self, sides: u64) -> u64 {
        self.0 = self
            .0
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % sides
    }

    fn bytes(&mut self, length: u64) -> Vec<u8> {
        (0..length).map(|_| self.roll(256) as u8).collect()
    }

    fn pick<'a>(&mut self, words: &[&'a str]) -> &'a str {
        words[self.roll(words.len() as u64) as usize]
    }

    fn path(&mut self) -> String {
        const WORDS: &[&str] = &[
            "apis",
            "api",
            "stoa.dev",
            "v1",
            "namespaces",
            "default",
            "tasks",
            "watch",
            "status",
            "%2e%2e",
            "..",
            "%ff",
            "",
            "openapi",
            "v3",
            "members",
            "transactions",
            "join",
            "log",
            "x",
            "%00",
            "é",
            "agents",
            "customresourcedefinitions",
            "apiextensions.k8s.io",
            "offers",
            "accept",
        ];
        const QUERIES: &[&str] = &[
            "",
            "?",
            "?&",
            "?limit=-1",
            "?limit=99999999999999999999",
            "?continue=zzzz",
            "?watch=maybe",
            "?labelSelector=((",
            "?fieldSelector=%zz",
            "?resourceVersion=-5",
            "?dryRun=x",
            "?pretty=1",
            "?timeoutSeconds=1&watch=1&resourceVersion=1",
        ];
        let words: Vec<_> = (0..self.roll(9)).map(|_| self.pick(WORDS)).collect();
        format!("/{}{}", words.join("/"), self.pick(QUERIES))
    }

    fn body(&mut self) -> Vec<u8> {
        let length = self.roll(200);
        match self.roll(6) {
            0 => Vec::new(),
            1 => self.bytes(length),
            2 => b"[".repeat(10_000),
            3 => b"{\"a\":".repeat(5_000),
            4 => br#"{"apiVersion":"stoa.dev/v1","kind":"Task","metadata":{"name":"x"},"spec":{"resources":{"cpus":"1e999999999"}}}"#.to_vec(),
            _ => b"a: &a [*a, *a]\n".to_vec(),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn ten_thousand_garbage_requests() {
    let server = TestApiServer::start().await;
    let client = server.admin().await;
    let mut rng = GarbageGenerator(42);
    let before = raw(&client, "GET", "/apis/stoa.dev/v1/tasks", &[], "")
        .await
        .1;
    for _ in 0..9_600 {
        let method = rng.pick(&[
            "GET", "POST", "PUT", "PATCH", "DELETE", "HEAD", "OPTIONS", "TRACE", "BREW",
        ]);
        let media = rng.pick(&[
            "application/json",
            "application/yaml",
            "application/merge-patch+json",
            "application/json-patch+json",
            "application/apply-patch+yaml",
            "application/vnd.kubernetes.protobuf",
            "text/html",
            ";;;",
        ]);
        let path = rng.path();
        let Ok(request) = http::Request::builder()
            .method(method)
            .uri(&path)
            .header("content-type", media)
            .header(
                "accept",
                rng.pick(&[
                    "*/*",
                    "application/json",
                    "application/yaml",
                    "a/b;q=x",
                    ",,,",
                ]),
            )
            .body(kube::client::Body::from(rng.body()))
        else {
            continue;
        };
        // Read only the response head, because a watch may never end.
        let reply = tokio::time::timeout(TIMEOUT, client.send(request))
            .await
            .expect("a response in time");
        if let Ok(response) = reply {
            assert_ne!(response.status(), 500, "{method} {path} {media}");
        }
    }
    raw_sockets(&server, &mut rng).await;
    let (code, after) = raw(&client, "GET", "/apis/stoa.dev/v1/tasks", &[], "").await;
    assert_eq!(code, 200);
    assert_eq!(after["items"], before["items"], "garbage changed something");
    assert_eq!(raw(&client, "GET", "/readyz", &[], "").await.0, 200);
    server.stop().await;
}

/// Sends bytes that are not TLS and TLS that is not HTTP, and opens silent connections.
async fn raw_sockets(server: &TestApiServer, rng: &mut GarbageGenerator) {
    let pair = server
        .ca()
        .issue(&CertSubject::Admin, &[], now_s())
        .unwrap();
    let dialer = RawDialer::with_certificate(server, Some(&pair));
    let mut silent = Vec::new();
    for n in 0..400 {
        let length = rng.roll(2_000);
        let bytes = rng.bytes(length);
        if n % 2 == 0 {
            let mut tcp = TcpStream::connect(server.handle.address()).await.unwrap();
            // The server may close while we still write.
            let _refused = tcp.write_all(&bytes).await;
            silent.push(tcp);
        } else if let Ok(mut tls) = dialer.dial().await {
            let _refused = tls.write_all(&bytes).await;
        }
    }
    assert_eq!(silent.len(), 200);
}
