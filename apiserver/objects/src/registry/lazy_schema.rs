//! `LazySchema`: a schema that is built on first use. As JSON trees, the schemas of all kinds take
//! tens of megabytes, and most clusters use few of them.

use std::sync::{Arc, LazyLock, OnceLock};

use serde_json::Value;
use stoa_manifests::codec;

use crate::rules::ValidationRules;

type SchemaBuilder = Box<dyn FnOnce() -> Arc<Value> + Send>;

/// The structural schema of a kind, and its compiled CEL rules.
#[derive(Debug)]
pub struct LazySchema {
    value: LazyLock<Arc<Value>, SchemaBuilder>,
    rules: OnceLock<Option<ValidationRules>>,
}

impl LazySchema {
    /// Creates a schema that `build` returns when it is first needed.
    pub(crate) fn new(build: impl FnOnce() -> Value + Send + 'static) -> Arc<Self> {
        Arc::new(Self {
            value: LazyLock::new(Box::new(|| Arc::new(build()))),
            rules: OnceLock::new(),
        })
    }

    /// Keeps a schema as text until it is needed.
    pub(crate) fn from_value(schema: &Value) -> Arc<Self> {
        let text = schema.to_string().into_boxed_str();
        Self::new(move || codec::from_str(&text).expect("the text was encoded from a value"))
    }

    pub(crate) fn value(&self) -> &Value {
        &self.value
    }

    /// Rules that do not compile are skipped, because a CRD is validated when it is written.
    pub(crate) fn rules(&self) -> Option<&ValidationRules> {
        let compile = || ValidationRules::compile_shared(&self.value, "").ok()?;
        self.rules.get_or_init(compile).as_ref()
    }
}
