//! Decodes header blocks. RFC 7541 §5 and §6.

use bytes::Bytes;

use super::table::{DYNAMIC_TABLE_SIZE, HpackDynamicTable, HpackField};
use super::{
    INDEXED_FIELD, LITERAL_WITH_INDEXING, LITERAL_WITHOUT_INDEXING, TABLE_SIZE_UPDATE, huffman,
};

/// A header block is malformed. No later block of the connection can be decoded either.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HpackError;

/// Decodes the header blocks of one connection, in order.
#[derive(Debug, Default)]
pub struct HpackDecoder {
    table: HpackDynamicTable,
}

impl HpackDecoder {
    /// Passes each field of a block to `each`, in order.
    ///
    /// # Errors
    /// The block is malformed.
    pub fn decode(
        &mut self,
        mut block: &[u8],
        mut each: impl FnMut(&HpackField),
    ) -> Result<(), HpackError> {
        let mut is_first = true;
        while let Some(&byte) = block.first() {
            let rest = &mut block;
            match byte {
                INDEXED_FIELD.. => each(self.indexed(decode_integer(rest, 7)?)?),
                LITERAL_WITH_INDEXING..INDEXED_FIELD => {
                    let field = self.literal(rest, 6)?;
                    each(&field);
                    self.table.insert(field);
                }
                TABLE_SIZE_UPDATE..LITERAL_WITH_INDEXING if is_first => {
                    let size = decode_integer(rest, 5)?;
                    if size > DYNAMIC_TABLE_SIZE {
                        return Err(HpackError);
                    }
                    self.table.set_limit(size);
                    continue;
                }
                TABLE_SIZE_UPDATE..LITERAL_WITH_INDEXING => return Err(HpackError),
                LITERAL_WITHOUT_INDEXING..TABLE_SIZE_UPDATE => each(&self.literal(rest, 4)?),
            }
            is_first = false;
        }
        Ok(())
    }

    fn indexed(&self, number: usize) -> Result<&HpackField, HpackError> {
        self.table.get(number).ok_or(HpackError)
    }

    /// Decodes a field with a literal value. Its name is indexed or literal.
    fn literal(&self, rest: &mut &[u8], prefix: u32) -> Result<HpackField, HpackError> {
        Ok(match decode_integer(rest, prefix)? {
            0 => {
                let name = decode_string(rest)?;
                HpackField::new(&name, decode_string(rest)?)
            }
            index => self.indexed(index)?.with_value(decode_string(rest)?),
        })
    }
}

/// Decodes an integer that starts in the low `prefix` bits of the next byte.
fn decode_integer(rest: &mut &[u8], prefix: u32) -> Result<usize, HpackError> {
    let full = (1_usize << prefix) - 1;
    let mut found = usize::from(read_byte(rest)?) & full;
    if found < full {
        return Ok(found);
    }
    // Four more bytes are enough for any block length.
    for shift in [0, 7, 14, 21] {
        let byte = read_byte(rest)?;
        found += usize::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Ok(found);
        }
    }
    Err(HpackError)
}

fn read_byte(rest: &mut &[u8]) -> Result<u8, HpackError> {
    let (&byte, after) = rest.split_first().ok_or(HpackError)?;
    *rest = after;
    Ok(byte)
}

fn decode_string(rest: &mut &[u8]) -> Result<Bytes, HpackError> {
    let is_huffman_coded = rest.first().is_some_and(|byte| byte & 0x80 != 0);
    let length = decode_integer(rest, 7)?;
    let (text, after) = rest.split_at_checked(length).ok_or(HpackError)?;
    *rest = after;
    if !is_huffman_coded {
        return Ok(Bytes::copy_from_slice(text));
    }
    let mut out = Vec::with_capacity(text.len() + text.len() / 2);
    huffman::decode(text, &mut out).map_err(|huffman::HuffmanError| HpackError)?;
    // A boxed slice has no spare capacity. The value may stay in the table as long as the
    // connection lives.
    Ok(out.into_boxed_slice().into())
}

#[cfg(test)]
mod tests {
    use super::super::table::HpackName;
    use super::*;

