//! Tests of a supervisor whose client reconnects, falls behind or is gone.

use std::io::Read;

use stoa_client::channel::{STDIN, STDOUT};
use stoa_client::pipe::{CHUNK_BYTES, PipeChunk};
use tempfile::TempDir;

use super::*;

/// A time at which a client that has never connected is gone.
const LATER_MS: u64 = u64::MAX / 2;

fn listen() -> (TempDir, AttachedClient, File) {
    let dir = tempfile::tempdir().unwrap();
    let attach = Attach {
        stdin: true,
        timeout: None,
    };
    let client = AttachedClient::listen(&RunDir::new(dir.path().to_owned()), attach).unwrap();
    let stdin = client.stdin().unwrap().unwrap();
    (dir, client, stdin.into())
}

fn data(channel: u8, offset: u64, text: &'static str) -> PipeMessage {
    PipeMessage::Data(PipeChunk {
        channel,
        offset,
        bytes: text.into(),
    })
}

/// Connects, sends these messages, and returns the responses. The client then sees the connection end.
fn visit(client: &mut AttachedClient, messages: &[PipeMessage]) -> Vec<PipeMessage> {
    let socket = connect(&client.dir).unwrap();
    for message in messages {
        send(&socket, &message.encode(), SendFlags::empty()).unwrap();
    }
    client.exchange(0);
    let mut responses = Vec::new();
    let mut buffer = vec![0; MESSAGE_BYTES_MAX];
    while let Ok((count @ 1.., _)) = recv(&socket, &mut buffer[..], RecvFlags::empty()) {
        responses.extend(PipeMessage::parse(buffer[..count].to_vec().into()));
    }
    // A fork in another test may hold the descriptor for a moment.
    rustix::net::shutdown(&socket, rustix::net::Shutdown::Both).unwrap();
    client.exchange(0);
    responses
}

#[test]
fn both_directions_resume_on_a_new_connection() {
    let (_dir, mut client, mut stdin) = listen();
    client.push_output(STDOUT, b"one");
    client.push_output(STDOUT, b"two");
    assert_eq!(visit(&mut client, &[data(STDIN, 0, "abc")]).len(), 2);
    stdin.read_exact(&mut [0; 2]).unwrap();

    let again = [
        PipeMessage::Ack(3),
        data(STDIN, 0, "abcde"),
        PipeMessage::End(5),
    ];
    let expected = [PipeMessage::Ack(2), data(STDOUT, 3, "two")];
    assert_eq!(visit(&mut client, &again), expected);
    assert_eq!(io::read_to_string(stdin).unwrap(), "cde");

    let dir = client.dir.clone();
    client.finish();
    let rest = [
        PipeMessage::Ack(5),
        data(STDOUT, 3, "two"),
        PipeMessage::End(6),
    ];
    assert_eq!(
        read_remainder(&dir).unwrap(),
        rest.map(|message| message.encode_framed()).concat()
    );
}

#[test]
fn a_command_waits_for_its_client_only_until_that_is_gone() {
    let (_dir, mut client, _stdin) = listen();
    while !client.is_behind() {
        client.push_output(STDOUT, &vec![0; CHUNK_BYTES]);
    }
    client.exchange(0);
    assert!(client.is_behind());
    client.exchange(LATER_MS);
    assert!(!client.is_behind());
    assert!(matches!(visit(&mut client, &[])[..], [PipeMessage::Gap(_)]));
}

#[test]
fn input_is_lost_only_for_a_command_that_reads_all_of_it() {
    for arrived in [&[][..], &[data(STDIN, 0, "a")]] {
        let (_dir, mut client, mut stdin) = listen();
        visit(&mut client, arrived);
        client.exchange(LATER_MS);
        assert!(!client.is_input_lost());
        stdin.read_exact(&mut [0]).unwrap();
        client.exchange(LATER_MS);
        assert!(client.is_input_lost());
    }
}

#[test]
fn complete_input_needs_no_client() {
    let (_dir, mut client, stdin) = listen();
    visit(&mut client, &[data(STDIN, 0, "a"), PipeMessage::End(1)]);
    assert_eq!(io::read_to_string(stdin).unwrap(), "a");
    client.exchange(LATER_MS);
    assert!(!client.is_input_lost());
}
