//! Pulls from registries that need credentials, redirect, limit the rate, are mirrored or have a
//! private CA.

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rustls_pki_types::PrivateKeyDer;
use tokio_rustls::TlsAcceptor;

use super::*;
use crate::login::PullSecretContent;

pub(super) fn login(name: &str, host: &str, password: &str) -> PullSecret {
    let config = json!({"auths": {host: {"username": "u", "password": password}}});
    PullSecret::parse(name, config.to_string().as_bytes())
}

fn missing(name: &str) -> PullSecret {
    PullSecret {
        name: name.to_owned(),
        uid: String::new(),
        content: PullSecretContent::Missing,
    }
}

#[tokio::test]
#[ignore = "system tier: needs root"]
async fn as_root_every_matching_secret_is_tried_and_a_missing_one_is_skipped() {
    let (pushed, user) = (TestImage::new("one"), STANDARD.encode("u:right"));
    let (host, _) = server(move |path, head| {
        if path.contains("/open/") || head.contains(&user) {
            return pushed.response(path);
        }
        let challenge = "WWW-Authenticate: Basic realm=r\r\n".to_owned();
        ("401 Unauthorized", challenge, vec![])
    })
    .await;
    let fixture = ImageFixture::new();
    let [open, private] = ["open", "private"].map(|name| format!("{host}/{name}:1"));
    let (wrong, right) = (login("old", &host, "wrong"), login("new", &host, "right"));
    fixture
        .pull_with("r", &open, vec![missing("gone")])
        .await
        .unwrap();
    let secrets = vec![missing("gone"), wrong.clone(), right];
    fixture.pull_with("r", &private, secrets).await.unwrap();

    let secrets = vec![wrong, login("far", "other.io", "right")];
    let refused = fixture.pull_with("r", &private, secrets).await.unwrap_err();
    let tried = "(the pull Secret \"old\" was tried; the pull Secret \"far\" has no entry";
    assert!(refused.to_string().contains(tried), "{refused}");
    assert!(!refused.is_transient());
    let waits = fixture
        .pull_with("r", &private, vec![missing("late")])
        .await
        .unwrap_err();
    assert!(
        waits.to_string().ends_with("\"late\" does not exist)"),
        "{waits}"
    );
    assert!(waits.is_transient());
}

#[tokio::test]
#[ignore = "system tier: needs root"]
async fn as_root_a_challenge_after_a_redirect_gets_an_anonymous_token() {
    let pushed = TestImage::new("one");
    let (tokens, issued) =
        server(|_, _| ("200 OK", String::new(), br#"{"token": "T"}"#.to_vec())).await;
    let (back, received) = server(move |path, head| {
        if head.contains("Bearer T\r\n") {
            return pushed.response(path);
        }
        let challenge = format!(
            "WWW-Authenticate: Bearer realm=\"http://{tokens}/t\",scope=\"repository:real:pull\"\r\n"
        );
        ("401 Unauthorized", challenge, vec![])
    })
    .await;
    let (front, _) = server(move |path, _| {
        let location = format!("Location: http://{back}{}\r\n", path.replace("app", "real"));
        ("307 Temporary Redirect", location, vec![])
    })
    .await;
    let (name, secrets) = (format!("{front}/app:1"), vec![login("s", &front, "p")]);
    let fixture = ImageFixture::new();
    let image = fixture.pull_with("r", &name, secrets).await.unwrap();
    assert_eq!(image.layers.len(), 2);
    let (issued, received) = (issued.lock().unwrap(), received.lock().unwrap());
    assert!(
        issued
            .iter()
            .all(|head| head.contains("scope=repository:real:pull"))
    );
    assert!(
        !issued
            .iter()
            .chain(&*received)
            .any(|head| head.contains("Basic"))
    );
}

#[tokio::test]
#[ignore = "system tier: needs root"]
async fn as_root_a_long_retry_after_is_left_to_the_backoff() {
    let (host, received) = server(|_, _| {
        (
            "429 Too Many Requests",
            "Retry-After: 90\r\n".to_owned(),
            vec![],
        )
    })
    .await;
    let (fixture, name) = (ImageFixture::new(), format!("{host}/app:1"));
    let error = fixture.pull_with("r", &name, vec![]).await.unwrap_err();
    assert!(error.is_transient());
    assert_eq!(error.retry_after(), Duration::from_secs(90));
    let received = received.lock().unwrap();
    assert_eq!(
        received
            .iter()
            .filter(|head| head.contains("/manifests/"))
            .count(),
        1
    );
}

#[tokio::test]
#[ignore = "system tier: needs root"]
async fn as_root_a_mirror_is_tried_before_the_registry() {
    let (own, copy) = (TestImage::new("own"), TestImage::new("copy"));
    let digest = Digest::compute(&copy.manifest);
    let (host, received) = server(move |path, _| own.response(path)).await;
    let (mirror, _) = server(move |path, _| {
        if path.starts_with("/v2/cache/mirrored/") {
            copy.response(path)
        } else {
            ("404 Not Found", String::new(), vec![])
        }
    })
    .await;
    let mut fixture = ImageFixture::new();
    fixture.store.registries.mirrors = vec![format!("{host}={mirror}/cache").parse().unwrap()];
    let image = fixture.pull("r", &format!("{host}/mirrored:1"), None).await;
    assert_eq!(image.unwrap().id, format!("{host}/mirrored@{digest}"));
    assert!(received.lock().unwrap().is_empty());
    let image = fixture.pull("r", &format!("{host}/other:1"), None).await;
    let content = fs::read_to_string(image.unwrap().layers[0].join("app"));
    assert_eq!(content.unwrap(), "own");
}

/// Returns the PEM of a new CA, and a TLS server configuration for 127.0.0.1 that it has signed.
fn private_ca() -> (String, TlsAcceptor) {
    let mut ca = CertificateParams::default();
    ca.distinguished_name.push(DnType::CommonName, "private CA");
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca = CertifiedIssuer::self_signed(ca, KeyPair::generate().unwrap()).unwrap();
    let key = KeyPair::generate().unwrap();
    let own = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    let chain = vec![own.signed_by(&key, &ca).unwrap().der().clone()];
    let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth();
    let config = config.with_single_cert(chain, key).unwrap();
    (ca.pem(), TlsAcceptor::from(Arc::new(config)))
}

#[tokio::test]
#[ignore = "system tier: needs root"]
async fn as_root_a_registry_is_verified_with_its_private_ca() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let host = listener.local_addr().unwrap().to_string();
    let ((ca, tls), pushed) = (private_ca(), Arc::new(TestImage::new("one")));
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let (accepted, pushed) = (tls.accept(stream), Arc::clone(&pushed));
            tokio::spawn(
                async move { respond(accepted.await?, |path, _| pushed.response(path)).await },
            );
        }
    });
    let mut fixture = ImageFixture::new();
    fixture.store.registries.certs_dir = fixture.root.path().to_path_buf();
    let (file, name) = (
        fixture.root.path().join(&host).join("ca.crt"),
        format!("{host}/app:1"),
    );
    fs::create_dir(file.parent().unwrap()).unwrap();
    for (content, expected) in [
        ("text".to_owned(), "ca.crt: it has no PEM certificate"),
        (private_ca().0, "certificate is not trusted"),
    ] {
        fs::write(&file, content).unwrap();
        let error = fixture.pull("r", &name, None).await.unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
    fs::write(&file, ca).unwrap();
    assert_eq!(
        fixture.pull("r", &name, None).await.unwrap().layers.len(),
        2
    );
}

