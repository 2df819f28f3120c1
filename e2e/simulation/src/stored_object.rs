//! An object as the simulated store has it.

use std::sync::OnceLock;

use serde::Deserialize;
use serde_json::Value;
use stoa_objects::{keys, object};
use stoa_store::KvItem;

/// One version of an object.
#[derive(Debug)]
pub(crate) struct StoredObject {
    pub plural: String,
    pub name: String,
    pub json: String,
    pub key: bytes::Bytes,
    value: OnceLock<Value>,
}

impl StoredObject {
    pub(crate) fn new(item: &KvItem) -> Option<Self> {
        let key = keys::parse(&item.key)?;
        Some(Self {
            plural: key.plural.to_owned(),
            name: key.name.to_owned(),
            json: String::from_utf8(object::to_json(item).into()).ok()?,
            key: item.key.clone(),
            value: OnceLock::new(),
        })
    }

    pub(crate) fn value(&self) -> &Value {
        self.value.get_or_init(|| self.decode())
    }

    pub(crate) fn decode<'a, T: Deserialize<'a>>(&'a self) -> T {
        serde_json::from_str(&self.json).expect("a stored object has the type of its kind")
    }
}
