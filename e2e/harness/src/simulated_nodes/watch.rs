//! A watch that decodes each event once, into the few fields that a simulated node reads.

use std::pin::Pin;

use futures::{AsyncBufRead, AsyncBufReadExt};
use http::Request;
use kube::Client;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::TestResult;

/// An object after which a watch can resume.
pub(super) trait Versioned: DeserializeOwned {
    fn resource_version(&self) -> &str;
}

#[derive(Deserialize)]
pub(super) struct NodeWatchLine<T> {
    #[serde(rename = "type")]
    pub(super) kind: String,
    pub(super) object: T,
}

pub(super) struct ResumingWatch<'a> {
    client: &'a Client,
    path: &'static str,
    version: String,
    lines: Pin<Box<dyn AsyncBufRead + Send + 'a>>,
}

impl<'a> ResumingWatch<'a> {
    /// Starts with the existing objects. `path` has a query with `watch=1`.
    pub(super) fn new(client: &'a Client, path: &'static str) -> Self {
        Self {
            client,
            path,
            version: "0".to_owned(),
            lines: Box::pin(futures::io::empty()),
        }
    }

    /// Returns the next event. If the watch expires, the existing objects are returned again.
    pub(super) async fn next<T: Versioned>(&mut self) -> TestResult<NodeWatchLine<T>> {
        loop {
            let mut text = Vec::new();
            if self.lines.read_until(b'\n', &mut text).await? == 0 {
                let path = format!("{}&resourceVersion={}", self.path, self.version);
                let request = Request::get(path).body(Vec::new())?;
                self.lines = Box::pin(self.client.request_stream(request).await?);
            } else if text.starts_with(br#"{"type":"ERROR""#) {
                let event = String::from_utf8_lossy(&text);
                eprint!("the watch of the simulated nodes restarts: {event}");
                *self = Self::new(self.client, self.path);
            } else {
                let line: NodeWatchLine<T> = serde_json::from_slice(&text)?;
                line.object.resource_version().clone_into(&mut self.version);
                return Ok(line);
            }
        }
    }
}
