//! Frame-by-frame tests of a session.

use bytes::Bytes;
use http::{HeaderMap, StatusCode};

use super::{ABUSE_BUDGET, Event, Http2Session, RECEIVE_WINDOW};
use crate::frame::{self, Http2ErrorCode, Http2FrameHeader};

/// `:method GET`, `:scheme https`, `:path /`.
const GET: &[u8] = &[0x82, 0x87, 0x84];
const POST: &[u8] = &[0x83, 0x87, 0x84];

const END_FLAGS: u8 = frame::END_HEADERS | frame::END_STREAM;

/// A session and what it has sent.
struct Http2SessionFixture {
    session: Http2Session,
    out: Vec<u8>,
}

impl Http2SessionFixture {
    fn new() -> Self {
        let mut out = Vec::new();
        Self {
            session: Http2Session::new(&mut out),
            out,
        }
    }

    /// A session that has received preface and settings.
    fn open() -> Self {
        let mut talk = Self::new();
        talk.feed_bytes(frame::PREFACE).unwrap();
        talk.feed_frame(frame::SETTINGS, 0, 0, &[]).unwrap();
        talk.out.clear();
        talk
    }

    /// Feeds the bytes one at a time and returns the events.
    fn feed_bytes(&mut self, bytes: &[u8]) -> Result<Vec<Event>, Http2ErrorCode> {
        let mut events = Vec::new();
        let mut come = Vec::new();
        for byte in bytes {
            come.push(*byte);
            let mut rest = &come[..];
            let mut event = None;
            while self
                .session
                .process_frame(&mut rest, &mut self.out, &mut event)?
            {
                events.extend(event.take());
            }
            come = rest.to_vec();
        }
        assert!(come.is_empty(), "every byte is part of something");
        Ok(events)
    }

    fn feed_frame(
        &mut self,
        kind: u8,
        flags: u8,
        stream: u32,
        payload: &[u8],
    ) -> Result<Vec<Event>, Http2ErrorCode> {
        let mut bytes = Vec::new();
        frame::write(&mut bytes, kind, flags, stream, payload);
        self.feed_bytes(&bytes)
    }

    /// Returns the frames sent since the last call: type, flags, stream, length.
    fn sent(&mut self) -> Vec<(u8, u8, u32, usize)> {
        let out = std::mem::take(&mut self.out);
        let mut rest = &out[..];
        let mut frames = Vec::new();
        while let Some(head) = Http2FrameHeader::parse(rest) {
            frames.push((head.kind, head.flags, head.stream, head.length));
            rest = &rest[frame::HEADER_BYTES + head.length..];
        }
        frames
    }

    fn respond(&mut self, stream: u32, body: &'static [u8]) {
        let head = (StatusCode::OK, &HeaderMap::new());
        self.session
            .respond(stream, head, body.is_empty(), &mut self.out);
        let mut chunk = Bytes::from_static(body);
        if !body.is_empty() {
            self.session
                .send_data(stream, &mut chunk, true, &mut self.out);
        }
    }
}

#[test]
fn a_request_and_its_response() {
    let mut talk = Http2SessionFixture::open();
    let events = talk.feed_frame(frame::HEADERS, END_FLAGS, 1, GET).unwrap();
    let [
        Event::Request {
            stream: 1,
            head,
            end_stream: true,
        },
    ] = &events[..]
    else {
        panic!("{events:?}");
    };
    assert_eq!(head.request.uri(), "/");
    talk.respond(1, b"abc");
    let sent = talk.sent();
    assert_eq!(sent[0], (frame::HEADERS, frame::END_HEADERS, 1, 2));
    assert_eq!(sent[1], (frame::DATA, frame::END_STREAM, 1, 3));
    assert!(talk.session.is_idle());
}

#[test]
fn the_body_must_match_content_length() {
    // :method POST, ..., content-length: 3
    let sized = [POST, &[0x0f, 0x0d, 1, b'3']].concat();
    for (head, chunks, expected) in [
        (POST, &["abc", "d"][..], 2),
        (&sized[..], &["ab", "c"], 2),
        (&sized[..], &["abc", "d"], 1),
        (&sized[..], &["a", "b"], 1),
    ] {
        let mut talk = Http2SessionFixture::open();
        talk.feed_frame(frame::HEADERS, frame::END_HEADERS, 1, head)
            .unwrap();
        let mut came = 0;
        for (n, chunk) in chunks.iter().enumerate() {
            let end = u8::from(n + 1 == chunks.len());
            for event in talk
                .feed_frame(frame::DATA, end, 1, chunk.as_bytes())
                .unwrap()
            {
                came += usize::from(matches!(event, Event::Data { .. }));
            }
        }
        assert_eq!(came, expected, "{chunks:?}");
        let is_reset = talk
            .sent()
            .iter()
            .any(|(kind, ..)| *kind == frame::RST_STREAM);
        assert_eq!(is_reset, expected < 2, "{chunks:?}");
    }
}

