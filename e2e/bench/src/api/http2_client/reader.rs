//! Reader task of a connection: receives frames and wakes the callers.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Duration;

use stoa_harness::{TestError, TestResult};
use tokio::net::tcp::OwnedReadHalf;
use tokio::time::{Instant, Sleep};
use tokio_util::io::poll_read_buf;

use super::connection::SharedConnection;

/// Bytes per read: several maximum-size TLS records.
const READ_BYTES: usize = 64 << 10;

/// Timeout for a ping acknowledgement.
const PING_TIMEOUT: Duration = Duration::from_secs(20);

/// Reads until the connection ends, then fails all remaining callers.
pub(super) async fn run(
    connection: Arc<SharedConnection>,
    read: OwnedReadHalf,
    ping: Option<Duration>,
) {
    let mut reader = ConnectionReader {
        connection,
        read,
        keepalive: ping.map(PingKeepalive::new),
        woken: Vec::new(),
    };
    let reason = reader.read_until_error().await;
    reader.connection.fail(&reason);
}

struct ConnectionReader {
    connection: Arc<SharedConnection>,
    read: OwnedReadHalf,
    keepalive: Option<PingKeepalive>,
    woken: Vec<Waker>,
}

impl ConnectionReader {
    /// Reads until an error occurs and returns it.
    async fn read_until_error(&mut self) -> TestError {
        // Data may have arrived together with the end of the handshake.
        let mut received = self.receive(&[]).await;
        loop {
            match received {
                Ok(()) => received = self.read_once().await,
                Err(reason) => return reason,
            }
        }
    }

    /// Waits for data and processes it.
    async fn read_once(&mut self) -> TestResult<()> {
        let ciphertext = match &mut self.keepalive {
            None => read_chunk(&mut self.read).await?,
            Some(keepalive) => keepalive.wait(&self.connection, &mut self.read).await?,
        };
        if ciphertext.is_empty() {
            return Err(TestError::new("the server closed the connection"));
        }
        self.receive(&ciphertext).await
    }

    async fn receive(&mut self, ciphertext: &[u8]) -> TestResult<()> {
        let received = self.connection.receive(ciphertext, &mut self.woken);
        let several = self.woken.len() > 1;
        self.woken.drain(..).for_each(Waker::wake);
        if several {
            yield_to_woken().await;
        }
        self.connection.stop_coalescing();
        received
    }
}

/// Returns the next bytes, or none at EOF. Holds no buffer while idle.
async fn read_chunk(read: &mut OwnedReadHalf) -> io::Result<Vec<u8>> {
    poll_fn(|cx| {
        let mut ciphertext = Vec::with_capacity(READ_BYTES);
        let polled = poll_read_buf(Pin::new(&mut *read), cx, &mut ciphertext);
        polled.map_ok(|_bytes| ciphertext)
    })
    .await
}

/// Yields, so that the tasks woken earlier run first.
async fn yield_to_woken() {
    let mut is_after = false;
    poll_fn(|cx| {
        if is_after {
            return Poll::Ready(());
        }
        is_after = true;
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// Pings a server that has been silent.
struct PingKeepalive {
    interval: Duration,
    last_received: Instant,
    is_ping_pending: bool,
    timer: Pin<Box<Sleep>>,
}

impl PingKeepalive {
    fn new(interval: Duration) -> Self {
        Self {
            interval,
            last_received: Instant::now(),
            is_ping_pending: false,
            timer: Box::pin(tokio::time::sleep(interval)),
        }
    }

    /// Waits for data, sending pings while there is none.
    async fn wait(
        &mut self,
        connection: &Arc<SharedConnection>,
        read: &mut OwnedReadHalf,
    ) -> TestResult<Vec<u8>> {
        loop {
            tokio::select! {
                biased;
                arrived = read_chunk(read) => {
                    self.record_activity();
                    return Ok(arrived?);
                }
                () = self.timer.as_mut() => self.on_timer(connection)?,
            }
        }
    }

    fn record_activity(&mut self) {
        self.last_received = Instant::now();
        if std::mem::take(&mut self.is_ping_pending) {
            self.timer
                .as_mut()
                .reset(self.last_received + self.interval);
        }
    }

    /// The timer is rearmed only when it fires, not on every read.
    fn on_timer(&mut self, connection: &Arc<SharedConnection>) -> TestResult<()> {
        let now = Instant::now();
        let mut due = self.last_received + self.interval;
        if self.is_ping_pending {
            let text = format!("no ping acknowledgement within {PING_TIMEOUT:?}");
            return Err(TestError::new(text));
        }
        if due <= now {
            connection.ping();
            self.is_ping_pending = true;
            due = now + PING_TIMEOUT;
        }
        self.timer.as_mut().reset(due);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;
    use tokio::net::{TcpListener, TcpStream};
    use tokio::task::coop;

    use super::*;
    use stoa_harness::wait;

    /// A task that has used up its tokio budget gets `Pending` although data is ready, and must be
    /// woken again.
    #[tokio::test]
    async fn ready_data_is_read_after_the_tokio_budget_runs_out() -> TestResult<()> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let mut far = TcpStream::connect(listener.local_addr()?).await?;
        let (mut read, _write) = listener.accept().await?.0.into_split();
        let reading = tokio::spawn(async move {
            let mut came = Vec::new();
            for piece in [&b"abc"[..], b"d"] {
                far.write_all(piece).await?;
                read.readable().await?;
                while coop::has_budget_remaining() {
                    coop::consume_budget().await;
                }
                came.extend(read_chunk(&mut read).await?);
            }
            drop(far);
            assert!(read_chunk(&mut read).await?.is_empty(), "the end");
            io::Result::Ok(came)
        });
        let read = wait::timeout("what came", Duration::from_secs(10), reading).await???;
        assert_eq!(read, b"abcd");
        Ok(())
    }
}
