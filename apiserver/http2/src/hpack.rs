//! HPACK header compression, RFC 7541. The decoder maintains the peer's dynamic table. The encoder
//! uses none, which saves its memory on every connection.

pub(crate) mod huffman;

pub mod table;

pub mod decode;

pub mod encode;
