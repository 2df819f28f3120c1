//! Measures the hardware limits of this host: raw durable writes, and raw TLS over loopback.

use std::net::SocketAddr;
use std::sync::Arc;
use std::thread;
use std::time::Instant;

use rustls_pki_types::ServerName;
use stoa_apiserver::pki::{self, CertSubject, ClusterCa};
use stoa_harness::measurement::to_f64;
use stoa_harness::{TestError, TestResult};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Builder;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::{ApiResults, Options, client, table};
use crate::store::floor;

/// Size of a raw write, which is that of one object.
const WRITE_BYTES: usize = 1_024;

/// Bytes per TLS write.
const CHUNK_BYTES: usize = 64 << 10;

pub(super) async fn measure(options: &Options) -> TestResult<ApiResults> {
    let dir = tempfile::tempdir_in(&options.root)?;
    let floor = floor::measure(dir.path(), WRITE_BYTES, options.limit_rounds)?;
    let bytes = options.limit_rounds << 20;
    let rate = tls_throughput(bytes).await?;
    Ok(ApiResults::from([
        (table::RAW_WRITE, floor.p50_ms),
        (table::RAW_WRITE_P99, floor.p99_ms),
        (table::RAW_TLS, rate / 1e6),
    ]))
}

/// Returns the throughput of one connection in bytes per second. Writer and reader each have a
/// thread, like a server and its client.
async fn tls_throughput(bytes: usize) -> TestResult<f64> {
    let now_s = client::now_s()?;
    let ca = ClusterCa::create(now_s)?;
    let host = "127.0.0.1".to_owned();
    let pair = ca.issue(&CertSubject::Server("pump".to_owned()), &[host], now_s)?;
    let acceptor = TlsAcceptor::from(Arc::new(pki::peer_server(&ca, &pair)?));
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?;
    let connector = TlsConnector::from(Arc::new(pki::peer_client(&ca, &pair)?));
    let reader = thread::spawn(move || {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(drain(address, connector, bytes))
    });
    let (stream, _) = listener.accept().await?;
    let mut stream = acceptor.accept(stream).await?;
    let piece = vec![0xa5; CHUNK_BYTES];
    for _ in 0..bytes.div_ceil(CHUNK_BYTES) {
        stream.write_all(&piece).await?;
    }
    stream.shutdown().await?;
    let joined = tokio::task::spawn_blocking(move || reader.join()).await?;
    joined.unwrap_or_else(|_panic| Err(TestError::new("the TLS reader thread panicked")))
}

async fn drain(address: SocketAddr, connector: TlsConnector, bytes: usize) -> TestResult<f64> {
    let stream = TcpStream::connect(address).await?;
    let name = ServerName::try_from("127.0.0.1")?;
    let mut stream = connector.connect(name, stream).await?;
    let mut buffer = vec![0; CHUNK_BYTES];
    let start = Instant::now();
    let mut read = 0;
    while read < bytes {
        match stream.read(&mut buffer).await? {
            0 => {
                return Err(TestError::new(format!(
                    "the TLS stream ended after {read} bytes"
                )));
            }
            more => read += more,
        }
    }
    Ok(to_f64(read) / start.elapsed().as_secs_f64())
}
