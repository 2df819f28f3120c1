//! PAX extended headers: the records that precede a tar entry and hold what does not fit in its
//! header.
//!
//! Records are parsed by length, because values such as file capabilities are binary and may
//! contain newlines.

use super::layer_entry::{is_allowed_xattr, parse_pax_time};

/// The PAX records of one entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PaxRecords {
    pub(crate) path: Option<Vec<u8>>,
    pub(crate) link: Option<Vec<u8>>,
    /// The entry's size in the archive, in bytes.
    pub(crate) size: Option<u64>,
    pub(crate) uid: Option<u64>,
    pub(crate) gid: Option<u64>,
    /// The mtime, in Unix seconds and nanoseconds.
    pub(crate) modified: Option<(i64, i64)>,
    /// The extended attributes that are allowed in an image.
    pub(crate) xattrs: Vec<(String, Vec<u8>)>,
    /// All other records.
    pub(crate) others: Vec<(String, Vec<u8>)>,
    /// Set for a sparse file.
    pub(crate) sparse: Option<SparseFile>,
}

/// A sparse file in GNU tar's format.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SparseFile {
    /// The file's real name. The tar header holds a different name, for readers without sparse file
    /// support.
    pub(crate) name: Option<Vec<u8>>,
    /// The real size, including holes.
    pub(crate) size: u64,
    /// The sparse map: pairs of offset and length. `None` if the map is stored at the start of the
    /// entry's data.
    pub(crate) map: Option<Vec<u64>>,
}

impl PaxRecords {
    /// Parses records of the form `LENGTH KEY=VALUE` plus a newline, where the length covers the
    /// whole record. Returns `None` if they are malformed.
    pub(crate) fn read(&mut self, mut text: &[u8]) -> Option<()> {
        while !text.is_empty() {
            let blank = text.iter().position(|b| *b == b' ')?;
            let length: usize = parse_number(&text[..blank])?;
            let record = text.get(blank + 1..length.checked_sub(1)?)?;
            text = text.get(length..)?;
            let equals = record.iter().position(|b| *b == b'=')?;
            let (key, value) = record.split_at(equals);
            self.apply_record(std::str::from_utf8(key).ok()?, &value[1..])?;
        }
        Some(())
    }

    fn apply_record(&mut self, key: &str, value: &[u8]) -> Option<()> {
        match key {
            "path" => self.path = Some(value.to_vec()),
            "linkpath" => self.link = Some(value.to_vec()),
            "size" => self.size = Some(parse_number(value)?),
            "uid" => self.uid = Some(parse_number(value)?),
            "gid" => self.gid = Some(parse_number(value)?),
            "mtime" => self.modified = Some(parse_pax_time(std::str::from_utf8(value).ok()?)?),
            "GNU.sparse.name" => self.sparse_mut().name = Some(value.to_vec()),
            "GNU.sparse.realsize" | "GNU.sparse.size" => {
                self.sparse_mut().size = parse_number(value)?
            }
            "GNU.sparse.map" => {
                let numbers = value.split(|b| *b == b',').map(parse_number);
                self.sparse_mut().map = Some(numbers.collect::<Option<_>>()?);
            }
            key => {
                let name = key
                    .strip_prefix("SCHILY.xattr.")
                    .filter(|name| is_allowed_xattr(name));
                match name {
                    Some(name) => self.xattrs.push((name.to_owned(), value.to_vec())),
                    None => self.others.push((key.to_owned(), value.to_vec())),
                }
            }
        }
        Some(())
    }

    fn sparse_mut(&mut self) -> &mut SparseFile {
        self.sparse.get_or_insert_default()
    }
}

fn parse_number<T: std::str::FromStr>(text: &[u8]) -> Option<T> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds a record with its length prefix.
    fn record(key: &str, value: &[u8]) -> Vec<u8> {
        let rest = key.len() + value.len() + 3;
        let length = (rest..).find(|length| length.to_string().len() + rest == *length);
        let mut text = format!("{} {key}=", length.unwrap()).into_bytes();
        text.extend(value);
        text.push(b'\n');
        text
    }

    #[test]
    fn records_are_read_by_their_length() {
        let capability = b"\x01\0\0\x02\n\n\0\0".as_slice();
        let text = [
            record("SCHILY.xattr.security.capability", capability),
            record("SCHILY.xattr.trusted.overlay.redirect", b"/etc"),
            record("path", "é/long".as_bytes()),
            record("mtime", b"5.5"),
            record("uid", b"3000000"),
            record("GNU.sparse.name", b"long"),
            record("GNU.sparse.map", b"0,1,512,2"),
            record("GNU.sparse.size", b"1024"),
        ];
        let mut found = PaxRecords::default();
        assert_eq!(found.read(&text.concat()), Some(()));
        let expected = PaxRecords {
            path: Some("é/long".as_bytes().to_vec()),
            uid: Some(3_000_000),
            modified: Some((5, 500_000_000)),
            xattrs: vec![("security.capability".to_owned(), capability.to_vec())],
            others: vec![(
                "SCHILY.xattr.trusted.overlay.redirect".to_owned(),
                b"/etc".to_vec(),
            )],
            sparse: Some(SparseFile {
                name: Some(b"long".to_vec()),
                size: 1_024,
                map: Some(vec![0, 1, 512, 2]),
            }),
            ..PaxRecords::default()
        };
        assert_eq!(found, expected);
        for damaged in [
            "x",
            "5 a\n",
            "99 a=b\n",
            "0 a=b\n",
            "11 size=one\n",
            "3 a=b\n",
        ] {
            assert_eq!(
                PaxRecords::default().read(damaged.as_bytes()),
                None,
                "{damaged}"
            );
        }
    }
}
