//! Streaming gzip compression of responses.

use std::io::Write as _;

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;

/// The fastest level, as in Kubernetes. JSON of objects is so repetitive that higher levels gain
/// little.
const LEVEL: u32 = 1;

/// Compresses the chunks into one gzip stream. A chunk that only fills the encoder's buffer yields an
/// empty one, so that no step does more than one chunk's work.
pub(crate) fn gzip(mut chunks: impl Iterator<Item = Bytes>) -> impl Iterator<Item = Bytes> {
    let mut encoder = Some(GzEncoder::new(Vec::new(), Compression::new(LEVEL)));
    std::iter::from_fn(move || {
        let open = encoder.as_mut()?;
        let Some(chunk) = chunks.next() else {
            return encoder.take()?.finish().ok().map(Bytes::from);
        };
        open.write_all(&chunk).ok()?;
        Some(std::mem::take(open.get_mut()).into())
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
