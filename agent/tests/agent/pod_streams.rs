//! Exec in a Pod's containers, attach to their stdin and terminal, and port forwarding.

use std::io::Write;
use std::net::TcpListener;
use std::thread;

use serde_json::json;
use stoa_client::channel::{ChannelFrame, PROTOCOLS, STDIN, UNVERSIONED_PROTOCOL, resize};

use super::pod_host::{exited, process};
use super::test_host::TestHost;

const ATTACH: (&str, &str) = ("attach?stdin=true&stdout=true", PROTOCOLS[0]);

fn input(text: &'static str) -> ChannelFrame {
    ChannelFrame::Data(STDIN, text.into())
}

pub(crate) fn the_unversioned_protocol_reports_only_failures() {
    let host = TestHost::started();
    let main = process("main", "exec sleep 1000", json!({}));
    host.start_pod("Never", json!({"containers": [main]}));
    host.until_state("p", "Running");
    for protocol in [UNVERSIONED_PROTOCOL, ""] {
        let exec = |command: &str| {
            let request = format!("exec?stdout=1&command={command}");
            host.stream("p", (&request, protocol), &[])
        };
        assert_eq!(exec("echo&command=hello"), ["", "hello\n", "", ""]);
        assert_eq!(exec("false")[3], "command terminated with exit code 1");
    }
}

pub(crate) fn stdin_once_ends_with_the_input_of_the_first_client() {
    let host = TestHost::started();
    let fields = json!({"stdin": true, "stdinOnce": true});
    let main = process("main", "cat; echo end", fields);
    host.start_pod("Never", json!({"containers": [main]}));
    host.until_state("p", "Running");
    let frames = [input("hello\n"), ChannelFrame::End(STDIN)];
    assert_eq!(host.stream("p", ATTACH, &frames)[1], "hello\nend\n");
    host.until_state("p", "Finished");
}

pub(crate) fn attach_reaches_the_terminal_and_ends_with_its_container() {
    let host = TestHost::started();
    let script = "read word; echo $word $TERM $(stty size < /dev/tty); exit 3";
    let containers = [
        process("main", script, json!({"stdin": true, "tty": true})),
        process("other", "exec sleep 1000", json!({})),
    ];
    host.start_pod("Never", json!({"containers": containers}));
    host.until_state("p", "Running");
    host.until_instance("main", 0);
    let request = format!("{}&tty=true", ATTACH.0);
    let frames = [resize(100, 40), input("hello\n")];
    let output = host.stream("p", (&request, ATTACH.1), &frames);
    assert_eq!(output[1], "hello\r\nhello xterm 40 100\r\n");
    host.until_container("main", &exited(3));
}

pub(crate) fn attach_ends_with_its_input_and_leaves_stdin_open() {
    let host = TestHost::started();
    let main = process("main", "cat > lines", json!({"stdin": true}));
    host.start_pod("Never", json!({"containers": [main]}));
    host.until_instance("main", 0);
    host.until_state("p", "Running");
    for word in ["one\n", "two\n"] {
        host.stream("p", ATTACH, &[input(word), ChannelFrame::End(STDIN)]);
    }
    host.until_file("lines", "one two");
}

pub(crate) fn a_forwarded_connection_ends_by_closing_the_websocket() {
    let host = TestHost::started();
    let main = process("main", "exec sleep 1000", json!({}));
    host.start_pod("Never", json!({"containers": [main]}));
    host.until_instance("main", 0);
    host.until_state("p", "Running");
    // The Pod uses the host's network.
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    thread::spawn(move || listener.accept().unwrap().0.write_all(b"hello").unwrap());
    let request = format!("portforward?ports={port}");
    let channels = host.stream("p", (&request, PROTOCOLS[0]), &[]);
    assert!(channels[0].ends_with("hello"), "{channels:?}");
}
