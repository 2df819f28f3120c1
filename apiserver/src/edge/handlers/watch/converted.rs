//! A watch on a resource with a conversion webhook. It reads the lines of a watch on stored objects
//! and converts each object to the requested version. Changes wait in the watch's queue during a
//! conversion, and a watcher that lags too far is disconnected. A webhook failure ends the watch.

use std::convert::Infallible;
use std::pin::Pin;

use axum::body::Body;
use bytes::{BufMut, Bytes, BytesMut};
use futures::{StreamExt, future, stream};
use http_body_util::BodyStream;
use serde::Deserialize;
use serde_json::Value;
use stoa_manifests::codec;
use stoa_objects::selector::Selector;
use stoa_objects::status::StatusError;
use stoa_objects::{metadata, object};
use stoa_registry::read;
use stoa_store::KvItem;

use super::encoder::{self, PREVIOUS, WatchEncoder, WatchInput};
use super::stream::WatchBody;
use crate::engine::ApiEngine;
use crate::hub::WatchEventType;
use crate::render;

/// Converts the stored objects in a watch's lines.
pub(super) struct WatchConverter {
    pub(super) engine: ApiEngine,
    pub(super) encoder: WatchEncoder,
    /// Requirements on fields of the converted objects.
    pub(super) selector: Selector,
}

#[derive(Deserialize)]
struct WatchLineJson<'a> {
    r#type: &'a str,
    object: Value,
}

/// A parsed line of the underlying watch.
enum WatchLine {
    /// An object with the type of its event, or with `None` if it is the state before the
    /// modification in the next line.
    Event(Option<WatchEventType>, KvItem),
    /// With true if it ends the initial events.
    Bookmark(u64, bool),
    /// Passed on unchanged.
    Other(Bytes),
}

impl WatchConverter {
    /// What the underlying watch must send.
    pub(super) fn input(&self) -> WatchInput {
        if self.selector.is_everything() {
            WatchInput::Raw
        } else {
            WatchInput::RawWithPrevious
        }
    }

    /// The body of the watch.
    pub(super) fn body(self, watch: WatchBody) -> Body {
        let chunks = Box::pin(BodyStream::new(watch));
        let made = stream::unfold(Some((self, chunks)), |state| async move {
            let (mut converter, mut chunks) = state?;
            let chunk = next_chunk(&mut chunks).await?;
            match converter.chunk(&chunk).await {
                Ok(made) => Some((made, Some((converter, chunks)))),
                Err(failure) => Some((encoder::error(&failure), None)),
            }
        });
        // A chunk may contain no event for this watch.
        let made = made.filter(|chunk| future::ready(!chunk.is_empty()));
        Body::from_stream(made.map(Ok::<_, Infallible>))
    }

    async fn chunk(&mut self, chunk: &[u8]) -> Result<Bytes, StatusError> {
        let lines: Vec<WatchLine> = chunk
            .split_inclusive(|byte| *byte == b'\n')
            .map(parse)
            .collect();
        let items = lines.iter().filter_map(|line| match line {
            // These have the revision of a later write, so they may be older than their defaults.
            WatchLine::Event(Some(WatchEventType::Deleted) | None, item) => {
                Some(render::normalized(&self.encoder.resource, item))
            }
            WatchLine::Event(_, item) => Some(item.clone()),
            WatchLine::Bookmark(..) | WatchLine::Other(_) => None,
        });
        let items = items.collect();
        let mut shown = self
            .engine
            .convert_items(&self.encoder.resource, items)
            .await?
            .into_iter();
        let mut out = BytesMut::new();
        let mut previous = None;
        for line in lines {
            match line {
                WatchLine::Event(kind, _) => {
                    let item = shown.next();
                    let item = item.ok_or_else(|| {
                        StatusError::internal("version conversion returned too few objects")
                    })?;
                    match kind {
                        Some(kind) => out.put(self.event(kind, &item, previous.take().as_ref())),
                        None => previous = Some(item),
                    }
                }
                WatchLine::Bookmark(revision, ends_initial) => {
                    out.put(self.encoder.bookmark(revision, ends_initial));
                }
                WatchLine::Other(line) => out.put(line),
            }
        }
        Ok(out.freeze())
    }

    /// Encodes an event if the selector matches. An object that starts to match is ADDED, and one
    /// that stops matching is DELETED.
    fn event(&mut self, kind: WatchEventType, item: &KvItem, previous: Option<&KvItem>) -> Bytes {
        let selects = |item: &KvItem| read::matches(item, &self.selector);
        match (previous.map(|old| (old, selects(old))), selects(item)) {
            (Some((_, false)), true) => self.encoder.encode(WatchEventType::Added, item),
            (Some((old, true)), false) => self.encoder.encode(WatchEventType::Deleted, old),
            (_, true) => self.encoder.encode(kind, item),
            (_, false) => Bytes::new(),
        }
    }
}

async fn next_chunk(chunks: &mut Pin<Box<BodyStream<WatchBody>>>) -> Option<Bytes> {
    while let Some(frame) = chunks.next().await {
        match frame.map(http_body::Frame::into_data) {
            Ok(Ok(chunk)) => return Some(chunk),
            // A watch has no trailers, and its body never fails.
            Ok(Err(_)) => {}
            Err(never) => match never {},
        }
    }
    None
}

fn parse(line: &[u8]) -> WatchLine {
    let other = || WatchLine::Other(Bytes::copy_from_slice(line));
    let Ok(WatchLineJson { r#type, object }) = codec::from_slice(line) else {
        return other();
    };
    let revision = metadata::text(&object, "resourceVersion")
        .parse()
        .unwrap_or(0);
    let kind = match r#type {
        "ADDED" => Some(WatchEventType::Added),
        "MODIFIED" => Some(WatchEventType::Modified),
        "DELETED" => Some(WatchEventType::Deleted),
        PREVIOUS => None,
        "BOOKMARK" => {
            return WatchLine::Bookmark(revision, object["metadata"].get("annotations").is_some());
        }
        _ => return other(),
    };
    WatchLine::Event(
        kind,
        KvItem {
            key: Bytes::new(),
            value: object::encode(&object),
            create_revision: revision,
            mod_revision: revision,
            version: 1,
        },
    )
}
