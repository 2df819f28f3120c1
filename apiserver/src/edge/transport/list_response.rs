//! Encodes a list in every format. A large one is encoded and compressed in chunks while it is sent.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::response::Response;
use bytes::Bytes;
use futures::stream::{self, BoxStream, StreamExt};
use http::{HeaderValue, header};
use jiff::Timestamp;
use serde_json::{Value, json};
use stoa_manifests::codec;
use stoa_manifests::decode::to_yaml;
use stoa_objects::object::{self, ResponseObject};
use stoa_objects::order;
use stoa_objects::registry::ResourceDescriptor;
use stoa_objects::status::StatusError;
use stoa_registry::read::ListPage;
use stoa_store::KvItem;

use super::negotiate::{NegotiatedEncoding, Representation};
use super::response::{self, ResponseFormat};
use super::{compress, deadline_body};
use crate::call::STREAMED_BYTES_MIN;
use crate::engine::list::ListChunks;
use crate::flow_control::current;
use crate::scope::ReadScope;
use crate::table::{self, IncludeObject};
use crate::{ambient, render};

/// How the elements of a streamed list are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ListSyntax {
    Json,
    /// Each element starts a line, so that the controllers can split a page without parsing it.
    JsonInLines,
    IndentedJson,
    Yaml,
}

/// What follows the head of a streamed list.
enum ListPart {
    /// Objects that the engine has converted to the requested version.
    Converted(Vec<KvItem>),
    Stored(Vec<KvItem>),
    /// The status code has been sent, so the body must be aborted.
    Failed(StatusError),
    End,
}

/// Encodes one list.
#[derive(Debug)]
pub(crate) struct ListEncoder {
    resource: Arc<ResourceDescriptor>,
    scope: ReadScope,
    representation: Representation,
    include: IncludeObject,
    now: Timestamp,
    has_elements: bool,
}

impl ListEncoder {
    pub(crate) fn new(
        resource: &Arc<ResourceDescriptor>,
        scope: ReadScope,
        format: ResponseFormat<'_>,
    ) -> Self {
        Self {
            resource: Arc::clone(resource),
            scope,
            representation: format.representation,
            include: IncludeObject::from_param(&format.params.include_object),
            now: ambient::now(),
            has_elements: false,
        }
    }

    /// Responds with a list and the rest of its objects, which must be sent within the time limit.
    pub(crate) fn respond(
        self,
        mut list: ListPage,
        rest: Option<ListChunks>,
        format: ResponseFormat<'_>,
        accepts_gzip: bool,
        limit: Duration,
    ) -> Result<Response, StatusError> {
        let warnings = std::mem::take(&mut list.warnings);
        let mut response = if rest.is_none() && size(&list.items) < STREAMED_BYTES_MIN {
            response::encoded(200, self.whole(list), format)?
        } else {
            let (syntax, media) = match format.encoding {
                NegotiatedEncoding::Json if format.params.pretty => {
                    (ListSyntax::IndentedJson, response::JSON)
                }
                NegotiatedEncoding::Json => (ListSyntax::JsonInLines, response::JSON),
                NegotiatedEncoding::Yaml => (ListSyntax::Yaml, response::YAML),
            };
            streamed(self.chunks(list, rest, syntax), media, accepts_gzip, limit)
        };
        response::add_warnings(
            &mut response,
            warnings.iter().chain(&format.resource.deprecation),
        );
        Ok(response)
    }

    fn whole(mut self, list: ListPage) -> Bytes {
        let syntax = ListSyntax::Json;
        let (head, key) = self.head(&list);
        let mut out = syntax.start(&head, key);
        out.extend_from_slice(&self.encode(list.items, true, syntax));
        out.extend_from_slice(syntax.end(self.has_elements).as_bytes());
        out.into()
    }

    fn chunks(
        mut self,
        list: ListPage,
        rest: Option<ListChunks>,
        syntax: ListSyntax,
    ) -> BoxStream<'static, io::Result<Bytes>> {
        let (head, key) = self.head(&list);
        let start = Bytes::from(syntax.start(&head, key));
        let loaded = stream::iter(in_batches(list.items).map(ListPart::Converted));
        let has_webhook = self.resource.webhook().is_some();
        let rest = stream::iter(rest).flatten().flat_map(move |chunk| {
            let parts: Vec<ListPart> = match chunk {
                Ok(items) if has_webhook => in_batches(items).map(ListPart::Converted).collect(),
                Ok(items) => vec![ListPart::Stored(items)],
                Err(failure) => vec![ListPart::Failed(failure)],
            };
            stream::iter(parts)
        });

