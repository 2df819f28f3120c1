//! Encodes a typed value as its JSON tree is encoded, with sorted fields, but without building the
//! tree. Equal objects must have equal bytes, because that is how the store finds a no-op write.

use std::cell::RefCell;
use std::io::{self, Write};

use serde::Serialize;
use serde_json::Serializer;
use serde_json::ser::Formatter;

/// Appends the JSON of a value.
pub(super) fn write_sorted(out: &mut Vec<u8>, value: &impl Serialize) {
    let out = RefCell::new(out);
    let sorter = FieldSorter {
        out: &out,
        field_starts: Vec::new(),
        first_fields: Vec::new(),
    };
    let mut serializer = Serializer::with_formatter(SharedBuffer(&out), sorter);
    let written = value.serialize(&mut serializer);
    written.expect("a typed object is plain data");
}

struct SharedBuffer<'a, 'b>(&'a RefCell<&'b mut Vec<u8>>);

impl Write for SharedBuffer<'_, '_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_all(bytes).map(|()| bytes.len())
    }

    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0.borrow_mut().extend_from_slice(bytes);
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Sorts the fields of each object when it ends.
struct FieldSorter<'a, 'b> {
    out: &'a RefCell<&'b mut Vec<u8>>,
    /// The offset of each field of the objects that are open.
    field_starts: Vec<usize>,
    /// For each open object, the index of its first field.
    first_fields: Vec<usize>,
}

impl Formatter for FieldSorter<'_, '_> {
    fn begin_object<W: ?Sized + Write>(&mut self, writer: &mut W) -> io::Result<()> {
        self.first_fields.push(self.field_starts.len());
        writer.write_all(b"{")
    }

    fn begin_object_key<W: ?Sized + Write>(
        &mut self,
        writer: &mut W,
        first: bool,
    ) -> io::Result<()> {
        if !first {
            writer.write_all(b",")?;
        }
        self.field_starts.push(self.out.borrow().len());
        Ok(())
    }

    fn end_object<W: ?Sized + Write>(&mut self, writer: &mut W) -> io::Result<()> {
        let first = self.first_fields.pop().unwrap_or_default();
        sort_fields(&mut self.out.borrow_mut(), &self.field_starts[first..]);
        self.field_starts.truncate(first);
        writer.write_all(b"}")
    }
}

/// Sorts the fields that start at these offsets. The last one ends with `out`.
fn sort_fields(out: &mut Vec<u8>, starts: &[usize]) {
    let names = || starts.iter().map(|start| name(&out[*start..]));
    // Escapes do not sort as the characters do. Only maps have such names, and maps are sorted.
    if names().is_sorted() || names().any(|name| name.contains(&b'\\')) {
        return;
    }
    let ends = starts[1..].iter().map(|next| next - 1).chain([out.len()]);
    let mut fields = Vec::from_iter(
        starts
            .iter()
            .zip(ends)
            .map(|(start, end)| &out[*start..end]),
    );
    fields.sort_by_cached_key(|field| name(field));
    let sorted = fields.join(&b',');
    out.truncate(starts[0]);
    out.extend_from_slice(&sorted);
}

fn name(field: &[u8]) -> &[u8] {
    let mut words = field[1..].split(|byte| *byte == b'"');
    words.next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    #[derive(Serialize)]
    struct Unsorted<T> {
        b: T,
        ab: Vec<T>,
        a: (),
    }

    proptest! {
        #[test]
        fn a_typed_value_has_the_bytes_of_its_tree(
            map in prop::collection::btree_map(r##"[a !"#\\\n,é]{0,3}"##, any::<String>(), 0..5),
        ) {
            let inner = |b: &BTreeMap<_, _>| Unsorted { b: b.clone(), ab: vec![], a: () };
            let value = Unsorted { b: inner(&map), ab: vec![inner(&map), inner(&map)], a: () };
            let mut out = Vec::new();
            write_sorted(&mut out, &value);
            prop_assert_eq!(out, serde_json::to_value(&value).unwrap().to_string().into_bytes());
        }
    }
}