#[test]
fn nothing_is_sent_beyond_the_windows() {
    let mut talk = Http2SessionFixture::open();
    let narrow = [0, 4, 0, 0, 0, 5];
    talk.feed_frame(frame::SETTINGS, 0, 0, &narrow).unwrap();
    talk.feed_frame(frame::HEADERS, END_FLAGS, 1, GET).unwrap();
    let head = (StatusCode::OK, &HeaderMap::new());
    talk.session.respond(1, head, false, &mut talk.out);
    talk.sent();
    let mut chunk = Bytes::from_static(b"abcdefgh");
    talk.session.send_data(1, &mut chunk, true, &mut talk.out);
    assert_eq!(
        (&chunk[..], talk.session.send_capacity(1)),
        (&b"fgh"[..], 0)
    );
    talk.session.send_data(1, &mut chunk, true, &mut talk.out);
    assert_eq!(talk.sent(), [(frame::DATA, 0, 1, 5)]);
    let events = talk
        .feed_frame(frame::WINDOW_UPDATE, 0, 1, &[0, 0, 0, 9])
        .unwrap();
    assert!(matches!(
        events[..],
        [Event::WindowUpdate { stream: Some(1) }]
    ));
    talk.session.send_data(1, &mut chunk, true, &mut talk.out);
    assert_eq!(talk.sent(), [(frame::DATA, frame::END_STREAM, 1, 3)]);
    let over = talk.feed_frame(frame::WINDOW_UPDATE, 0, 0, &[0x7f, 0xff, 0xff, 0xff]);
    assert_eq!(over.unwrap_err(), Http2ErrorCode::FlowControl);
}

#[test]
fn reading_the_body_reopens_the_window() {
    let mut talk = Http2SessionFixture::open();
    talk.feed_frame(frame::HEADERS, frame::END_HEADERS, 1, POST)
        .unwrap();
    let chunk = vec![0; frame::DEFAULT_PAYLOAD_MAX];
    let chunks = RECEIVE_WINDOW as usize / chunk.len();
    let send = |talk: &mut Http2SessionFixture| {
        let mut bytes = Vec::new();
        frame::write(&mut bytes, frame::DATA, 0, 1, &chunk);
        let mut event = None;
        talk.session
            .process_frame(&mut &bytes[..], &mut talk.out, &mut event)
    };
    for _ in 0..chunks {
        assert_eq!(send(&mut talk), Ok(true));
    }
    assert!(talk.sent().is_empty(), "nothing was read yet");
    talk.session
        .release_capacity(1, RECEIVE_WINDOW as usize / 2, &mut talk.out);
    let granted = [
        (frame::WINDOW_UPDATE, 0, 0, 4),
        (frame::WINDOW_UPDATE, 0, 1, 4),
    ];
    assert_eq!(talk.sent(), granted);
    for _ in 0..chunks / 2 {
        assert_eq!(send(&mut talk), Ok(true));
    }
    assert_eq!(
        talk.feed_frame(frame::DATA, 0, 1, b"x").unwrap_err(),
        Http2ErrorCode::FlowControl
    );
}

