//! `ResourceList`: resources as written in a manifest, with the original text preserved.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{
    GPUS, Milli, PORTS, QuantityError, Ranges, Resources, bytes, canonical, digest_name,
    is_byte_resource,
};

/// Resources as written: `{cpus: "0.5", mem: 64Mi, ports: 31000-31005}`.
///
/// Deserialization never fails, so that no stored object can break a controller.
/// [`ResourceList::exact`] does the validation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ResourceList(BTreeMap<String, Amount>);

/// One written amount: a quantity or port list, as a string or a number.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Amount(Value);

/// An invalid entry in a resource list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResourceEntryError {
    /// The name as written.
    pub key: String,
    /// What is wrong and how to fix it.
    pub message: String,
}

impl ResourceList {
    /// Returns true if the list has no entries.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the amount under exactly this name, without resolving aliases.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&Amount> {
        self.0.get(name)
    }

    /// Returns true if the list has an entry for the resource, under any of its names.
    #[must_use]
    pub fn names(&self, resource: &str) -> bool {
        self.0.keys().any(|key| canonical(key) == resource)
    }

    /// Returns the entries, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &Amount)> {
        self.0.iter().map(|(name, amount)| (name.as_str(), amount))
    }

    /// Inserts an entry.
    pub fn insert(&mut self, name: impl Into<String>, amount: impl Into<Amount>) {
        self.0.insert(name.into(), amount.into());
    }

    /// Parses the list into exact resources.
    ///
    /// # Errors
    /// One [`ResourceEntryError`] for each invalid quantity, and for `cpu` beside `cpus` or `memory`
    /// beside `mem`. Stored objects may have another alias beside Stoa's name, which then prevails.
    pub fn exact(&self) -> Result<Resources, Vec<ResourceEntryError>> {
        self.parse_with(canonical)
    }

    /// Like [`Self::exact`], with the names that digests contain.
    pub(crate) fn exact_for_digest(&self) -> Result<Resources, Vec<ResourceEntryError>> {
        self.parse_with(digest_name)
    }

    /// Returns an error for each entry whose resource the list also has under another name.
    #[must_use]
    pub fn duplicate_names(&self) -> Vec<ResourceEntryError> {
        let aliases = self.0.keys().filter(|key| canonical(key) != *key);
        let duplicates = aliases.filter_map(|key| {
            let is_same = |other: &&String| *other != key && canonical(other) == canonical(key);
            Some(ResourceEntryError {
                key: key.clone(),
                message: alias_message(self.0.keys().find(is_same)?),
            })
        });
        duplicates.collect()
    }

    fn parse_with(&self, name_of: fn(&str) -> &str) -> Result<Resources, Vec<ResourceEntryError>> {
        let mut resources = Resources::default();
        let mut problems = Vec::new();
        for (key, amount) in &self.0 {
            if let Err(message) = self.parse_entry((key, name_of(key)), amount, &mut resources) {
                problems.push(ResourceEntryError {
                    key: key.clone(),
                    message,
                });
            }
        }
        if problems.is_empty() {
            Ok(resources)
        } else {
            Err(problems)
        }
    }

    fn parse_entry(
        &self,
        (key, name): (&str, &str),
        amount: &Amount,
        into: &mut Resources,
    ) -> Result<(), String> {
        validate_name(key)?;
        if name != key && self.0.contains_key(name) {
            return if digest_name(key) == name {
                Err(alias_message(name))
            } else {
                Ok(())
            };
        }
        if name == PORTS {
            into.set_ports(amount.ports()?);
        } else {
            into.set(name, amount.quantity(name)?);
        }
        Ok(())
    }
}

fn alias_message(name: &str) -> String {
    format!("is an alias of {name:?}; set only one of them")
}

