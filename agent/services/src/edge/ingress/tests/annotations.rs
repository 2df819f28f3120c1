//! What each honoured annotation does to a request.

use std::convert::Infallible;

use http::HeaderMap;
use http_body_util::StreamBody;
use hyper::body::Frame;
use hyper::service::service_fn;

use super::*;

impl IngressRig {
    /// Adds the Ingress `NAME RULE ANNOTATION=VALUE...`, whose annotations are those of ingress-nginx. `>` is a space.
    pub(super) fn add(&self, line: &str) {
        let mut words = line.split(' ');
        let (name, rule) = (
            words.next().unwrap(),
            words.next().unwrap().replace('>', " "),
        );
        let mut added = ingress(name, 9, &[&rule], json!({}));
        let pairs = words.map(|pair| pair.split_once('=').unwrap());
        let annotations = pairs.map(|(name, value)| {
            (
                format!("nginx.ingress.kubernetes.io/{name}"),
                value.replace('>', " "),
            )
        });
        added.metadata.annotations = Some(annotations.collect());
        self.context.apply(&ListWatchUpdate::Item(added));
    }

    /// Sends `METHOD HOST/PATH HEADER:VALUE...`, where `_` in a value is a space. Returns the response.
    pub(super) async fn exchange(&self, line: &str) -> String {
        let words: Vec<&str> = line.split(' ').collect();
        let (host, path) = words[1].split_at(words[1].find('/').unwrap());
        let header = |word: &&str| {
            word.split_once(':')
                .map(|(name, value)| format!("{name}: {}\r\n", value.replace('_', " ")))
        };
        let headers: String = words[2..].iter().filter_map(header).collect();
        let request = format!(
            "{} {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n{headers}\r\n",
            words[0]
        );
        let (mut stream, mut text) = (self.send(&request).await, String::new());
        soon(stream.read_to_string(&mut text)).await.unwrap();
        text
    }
}

/// Starts a backend that responds with the head of the request. At `/auth` it allows the cookie `good`.
pub(super) async fn mirror() -> u16 {
    serve_http(|request: Request<Incoming>| async move {
        let is_good = request
            .headers()
            .get("cookie")
            .is_some_and(|it| it == "good");
        let response = match request.uri().path() {
            "/auth" if is_good => Response::builder()
                .header("x-user", "jane")
                .header("set-cookie", "fresh"),
            "/auth" => Response::builder().status(401),
            _ => Response::builder(),
        };
        response
            .body(format!("<{}> {:?}", request.uri(), request.headers()))
            .unwrap()
    })
    .await
}

