//! The quickstart's service: every replica behind one address, and its rolling update.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Instant;

use super::{TIMEOUT, UpProcess, example, piped, run};

/// Returns the body of the response to one request.
fn get(address: SocketAddr) -> std::io::Result<String> {
    let mut stream = TcpStream::connect_timeout(&address, TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(b"GET / HTTP/1.1\r\nhost: web\r\n\r\n")?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    let body = response.split_once("\r\n\r\n").map(|(_, body)| body);
    Ok(body.unwrap_or_default().to_owned())
}

/// Waits until three replicas have responded with this version.
fn reach_all_replicas(address: SocketAddr, version: &str) {
    let (started, mut replicas) = (Instant::now(), BTreeSet::new());
    while replicas.len() < 3 {
        let response = get(address);
        assert!(started.elapsed() < TIMEOUT, "{replicas:?} {response:?}");
        replicas.extend(response.ok().filter(|body| body.starts_with(version)));
    }
}

#[test]
fn the_service_reaches_every_replica_before_and_after_an_update() {
    let dir = tempfile::tempdir().unwrap();
    let up = UpProcess::start(dir.path());
    let manifests = std::fs::read_to_string(example("quickstart.yaml")).unwrap();
    for version in ["version 1", "version 2"] {
        let changed = manifests.replace("version 1", version);
        let said = piped(dir.path(), "apply -f - --wait --timeout 60s", &changed);
        assert_eq!(said.code, Some(0), "{}{}", said.out, said.err);
        // The update deletes the replicas, and one of those may be the only user.
        if version == "version 1" {
            let used = run(
                dir.path(),
                "get tasks -o jsonpath={.items[*].spec.reservation}",
            );
            assert!(used.out.contains("default/quickstart"), "{}", used.out);
        }
        let ip = run(dir.path(), "get service/web -o jsonpath={.spec.clusterIP}").out;
        let line = format!("service/web at {ip}:8780 has");
        assert!(said.out.contains(&line), "{}", said.out);
        reach_all_replicas(format!("{ip}:8780").parse().unwrap(), version);
    }
    assert_eq!(up.interrupt(), Some(0));
}
