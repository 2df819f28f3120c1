//! SOCKS 5 (RFC 1928), with user and password (RFC 1929).

use std::io;
use std::net::IpAddr;

use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::connection::ProxyStream;
use crate::proxy::Proxy;

const VERSION: u8 = 5;
const OPEN: u8 = 0;
const PASSWORD: u8 = 2;
const CONNECT: u8 = 1;

/// Asks for a way to the server. What is returned is the proxy's refusal.
pub(super) async fn open(
    wire: &mut ProxyStream,
    proxy: &Proxy,
    host: &str,
    port: u16,
) -> io::Result<Option<String>> {
    if let Some(refusal) = enter(wire, proxy.credentials.as_deref()).await? {
        return Ok(Some(refusal));
    }
    let Some(request) = request(host, port) else {
        return Ok(Some(format!("{host} is longer than it takes")));
    };
    wire.write_all(&request).await?;
    wire.flush().await?;
    let mut head = [0; 4];
    wire.read_exact(&mut head).await?;
    if head[0] != VERSION {
        return Ok(Some("its answer is no SOCKS 5".to_owned()));
    }
    if head[1] != 0 {
        return Ok(Some(meaning(head[1]).to_owned()));
    }
    // The address from which the proxy reaches the server: of no use, and in the way.
    let length = match head[3] {
        1 => 4,
        4 => 16,
        _ => usize::from(wire.read_u8().await?),
    };
    let mut rest = vec![0; length + 2];
    wire.read_exact(&mut rest).await?;
    Ok(None)
}

/// Agrees on how the client shows who it is, and does so.
async fn enter(wire: &mut ProxyStream, credentials: Option<&str>) -> io::Result<Option<String>> {
    let offered: &[u8] = match credentials {
        Some(_) => &[VERSION, 2, OPEN, PASSWORD],
        None => &[VERSION, 1, OPEN],
    };
    wire.write_all(offered).await?;
    wire.flush().await?;
    let mut chosen = [0; 2];
    wire.read_exact(&mut chosen).await?;
    match (chosen, credentials) {
        ([VERSION, OPEN], _) => Ok(None),
        ([VERSION, PASSWORD], Some(credentials)) => identify(wire, credentials).await,
        ([VERSION, _], _) => Ok(Some("it asks for other credentials".to_owned())),
        _ => Ok(Some("its answer is no SOCKS 5".to_owned())),
    }
}

async fn identify(wire: &mut ProxyStream, credentials: &str) -> io::Result<Option<String>> {
    let (user, password) = credentials.split_once(':').unwrap_or((credentials, ""));
    let mut message = vec![1];
    for word in [user, password] {
        let Ok(length) = u8::try_from(word.len()) else {
            return Ok(Some("user or password is longer than it takes".to_owned()));
        };
        message.push(length);
        message.extend_from_slice(word.as_bytes());
    }
    wire.write_all(&message).await?;
    wire.flush().await?;
    let mut response = [0; 2];
    wire.read_exact(&mut response).await?;
    Ok((response[1] != 0).then(|| "wrong user or password".to_owned()))
}

/// The request; none for a name that does not fit.
fn request(host: &str, port: u16) -> Option<Vec<u8>> {
    let mut request = vec![VERSION, CONNECT, 0];
    match host.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(IpAddr::V4(address)) => {
            request.push(1);
            request.extend_from_slice(&address.octets());
        }
        Ok(IpAddr::V6(address)) => {
            request.push(4);
            request.extend_from_slice(&address.octets());
        }
        Err(_) => {
            request.extend_from_slice(&[3, u8::try_from(host.len()).ok()?]);
            request.extend_from_slice(host.as_bytes());
        }
    }
    request.extend_from_slice(&port.to_be_bytes());
    Some(request)
}

const fn meaning(code: u8) -> &'static str {
    match code {
        2 => "its rules forbid this server",
        3 => "the network is out of reach",
        4 => "the server is out of reach",
        5 => "the server refused the connection",
        6 => "the way is too long",
        7 | 8 => "it cannot do this",
        _ => "it failed",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_are_named_by_address_or_name() {
        let table: &[(&str, &[u8])] = &[
            ("1.2.3.4", &[5, 1, 0, 1, 1, 2, 3, 4, 1, 187]),
            ("ab", &[5, 1, 0, 3, 2, b'a', b'b', 1, 187]),
        ];
        for (host, bytes) in table {
            assert_eq!(request(host, 443).as_deref(), Some(*bytes), "{host}");
        }
        assert_eq!(request("[::1]", 443).map(|bytes| bytes.len()), Some(22));
        assert_eq!(request(&"x".repeat(300), 443), None);
    }
}
