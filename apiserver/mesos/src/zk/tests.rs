//! Tests of the requests that Mesos clients send, rejected requests and malformed frames.

use serde_json::json;

use super::*;

fn zk_session(address: &str) -> ZkSession {
    let address: SocketAddr = address.parse().unwrap();
    let master = json!({"address": {"ip": address.ip(), "port": address.port()}});
    ZkSession::new(address, &master)
}

/// Returns a frame without its length prefix.
fn without_length(output: JuteWriter) -> Vec<u8> {
    output.into_frame().split_off(4)
}

/// Returns a connect request with this previous session id.
fn connect_request(session: i64, timeout_ms: i32) -> JuteWriter {
    let hello = JuteWriter::default()
        .int(0)
        .long(7)
        .int(timeout_ms)
        .long(session);
    hello.bytes(&[0; 16])
}

/// Returns a session that has completed the handshake.
fn connected_session() -> ZkSession {
    let mut clerk = zk_session("10.0.0.1:5050");
    clerk
        .handle(&without_length(connect_request(0, 10_000).flag(false)))
        .unwrap();
    clerk
}

/// Sends a request for a path. Returns the error code and the response body.
fn send(zk_session: &mut ZkSession, request: i32, path: &str) -> (i32, Vec<u8>) {
    let frame = JuteWriter::default()
        .int(9)
        .int(request)
        .bytes(path.as_bytes())
        .flag(true);
    let reply = zk_session.handle(&without_length(frame)).unwrap();
    let mut input = JuteReader(&reply.frame[4..]);
    assert_eq!((input.int(), input.long()), (Ok(9), Ok(ZXID)));
    (input.int().unwrap(), input.0.to_vec())
}

#[test]
fn a_detector_finds_the_master() {
    let mut zk_session = connected_session();
    for dir in ["/", "/mesos", "/a/b"] {
        assert_eq!(send(&mut zk_session, op::EXISTS, dir).1.len(), 68);
        let (code, children) = send(&mut zk_session, op::GET_CHILDREN, dir);
        let mut children = JuteReader(&children);
        assert_eq!((code, children.int()), (0, Ok(1)));
        let child = format!("{}/{}", dir.trim_end_matches('/'), children.text().unwrap());

        let (code, node) = send(&mut zk_session, op::GET_DATA, &child);
        let mut node = JuteReader(&node);
        let master: Value = serde_json::from_slice(node.bytes().unwrap()).unwrap();
        assert_eq!((code, node.0.len()), (0, 68));
        assert_eq!(master, json!({"address": {"ip": "10.0.0.1", "port": 5050}}));
    }
}

#[test]
fn missing_nodes_and_writes_are_rejected() {
    let mut zk_session = connected_session();
    let other = format!("/mesos/{}", self::zk_session("10.0.0.2:5050").child);
    let below = format!("/mesos/{}/x", zk_session.child);
    for (request, path, refusal) in [
        (op::EXISTS, other.as_str(), ZkErrorCode::NoNode),
        (op::GET_DATA, &below, ZkErrorCode::NoNode),
        (op::GET_CHILDREN_2, "mesos", ZkErrorCode::BadArguments),
        (op::SET_DATA, "/mesos", ZkErrorCode::ReadOnly),
        (op::DELETE, "/mesos", ZkErrorCode::ReadOnly),
        (op::CREATE, "/mesos", ZkErrorCode::NodeExists),
        (op::CREATE, &other, ZkErrorCode::ReadOnly),
        (6, "/mesos", ZkErrorCode::Unimplemented),
    ] {
        assert_eq!(
            send(&mut zk_session, request, path),
            (refusal as i32, vec![]),
            "{request} {path}"
        );
    }
    // The flags of a master that tries to register: ephemeral (1) and sequential (2).
    let join = JuteWriter::default()
        .int(1)
        .int(op::CREATE)
        .bytes(b"/mesos/json.info_")
        .bytes(b"{}");
    let reply = zk_session
        .handle(&without_length(join.int(0).int(3)))
        .unwrap();
    assert!(
        reply
            .frame
            .ends_with(&(ZkErrorCode::ReadOnly as i32).to_be_bytes())
    );
}

#[test]
fn a_session_of_another_server_has_expired() {
    let own = zk_session("10.0.0.1:5050").session;
    for (session, wanted_ms, timeout_ms) in [
        (0, 10_000, 10_000),
        (own, 1, 4_000),
        (own, i32::MAX, 40_000),
        (zk_session("10.0.0.1:5051").session, 10_000, 0),
    ] {
        for is_old in [true, false] {
            let mut clerk = zk_session("10.0.0.1:5050");
            let hello = connect_request(session, wanted_ms);
            let hello = if is_old { hello } else { hello.flag(true) };
            let reply = clerk.handle(&without_length(hello)).unwrap();
            assert_eq!(reply.frame.len(), if is_old { 40 } else { 41 });
            let mut response = JuteReader(&reply.frame[8..]);
            assert_eq!(response.int(), Ok(timeout_ms));
            assert_eq!(response.long(), Ok(if timeout_ms == 0 { 0 } else { own }));
            assert_eq!(reply.closes_connection, timeout_ms == 0);
        }
    }
}

#[test]
fn each_server_has_a_different_child_znode() {
    let addresses = [
        "10.0.0.1:5050",
        "10.0.0.2:5050",
        "10.0.0.1:5051",
        "[::1]:5050",
        // Servers in two networks, on the same port.
        "10.0.1.40:5050",
        "10.0.2.9:5050",
    ];
    let mut children: Vec<_> = addresses.map(|address| zk_session(address).child).to_vec();
    for child in &children {
        let number = child.strip_prefix(ZNODE_PREFIX).unwrap();
        assert!(
            number.len() == 10 && number.parse::<i32>().is_ok(),
            "{child}"
        );
    }
    children.sort();
    children.dedup();
    assert_eq!(children.len(), addresses.len());
}

#[test]
fn truncated_frames_are_malformed() {
    let whole = without_length(connect_request(0, 10_000));
    for end in 0..whole.len() {
        assert_eq!(
            zk_session("10.0.0.1:5050").handle(&whole[..end]),
            Err(MalformedZkRequest)
        );
    }
    let mut zk_session = connected_session();
    for (frame, is_read) in [
        (JuteWriter::default().int(-2).int(op::PING), true),
        (JuteWriter::default().int(1), false),
        (JuteWriter::default().int(1).int(op::EXISTS), false),
        (
            JuteWriter::default().int(1).int(op::EXISTS).int(99).int(0),
            false,
        ),
        (
            JuteWriter::default()
                .int(1)
                .int(op::GET_DATA)
                .bytes(b"/\xff"),
            false,
        ),
        (JuteWriter::default().int(1).int(op::CLOSE), true),
    ] {
        let frame = without_length(frame);
        assert_eq!(zk_session.handle(&frame).is_ok(), is_read, "{frame:?}");
    }
}
