//! Framing of peer connections: a length, a request id and a message. The length is bounded, so
//! that a peer cannot force large allocations.

use std::io;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncRead, AsyncReadExt};

/// Enough for one log entry (at most 16 MiB by default) and others in the same batch.
pub(crate) const FRAME_MAX: usize = 64 << 20;
const HEADER_BYTES: usize = 12;

/// Enough for a few batches of bindings. The buffer of a larger frame grows with the received
/// bytes, not with the announced length.
const PREALLOCATED_BYTES_MAX: usize = 2 << 20;

/// Encodes a frame.
pub(crate) fn encode<T: Serialize>(id: u64, message: &T) -> io::Result<Vec<u8>> {
    let len = postcard::serialized_size(message).map_err(io::Error::other)?;
    if len > FRAME_MAX {
        return Err(io::Error::new(
            io::ErrorKind::InvalidInput,
            format!("a message of {len} bytes is too large"),
        ));
    }
    let mut frame = Vec::with_capacity(HEADER_BYTES + len);
    frame.extend((len as u32).to_be_bytes());
    frame.extend(id.to_be_bytes());
    postcard::serialize_with_flavor(message, frame).map_err(io::Error::other)
}

/// Reads one frame. Not cancel safe: a cancelled read loses its place.
pub(crate) async fn read(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<(u64, Vec<u8>)> {
    let mut header = [0; HEADER_BYTES];
    stream.read_exact(&mut header).await?;
    let (len, id) = header.split_at(4);
    let len = u32::from_be_bytes([len[0], len[1], len[2], len[3]]) as usize;
    if len > FRAME_MAX {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!("a frame of {len} bytes is too large"),
        ));
    }
    let id = id.iter().fold(0, |id, byte| id << 8 | u64::from(*byte));
    let mut body = Vec::with_capacity(len.min(PREALLOCATED_BYTES_MAX));
    let read = stream.take(len as u64).read_to_end(&mut body).await?;
    if read == len {
        Ok((id, body))
    } else {
        Err(io::ErrorKind::UnexpectedEof.into())
    }
}

/// Decodes a message.
pub(crate) fn decode<T: DeserializeOwned>(body: &[u8]) -> io::Result<T> {
    postcard::from_bytes(body).map_err(|error| {
        let message = format!("cannot decode a peer's message: {error:?}");
        io::Error::new(io::ErrorKind::InvalidData, message)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn frames_round_trip_and_are_bounded() {
        let frame = encode(7, &"hello").unwrap();
        let (id, body) = read(&mut &frame[..]).await.unwrap();
        assert_eq!(
            (id, decode::<String>(&body).unwrap()),
            (7, "hello".to_owned())
        );
        for broken in [&frame[..frame.len() - 1], &[0xff; 12][..], b""] {
            assert!(read(&mut &broken[..]).await.is_err());
        }
    }
}
