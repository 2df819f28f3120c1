//! TLS record layer of the client: encrypts output and decrypts input.

use std::io::{self, BufRead, Write};

use rustls::ClientConnection;
use stoa_harness::{TestError, TestResult};

pub(super) struct ClientTlsCodec(ClientConnection);

impl ClientTlsCodec {
    /// Takes over a connection whose handshake is complete.
    pub(super) fn new(mut connection: ClientConnection) -> Self {
        // Flow control already bounds the output.
        connection.set_buffer_limit(None);
        Self(connection)
    }

    /// Encrypts the plaintext and returns it with any other pending TLS records.
    pub(super) fn encrypt(&mut self, plaintext: &[u8]) -> TestResult<Vec<u8>> {
        let mut ciphertext = Vec::new();
        if !plaintext.is_empty() {
            self.0.writer().write_all(plaintext)?;
        }
        while self.0.wants_write() {
            self.0.write_tls(&mut ciphertext)?;
        }
        Ok(ciphertext)
    }

    /// Queues the final plaintext and close_notify for the next call to `encrypt`.
    pub(super) fn close(&mut self, plaintext: &[u8]) {
        // Fails only if the connection is already closed.
        drop(self.0.writer().write_all(plaintext));
        self.0.send_close_notify();
    }

    /// Decrypts the input and passes each plaintext chunk to `each`, buffered data first.
    pub(super) fn decrypt(
        &mut self,
        mut ciphertext: &[u8],
        mut each: impl FnMut(&[u8]) -> TestResult<()>,
    ) -> TestResult<()> {
        loop {
            self.0.process_new_packets()?;
            loop {
                let mut reader = self.0.reader();
                let bytes = match reader.fill_buf() {
                    Ok([]) => return Err(TestError::new("the server closed the connection")),
                    Ok(piece) => {
                        each(piece)?;
                        piece.len()
                    }
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                    Err(error) => return Err(error.into()),
                };
                reader.consume(bytes);
            }
            if ciphertext.is_empty() {
                return Ok(());
            }
            if self.0.read_tls(&mut ciphertext)? == 0 {
                return Err(TestError::new("the server closed the connection"));
            }
        }
    }
}
