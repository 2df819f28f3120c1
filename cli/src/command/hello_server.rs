//! `stoa hello-server`: a tiny HTTP server, so that the examples need no image and no other program.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use crate::exit::{CliError, CliResult};
use crate::{output, runtime};

/// Bytes of a request's head that are read.
const HEAD_BYTES_MAX: u64 = 16 << 10;

/// Time for one request. It also bounds the shutdown.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Connections that are served at once, well below the usual limit of 1,024 open files.
const CONNECTIONS_MAX: usize = 500;

/// Flags of `hello-server`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Port to listen on; 0 picks a free one
    #[arg(long, env = "PORT_HTTP", default_value_t = 8080)]
    port: u16,
    /// Address to listen on
    #[arg(long, value_name = "IP", default_value_t = IpAddr::V4(Ipv4Addr::UNSPECIFIED))]
    address: IpAddr,
    /// The line that every request gets in response
    #[arg(default_value = "hello")]
    text: String,
}

/// Serves until SIGTERM or Ctrl-C, then completes the requests in progress.
pub(crate) async fn run(args: Args) -> CliResult {
    let stop = runtime::shutdown_token(false)?;
    let at = SocketAddr::new(args.address, args.port);
    let listener = TcpListener::bind(at).await;
    let listener =
        listener.map_err(|e| CliError::new(format!("cannot listen on {at}")).with_cause(e))?;
    output::line(&format!("listening on {}", listener.local_addr()?))?;
    let body: Arc<str> = format!("{}\n", args.text).into();
    let mut requests = JoinSet::new();
    loop {
        tokio::select! {
            biased;
            Some(_) = requests.join_next() => {}
            () = stop.cancelled() => break,
            accepted = listener.accept(), if requests.len() < CONNECTIONS_MAX => {
                let response = respond(accepted?.0, Arc::clone(&body));
                requests.spawn(tokio::time::timeout(REQUEST_TIMEOUT, response));
            }
        }
    }
    drop(listener);
    while requests.join_next().await.is_some() {}
    Ok(())
}

async fn respond(mut stream: TcpStream, body: Arc<str>) -> std::io::Result<()> {
    let mut head = BufReader::new((&mut stream).take(HEAD_BYTES_MAX)).lines();
    let request = head.next_line().await?.unwrap_or_default();
    while head.next_line().await?.is_some_and(|line| !line.is_empty()) {}
    let response = format!(
        "HTTP/1.1 200 OK\r\ncontent-type: text/plain; charset=utf-8\r\ncontent-length: {}\r\n\
         connection: close\r\n\r\n{}",
        body.len(),
        if request.starts_with("HEAD ") {
            ""
        } else {
            &body
        }
    );
    stream.write_all(response.as_bytes()).await?;
    stream.shutdown().await?;
    // To close with an unread request body would reset the connection.
    tokio::io::copy(&mut stream, &mut tokio::io::sink())
        .await
        .map(drop)
}
