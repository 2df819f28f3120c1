//! Client certificates and passthrough.

use rcgen::{CertificateParams, CertifiedIssuer, DnType, KeyPair};
use rustls::HandshakeKind;
use rustls::crypto::aws_lc_rs::sign::any_supported_type;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls_pki_types::PrivateKeyDer;

use super::annotations::mirror;
use super::*;

type TestIssuer = CertifiedIssuer<'static, KeyPair>;

fn new_ca() -> TestIssuer {
    CertifiedIssuer::self_signed(CertificateParams::default(), KeyPair::generate().unwrap())
        .unwrap()
}

fn signed(ca: &TestIssuer, name: &str) -> (rcgen::Certificate, KeyPair) {
    let mut params = CertificateParams::new(["a.test".to_owned(), "open.test".to_owned()]).unwrap();
    params.distinguished_name.push(DnType::CommonName, name);
    params
        .distinguished_name
        .push(DnType::OrganizationName, "a,b");
    let key = KeyPair::generate().unwrap();
    (params.signed_by(&key, ca).unwrap(), key)
}

/// Returns a client of each version of TLS.
fn clients(ca: &TestIssuer, own: Option<&(rcgen::Certificate, KeyPair)>) -> [TlsConnector; 2] {
    [&TLS12, &TLS13].map(|version| {
        let mut roots = RootCertStore::empty();
        roots.add(ca.der().clone()).unwrap();
        let provider = rustls::crypto::aws_lc_rs::default_provider();
        let builder = ClientConfig::builder_with_provider(provider.into())
            .with_protocol_versions(&[version])
            .unwrap();
        let mut config = builder.with_root_certificates(roots).with_no_client_auth();
        if let Some((certificate, key)) = own {
            let key =
                any_supported_type(&PrivateKeyDer::Pkcs8(key.serialize_der().into())).unwrap();
            let own = CertifiedKey::new(vec![certificate.der().clone()], key);
            config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(own));
        }
        Arc::new(config).into()
    })
}

/// Requests `a.test`. The response is empty if the handshake has failed.
async fn get(stream: Option<TlsStream<TcpStream>>) -> String {
    let request = b"GET / HTTP/1.1\r\nHost: a.test\r\nConnection: close\r\n\r\n";
    let mut response = String::new();
    if let Some(mut stream) = stream
        && stream.write_all(request).await.is_ok()
    {
        let _alert = soon(stream.read_to_string(&mut response)).await;
    }
    response
}

impl IngressRig {
    fn set_cas(&self, of_server: &TestIssuer, of_clients: &TestIssuer) {
        let (certificate, key) = signed(of_server, "server");
        let pem = [certificate.pem(), key.serialize_pem(), of_clients.pem()];
        let [certificate, key, ca] = pem.map(|text| ByteString(text.into_bytes()));
        let data = json!({"bytes": {"tls.crt": certificate, "tls.key": key, "ca.crt": ca}});
        *lock(&self.cluster.secret) = json!({"type": "changed", "version": "1", "data": data});
        self.context.secrets.changed.notify_one();
    }
}

#[tokio::test]
async fn a_host_serves_only_the_clients_of_its_ca() {
    let rig = IngressRig::start(&[mirror().await]).await;
    let ca = new_ca();
    rig.set_cas(&ca, &ca);
    let open = ingress(
        "open",
        1,
        &["open.test/ web:80"],
        json!({"tls": [{"secretName": "cert"}]}),
    );
    rig.context.apply(&ListWatchUpdate::Item(open));
    rig.add("lax a.test/lax>web:80 auth-tls-secret=ca auth-tls-verify-client=optional");
    rig.add("staff a.test/staff>web:80 auth-tls-secret=ca auth-tls-match-cn=CN=jane");
    let [_, jane] = clients(&ca, Some(&signed(&ca, "jane")));
    let as_jane = async || get(rig.tls(&jane, "a.test").await).await;
    eventually(async || Box::pin(as_jane()).await.contains("SUCCESS")).await;
    assert!(as_jane().await.contains(r"b,CN=jane"));
    let without_key = (signed(&ca, "jane").0, KeyPair::generate().unwrap());
    for (own, server_name, wanted) in [
        (Some(signed(&ca, "jane")), "a.test", Some("200")),
        (Some(signed(&ca, "jane")), "open.test", Some("421")),
        (Some(signed(&ca, "john")), "a.test", Some("403")),
        (Some(signed(&new_ca(), "jane")), "a.test", Some("400")),
        (None, "a.test", Some("400")),
        (Some(without_key), "a.test", None),
    ] {
        for client in clients(&ca, own.as_ref()) {
            let response = get(rig.tls(&client, server_name).await).await;
            assert_eq!(response.get(9..12), wanted, "{response}");
        }
    }
    assert_eq!(&rig.exchange("GET a.test/").await[9..12], "400");
    assert_eq!(&rig.exchange("GET a.test/staff").await[9..12], "308");

    let mut earlier = rig.tls(&jane, "a.test").await.unwrap();
    assert_eq!(
        earlier.get_ref().1.handshake_kind(),
        Some(HandshakeKind::Full)
    );
    earlier
        .write_all(b"GET / HTTP/1.1\r\nHost: a.test\r\n\r\n")
        .await
        .unwrap();
    soon(earlier.read_u8()).await.unwrap();
    rig.set_cas(&ca, &new_ca());
    eventually(async || Box::pin(as_jane()).await.contains("400 Bad")).await;
    let both = get(Some(earlier)).await;
    assert!(
        both.contains("200 OK") && both.contains("400 Bad"),
        "{both}"
    );
}

#[tokio::test]
async fn passthrough_bypasses_no_access_rule() {
    let (backend, port) = listener().await;
    let rig = IngressRig::start(&[port]).await;
    let [_, client] = clients(&new_ca(), None);
    let is_passed = async |host: &'static str| {
        tokio::select! {
            _ = rig.tls(&client, host) => false,
            accepted = backend.accept() => {
                read_until(&mut accepted.unwrap().0, host).await.starts_with('\x16')
            }
        }
    };
    rig.add("all *.test/>web:80 ssl-passthrough=true");
    rig.add("foreign b.test/>web:80 ssl-passthrough=true");
    rig.add("near near.test/>web:80 ssl-passthrough=true whitelist-source-range=127.0.0.1");
    rig.add("far far.test/>web:80 ssl-passthrough=true whitelist-source-range=10.0.0.1");
    rig.add("sso sso.test/>web:80 ssl-passthrough=true auth-url=http://a.test/");
    rig.add("shared shared.test/>web:80 ssl-passthrough=true ssl-redirect=false");
    rig.add("admin shared.test/admin>web:80 whitelist-source-range=10.0.0.1");
    for host in ["any.test", "near.test"] {
        assert!(is_passed(host).await, "{host}");
    }
    for host in ["a.test", "b.test", "far.test", "sso.test", "shared.test"] {
        assert!(!is_passed(host).await, "{host}");
    }
    assert_eq!(&rig.exchange("GET near.test/").await[9..12], "308");
    assert_eq!(&rig.exchange("GET shared.test/").await[9..12], "421");
}
