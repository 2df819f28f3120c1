//! Connection limits, TLS and the identification of local clients.

use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;

use rustls::crypto::aws_lc_rs;
use rustls::pki_types::{PrivateKeyDer, ServerName};
use stoa_mesos_listener::{Options, RecordStreamLimits, owner};
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsConnector;

use crate::fixture::{open, open_at, read_to_end, read_until, with_timeout};

const CLOSING_REQUEST: &str = "GET /last HTTP/1.1\r\nConnection: close\r\n\r\n";

#[tokio::test]
async fn the_newest_connection_is_refused() {
    let options = Options {
        connections_per_address_max: 1,
        ..Options::default()
    };
    let server = open(options, RecordStreamLimits::default()).await;
    let mut first = server.send("GET /empty HTTP/1.1\r\n\r\n").await;
    read_until(&mut first, "\r\n\r\n").await;
    let refused = server.exchange(CLOSING_REQUEST).await;
    assert!(refused.starts_with("HTTP/1.1 503 "), "{refused}");
    assert!(refused.contains("too many connections"), "{refused}");
    first.write_all(CLOSING_REQUEST.as_bytes()).await.unwrap();
    assert!(read_to_end(&mut first).await.ends_with("GET /last - 0"));
}

#[tokio::test]
async fn connections_may_be_encrypted() {
    let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let certificate = made.cert.der().clone();
    let key = PrivateKeyDer::Pkcs8(made.signing_key.serialize_der().into());
    let provider = Arc::new(aws_lc_rs::default_provider());
    let server = rustls::ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certificate.clone()], key)
        .unwrap();
    let options = Options {
        tls: Some(Arc::new(server)),
        ..Options::default()
    };
    let mut server = open(options, RecordStreamLimits::default()).await;
    let mut roots = rustls::RootCertStore::empty();
    roots.add(certificate).unwrap();
    let client = rustls::ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    let tcp = TcpStream::connect(server.address).await.unwrap();
    let name = ServerName::try_from("localhost").unwrap();
    let mut tls = with_timeout(TlsConnector::from(Arc::new(client)).connect(name, tcp))
        .await
        .unwrap();
    tls.write_all(b"GET /stream HTTP/1.1\r\nConnection: close\r\n\r\n")
        .await
        .unwrap();
    let feed = with_timeout(server.feeds.recv()).await.unwrap();
    feed.send("a".into()).unwrap();
    drop(feed);
    assert!(
        read_to_end(&mut tls)
            .await
            .ends_with("\r\n\r\n1\r\na\r\n0\r\n\r\n")
    );
    assert!(with_timeout(server.request.recv()).await.unwrap().tls);
}

#[tokio::test]
async fn the_owner_of_a_loopback_connection_is_known() {
    check_owner("127.0.0.1:0", "127.0.0.1").await;
}

#[tokio::test]
#[ignore = "system tier: needs IPv6"]
async fn the_owner_of_an_ipv6_connection_is_known() {
    check_owner("[::1]:0", "::1").await;
    // The same server is reached over an IPv4 and an IPv6 socket.
    check_owner("[::ffff:127.0.0.1]:0", "127.0.0.1").await;
    check_owner("[::ffff:127.0.0.1]:0", "::ffff:127.0.0.1").await;
}

async fn check_owner(at: &str, to: &str) {
    let pid = i32::try_from(std::process::id()).unwrap();
    let uid = std::fs::metadata("/proc/self").unwrap().uid();
    let listener = TcpListener::bind(at).await.unwrap();
    let mut server = open_at(listener, Options::default(), RecordStreamLimits::default());
    server.address = SocketAddr::new(to.parse().unwrap(), server.address.port());
    let tcp = server.send("GET / HTTP/1.1\r\n\r\n").await;
    let request = with_timeout(server.request.recv()).await.unwrap();
    let owner = request
        .owner
        .unwrap_or_else(|| panic!("{to} at {at} has no owner"));
    assert_eq!(owner.uid, uid, "{to} at {at}");
    assert!(owner::holds_socket(pid, owner.inode).unwrap());
    assert!(!owner::holds_socket(pid, u64::MAX).unwrap());
    assert_eq!(owner.origin, owner::ConnectionOrigin::Host);
    let again = owner::of_peer(request.peer, request.local)
        .unwrap()
        .unwrap();
    assert_eq!((again.uid, again.inode), (owner.uid, owner.inode));
    drop(tcp);
    let gone = async {
        while owner::of_peer(request.peer, request.local)
            .unwrap()
            .is_some()
        {
            tokio::task::yield_now().await;
        }
    };
    with_timeout(gone).await;
    assert!(
        !owner::holds_socket(i32::MAX, 1).unwrap(),
        "no process has this number"
    );
    let elsewhere = "192.0.2.1:1".parse().unwrap();
    assert_eq!(owner::of_peer(elsewhere, elsewhere).unwrap(), None);
}
