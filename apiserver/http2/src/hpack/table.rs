//! The HPACK index tables: the static table of 61 entries, and the dynamic table that the peer
//! fills. RFC 7541 §2.3 and §4.

use std::collections::VecDeque;
use std::sync::LazyLock;

use bytes::Bytes;
use http::{HeaderName, HeaderValue};

/// The default size of the dynamic table, in bytes as the RFC counts them. This server never
/// changes it.
pub(crate) const DYNAMIC_TABLE_SIZE: usize = 4 << 10;

/// The per-entry overhead that the RFC adds to an entry's size.
const OVERHEAD: usize = 32;

/// The name of a field.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HpackName {
    /// `:method`.
    Method,
    /// `:scheme`.
    Scheme,
    /// `:authority`.
    Authority,
    /// `:path`.
    Path,
    /// `:status`, in responses.
    Status,
    /// An HTTP header field.
    Header(HeaderName),
    /// An invalid name, or a field with an invalid value.
    Invalid,
}

/// A decoded field. Later references by index share it.
#[derive(Clone, Debug)]
pub struct HpackField {
    /// Its name.
    pub name: HpackName,
    /// Its value. It is empty if the value is invalid.
    pub value: HeaderValue,
    name_bytes: usize,
    value_bytes: usize,
}

impl HpackName {
    fn parse(name: &[u8]) -> Self {
        match name {
            b":method" => Self::Method,
            b":scheme" => Self::Scheme,
            b":authority" => Self::Authority,
            b":path" => Self::Path,
            b":status" => Self::Status,
            name => HeaderName::from_lowercase(name).map_or(Self::Invalid, Self::Header),
        }
    }
}

impl HpackField {
    pub(crate) fn new(name: &[u8], value: Bytes) -> Self {
        Self::validated(HpackName::parse(name), name.len(), value)
    }

    /// Returns a field with the same name and another value.
    pub(crate) fn with_value(&self, value: Bytes) -> Self {
        Self::validated(self.name.clone(), self.name_bytes, value)
    }

    fn validated(name: HpackName, name_bytes: usize, value: Bytes) -> Self {
        let value_bytes = value.len();
        let (name, value) = match HeaderValue::from_maybe_shared(value) {
            Ok(value) => (name, value),
            Err(_invalid) => (HpackName::Invalid, HeaderValue::from_static("")),
        };
        Self {
            name,
            value,
            name_bytes,
            value_bytes,
        }
    }

    /// Returns its size as the RFC counts it, for the table and for the header list limit.
    #[must_use]
    pub fn size(&self) -> usize {
        self.name_bytes + self.value_bytes + OVERHEAD
    }
}

/// The static table: RFC 7541, Appendix A. Indices begin at one.
pub(super) const STATIC_TABLE: [(&str, &str); 61] = [
    (":authority", ""),
    (":method", "GET"),
    (":method", "POST"),
    (":path", "/"),
    (":path", "/index.html"),
    (":scheme", "http"),
    (":scheme", "https"),
    (":status", "200"),
    (":status", "204"),
    (":status", "206"),
    (":status", "304"),
    (":status", "400"),
    (":status", "404"),
    (":status", "500"),
    ("accept-charset", ""),
    ("accept-encoding", "gzip, deflate"),
    ("accept-language", ""),
    ("accept-ranges", ""),
    ("accept", ""),
    ("access-control-allow-origin", ""),
    ("age", ""),
    ("allow", ""),
    ("authorization", ""),
    ("cache-control", ""),
    ("content-disposition", ""),
    ("content-encoding", ""),
    ("content-language", ""),
    ("content-length", ""),
    ("content-location", ""),
    ("content-range", ""),
    ("content-type", ""),
    ("cookie", ""),
    ("date", ""),
    ("etag", ""),
    ("expect", ""),
    ("expires", ""),
    ("from", ""),
    ("host", ""),
    ("if-match", ""),
    ("if-modified-since", ""),
    ("if-none-match", ""),
    ("if-range", ""),
    ("if-unmodified-since", ""),
    ("last-modified", ""),
    ("link", ""),
    ("location", ""),
    ("max-forwards", ""),
    ("proxy-authenticate", ""),
    ("proxy-authorization", ""),
    ("range", ""),
    ("referer", ""),
    ("refresh", ""),
    ("retry-after", ""),
    ("server", ""),
    ("set-cookie", ""),
    ("strict-transport-security", ""),
    ("transfer-encoding", ""),
    ("user-agent", ""),
    ("vary", ""),
    ("via", ""),
    ("www-authenticate", ""),
];

static STATIC_FIELDS: LazyLock<Vec<HpackField>> = LazyLock::new(|| {
    let field = |(name, value): &(&str, &'static str)| {
        HpackField::new(name.as_bytes(), Bytes::from_static(value.as_bytes()))
    };
    STATIC_TABLE.iter().map(field).collect()
});

/// The dynamic table, newest entry first. Its indices follow the static table's.
#[derive(Debug)]
pub(crate) struct HpackDynamicTable {
    entries: VecDeque<HpackField>,
    bytes: usize,
    limit: usize,
}

impl Default for HpackDynamicTable {
    fn default() -> Self {
        Self {
            entries: VecDeque::new(),
            bytes: 0,
            limit: DYNAMIC_TABLE_SIZE,
        }
    }
}

impl HpackDynamicTable {
    /// The field at this index, if there is one.
    pub(crate) fn get(&self, number: usize) -> Option<&HpackField> {
        let index = number.checked_sub(1)?;
        match STATIC_FIELDS.get(index) {
            Some(known) => Some(known),
            None => self.entries.get(index - STATIC_FIELDS.len()),
        }
    }

    /// Inserts a field, evicting the oldest entries as needed. A field larger than the table
    /// empties it.
    pub(crate) fn insert(&mut self, field: HpackField) {
        let bytes = field.size();
        self.shrink_to(self.limit.saturating_sub(bytes));
        if bytes <= self.limit {
            self.bytes += bytes;
            self.entries.push_front(field);
        }
    }

    /// Applies a dynamic table size update from the peer. The caller checks it against the limit.
    pub(crate) fn set_limit(&mut self, bytes: usize) {
        self.limit = bytes;
        self.shrink_to(bytes);
    }

    fn shrink_to(&mut self, bytes: usize) {
        while self.bytes > bytes
            && let Some(oldest) = self.entries.pop_back()
        {
            self.bytes -= oldest.size();
        }
    }
}
