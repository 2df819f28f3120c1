//! Streaming gzip compression of responses.

use std::io::Write as _;

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;

/// As in Kubernetes, shorter responses are not compressed: it would cost more time than it saves.
pub(crate) const BYTES_MIN: usize = 128 << 10;

/// The fastest level, as in Kubernetes. JSON of objects is so repetitive that higher levels gain
/// little.
const LEVEL: u32 = 1;

/// Compresses the chunks into one gzip stream. A chunk that only fills the encoder's buffer yields
/// nothing.
pub(crate) fn gzip(chunks: impl Iterator<Item = Bytes>) -> impl Iterator<Item = Bytes> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::new(LEVEL));
    let mut chunks = chunks.fuse();
    let mut is_finished = false;
    std::iter::from_fn(move || {
        while !is_finished {
            match chunks.next() {
                Some(chunk) => encoder.write_all(&chunk).ok()?,
                None => {
                    is_finished = true;
                    encoder.try_finish().ok()?;
                }
            }
            if !encoder.get_ref().is_empty() {
                return Some(std::mem::take(encoder.get_mut()).into());
            }
        }
        None
    })
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use flate2::read::GzDecoder;

    use super::*;

    #[test]
    fn gzip_round_trips() {
        for count in [0_usize, 1, 1_000] {
            let chunks = (0..count).map(|n| Bytes::from(format!("{{\"n\":{n}}},").repeat(50)));
            let plain: Vec<u8> = chunks.clone().flatten().collect();
            let packed: Vec<u8> = gzip(chunks).flatten().collect();
            let mut unpacked = Vec::new();
            GzDecoder::new(&packed[..])
                .read_to_end(&mut unpacked)
                .unwrap();
            assert!(unpacked == plain, "{count}");
            assert!(count < 2 || packed.len() < plain.len() / 4);
        }
    }
}
