//! Master detection: resolves the current master addresses.

use std::io::{self, Read, Write};
use std::net::TcpStream;

use super::connection::connect_tcp;
use crate::masters::{self, MasterLocation};
use crate::zookeeper;

/// Returns the master addresses in the order in which to try them.
pub(super) fn resolve_masters(location: &MasterLocation) -> Result<Vec<String>, String> {
    match location {
        MasterLocation::Hosts(hosts) => Ok(hosts.clone()),
        MasterLocation::File(path) => {
            let text = std::fs::read_to_string(path);
            let text = text.map_err(|error| format!("cannot read {path}: {error}"))?;
            match MasterLocation::parse(&text)? {
                MasterLocation::File(_) => {
                    Err(format!("{path} names another file: expected host:port"))
                }
                location @ (MasterLocation::Hosts(_) | MasterLocation::ZooKeeper { .. }) => {
                    resolve_masters(&location)
                }
            }
        }
        MasterLocation::ZooKeeper { hosts, path } => {
            let mut failures = Vec::new();
            for host in hosts {
                match query_zookeeper(host, path) {
                    Ok(masters) if !masters.is_empty() => return Ok(masters),
                    Ok(_) => failures.push(format!("{host} lists no master under {path}")),
                    Err(error) => failures.push(format!("{host}: {error}")),
                }
            }
            Err(format!("ZooKeeper: {}", failures.join("; ")))
        }
    }
}

/// Queries one ZooKeeper server. Returns all masters: the leader first, then its successors in
/// order.
fn query_zookeeper(host: &str, path: &str) -> io::Result<Vec<String>> {
    let to_io_error = |error: i32| io::Error::other(format!("error {error} for {path}"));
    let mut connection = connect_tcp(host)?;
    round_trip(&mut connection, &zookeeper::connect_request())?;
    let names = round_trip(&mut connection, &zookeeper::children_request(path))?;
    let names = zookeeper::master_znodes(zookeeper::parse_children(&names).map_err(to_io_error)?);
    let mut found = Vec::new();
    for name in names {
        let path = format!("{}/{name}", path.trim_end_matches('/'));
        let response = round_trip(&mut connection, &zookeeper::data_request(&path))?;
        // If the znode has disappeared since the listing, its master is gone, so skip it.
        let content = zookeeper::parse_data(&response).unwrap_or_default();
        found.extend(masters::znode_address(&content));
    }
    Ok(found)
}

fn round_trip(connection: &mut TcpStream, frame: &[u8]) -> io::Result<Vec<u8>> {
    connection.write_all(frame)?;
    let mut length = [0; 4];
    connection.read_exact(&mut length)?;
    let length = usize::try_from(u32::from_be_bytes(length)).unwrap_or(usize::MAX);
    if length > zookeeper::FRAME_MAX {
        return Err(io::Error::other(
            "the response is too long: is this a ZooKeeper server?",
        ));
    }
    let mut response = vec![0; length];
    connection.read_exact(&mut response)?;
    Ok(response)
}
