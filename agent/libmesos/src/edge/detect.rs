//! Master detection: resolves the current master addresses.

use std::io;

use super::connection::MasterConnection;
use crate::masters::{self, MasterLocation};
use crate::zookeeper;

/// Returns the master addresses in the order in which to try them.
pub(super) fn masters(place: &MasterLocation) -> Result<Vec<String>, String> {
    match place {
        MasterLocation::Hosts(hosts) => Ok(hosts.clone()),
        MasterLocation::File(path) => {
            let text = std::fs::read_to_string(path);
            let text = text.map_err(|error| format!("cannot read {path}: {error}"))?;
            match MasterLocation::read(&text)? {
                MasterLocation::File(_) => {
                    Err(format!("{path} names another file: expected host:port"))
                }
                place @ (MasterLocation::Hosts(_) | MasterLocation::ZooKeeper { .. }) => {
                    masters(&place)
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
    let wrong = |error: i32| io::Error::other(format!("error {error} for {path}"));
    let mut wire = MasterConnection::open(host)?;
    round_trip(&mut wire, &zookeeper::connect())?;
    let names = round_trip(&mut wire, &zookeeper::children(path))?;
    let names = zookeeper::masters(zookeeper::names(&names).map_err(wrong)?);
    let mut found = Vec::new();
    for name in names {
        let path = format!("{}/{name}", path.trim_end_matches('/'));
        let response = round_trip(&mut wire, &zookeeper::data(&path))?;
        // A znode that has disappeared belonged to a master that has gone.
        let content = zookeeper::content(&response).unwrap_or_default();
        found.extend(masters::announced(&content));
    }
    Ok(found)
}

fn round_trip(wire: &mut MasterConnection, frame: &[u8]) -> io::Result<Vec<u8>> {
    wire.write(frame)?;
    let mut length = [0; 4];
    wire.read_exact(&mut length)?;
    let length = usize::try_from(u32::from_be_bytes(length)).unwrap_or(usize::MAX);
    if length > zookeeper::FRAME_MAX {
        return Err(io::Error::other(
            "the response is too long: is this a ZooKeeper server?",
        ));
    }
    let mut response = vec![0; length];
    wire.read_exact(&mut response)?;
    Ok(response)
}