    fn unhex(hex: &str) -> Vec<u8> {
        let digits: Vec<u8> = hex.bytes().filter(u8::is_ascii_hexdigit).collect();
        let byte =
            |pair: &[u8]| u8::from_str_radix(std::str::from_utf8(pair).unwrap(), 16).unwrap();
        digits.chunks(2).map(byte).collect()
    }

    fn decode_block(decoder: &mut HpackDecoder, block: &[u8]) -> Result<String, HpackError> {
        let mut lines = Vec::new();
        decoder.decode(block, |field| {
            let name = match &field.name {
                HpackName::Method => ":method".to_owned(),
                HpackName::Status => ":status".to_owned(),
                HpackName::Scheme => ":scheme".to_owned(),
                HpackName::Authority => ":authority".to_owned(),
                HpackName::Path => ":path".to_owned(),
                HpackName::Header(name) => name.to_string(),
                HpackName::Invalid => "?".to_owned(),
            };
            lines.push(format!("{name} {}", field.value.to_str().unwrap()));
        })?;
        Ok(lines.join("; "))
    }

    /// RFC 7541, Appendix C.3 and C.4: three requests on one connection, without and with Huffman
    /// code.
    #[test]
    fn rfc_7541_examples_decode() {
        let get = ":method GET; :scheme http; :path /; :authority www.example.com";
        let expected = [
            get.to_owned(),
            format!("{get}; cache-control no-cache"),
            ":method GET; :scheme https; :path /index.html; :authority www.example.com; \
             custom-key custom-value"
                .to_owned(),
        ];
        for blocks in [
            [
                "828684410f7777772e6578616d706c652e636f6d",
                "828684be58086e6f2d6361636865",
                "828785bf400a637573746f6d2d6b65790c637573746f6d2d76616c7565",
            ],
            [
                "828684418cf1e3c2e5f23a6ba0ab90f4ff",
                "828684be5886a8eb10649cbf",
                "828785bf408825a849e95ba97d7f8925a849e95bb8e8b4bf",
            ],
        ] {
            let mut decoder = HpackDecoder::default();
            for (block, expected) in blocks.iter().zip(&expected) {
                let found = decode_block(&mut decoder, &unhex(block));
                assert_eq!(found.as_ref(), Ok(expected), "{block}");
            }
        }
    }

    #[test]
    fn the_dynamic_table_evicts_the_oldest_entry() {
        let mut decoder = HpackDecoder::default();
        // Space for two entries of 32 + 1 + 1 bytes.
        let block = unhex("3f25 40 0161 0131 40 0162 0132");
        assert_eq!(
            decode_block(&mut decoder, &block).as_deref(),
            Ok("a 1; b 2")
        );
        assert_eq!(
            decode_block(&mut decoder, &[0xbe, 0xbf]).as_deref(),
            Ok("b 2; a 1")
        );
        let third = unhex("40 0163 0133 be bf");
        assert_eq!(
            decode_block(&mut decoder, &third).as_deref(),
            Ok("c 3; c 3; b 2")
        );
        assert_eq!(
            decode_block(&mut decoder, &[0xc0]),
            Err(HpackError),
            "a is gone"
        );
        let mut large = unhex("40 0164 7f21");
        large.extend([b'x'; 0xa0]);
        decode_block(&mut decoder, &large).unwrap();
        assert_eq!(
            decode_block(&mut decoder, &[0xbe]),
            Err(HpackError),
            "larger than all: it empties the table"
        );
    }

    #[test]
    fn malformed_blocks_are_rejected() {
        for (what, hex) in [
            ("number zero", "80"),
            ("an entry that is not there", "be"),
            ("a table beyond what is allowed", "3fe2 1f"),
            ("a new size after a field", "82 20"),
            ("half a number", "ff"),
            ("an endless number", "ffffffffffffffff"),
            ("a text that is not all there", "00 0161 0562"),
            ("a broken code", "00 0161 81ff"),
        ] {
            assert_eq!(
                decode_block(&mut HpackDecoder::default(), &unhex(hex)),
                Err(HpackError),
                "{what}"
            );
        }
        for unlawful in ["00 0141 0131", "00 00 0131", "00 0161 010a"] {
            let found = decode_block(&mut HpackDecoder::default(), &unhex(unlawful)).unwrap();
            assert!(found.starts_with('?'), "{unlawful}: {found}");
        }
    }
}
