//! HPACK header compression, RFC 7541. The decoder maintains the peer's dynamic table. The encoder
//! uses none, which saves its memory on every connection.

pub(crate) mod huffman;

pub mod table;

pub mod decode;

pub mod encode;

// The bit patterns with which the representations start, RFC 7541 §6.
const INDEXED_FIELD: u8 = 0x80;
const LITERAL_WITH_INDEXING: u8 = 0x40;
const TABLE_SIZE_UPDATE: u8 = 0x20;
const LITERAL_WITHOUT_INDEXING: u8 = 0x00;
