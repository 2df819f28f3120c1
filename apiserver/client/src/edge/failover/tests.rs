//! Failover tests with servers that respond, reject, disconnect or are down.

use std::convert::Infallible;
use std::sync::Mutex;

use super::*;

/// What a server does with a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ServerBehavior {
    Responses(u16),
    /// Accepts the request, then drops the connection.
    Breaks,
    /// Nothing listens on the port.
    Gone,
}

use ServerBehavior::{Breaks, Gone, Responses};

/// Returns an address on which nothing listens.
fn closed_address() -> String {
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let address = socket.local_addr().unwrap();
    // The port stays bound, so that no other test listens on it.
    std::mem::forget(socket);
    format!("http://{address}")
}

type ContactedServers = Arc<Mutex<Vec<usize>>>;

/// Returns a client for these servers and a log of the indexes of those that received a request.
fn failover(servers: &[ServerBehavior]) -> (kube::Client, ContactedServers) {
    let seen = ContactedServers::default();
    let servers = servers.iter().enumerate().map(|(place, server)| {
        let way = ServerEndpoint {
            config: kube::Config::new(closed_address().parse().unwrap()),
            proxy: None,
        };
        let made = super::LazyServerClient::new(way);
        let seen = Arc::clone(&seen);
        let note = move || seen.lock().unwrap().push(place);
        let client = match *server {
            Gone => return made,
            Breaks => {
                let service = tower::service_fn(move |_: Request<Body>| {
                    note();
                    std::future::ready(Err::<Response<Body>, _>(std::io::Error::other("torn")))
                });
                kube::Client::new(service, "default")
            }
            Responses(code) => {
                let service = tower::service_fn(move |_: Request<Body>| {
                    note();
                    let response = Response::builder().status(code).body(Body::empty());
                    std::future::ready(Ok::<_, Infallible>(response.unwrap()))
                });
                kube::Client::new(service, "default")
            }
        };
        made.client.set(client).ok();
        made
    });
    let failover = Failover {
        servers: servers.collect(),
        current: Arc::default(),
    };
    (kube::Client::new(failover, "default"), seen)
}

fn request(method: &Method, media: &str) -> Request<Body> {
    let request = Request::builder().method(method).uri("/x");
    let request = request.header(header::CONTENT_TYPE, media);
    request.body(Body::from(b"{}".to_vec())).unwrap()
}

#[tokio::test]
async fn fails_over_only_when_safe() {
    let (json, apply) = ("application/json", "application/apply-patch+yaml");
    let (get, post, patch) = (Method::GET, Method::POST, Method::PATCH);
    // Columns: method, media type, servers, response code if any, servers contacted.
    for (method, media, servers, expected, requested) in [
        (
            &get,
            json,
            vec![Responses(200), Responses(200)],
            Some(200),
            vec![0],
        ),
        (
            &get,
            json,
            vec![Responses(404), Responses(200)],
            Some(404),
            vec![0],
        ),
        (&get, json, vec![Gone, Responses(200)], Some(200), vec![1]),
        (
            &get,
            json,
            vec![Breaks, Responses(200)],
            Some(200),
            vec![0, 1],
        ),
        (&post, json, vec![Gone, Responses(201)], Some(201), vec![1]),
        (
            &post,
            json,
            vec![Responses(503), Responses(201)],
            Some(201),
            vec![0, 1],
        ),
        (&post, json, vec![Breaks, Responses(201)], None, vec![0]),
        (&post, json, vec![Responses(503), Breaks], None, vec![0, 1]),
        (&patch, json, vec![Breaks, Responses(200)], None, vec![0]),
        (
            &patch,
            apply,
            vec![Breaks, Responses(200)],
            Some(200),
            vec![0, 1],
        ),
        (&get, json, vec![Responses(503), Gone], Some(503), vec![0]),
        (&get, json, vec![Gone, Gone], None, vec![]),
    ] {
        let (client, seen) = failover(&servers);
        let response = client.send(request(method, media)).await;
        let code = response.ok().map(|response| response.status().as_u16());
        let case = format!("{method} {media} {servers:?}");
        assert_eq!(code, expected, "{case}");
        assert_eq!(*seen.lock().unwrap(), requested, "{case}");
    }
}

#[tokio::test]
async fn the_last_responding_server_is_tried_first() {
    let (client, seen) = failover(&[Breaks, Responses(200), Responses(200)]);
    for _ in 0..2 {
        client.send(request(&Method::GET, "")).await.unwrap();
    }
    assert_eq!(*seen.lock().unwrap(), [0, 1, 1]);
}

#[tokio::test]
async fn error_lists_every_server_and_records_whether_the_request_was_sent() {
    for (servers, was_sent, words) in [
        ([Gone, Gone], false, "refused"),
        ([Gone, Breaks], true, "torn"),
    ] {
        let (client, _) = failover(&servers);
        let error = client.send(request(&Method::POST, "")).await.unwrap_err();
        let refused = ApiRequestError::from(error);
        assert_eq!(refused.was_sent(), was_sent, "{servers:?}");
        let text = crate::error_chain(&refused);
        assert_eq!(text.matches("http://127.0.0.1:").count(), 2, "{text}");
        assert!(text.contains(words), "{text}");
    }
}
