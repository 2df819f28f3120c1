//! One entry of `metadata.managedFields`: a manager and its fields.

use jiff::Timestamp;
use serde_json::{Value, json};

use super::fields::{self, FieldsError};
use super::set::FieldSet;

/// The operation by which a manager acquired its fields. Entries are sorted in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ManagedFieldsOperation {
    /// Server-side apply.
    Apply,
    /// Any other write.
    Update,
}

impl ManagedFieldsOperation {
    const fn as_str(self) -> &'static str {
        match self {
            Self::Apply => "Apply",
            Self::Update => "Update",
        }
    }
}

/// A manager and its fields.
#[derive(Clone, Debug, PartialEq)]
pub struct ManagerEntry {
    /// The manager's name.
    pub manager: String,
    /// The operation by which it acquired the fields.
    pub operation: ManagedFieldsOperation,
    /// The API version of its write.
    pub api_version: String,
    /// The subresource that it wrote. Empty for the object itself.
    pub subresource: String,
    /// The time of the write, in RFC 3339.
    pub time: Option<String>,
    /// The fields that it owns.
    pub fields: FieldSet,
}

/// Why an entry cannot be decoded.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum EntryError {
    /// The list, or an entry, is of the wrong JSON type.
    #[error("managedFields must be a list of objects")]
    Shape,
    /// Neither Apply nor Update.
    #[error("operation must be `Apply` or `Update`")]
    Operation,
    /// It has no version.
    #[error("apiVersion must not be empty")]
    Version,
    /// Its type is not FieldsV1.
    #[error("invalid fieldsType {0:?} in managed fields entry")]
    FieldsType(String),
    /// Its time is not RFC 3339.
    #[error("time {0:?} is not an RFC 3339 time")]
    Time(String),
    /// The fields are malformed.
    #[error("error decoding set: {0}")]
    Fields(#[from] FieldsError),
}

impl ManagerEntry {
    /// Decodes an entry.
    ///
    /// # Errors
    /// The entry is malformed.
    pub fn decode(value: &Value) -> Result<Self, EntryError> {
        let map = value.as_object().ok_or(EntryError::Shape)?;
        let text = |field: &str| match map.get(field) {
            None | Some(Value::Null) => Ok(""),
            Some(Value::String(text)) => Ok(text.as_str()),
            Some(_) => Err(EntryError::Shape),
        };
        let operation = match text("operation")? {
            "Apply" => ManagedFieldsOperation::Apply,
            "Update" => ManagedFieldsOperation::Update,
            _ => return Err(EntryError::Operation),
        };
        let api_version = text("apiVersion")?;
        let time = text("time")?;
        if api_version.is_empty() {
            return Err(EntryError::Version);
        }
        if text("fieldsType")? != "FieldsV1" {
            return Err(EntryError::FieldsType(text("fieldsType")?.to_owned()));
        }
        if !time.is_empty() && time.parse::<Timestamp>().is_err() {
            return Err(EntryError::Time(time.to_owned()));
        }
        let fields = map.get("fieldsV1").filter(|fields| !fields.is_null());
        Ok(Self {
            manager: text("manager")?.to_owned(),
            operation,
            api_version: api_version.to_owned(),
            subresource: text("subresource")?.to_owned(),
            time: Some(time.to_owned()).filter(|time| !time.is_empty()),
            fields: fields.map_or(Ok(FieldSet::default()), fields::decode)?,
        })
    }

    /// Encodes the entry.
    #[must_use]
    pub fn encode(&self) -> Value {
        let mut entry = json!({
            "manager": self.manager, "operation": self.operation.as_str(), "apiVersion": self.api_version,
            "fieldsType": "FieldsV1",
        });
        // `json!` would copy the tree.
        entry["fieldsV1"] = fields::encode(&self.fields);
        if let Some(time) = &self.time {
            entry["time"] = time.as_str().into();
        }
        if !self.subresource.is_empty() {
            entry["subresource"] = self.subresource.as_str().into();
        }
        entry
    }

    /// Returns the key that distinguishes entries. An applier is the same manager in every API
    /// version.
    #[must_use]
    pub fn identity(&self) -> (&str, ManagedFieldsOperation, &str, &str) {
        let version = match self.operation {
            ManagedFieldsOperation::Apply => "",
            ManagedFieldsOperation::Update => self.api_version.as_str(),
        };
        (&self.manager, self.operation, version, &self.subresource)
    }

    /// Returns the entry's time in Unix seconds, or 0 if it has none.
    #[must_use]
    pub fn seconds(&self) -> i64 {
        let time = self
            .time
            .as_deref()
            .and_then(|time| time.parse::<Timestamp>().ok());
        time.map_or(0, Timestamp::as_second)
    }

    /// Describes the manager as conflict messages do.
    #[must_use]
    pub fn describe(&self) -> String {
        let mut text = format!("{:?}", self.manager);
        if !self.subresource.is_empty() {
            text += &format!(" with subresource {:?}", self.subresource);
        }
        if self.operation == ManagedFieldsOperation::Update {
            text += &format!(" using {}", self.api_version);
        }
        text
    }
}
