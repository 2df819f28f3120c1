//! An admission webhook on loopback that allows every request, and keeps one for each object.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use base64::prelude::{BASE64_STANDARD, Engine};
use http::{Request, Response, header};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use rustls_pki_types::PrivatePkcs8KeyDer;
use serde_json::{Value, json};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use tokio_util::task::AbortOnDropHandle;
use tower::BoxError;

use crate::TestResult;

/// By the object's name, and then by the URL's path.
type RecordedReviews = Arc<Mutex<BTreeMap<String, BTreeMap<String, Value>>>>;

pub(super) struct RecordingWebhook {
    pub(super) url: String,
    pub(super) ca_bundle: String,
    reviews: RecordedReviews,
    _listener: AbortOnDropHandle<()>,
}

impl RecordingWebhook {
    pub(super) async fn start() -> TestResult<Self> {
        let issued = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])?;
        let key = PrivatePkcs8KeyDer::from(issued.signing_key.serialize_der());
        let provider = rustls::crypto::aws_lc_rs::default_provider();
        let tls = rustls::ServerConfig::builder_with_provider(provider.into())
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_single_cert(vec![issued.cert.der().clone()], key.into())?;
        let acceptor = TlsAcceptor::from(Arc::new(tls));
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let reviews = RecordedReviews::default();
        Ok(Self {
            url: format!("https://{}", listener.local_addr()?),
            ca_bundle: BASE64_STANDARD.encode(issued.cert.pem()),
            reviews: Arc::clone(&reviews),
            _listener: AbortOnDropHandle::new(tokio::spawn(async move {
                while let Ok((socket, _)) = listener.accept().await {
                    tokio::spawn(serve(socket, acceptor.clone(), Arc::clone(&reviews)));
                }
            })),
        })
    }

    pub(super) fn take(&self, name: &str) -> BTreeMap<String, Value> {
        let mut all = self.reviews.lock().unwrap_or_else(PoisonError::into_inner);
        all.remove(name).unwrap_or_default()
    }
}

async fn serve(
    socket: TcpStream,
    acceptor: TlsAcceptor,
    reviews: RecordedReviews,
) -> Result<(), BoxError> {
    socket.set_nodelay(true)?;
    let stream = TokioIo::new(acceptor.accept(socket).await?);
    let service = service_fn(|request| respond(request, &reviews));
    Ok(http1::Builder::new()
        .serve_connection(stream, service)
        .await?)
}

async fn respond(
    request: Request<Incoming>,
    reviews: &RecordedReviews,
) -> Result<Response<String>, BoxError> {
    let phase = request.uri().path().trim_start_matches('/').to_owned();
    let mut review: Value = serde_json::from_slice(&request.collect().await?.to_bytes())?;
    let seen = review["request"].take();
    review["response"] = json!({"uid": seen["uid"], "allowed": true});
    let name = seen["name"].as_str().unwrap_or_default().to_owned();
    let mut all = reviews.lock().unwrap_or_else(PoisonError::into_inner);
    let of_object = all.entry(name).or_default();
    // Kubernetes validates a Pod's deletion again after marking it, and repeats an update that conflicts.
    if seen["operation"] != "DELETE" || !of_object.contains_key(&phase) {
        of_object.insert(phase, seen);
    }
    Ok(Response::builder()
        .header(header::CONTENT_TYPE, "application/json")
        .body(review.to_string())?)
}