        let parts = loaded.chain(rest).chain(stream::iter([ListPart::End]));
        let encoded = parts.map(move |part| match part {
            ListPart::Converted(items) => Ok(self.encode(items, true, syntax)),
            ListPart::Stored(items) => Ok(self.encode(items, false, syntax)),
            ListPart::Failed(failure) => Err(io::Error::other(failure)),
            ListPart::End => Ok(Bytes::from(syntax.end(self.has_elements))),
        });
        stream::iter([Ok(start)]).chain(encoded).boxed()
    }

    /// Returns the list without its elements, and the key of those.
    fn head(&self, list: &ListPage) -> (Value, &'static str) {
        let (kind, version, key) = match self.representation {
            Representation::Full | Representation::Discovery => (
                &*self.resource.list_kind,
                self.resource.api_version(),
                "items",
            ),
            Representation::Partial => (
                "PartialObjectMetadataList",
                "meta.k8s.io/v1".into(),
                "items",
            ),
            Representation::Table => ("Table", "meta.k8s.io/v1".into(), "rows"),
            Representation::BetaTable => ("Table", "meta.k8s.io/v1beta1".into(), "rows"),
        };
        let metadata = render::list_metadata(list);
        let mut head = json!({"kind": kind, "apiVersion": version, "metadata": metadata});
        if key == "rows" {
            head["columnDefinitions"] = table::definitions(&self.resource).into();
        }
        (head, key)
    }

    fn encode(&mut self, batch: Vec<KvItem>, is_converted: bool, syntax: ListSyntax) -> Bytes {
        let resource = &*self.resource;
        let may_be_outdated = !is_converted && resource.crd_versions.is_some();
        let mut out = Vec::with_capacity(size(&batch));
        for mut item in batch
            .into_iter()
            .filter(|item| self.scope.contains(&item.key))
        {
            if let Some(shown) = self.scope.hidden.removed_from(&item) {
                item = shown;
            }
            if may_be_outdated && !resource.can_serve_unchanged(&item, item.mod_revision) {
                item = render::normalized(resource, &item);
            }
            if std::mem::replace(&mut self.has_elements, true) && syntax != ListSyntax::Yaml {
                out.push(b',');
            }
            if syntax == ListSyntax::JsonInLines {
                out.push(b'\n');
            }
            let start = out.len();
            match self.representation {
                Representation::Full | Representation::Discovery => {
                    render::append(&mut out, resource, &ResponseObject::Stored(item));
                }
                Representation::Partial => object::append_partial(&mut out, &item),
                Representation::Table | Representation::BetaTable => {
                    let row = table::row(resource, object::decode(&item), self.include, self.now);
                    order::append(&mut out, &row);
                }
            }
            syntax.rewrite_element(&mut out, start);
        }
        // The flow's budget counts only the length.
        out.shrink_to_fit();
        out.into()
    }
}

impl ListSyntax {
    /// Returns the text before the first element.
    fn start(self, head: &Value, key: &str) -> Vec<u8> {
        let mut json = Vec::new();
        order::append(&mut json, head);
        json.pop();
        json.extend_from_slice(format!(",\"{key}\":[").as_bytes());
        match self {
            Self::Json | Self::JsonInLines => json,
            Self::IndentedJson => order::indented(&json).trim_ascii_end().to_vec(),
            Self::Yaml => format!("{}{key}:\n", to_yaml(head)).into(),
        }
    }

    /// Rewrites the compact JSON from `start` on.
    fn rewrite_element(self, out: &mut Vec<u8>, start: usize) {
        match self {
            Self::Json | Self::JsonInLines => {}
            Self::IndentedJson => {
                let indented = order::indented(&out.split_off(start));
                for line in indented.trim_ascii_end().split(|byte| *byte == b'\n') {
                    out.extend_from_slice(b"\n    ");
                    out.extend_from_slice(line);
                }
            }
            Self::Yaml => {
                let element = codec::from_slice(&out.split_off(start)).unwrap_or_default();
                out.extend_from_slice(to_yaml(&Value::Array(vec![element])).as_bytes());
            }
        }
    }

    const fn end(self, has_elements: bool) -> &'static str {
        match self {
            Self::Json | Self::JsonInLines => "]}\n",
            Self::IndentedJson => "\n  ]\n}\n",
            Self::Yaml if has_elements => "",
            Self::Yaml => "  []\n",
        }
    }
}

fn in_batches(items: Vec<KvItem>) -> impl Iterator<Item = Vec<KvItem>> {
    let mut items = items.into_iter();
    std::iter::from_fn(move || {
        let mut batch = Vec::new();
        let mut bytes = 0;
        while bytes < STREAMED_BYTES_MIN
            && let Some(item) = items.next()
        {
            bytes += item.value.len();
            batch.push(item);
        }
        (!batch.is_empty()).then_some(batch)
    })
}

/// The size of the objects as JSON, at most.
fn size(items: &[KvItem]) -> usize {
    let sizes = items.iter().map(|item| item.value.len());
    sizes.sum::<usize>() + items.len() * object::VERSION_BYTES_MAX
}

fn streamed(
    chunks: BoxStream<'static, io::Result<Bytes>>,
    media: &'static str,
    accepts_gzip: bool,
    limit: Duration,
) -> Response {
    let body = if accepts_gzip {
        deadline_body::body(compress::gzip(chunks).boxed(), limit)
    } else {
        deadline_body::body(chunks, limit)
    };
    let mut response = response::bytes(200, media, current::fair_body(body));
    let headers = response.headers_mut();
    if accepts_gzip {
        headers.insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    }
    headers.insert(header::VARY, HeaderValue::from_static("Accept-Encoding"));
    response
}