const INGRESSES: &str = r"
secure secure.test/>web:80 force-ssl-redirect=true
plain plain.test/>web:80 ssl-redirect=true app-root=/app upstream-vhost=inner x-forwarded-prefix=/p
certified a.test/tls>web:80 ssl-redirect=true
moved moved.test/>web:80 permanent-redirect=https://new.test$request_uri
api a.test/api(/|$)(.*)>web:80 rewrite-target=/$2
files a.test/files(.*)>web:80 rewrite-target=/public/$1?from=files
staff a.test/admin>web:80 whitelist-source-range=10.0.0.0/8
local a.test/local>web:80 allowlist-source-range=127.0.0.1 proxy-body-size=1k
blocked a.test/blocked>web:80 denylist-source-range=127.0.0.0/8
snippet a.test/snippet>web:80 configuration-snippet=deny
client-ca ca.test/some>web:80 auth-tls-secret=b/ca
headers h.test/>web:80 proxy-body-size=1 configuration-snippet=add_header>A>'b;>c';proxy_set_header>X-Ip>$remote_addr;proxy_hide_header>X-User;
of-server h.test/other>web:80 server-snippet=more_set_headers>'Frame:>$host';
no-ca no-ca.test/>web:80 auth-tls-secret=users auth-tls-verify-client=optional
wild-ca *.ca.test/>web:80 auth-tls-secret=users
narrow x.ca.test/open>web:80
via-auth a.test/via>web:80 auth-url=http://no-ca.test/ ssl-redirect=false
beside ca.test/>web:80
password a.test/password>web:80 auth-type=basic auth-secret=users auth-realm=Staff ssl-redirect=false
either a.test/either>web:80 auth-type=basic auth-secret=users satisfy=any whitelist-source-range=127.0.0.1 ssl-redirect=false
sso a.test/sso>web:80 auth-url=https://$host/auth auth-signin=https://$host/start auth-response-headers=X-User ssl-redirect=false
by-service a.test/service>web:80 auth-url=http://web.ns.svc.cluster.local/auth ssl-redirect=false
cyclic a.test/cyclic>web:80 auth-url=http://a.test/cyclic ssl-redirect=false
of-host a.test/host>web:80 auth-url=http://127.0.0.1:1/ ssl-redirect=false
protected a.test/protected>web:80 auth-url=http://web.b.svc.cluster.local/ ssl-redirect=false
cors a.test/cors>web:80 enable-cors=true cors-allow-origin=https://*.app.test
regex regex.test/.*>web:80 use-regex=true
versions regex.test/v[0-9]/private>web:80 whitelist-source-range=10.0.0.0/8
rate a.test/rate>web:80 limit-rpm=1 limit-burst-multiplier=1
login a.test/login>web:80 auth-type=basic auth-secret=users
challenge a.test/.well-known/acme-challenge/x>web:80 auth-type=basic auth-secret=users
same same.test/>web:80 rewrite-target=/
catch-all shop.test/?(.*)>web:80 rewrite-target=/$1
shop shop.test/admin>web:80 whitelist-source-range=10.0.0.0/8
umlaut a.test/büro>web:80 whitelist-source-range=10.0.0.0/8
exact =a.test/exact>web:80 whitelist-source-range=10.0.0.0/8
hidden =shop.test/k>web:80 whitelist-source-range=10.0.0.0/8
wildcard *.wild.test/>web:80
own own.wild.test/app>web:80 app-root=/app
away away.test/(.*)>web:80 rewrite-target=https://new.test/$1
authelia a.test/method>web:80 auth-url=http://$host/auth auth-signin=https://l.test?rm=$request_method ssl-redirect=false
realm realm.test/>web:80 auth-type=basic auth-secret=users
other-realm realm.test/>web:80 auth-type=basic auth-secret=users auth-realm=New canary=true canary-weight=100
main canary.test/>web:80
canary canary.test/>gone:80 canary=true canary-weight=100
";

/// Each request, and parts of its response. `!` marks one that it must not have.
const EXCHANGES: &str = r#"
GET secure.test/x?y => 308 | location: https://secure.test/x?y
GET secure.test/.well-known/acme-challenge/x => 200
GET plain.test/x => 200 | "host": "inner" | "x-forwarded-prefix": "/p"
GET plain.test/ => 302 | location: /app
GET a.test/tls => 308
GET moved.test/x?y => 301 | location: https://new.test/x?y
GET a.test/API/items?q=1 => 200 | </items?q=1>
GET a.test/api => 200 | </>
GET a.test/apix => 200 | </apix>
GET a.test/filesx?q => 200 | </public/x?from=files&q>
GET a.test/files../secret => 400
GET a.test/admin/x => 403
GET a.test/admin X-Forwarded-For:10.0.0.1 => 403
GET a.test//admin => 403
GET a.test/admin%2Fx => 403
GET a.test/%2Fadmin => 403
GET a.test/admin;a/x => 403
GET a.test/.;/admin => 403
GET regex.test/V1/private => 403
GET regex.test/v1/public => 200
GET a.test/rate => 200
GET a.test/rate => 200
GET a.test/rate => 503 | limit-rpm
GET a.test/login => 308
GET a.test/.well-known/acme-challenge/x => 200
GET a.test/local => 200
POST a.test/local Content-Length:1025 => 413
GET a.test/blocked => 403
GET a.test/snippet => 503 | does not enforce
GET ca.test/other => 503 | does not enforce
GET h.test/ X_Ip:forged Ssl-Client-Verify:forged ssl_client_cert:forged => 200 | a: b; c | frame: h.test | "x-ip": "127.0.0.1" | !forged
GET h.test/auth Cookie:good => 200 | !jane
POST h.test/ Content-Length:2 => 413 | frame: h.test | !a: b
GET no-ca.test/ => 503 | auth-tls-secret
GET x.ca.test/open => 200
GET x.ca.test/other => 404
GET a.test/via => 500
GET a.test/password => 401 | Basic realm="Staff"
GET a.test/password Authorization:Basic_amFuZTp3cm9uZw== => 401
GET a.test/password Authorization:Basic_amFuZTpzZWNyZXQ= => 200 | !authorization
GET a.test/either => 200
GET a.test/sso?a=b => 302 | location: https://a.test/start?rd=http%3A%2F%2Fa.test%2Fsso%3Fa%3Db
GET a.test/sso Cookie:good X-User:root X_User:root => 200 | "x-user": "jane" | set-cookie: fresh | !root
GET a.test/service => 401
GET a.test/service Cookie:good => 200
GET a.test/cyclic => 500
GET a.test/host => 500
GET a.test/protected => 500
OPTIONS a.test/cors Origin:https://x.app.test => 204 | access-control-allow-origin: https://x.app.test | max-age: 1728000
GET a.test/cors Origin:https://evil.test => 200 | vary: origin | !access-control-allow
GET same.test/api/orders?id=1 => 200 | </api/orders?id=1>
GET shop.test/admin/users => 403
GET shop.test/k => 403
GET shop.test/a%20b%3F%3A => 200 | </a%20b%3F:>
GET shop.test/a//../admin => 400
GET a.test/b%C3%BCro => 403
GET a.test/exact/x => 403
GET own.wild.test/other => 404
GET own.wild.test/ => 302 | location: /app
GET away.test/x?y => 302 | location: https://new.test/x?y
PUT a.test/method => 302 | location: https://l.test?rm=PUT&rd=
GET realm.test/ Authorization:Basic_amFuZTpzZWNyZXQ= => 200 | !authorization
GET canary.test/ => 200
"#;

