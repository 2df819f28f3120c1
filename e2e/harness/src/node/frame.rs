//! Message framing: a four-byte length followed by postcard. The writer coalesces all queued
//! messages into one write.

use std::io;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::sync::mpsc;

/// Maximum message size, far above a list page.
const BYTES_MAX: usize = 64 << 20;
/// Maximum messages per write.
const BATCH_MAX: usize = 256;
/// Bytes read at once.
const BUFFER_BYTES: usize = 64 << 10;

/// The reading side of a stream.
pub(super) struct NodeFrameReader<R> {
    stream: BufReader<R>,
    body: Vec<u8>,
}

impl<R: AsyncRead + Unpin> NodeFrameReader<R> {
    pub(super) fn new(stream: R) -> Self {
        Self {
            stream: BufReader::with_capacity(BUFFER_BYTES, stream),
            body: Vec::new(),
        }
    }

    /// Reads the next message. EOF is an error. Not cancel safe.
    pub(super) async fn next<T: DeserializeOwned>(&mut self) -> io::Result<T> {
        let length = self.stream.read_u32_le().await? as usize;
        if length > BYTES_MAX {
            return Err(io::Error::other(format!("a message of {length} bytes")));
        }
        self.body.resize(length, 0);
        self.stream.read_exact(&mut self.body).await?;
        postcard::from_bytes(&self.body).map_err(io::Error::other)
    }
}

/// Writes queued messages until the queue closes or the stream breaks. All messages queued at a
/// wakeup go out in one write.
pub(super) async fn write_all<T: Serialize, W: AsyncWrite + Unpin>(
    mut stream: W,
    mut queue: mpsc::Receiver<T>,
) -> io::Result<()> {
    let mut batch = Vec::new();
    let mut bytes = Vec::new();
    while queue.recv_many(&mut batch, BATCH_MAX).await > 0 {
        bytes.clear();
        for message in batch.drain(..) {
            bytes = encode(&message, bytes)?;
        }
        stream.write_all(&bytes).await?;
    }
    Ok(())
}

/// Appends the message with its length in front.
fn encode<T: Serialize>(message: &T, mut bytes: Vec<u8>) -> io::Result<Vec<u8>> {
    let start = bytes.len();
    bytes.extend([0; 4]);
    postcard::to_extend(message, &mut bytes).map_err(io::Error::other)?;
    let length = u32::try_from(bytes.len() - start - 4).map_err(io::Error::other)?;
    bytes[start..start + 4].copy_from_slice(&length.to_le_bytes());
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn messages_arrive_complete_and_in_order() {
        let (ours, theirs) = tokio::io::duplex(100);
        let (send, queue) = mpsc::channel(8);
        let writer = tokio::spawn(write_all(ours, queue));
        let messages = [vec![1_u8; 300], vec![], vec![2; 7]];
        for message in messages.clone() {
            send.send(message).await.unwrap();
        }
        drop(send);
        let mut reader = NodeFrameReader::new(theirs);
        for message in messages {
            assert_eq!(reader.next::<Vec<u8>>().await.unwrap(), message);
        }
        assert!(reader.next::<Vec<u8>>().await.is_err());
        writer.await.unwrap().unwrap();
    }
}