#[test]
fn protocol_violations_close_the_connection() {
    type Run = fn(&mut Http2SessionFixture) -> Result<Vec<Event>, Http2ErrorCode>;
    let cases: [(&str, Http2ErrorCode, Run); 12] = [
        ("a server's stream", Http2ErrorCode::Protocol, |talk| {
            talk.feed_frame(frame::HEADERS, END_FLAGS, 2, GET)
        }),
        (
            "headers of the connection",
            Http2ErrorCode::Protocol,
            |talk| talk.feed_frame(frame::HEADERS, END_FLAGS, 0, GET),
        ),
        ("data of no stream", Http2ErrorCode::Protocol, |talk| {
            talk.feed_frame(frame::DATA, 0, 5, b"x")
        }),
        ("a promise", Http2ErrorCode::Protocol, |talk| {
            talk.feed_frame(frame::PUSH_PROMISE, 0, 1, &[0; 4])
        }),
        (
            "settings of five bytes",
            Http2ErrorCode::FrameSize,
            |talk| talk.feed_frame(frame::SETTINGS, 0, 0, &[0; 5]),
        ),
        ("a push", Http2ErrorCode::Protocol, |talk| {
            talk.feed_frame(frame::SETTINGS, 0, 0, &[0, 2, 0, 0, 0, 2])
        }),
        ("a ping of seven bytes", Http2ErrorCode::FrameSize, |talk| {
            talk.feed_frame(frame::PING, 0, 0, &[0; 7])
        }),
        ("a window of nothing", Http2ErrorCode::Protocol, |talk| {
            talk.feed_frame(frame::WINDOW_UPDATE, 0, 0, &[0; 4])
        }),
        (
            "a continuation of nothing",
            Http2ErrorCode::Protocol,
            |talk| talk.feed_frame(frame::CONTINUATION, frame::END_HEADERS, 1, GET),
        ),
        ("something between", Http2ErrorCode::Protocol, |talk| {
            talk.feed_frame(frame::HEADERS, frame::END_STREAM, 1, GET)?;
            talk.feed_frame(frame::PING, 0, 0, &[0; 8])
        }),
        ("half a field", Http2ErrorCode::Compression, |talk| {
            talk.feed_frame(frame::HEADERS, END_FLAGS, 1, &[0, 9])
        }),
        ("padding beyond all", Http2ErrorCode::Protocol, |talk| {
            talk.feed_frame(frame::HEADERS, END_FLAGS, 3, GET)?;
            talk.feed_frame(frame::DATA, frame::PADDED, 3, &[9, 0])
        }),
    ];
    for (what, reason, run) in cases {
        assert_eq!(
            run(&mut Http2SessionFixture::open()).unwrap_err(),
            reason,
            "{what}"
        );
    }
    assert_eq!(
        Http2SessionFixture::new()
            .feed_bytes(b"GET / HTTP/1.1\r\n")
            .unwrap_err(),
        Http2ErrorCode::Protocol
    );
    let mut talk = Http2SessionFixture::new();
    talk.feed_bytes(frame::PREFACE).unwrap();
    assert_eq!(
        talk.feed_frame(frame::PING, 0, 0, &[0; 8]).unwrap_err(),
        Http2ErrorCode::Protocol
    );
}

#[test]
fn useless_frames_exhaust_the_abuse_budget() {
    let streams = || (0..).map(|n| 2 * n + 1);
    let resets = |talk: &mut Http2SessionFixture, stream| {
        talk.feed_frame(frame::HEADERS, END_FLAGS, stream, GET)?;
        talk.feed_frame(frame::RST_STREAM, 0, stream, &[0; 4])
    };
    let mut talk = Http2SessionFixture::open();
    let cut = streams().find_map(|stream| resets(&mut talk, stream).err());
    assert_eq!(cut, Some(Http2ErrorCode::EnhanceYourCalm));
    let mut talk = Http2SessionFixture::open();
    for stream in streams().take(ABUSE_BUDGET as usize * 4) {
        match stream % 4 {
            1 => drop(resets(&mut talk, stream).unwrap()),
            _ => {
                talk.feed_frame(frame::HEADERS, END_FLAGS, stream, GET)
                    .unwrap();
                talk.respond(stream, b"");
            }
        }
    }
    let mut talk = Http2SessionFixture::open();
    talk.feed_frame(frame::HEADERS, frame::END_HEADERS, 1, POST)
        .unwrap();
    let cut = (0..=ABUSE_BUDGET).find_map(|_| talk.feed_frame(frame::DATA, 0, 1, b"").err());
    assert_eq!(cut, Some(Http2ErrorCode::EnhanceYourCalm));
    let mut talk = Http2SessionFixture::open();
    talk.feed_frame(frame::HEADERS, 0, 1, GET).unwrap();
    let cut = (0..100).find_map(|_| talk.feed_frame(frame::CONTINUATION, 0, 1, b"").err());
    assert_eq!(cut, Some(Http2ErrorCode::EnhanceYourCalm));
}

#[test]
fn goaway_lets_in_flight_requests_finish() {
    let mut talk = Http2SessionFixture::open();
    talk.feed_frame(frame::HEADERS, END_FLAGS, 1, GET).unwrap();
    talk.session.go_away(&mut talk.out);
    let goaway = (frame::GOAWAY, 0, 0, 8);
    assert_eq!(talk.sent(), [goaway, (frame::PING, 0, 0, 8)]);
    assert_eq!(
        talk.feed_frame(frame::HEADERS, END_FLAGS, 3, GET)
            .unwrap()
            .len(),
        1,
        "it had not heard yet"
    );
    talk.feed_frame(frame::PING, frame::ACK, 0, b"farewell")
        .unwrap();
    assert_eq!(talk.sent(), [goaway]);
    assert_eq!(
        talk.feed_frame(frame::HEADERS, END_FLAGS, 5, GET)
            .unwrap()
            .len(),
        0,
        "too late"
    );
    talk.respond(1, b"");
    assert!(!talk.session.is_drained());
    talk.respond(3, b"");
    assert!(talk.session.is_drained());
    let mut talk = Http2SessionFixture::new();
    talk.session.go_away(&mut talk.out);
    assert!(
        talk.session.is_drained(),
        "who has said nothing misses nothing"
    );
}