#[tokio::test]
async fn annotations_do_what_ingress_nginx_documents() {
    let rig = IngressRig::start(&[mirror().await]).await;
    let policy =
        json!({"metadata": {"namespace": "b", "name": "p"}, "spec": {"policyTypes": ["Ingress"]}});
    rig.cluster
        .lists
        .send_modify(|all| _ = all.insert("networkpolicies", json!([policy])));
    let data = json!({"bytes": {"auth": ByteString("# staff\r\njane:{PLAIN}secret\r\n".into())}});
    *lock(&rig.cluster.secret) = json!({"type": "changed", "version": "1", "data": data});
    INGRESSES.trim().lines().for_each(|line| rig.add(line));
    eventually(async || !rig.exchange("GET a.test/password").await.contains("503")).await;
    for line in EXCHANGES.trim().lines() {
        let (request, wanted) = line.split_once(" => ").unwrap();
        let response = rig.exchange(request).await;
        let has = |part: &str| {
            part.strip_prefix('!')
                .map_or(response.contains(part), |part| !response.contains(part))
        };
        assert!(
            response[9..12] == wanted[..3] && wanted.split(" | ").all(has),
            "{line}\n{response}"
        );
    }
    for event in [
        "snippet AccessRuleNotEnforced annotation nginx.ingress.kubernetes.io/configuration-snippet",
        "of-host AuthenticationUnavailable requests get 500, because the auth-url gives no verdict: it has an address of",
        "protected AuthenticationUnavailable requests get 500, because the auth-url gives no verdict: a NetworkPolicy",
    ] {
        rig.cluster.has_event(event).await;
    }
}

#[tokio::test]
async fn a_response_that_precedes_the_end_of_the_request_arrives() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let rig = IngressRig::start(&[listener.local_addr().unwrap().port()]).await;
    let request = format!(
        "POST / HTTP/1.1\r\nHost: a.test\r\nContent-Length: 9000000\r\n\r\n{}",
        "x".repeat(50_000)
    );
    for _ in 0..20 {
        let (mut client, mut status) = (rig.send(&request).await, [0; 12]);
        let (mut backend, _) = soon(listener.accept()).await.unwrap();
        backend.read_exact(&mut status).await.unwrap();
        backend
            .write_all(b"HTTP/1.1 401 No\r\nContent-Length: 0\r\n\r\n")
            .await
            .unwrap();
        drop(backend);
        soon(client.read_exact(&mut status)).await.unwrap();
        assert_eq!(&status, b"HTTP/1.1 401");
    }
}

