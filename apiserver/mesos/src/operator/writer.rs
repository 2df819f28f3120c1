//! `ResponseWriter`: serializes a large response incrementally, so that it is never fully in memory
//! as `Value`s.

use serde_json::{Map, Value};
use stoa_mesos_types::wire::{self, MesosMessageType, MesosWireFormat};

/// Number of list items that are encoded in one protobuf fragment. Larger batches use more memory.
/// Smaller batches repeat the enclosing fields more often.
const BATCH_SIZE: usize = 100;

/// A v1 message or legacy JSON response that is being written.
#[derive(Debug)]
pub(crate) struct ResponseWriter {
    message: MesosMessageType,
    format: MesosWireFormat,
    out: Vec<u8>,
    /// The names of the nested message fields that are currently open, outermost first.
    path: Vec<&'static str>,
    /// True if the next JSON value needs a comma before it.
    needs_comma: bool,
}

impl ResponseWriter {
    /// Starts a message in this format.
    pub(crate) fn new(message: MesosMessageType, format: MesosWireFormat) -> Self {
        let out = match format {
            MesosWireFormat::Json => vec![b'{'],
            MesosWireFormat::Protobuf => Vec::new(),
        };
        Self {
            message,
            format,
            out,
            path: Vec::new(),
            needs_comma: false,
        }
    }

    /// Starts a plain JSON object for a legacy endpoint.
    pub(crate) fn legacy_json() -> Self {
        Self::new(MesosMessageType::MasterResponse, MesosWireFormat::Json)
    }

    /// Writes a field.
    pub(crate) fn field(&mut self, name: &'static str, value: &Value) {
        match self.format {
            MesosWireFormat::Json => {
                self.write_name(name);
                self.write_value(value);
            }
            MesosWireFormat::Protobuf => self.write_fragment(name, value.clone()),
        }
    }

    /// Opens a nested message field.
    pub(crate) fn enter(&mut self, name: &'static str) {
        match self.format {
            MesosWireFormat::Json => {
                self.write_name(name);
                self.open(b'{');
            }
            // Emit the field even if it stays empty.
            MesosWireFormat::Protobuf => self.write_fragment(name, Map::new().into()),
        }
        self.path.push(name);
    }

    /// Closes the field that was opened last.
    pub(crate) fn leave(&mut self) {
        self.path.pop();
        if self.format == MesosWireFormat::Json {
            self.close(b'}');
        }
    }

    /// Writes a list field.
    pub(crate) fn list(&mut self, name: &'static str, items: impl Iterator<Item = Value>) {
        match self.format {
            MesosWireFormat::Json => {
                self.write_name(name);
                self.open(b'[');
                items.for_each(|item| self.write_value(&item));
                self.close(b']');
            }
            MesosWireFormat::Protobuf => {
                let mut items = items.peekable();
                while items.peek().is_some() {
                    let batch: Vec<Value> = items.by_ref().take(BATCH_SIZE).collect();
                    self.write_fragment(name, batch.into());
                }
            }
        }
    }

    /// Writes a list of objects. `write` is called for each item and writes its fields. For legacy
    /// endpoints only.
    pub(crate) fn object_list<T>(
        &mut self,
        name: &'static str,
        items: impl Iterator<Item = T>,
        mut write: impl FnMut(&mut Self, T),
    ) {
        self.write_name(name);
        self.open(b'[');
        for item in items {
            self.open(b'{');
            write(self, item);
            self.close(b'}');
        }
        self.close(b']');
    }

    /// Writes all fields of an object. For legacy endpoints only.
    pub(crate) fn fields(&mut self, object: &Value) {
        for (name, value) in object.as_object().into_iter().flatten() {
            self.write_name(name);
            self.write_value(value);
        }
    }

    /// Finishes the response and returns its bytes.
    pub(crate) fn finish(mut self) -> Vec<u8> {
        if self.format == MesosWireFormat::Json {
            self.out.push(b'}');
        }
        self.out
    }

    /// Appends a protobuf fragment: a message that contains only this field, nested in the open
    /// fields. A protobuf decoder merges concatenated messages into one and joins their repeated
    /// fields.
    fn write_fragment(&mut self, name: &'static str, value: Value) {
        let outer = std::iter::once(&name).chain(self.path.iter().rev());
        let message = outer.fold(value, |value, name| {
            Map::from_iter([((*name).to_owned(), value)]).into()
        });
        self.out
            .extend(wire::encode(self.message, self.format, &message));
    }

    fn write_name(&mut self, name: &str) {
        self.write_value(&name.into());
        self.out.push(b':');
        self.needs_comma = false;
    }

    fn write_value(&mut self, value: &Value) {
        self.write_separator();
        // Serializing a `Value` to a `Vec` cannot fail.
        _ = serde_json::to_writer(&mut self.out, value);
        self.needs_comma = true;
    }

    fn open(&mut self, bracket: u8) {
        self.write_separator();
        self.out.push(bracket);
        self.needs_comma = false;
    }

    fn close(&mut self, bracket: u8) {
        self.out.push(bracket);
        self.needs_comma = true;
    }

    fn write_separator(&mut self) {
        if self.needs_comma {
            self.out.push(b',');
        }
    }
}
