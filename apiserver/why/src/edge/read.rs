//! GET requests with typed responses.

use http::{Request, Response};
use http_body_util::BodyExt;
use kube::Client;
use kube::client::Body;
use serde::de::DeserializeOwned;
use stoa_client::edge::exchange;
use stoa_client::{ApiRequestError, FailureStatus};
use stoa_manifests::codec;
use stoa_manifests::kinds::API_VERSION;

use crate::pages::{PageCursor, RawPage};
use crate::url::path_segment;

/// Objects per request of a long list.
const PAGE_SIZE: &str = "1000";

/// The same for a kind whose objects may be large, such as CRDs.
const SMALL_PAGE_SIZE: &str = "200";

/// The parameters of a first page that needs no round trip to a quorum. `resourceVersion=0` would
/// turn paging off.
pub(super) const LOCAL_READ: &[(&str, &str)] = &[
    ("resourceVersion", "1"),
    ("resourceVersionMatch", "NotOlderThan"),
];

/// A request for a log limits the number of lines, but a line can be of any length.
const TEXT_BYTES_MAX: usize = 1 << 20;

/// The result of reading from the API.
pub(crate) type ReadResult<T> = Result<T, ApiRequestError>;

/// Returns the path of a collection of `stoa.dev`. Without a namespace, it covers the cluster.
pub(super) fn stoa_collection(namespace: Option<&str>, plural: &str) -> String {
    let place = namespace.map(|name| format!("/namespaces/{}", path_segment(name)));
    format!("/apis/{API_VERSION}{}/{plural}", place.unwrap_or_default())
}

/// Returns the path of an object of `stoa.dev`.
pub(super) fn stoa_object(namespace: Option<&str>, plural: &str, name: &str) -> String {
    let collection = stoa_collection(namespace, plural);
    format!("{collection}/{}", path_segment(name))
}

/// Returns the JSON at an API path.
///
/// # Errors
/// The request fails, or the response is not a `K`.
pub async fn get<K: DeserializeOwned>(client: &Client, path: &str) -> ReadResult<K> {
    get_as(client, path, "*/*").await
}

/// Like [`get`], with this `Accept` header.
pub(super) async fn get_as<K: DeserializeOwned>(
    client: &Client,
    path: &str,
    accept: &str,
) -> ReadResult<K> {
    let body = exchange::read_body(open(client, path, accept).await?).await?;
    codec::from_slice(&body).map_err(|error| undecodable(&error))
}

/// Returns an object, or `None` if it does not exist.
pub(super) async fn find<K: DeserializeOwned>(
    client: &Client,
    path: &str,
) -> ReadResult<Option<K>> {
    match get(client, path).await {
        Err(error) if error.is_not_found() => Ok(None),
        found => found.map(Some),
    }
}

/// Returns the items of a list. Skips those that fail to decode, such as objects from a newer
/// release.
pub(super) async fn list<K: DeserializeOwned>(client: &Client, path: &str) -> ReadResult<Vec<K>> {
    Ok(get::<RawPage>(client, path).await?.decode().collect())
}

/// Passes each item of a list to `visit`, with one page in memory at a time.
///
/// # Errors
/// A page cannot be read.
pub async fn for_each<K: DeserializeOwned>(
    client: &Client,
    path: &str,
    visit: impl FnMut(K),
) -> ReadResult<()> {
    let mut left = usize::MAX;
    for_some(client, path, &mut left, visit).await.map(drop)
}

/// Like [`for_each`], but subtracts each page from `left`, and requests none once that is 0. Returns
/// true if it has read the whole list.
pub(super) async fn for_some<K: DeserializeOwned>(
    client: &Client,
    path: &str,
    left: &mut usize,
    mut visit: impl FnMut(K),
) -> ReadResult<bool> {
    let visit_page = |page: &RawPage| {
        page.decode().for_each(&mut visit);
        page.texts().count()
    };
    let cursor = PageCursor::new(path, PAGE_SIZE, &[]);
    for_pages(client, cursor, left, visit_page).await
}

/// Like [`for_some`], but passes each item's JSON, and counts bytes. `first_page` has further
/// parameters of the first request.
pub(super) async fn for_each_text(
    client: &Client,
    path: &str,
    first_page: &[(&str, &str)],
    bytes_left: &mut usize,
    mut visit: impl FnMut(&str),
) -> ReadResult<bool> {
    let visit_page = |page: &RawPage| {
        page.texts().for_each(&mut visit);
        page.texts().map(str::len).sum()
    };
    let cursor = PageCursor::new(path, SMALL_PAGE_SIZE, first_page);
    for_pages(client, cursor, bytes_left, visit_page).await
}

/// `visit` returns what its page takes from `left`.
async fn for_pages(
    client: &Client,
    mut cursor: PageCursor,
    left: &mut usize,
    mut visit: impl FnMut(&RawPage) -> usize,
) -> ReadResult<bool> {
    while let Some(path) = cursor.next_path() {
        if *left == 0 {
            return Ok(false);
        }
        let response = get(client, path).await;
        if let Some(page) = cursor.advance(response)? {
            *left = left.saturating_sub(visit(&page));
        }
    }
    Ok(true)
}

/// Returns the text that arrives before the response ends, breaks or exceeds [`TEXT_BYTES_MAX`].
pub(super) async fn text(client: &Client, path: &str) -> ReadResult<String> {
    let mut body = open(client, path, "*/*").await?.into_body();
    let mut bytes = Vec::new();
    while bytes.len() < TEXT_BYTES_MAX
        && let Some(Ok(frame)) = body.frame().await
    {
        bytes.extend(frame.into_data().unwrap_or_default());
    }
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

async fn open(client: &Client, path: &str, accept: &str) -> ReadResult<Response<Body>> {
    let request = Request::get(path)
        .header(http::header::ACCEPT, accept)
        .body(Body::empty());
    exchange::open(client, request.map_err(kube::Error::HttpError)?).await
}

pub(super) fn undecodable(error: &serde_json::Error) -> ApiRequestError {
    ApiRequestError::from(FailureStatus {
        code: 500,
        reason: "InternalError".to_owned(),
        message: format!("cannot decode the object that the server returned: {error}"),
        ..FailureStatus::default()
    })
}

/// Formats an error for a line of an explanation.
pub(super) fn error_text(error: &ApiRequestError) -> String {
    match error {
        ApiRequestError::Status(status) => format!("{} ({})", status.message, status.reason),
        ApiRequestError::NoResponse(_) => stoa_client::error_chain(error),
    }
}