#[tokio::test]
async fn a_cookie_keeps_the_endpoint_and_a_canary_gets_its_share() {
    let rig = IngressRig::start(&[echo("one").await, echo("two").await]).await;
    let next = service(
        "next",
        json!({"clusterIP": "None", "ports": [{"port": 80}]}),
    );
    rig.handle
        .update(|table| table.apply_service(&ListWatchUpdate::Item(next)));
    set_slice(
        &rig.handle,
        slice("next-1", echo("new").await, &["127.0.0.1"]),
    );
    rig.add("canary c.test/>next:80 canary=true canary-weight=50 canary-by-header=X-Canary");
    rig.add(
        "main c.test/>web:80 affinity=cookie session-cookie-name=route session-cookie-max-age=60",
    );
    let mut seen = BTreeSet::new();
    eventually(async || {
        let first = rig.exchange("GET c.test/").await;
        let cookie = first
            .split_once("set-cookie: ")
            .unwrap()
            .1
            .split_once("; Path=/; HttpOnly; Max-Age=60")
            .unwrap()
            .0;
        let second = rig
            .exchange(&format!("GET c.test/ Cookie:a=b;_{cookie}"))
            .await;
        assert!(!second.contains("set-cookie") && second.ends_with(&first[first.len() - 3..]));
        seen.insert(first[first.len() - 3..].to_owned());
        assert!(
            rig.exchange("GET c.test/ X-Canary:always")
                .await
                .ends_with("new")
        );
        assert!(
            !rig.exchange("GET c.test/ X-Canary:never")
                .await
                .ends_with("new")
        );
        seen.len() == 3
    })
    .await;
}

#[tokio::test]
async fn a_body_without_a_length_and_a_slow_backend_have_limits() {
    let (_silent, port) = listener().await;
    let rig = IngressRig::start(&[port]).await;
    rig.add("limited l.test/>web:80 proxy-body-size=4 proxy-read-timeout=1");
    let mut client = rig
        .send("POST / HTTP/1.1\r\nHost: l.test\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nlarge\r\n")
        .await;
    assert!(read_until(&mut client, "\r\n").await.contains("413"));
    assert!(
        rig.exchange("GET l.test/")
            .await
            .starts_with("HTTP/1.1 504")
    );
}

#[tokio::test]
async fn a_grpc_backend_streams_both_ways_with_trailers() {
    let (backend, port) = listener().await;
    let echo = |request: Request<Incoming>| async move {
        assert_eq!(
            (request.uri().to_string(), &request.headers()["te"]),
            ("http://rpc.test/a.B/C".into(), &"trailers".parse().unwrap())
        );
        let trailers = HeaderMap::from_iter([("grpc-status".parse().unwrap(), 0.into())]);
        Ok::<_, Infallible>(Response::new(
            request
                .into_body()
                .with_trailers(std::future::ready(Some(Ok(trailers)))),
        ))
    };
    tokio::spawn(async move {
        let (stream, _) = backend.accept().await.unwrap();
        let builder = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
        builder
            .serve_connection(TokioIo::new(stream), service_fn(echo))
            .await
    });
    let rig = IngressRig::start(&[port]).await;
    rig.add("rpc rpc.test/>web:80 backend-protocol=GRPC");
    let stream = TcpStream::connect(("127.0.0.1", rig.http)).await.unwrap();
    let handshake =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream));
    let (mut sender, connection) = Box::pin(handshake).await.unwrap();
    tokio::spawn(connection);
    // The backend accepts one connection, which both calls must use.
    for _ in 0..2 {
        let (messages, body) = futures::channel::mpsc::unbounded::<Result<_, Infallible>>();
        let request = Request::post("http://rpc.test/a.B/C").header("te", "trailers");
        let mut body = soon(sender.send_request(request.body(StreamBody::new(body)).unwrap()))
            .await
            .unwrap()
            .into_body();
        for message in ["ping", "pong"] {
            messages
                .unbounded_send(Ok(Frame::data(Bytes::from(message))))
                .unwrap();
            assert_eq!(
                soon(body.frame())
                    .await
                    .unwrap()
                    .unwrap()
                    .into_data()
                    .unwrap(),
                message
            );
        }
        drop(messages);
        assert_eq!(
            soon(body.collect()).await.unwrap().trailers().unwrap()["grpc-status"],
            "0"
        );
    }
}
