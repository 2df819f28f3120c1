//! Fuzzes the HTTP/2 server session with frames in chunks of any size. The server must respond,
//! reject or close, and must not send or buffer much more than it receives.

use bytes::Bytes;
use http::{HeaderMap, StatusCode};
use stoa_http2::session::{Event, Http2Session};

/// The client preface and an empty SETTINGS frame.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

/// Size of each response body.
const RESPONSE_BYTES: usize = 100;

/// Maximum amplification: a nine-byte frame causes at most one response, with headers and one DATA
/// frame.
const AMPLIFICATION_MAX: usize = 64;

/// The first byte sets the chunk size for the rest of the input.
pub(super) fn feed(data: &[u8]) {
    let Some((&size, data)) = data.split_first() else {
        return;
    };
    let mut out = Vec::new();
    let mut session = Http2Session::new(&mut out);
    let output = out.len();
    let input = [PREFACE, data].concat();
    let mut rest: Vec<u8> = Vec::new();
    for piece in input.chunks(usize::from(size) + 1) {
        rest.extend_from_slice(piece);
        let mut left = &rest[..];
        loop {
            let mut event = None;
            match session.process_frame(&mut left, &mut out, &mut event) {
                Ok(true) => event
                    .into_iter()
                    .for_each(|event| handle_event(event, &mut session, &mut out)),
                Ok(false) => break,
                Err(reason) => return session.fail(reason, &mut out),
            }
        }
        // At most one incomplete frame is buffered.
        assert!(left.len() < 9 + (16 << 10));
        rest = left.to_vec();
    }
    assert!(
        out.len() <= output + AMPLIFICATION_MAX * input.len(),
        "{} bytes for {}",
        out.len(),
        input.len()
    );
    session.ping(&mut out);
    session.go_away(&mut out);
}

fn handle_event(event: Event, session: &mut Http2Session, out: &mut Vec<u8>) {
    match event {
        Event::Request {
            stream, end_stream, ..
        } if end_stream => respond(stream, session, out),
        Event::Data {
            stream,
            data,
            end_stream,
        } => {
            session.release_capacity(stream, data.len(), out);
            if end_stream {
                respond(stream, session, out);
            }
        }
        Event::Request { .. } | Event::Reset { .. } | Event::WindowUpdate { .. } => {}
    }
}

fn respond(stream: u32, session: &mut Http2Session, out: &mut Vec<u8>) {
    session.respond(stream, (StatusCode::OK, &HeaderMap::new()), false, out);
    let mut piece = Bytes::from_static(&[b'.'; RESPONSE_BYTES]);
    session.send_data(stream, &mut piece, true, out);
}