#[tokio::test]
#[ignore = "system tier: needs root"]
async fn as_root_a_stored_layer_is_reused_only_by_those_who_could_pull_it() {
    let (pushed, user) = (TestImage::new("private"), STANDARD.encode("u:right"));
    let config = pushed.id.to_string();
    let (host, received) = server(move |path, head| {
        let is_layer = path.contains("/blobs/") && !path.ends_with(&config);
        if path.contains("/incomplete") && is_layer {
            return ("404 Not Found", String::new(), vec![]);
        }
        if !path.contains("/team/") || head.contains(&user) {
            return pushed.response(path);
        }
        let challenge = "WWW-Authenticate: Basic realm=r\r\n".to_owned();
        ("401 Unauthorized", challenge, vec![])
    })
    .await;
    let fixture = ImageFixture::new();
    // Returns the number of blobs that a successful pull has requested.
    let pull = async |repository: &str, password: Option<&str>| {
        let secrets = Vec::from_iter(password.map(|password| login("s", &host, password)));
        let name = format!("{host}/{repository}:1");
        fixture.pull_with("r", &name, secrets).await.ok()?;
        let (heads, blobs) = (received.lock().unwrap(), format!("/{repository}/blobs/"));
        Some(heads.iter().filter(|head| head.contains(&blobs)).count())
    };
    assert_eq!(pull("team/app", Some("right")).await, Some(3));
    assert_eq!(pull("team/copy", Some("right")).await, Some(1));
    // This repository has the image's manifest and configuration, but not its layers.
    assert_eq!(pull("incomplete", None).await, None);
    assert_eq!(pull("incomplete", Some("other")).await, None);
    assert_eq!(pull("published", None).await, Some(3));
    assert_eq!(pull("incomplete2", Some("other")).await, Some(1));
    assert_eq!(fixture.layer_count(), 2);
    fixture.store.release(&RunId::new("r", 0).unwrap());
    fixture.store.collect_garbage(ImageGcPressure::Disk);
    let records = fs::read_dir(fixture.data_dir.images().join("access"));
    assert_eq!(records.unwrap().count(), 0);
}

#[tokio::test]
#[ignore = "system tier: needs root"]
async fn as_root_a_pull_follows_the_challenge_and_resumes_while_it_gets_further() {
    let pushed = TestImage::new("one");
    let (tokens, _) = server(|path, _| match path.strip_prefix("/old") {
        Some(query) => ("307 Moved", format!("Location: /new{query}\r\n"), vec![]),
        None if path.contains("scope=other") => {
            ("200 OK", String::new(), br#"{"token": "T"}"#.to_vec())
        }
        None => ("403 Forbidden", String::new(), vec![]),
    })
    .await;
    let (host, _) = server(move |path, head| {
        if !head.contains("Bearer T") {
            let challenge =
                format!("WWW-Authenticate: Bearer realm=\"http://{tokens}/old\",scope=other\r\n");
            return ("401 Unauthorized", challenge, vec![]);
        }
        let (status, headers, body) = pushed.response(path);
        if !body.starts_with(b"\x1f\x8b") {
            return (status, headers, body);
        }
        let range = head
            .split_once("bytes=")
            .and_then(|(_, rest)| rest.split_once('-'));
        let from = range.map_or(0, |(from, _)| from.parse().unwrap());
        let range = format!("Content-Range: bytes {from}-{0}/{0}\r\n", body.len());
        (
            "206 Partial Content",
            range,
            body.into_iter().skip(from).take(10).collect(),
        )
    })
    .await;
    let image = ImageFixture::new()
        .pull("r", &format!("{host}/app:1"), None)
        .await;
    assert_eq!(image.unwrap().layers.len(), 2);
}