/// Accepts the resource names that Kubernetes allows, including custom ones such as
/// `example.com/fpga`.
fn validate_name(name: &str) -> Result<(), String> {
    let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.' | '/');
    let edge = |c: Option<char>| c.is_some_and(|c| c.is_ascii_alphanumeric());
    if name.len() <= 253
        && name.chars().all(plain)
        && edge(name.chars().next())
        && edge(name.chars().last())
    {
        return Ok(());
    }
    Err(
        "is not a resource name: letters, digits, '-', '_', '.' and '/' only, e.g. \"cpus\""
            .to_owned(),
    )
}

impl Amount {
    /// Parses the amount as a quantity of the resource `name`.
    fn quantity(&self, name: &str) -> Result<Milli, String> {
        let text = self.text()?;
        let milli: Milli = text
            .parse()
            .map_err(|error: QuantityError| error.to_string())?;
        if milli.get() % 1_000 == 0 {
            return Ok(milli);
        }
        let whole = match name {
            GPUS => Err(QuantityError::NotWhole(text.into_owned())),
            _ if is_byte_resource(name) => bytes::round_up_bytes(&text, milli),
            _ => Ok(milli),
        };
        whole.map_err(|error| error.to_string())
    }

    fn ports(&self) -> Result<Ranges, String> {
        self.text()?
            .parse()
            .map_err(|error: super::RangeError| error.to_string())
    }

    /// Returns the text as written, or the shortest form of a number.
    pub(super) fn text(&self) -> Result<Cow<'_, str>, String> {
        match &self.0 {
            Value::String(text) => Ok(Cow::Borrowed(text)),
            Value::Number(number) => Ok(Cow::Owned(number.to_string())),
            Value::Null | Value::Bool(_) | Value::Array(_) | Value::Object(_) => Err(format!(
                "{} is not a quantity; write for example \"2\", \"500m\" or \"64Mi\"",
                self.0
            )),
        }
    }
}

impl fmt::Display for Amount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Value::String(text) => f.write_str(text),
            Value::Null
            | Value::Bool(_)
            | Value::Number(_)
            | Value::Array(_)
            | Value::Object(_) => self.0.fmt(f),
        }
    }
}

impl<T: Into<Value>> From<T> for Amount {
    fn from(value: T) -> Self {
        Self(value.into())
    }
}

impl<N: Into<String>, A: Into<Amount>> FromIterator<(N, A)> for ResourceList {
    fn from_iter<I: IntoIterator<Item = (N, A)>>(entries: I) -> Self {
        Self(
            entries
                .into_iter()
                .map(|(name, amount)| (name.into(), amount.into()))
                .collect(),
        )
    }
}

impl fmt::Display for ResourceEntryError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.key, self.message)
    }
}

impl std::error::Error for ResourceEntryError {}

/// Parses the format of the agent's flag: `cpus=8;mem=16Gi;ports=[31000-32000]`.
impl FromStr for ResourceList {
    type Err = ResourceEntryError;

    fn from_str(text: &str) -> Result<Self, ResourceEntryError> {
        let mut list = Self::default();
        for part in text
            .split(';')
            .map(str::trim)
            .filter(|part| !part.is_empty())
        {
            let wrong = |message: &str| ResourceEntryError {
                key: part.to_owned(),
                message: message.to_owned(),
            };
            let (name, amount) = part
                .split_once(['=', ':'])
                .ok_or_else(|| wrong("is not NAME=AMOUNT, for example cpus=8"))?;
            let name = name.trim();
            let amount = amount.trim();
            if list.get(name).is_some() {
                return Err(wrong("is given twice"));
            }
            list.insert(name, amount);
        }
        Ok(list)
    }
}

impl JsonSchema for ResourceList {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        "ResourceList".into()
    }

    /// Values are untyped instead of `int-or-string`, because users write `cpus: 0.5` without
    /// quotes. `validate` checks them with better messages than a schema could give.
    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({
            "type": "object",
            "additionalProperties": { "x-kubernetes-preserve-unknown-fields": true },
        })
    }
}
