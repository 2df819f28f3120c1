//! Frame-level tests of the client session.

use bytes::Bytes;
use http::Method;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use stoa_http2::frame::{self, HEADER_BYTES, Http2ErrorCode, Http2FrameHeader};

use super::{CONNECTION_WINDOW, Event, Http2ClientSession, STREAM_WINDOW};
use crate::api::http2_client::{BenchRequest, JSON};

/// HPACK blocks: `:status 200`, `:status 404`, and a `date` trailer.
const OK: &[u8] = &[0x88];
const NOT_FOUND: &[u8] = &[0x8d];
const TRAILER: &[u8] = &[0x0f, 0x12, 1, b'1'];

const END_FLAGS: u8 = frame::END_HEADERS | frame::END_STREAM;

/// A session and its output.
struct SessionFixture {
    session: Http2ClientSession,
    out: Vec<u8>,
}

impl SessionFixture {
    /// Creates a session that has not received SETTINGS.
    fn new() -> Self {
        let mut out = Vec::new();
        let session = Http2ClientSession::new("a:1", &mut out);
        Self { session, out }
    }

    /// Creates a session that has received these settings.
    fn open(settings: &[(u16, u32)]) -> Self {
        let mut talk = Self::new();
        talk.settings(settings);
        talk.out.clear();
        talk
    }

    fn settings(&mut self, settings: &[(u16, u32)]) {
        let mut payload = Vec::new();
        for (name, value) in settings {
            payload.extend(name.to_be_bytes());
            payload.extend(value.to_be_bytes());
        }
        assert_eq!(
            self.receive(frame::SETTINGS, 0, 0, &payload),
            Ok(Vec::new())
        );
    }

    fn get(&mut self) -> Option<u32> {
        let request = BenchRequest::get("/".to_owned());
        self.session.send(request, &mut self.out)
    }

    fn post(&mut self, bytes: usize) -> Option<u32> {
        let body = Bytes::from(vec![b'x'; bytes]);
        let request = BenchRequest::new(Method::POST, "/".to_owned(), JSON, body);
        self.session.send(request, &mut self.out)
    }

    /// Feeds the bytes to the session and returns the events as text.
    fn feed(&mut self, bytes: &[u8]) -> Result<Vec<String>, Http2ErrorCode> {
        let mut rest = bytes;
        let mut events = Vec::new();
        while let Some(event) = self.session.next(&mut rest, &mut self.out)? {
            events.push(describe(&event));
        }
        assert!(rest.is_empty(), "every byte is part of something");
        Ok(events)
    }

    fn receive(
        &mut self,
        kind: u8,
        flags: u8,
        stream: u32,
        payload: &[u8],
    ) -> Result<Vec<String>, Http2ErrorCode> {
        let mut bytes = Vec::new();
        frame::write(&mut bytes, kind, flags, stream, payload);
        self.feed(&bytes)
    }

    /// Returns the frames sent since the last call: type, flags, stream, length.
    fn sent(&mut self) -> Vec<(u8, u8, u32, usize)> {
        let out = std::mem::take(&mut self.out);
        let mut rest = &out[..];
        let mut frames = Vec::new();
        while let Some(head) = Http2FrameHeader::parse(rest) {
            frames.push((head.kind, head.flags, head.stream, head.length));
            rest = &rest[HEADER_BYTES + head.length..];
        }
        frames
    }

    /// Like `sent`, but returns only type and stream.
    fn kinds(&mut self) -> Vec<(u8, u32)> {
        let sent = self.sent().into_iter();
        sent.map(|(kind, _, stream, _)| (kind, stream)).collect()
    }
}

fn describe(event: &Event<'_>) -> String {
    match event {
        Event::Headers {
            stream,
            status,
            end_stream,
        } => format!("{stream} head {} {end_stream}", status.as_u16()),
        Event::Data {
            stream,
            data,
            end_stream,
        } => {
            format!(
                "{stream} data {} {end_stream}",
                String::from_utf8_lossy(data)
            )
        }
        Event::Reset { stream, code } => format!("{stream} reset {code}"),
        Event::GoAway { last, code } => format!("left {last} {code}"),
    }
}

#[test]
fn client_starts_with_preface_and_settings() {
    let mut talk = SessionFixture::new();
    assert!(talk.out.starts_with(frame::PREFACE));
    talk.out.drain(..frame::PREFACE.len());
    let expected = [(frame::SETTINGS, 0, 0, 12), (frame::WINDOW_UPDATE, 0, 0, 4)];
    assert_eq!(talk.sent(), expected);
    assert_eq!(talk.get(), Some(1), "nothing was heard, which is no matter");
    talk.settings(&[(1, 0), (9, 9)]);
    let ack = (frame::SETTINGS, frame::ACK, 0, 0);
    assert_eq!(talk.sent()[1..], [ack]);
}

#[test]
fn responses_produce_events() {
    let mut talk = SessionFixture::open(&[]);
    for stream in [1, 3, 5, 7] {
        assert_eq!(talk.get(), Some(stream));
    }
    let head = talk.sent()[0];
    assert_eq!((head.0, head.1, head.2), (frame::HEADERS, END_FLAGS, 1));
    let ends = frame::END_HEADERS;
    let mut bytes = Vec::new();
    frame::write(&mut bytes, frame::HEADERS, ends, 1, OK);
    frame::write(&mut bytes, frame::HEADERS, END_FLAGS, 3, NOT_FOUND);
    frame::write(&mut bytes, frame::DATA, 0, 1, b"a");
    frame::write(&mut bytes, frame::DATA, frame::PADDED | 1, 1, b"\x02b\0\0");
    // Headers split over two frames, then a response with a 1xx prefix and trailers.
    frame::write(&mut bytes, frame::HEADERS, 0, 5, b"\x08\x03");
    frame::write(&mut bytes, frame::CONTINUATION, ends, 5, b"201");
    frame::write(&mut bytes, frame::HEADERS, ends, 7, b"\x08\x03103");
    frame::write(&mut bytes, frame::HEADERS, ends, 7, OK);
    frame::write(&mut bytes, frame::DATA, 0, 7, b"");
    frame::write(&mut bytes, frame::HEADERS, END_FLAGS, 7, TRAILER);
    frame::write(&mut bytes, frame::DATA, 1, 5, b"");
    frame::write(&mut bytes, 77, 0, 0, b"?");
    let expected = [
        "1 head 200 false",
        "3 head 404 true",
        "1 data a false",
        "1 data b true",
        "5 head 201 false",
        "7 head 200 false",
        "7 data  true",
        "5 data  true",
    ];
    assert_eq!(talk.feed(&bytes).unwrap(), expected);
    assert!(talk.sent().is_empty() && talk.session.streams.is_empty());
}

#[test]
fn nothing_is_sent_beyond_the_windows() {
    let mut talk = SessionFixture::open(&[(4, 5)]);
    talk.post(8);
    assert_eq!(talk.sent()[1..], [(frame::DATA, 0, 1, 5)]);
    talk.receive(frame::WINDOW_UPDATE, 0, 1, &[0, 0, 0, 9])
        .unwrap();
    assert_eq!(talk.sent(), [(frame::DATA, 1, 1, 3)]);
    // Enlarge all stream windows. The connection window then runs out: 65,535 bytes, of which eight
    // are used.
    talk.post(100_000);
    talk.sent();
    talk.settings(&[(4, 1 << 20)]);
    let lengths = |talk: &mut SessionFixture| -> Vec<usize> {
        let sent = talk.sent().into_iter();
        sent.filter(|frame| frame.0 == frame::DATA)
            .map(|frame| frame.3)
            .collect()
    };
    let most = frame::DEFAULT_PAYLOAD_MAX;
    assert_eq!(lengths(&mut talk), [most, most, most, most - 1 - 8 - 5]);
    talk.post(1);
    assert!(lengths(&mut talk).is_empty());
    talk.receive(frame::WINDOW_UPDATE, 0, 0, &[1, 0, 0, 0])
        .unwrap();
    assert_eq!(
        lengths(&mut talk),
        [most, most, 100_000 - 6 * most + 14 - 5, 1]
    );
    // Shrinking a window can make it negative.
    talk.settings(&[(4, 10)]);
    talk.post(20);
    assert_eq!(lengths(&mut talk), [10]);
    talk.settings(&[(4, 2)]);
    talk.receive(frame::WINDOW_UPDATE, 0, 7, &[0, 0, 0, 8])
        .unwrap();
    assert!(lengths(&mut talk).is_empty());
    talk.receive(frame::WINDOW_UPDATE, 0, 7, &[0, 0, 0, 4])
        .unwrap();
    assert_eq!(lengths(&mut talk), [4]);
    let largest = [0x7f, 0xff, 0xff, 0xff];
    assert_eq!(
        talk.receive(frame::WINDOW_UPDATE, 0, 7, &largest),
        Ok(Vec::new())
    );
    assert_eq!(lengths(&mut talk), [6]);
    let over = talk.receive(frame::WINDOW_UPDATE, 0, 7, &largest);
    assert_eq!(over.unwrap(), ["7 reset 3"]);
    let over = talk.receive(frame::WINDOW_UPDATE, 0, 0, &largest);
    assert_eq!(over, Err(Http2ErrorCode::FlowControl));
}

#[test]
fn concurrent_stream_limit_is_respected() {
    let mut talk = SessionFixture::open(&[(3, 2)]);
    let requested: Vec<_> = (0..5).map(|_| talk.get()).collect();
    assert_eq!(requested, [1, 3, 5, 7, 9].map(Some));
    assert_eq!(talk.kinds(), [(frame::HEADERS, 1), (frame::HEADERS, 3)]);
    let early = talk.receive(frame::HEADERS, END_FLAGS, 5, OK);
    assert_eq!(early, Err(Http2ErrorCode::Protocol), "5 was not begun");
    talk.session.cancel(5, &mut talk.out);
    assert!(talk.kinds().is_empty(), "the server never heard of it");
    talk.receive(frame::HEADERS, END_FLAGS, 3, OK).unwrap();
    assert_eq!(talk.kinds(), [(frame::HEADERS, 7)]);
    talk.session.cancel(1, &mut talk.out);
    assert_eq!(talk.kinds(), [(frame::RST_STREAM, 1), (frame::HEADERS, 9)]);
    assert_eq!(talk.get(), Some(11));
    assert!(talk.kinds().is_empty());
    talk.settings(&[(3, 3)]);
    assert_eq!(talk.kinds(), [(frame::SETTINGS, 0), (frame::HEADERS, 11)]);
}

#[test]
fn received_data_replenishes_the_window() {
    let mut talk = SessionFixture::open(&[]);
    talk.get();
    talk.receive(frame::HEADERS, frame::END_HEADERS, 1, OK)
        .unwrap();
    talk.out.clear();
    let piece = vec![0; frame::DEFAULT_PAYLOAD_MAX];
    let mut granted = [0, 0];
    let pieces = 3 * CONNECTION_WINDOW as usize / 4 / piece.len();
    for _ in 0..pieces {
        let mut bytes = Vec::new();
        frame::write(&mut bytes, frame::DATA, 0, 1, &piece);
        let mut rest = &bytes[..];
        while talk
            .session
            .next(&mut rest, &mut talk.out)
            .unwrap()
            .is_some()
        {}
        for frame in talk.out.chunks(HEADER_BYTES + 4) {
            let head = Http2FrameHeader::parse(frame).unwrap();
            granted[head.stream as usize] += frame::parse_u32(&frame[HEADER_BYTES..]).unwrap();
        }
        talk.out.clear();
    }
    let came = pieces * piece.len();
    assert_eq!(granted[0], CONNECTION_WINDOW / 2);
    assert_eq!(
        granted[1] as usize,
        came / (STREAM_WINDOW as usize / 2) * (STREAM_WINDOW as usize / 2)
    );
}

#[test]
fn streams_can_be_reset_or_cancelled() {
    let mut talk = SessionFixture::open(&[(4, 5)]);
    for _ in 0..6 {
        talk.post(8);
    }
    talk.out.clear();
    let ends = frame::END_HEADERS;
    let [cancel, one] = [&[0, 0, 0, 8], &[0, 0, 0, 1]];
    for (stream, kind, flags, payload, event, reported) in [
        (1, frame::RST_STREAM, 0, &cancel[..], "1 reset 8", None),
        (
            3,
            frame::DATA,
            0,
            b"x",
            "3 reset 1",
            Some(Http2ErrorCode::Protocol),
        ),
        (
            5,
            frame::HEADERS,
            ends,
            TRAILER,
            "5 reset 1",
            Some(Http2ErrorCode::Protocol),
        ),
        (
            7,
            frame::HEADERS,
            ends,
            b"\x88\x88",
            "7 reset 1",
            Some(Http2ErrorCode::Protocol),
        ),
        (
            9,
            frame::WINDOW_UPDATE,
            0,
            &[0; 4],
            "9 reset 1",
            Some(Http2ErrorCode::Protocol),
        ),
        // The response arrives before the body is fully sent, so the rest is cancelled.
        (
            11,
            frame::HEADERS,
            END_FLAGS,
            OK,
            "11 head 200 true",
            Some(Http2ErrorCode::Cancel),
        ),
    ] {
        assert_eq!(talk.receive(kind, flags, stream, payload).unwrap(), [event]);
        let mut expected = Vec::new();
        if let Some(reason) = reported {
            frame::write_rst_stream(&mut expected, stream, reason);
        }
        assert_eq!(talk.out, expected, "{stream}");
        talk.out.clear();
    }
    // Frames that were in flight are ignored.
    for stream in [1, 3, 5, 7, 9, 11] {
        for (kind, flags, payload) in [
            (frame::HEADERS, ends, OK),
            (frame::DATA, 0, b"x"),
            (frame::WINDOW_UPDATE, 0, one),
            (frame::RST_STREAM, 0, cancel),
        ] {
            assert_eq!(talk.receive(kind, flags, stream, payload), Ok(Vec::new()));
        }
    }
    assert!(talk.out.is_empty() && talk.session.streams.is_empty());
}

#[test]
fn ping_and_goaway_are_handled() {
    let mut talk = SessionFixture::open(&[(3, 2)]);
    for _ in 0..3 {
        talk.get();
    }
    talk.out.clear();
    talk.receive(frame::PING, 0, 0, &[7; 8]).unwrap();
    talk.receive(frame::PING, frame::ACK, 0, &[7; 8]).unwrap();
    assert_eq!(talk.sent(), [(frame::PING, frame::ACK, 0, 8)]);
    // The third request was never sent, so it fails even if the GOAWAY covers all streams.
    let all = talk.receive(frame::GOAWAY, 0, 0, &[0x7f, 0xff, 0xff, 0xff, 0, 0, 0, 0]);
    assert_eq!(all.unwrap(), ["left 3 0"]);
    assert_eq!(talk.get(), None);
    let last = talk.receive(frame::GOAWAY, 0, 0, &[0, 0, 0, 1, 0, 0, 0, 2, b'?']);
    assert_eq!(last.unwrap(), ["left 1 2"]);
    let response = talk.receive(frame::HEADERS, END_FLAGS, 1, OK).unwrap();
    assert_eq!(response, ["1 head 200 true"]);
    assert_eq!(
        talk.receive(frame::HEADERS, END_FLAGS, 3, OK),
        Ok(Vec::new())
    );
}

/// An invalid frame: description, expected error, type, flags, stream and payload.
type InvalidFrame = (&'static str, Http2ErrorCode, u8, u8, u32, &'static [u8]);

#[rustfmt::skip]
const INVALID_FRAMES: [InvalidFrame; 17] = [
    ("a promise", Http2ErrorCode::Protocol, frame::PUSH_PROMISE, 0, 1, &[0; 4]),
    ("a stream of the server", Http2ErrorCode::Protocol, frame::HEADERS, END_FLAGS, 2, OK),
    ("a stream of nobody", Http2ErrorCode::Protocol, frame::HEADERS, END_FLAGS, 3, OK),
    ("data of nobody", Http2ErrorCode::Protocol, frame::DATA, 0, 3, b"x"),
    ("data of the connection", Http2ErrorCode::Protocol, frame::DATA, 0, 0, b"x"),
    ("settings of a stream", Http2ErrorCode::Protocol, frame::SETTINGS, 0, 1, b""),
    ("settings of five bytes", Http2ErrorCode::FrameSize, frame::SETTINGS, 0, 0, &[0; 5]),
    ("a push", Http2ErrorCode::Protocol, frame::SETTINGS, 0, 0, &[0, 2, 0, 0, 0, 1]),
    ("a window beyond all", Http2ErrorCode::FlowControl, frame::SETTINGS, 0, 0, &[0, 4, 0x80, 0, 0, 0]),
    ("small frames", Http2ErrorCode::Protocol, frame::SETTINGS, 0, 0, &[0, 5, 0, 0, 0, 1]),
    ("settings with their echo", Http2ErrorCode::FrameSize, frame::SETTINGS, frame::ACK, 0, &[0; 6]),
    ("a ping of seven bytes", Http2ErrorCode::FrameSize, frame::PING, 0, 0, &[0; 7]),
    ("a window of nothing", Http2ErrorCode::Protocol, frame::WINDOW_UPDATE, 0, 0, &[0; 4]),
    ("a farewell of seven bytes", Http2ErrorCode::FrameSize, frame::GOAWAY, 0, 0, &[0; 7]),
    ("a continuation of nothing", Http2ErrorCode::Protocol, frame::CONTINUATION, frame::END_HEADERS, 1, OK),
    ("half a field", Http2ErrorCode::Compression, frame::HEADERS, END_FLAGS, 1, &[0, 9]),
    ("padding beyond all", Http2ErrorCode::Protocol, frame::DATA, frame::PADDED, 1, &[9, 0]),
];

#[test]
fn invalid_frames_close_the_connection() {
    for (what, reason, kind, flags, stream, payload) in INVALID_FRAMES {
        let mut talk = SessionFixture::open(&[]);
        talk.get();
        let received = talk.receive(kind, flags, stream, payload);
        assert_eq!(received, Err(reason), "{what}");
    }
}

#[test]
fn out_of_order_frames_close_the_connection() {
    let mut talk = SessionFixture::new();
    let first = talk.receive(frame::PING, 0, 0, &[0; 8]);
    assert_eq!(first, Err(Http2ErrorCode::Protocol), "settings come first");
    let headers = || {
        let mut talk = SessionFixture::open(&[]);
        talk.get();
        talk.receive(frame::HEADERS, 0, 1, OK).unwrap();
        talk
    };
    let between = headers().receive(frame::DATA, 0, 1, b"x");
    assert_eq!(between, Err(Http2ErrorCode::Protocol), "something between");
    let mut talk = headers();
    let endless = (0..100).find_map(|_| talk.receive(frame::CONTINUATION, 0, 1, b"").err());
    assert_eq!(
        endless,
        Some(Http2ErrorCode::EnhanceYourCalm),
        "headers without end"
    );
}

/// Returns random server output for streams 1 to 7, partly corrupted.
fn transcript(random: &mut StdRng) -> Vec<u8> {
    let mut bytes = Vec::new();
    frame::write(&mut bytes, frame::SETTINGS, 0, 0, &[]);
    for _ in 0..random.random_range(1..40) {
        let stream = random.random_range(0..4) * 2 + 1;
        let long = vec![b'y'; random.random_range(0..300)];
        let block: &[u8] =
            [OK, NOT_FOUND, TRAILER, b"\x40\x01a\x01b", b"\xbe"][random.random_range(0..5)];
        let flags = u8::from(random.random_bool(0.2));
        let (kind, flags, stream, payload) = match random.random_range(0..12) {
            0..4 => (frame::HEADERS, flags | frame::END_HEADERS, stream, block),
            4..8 => (frame::DATA, flags, stream, &long[..]),
            8 => (
                frame::DATA,
                flags | frame::PADDED,
                stream,
                &b"\x02abc\0\0"[..],
            ),
            9 => (frame::PING, 0, 0, &[1; 8][..]),
            10 => (frame::WINDOW_UPDATE, 0, 0, &[0, 0, 1, 0][..]),
            _ => (frame::SETTINGS, 0, 0, &[0, 4, 0, 1, 0, 0][..]),
        };
        frame::write(&mut bytes, kind, flags, stream, payload);
    }
    if random.random_bool(0.5) {
        let place = random.random_range(0..bytes.len());
        bytes[place] = random.random();
    }
    bytes
}

/// Feeds the bytes in chunks and returns all events, with body chunks joined.
fn events_for(
    bytes: &[u8],
    mut size: impl FnMut() -> usize,
) -> (Vec<String>, Vec<u8>, Option<Http2ErrorCode>) {
    let mut talk = SessionFixture::new();
    for _ in 0..3 {
        talk.get();
    }
    talk.post(70_000);
    let (mut rest, mut events) = (bytes, Vec::new());
    let mut body: Option<String> = None;
    while !rest.is_empty() {
        let (mut piece, after) = rest.split_at(size().clamp(1, rest.len()));
        rest = after;
        loop {
            let event = match talk.session.next(&mut piece, &mut talk.out) {
                Ok(Some(event)) => event,
                Ok(None) => break,
                Err(reason) => return (events, talk.out, Some(reason)),
            };
            let Event::Data {
                stream,
                data,
                end_stream,
            } = event
            else {
                events.extend(body.take());
                events.push(describe(&event));
                continue;
            };
            let front = format!("{stream} data ");
            let same = body.take_if(|body| body.starts_with(&front));
            events.extend(body.take());
            let end = if end_stream { "." } else { "" };
            let text = String::from_utf8_lossy(data);
            body = Some(format!("{}{text}{end}", same.unwrap_or(front)));
        }
    }
    events.extend(body);
    (events, talk.out, None)
}

#[test]
fn events_do_not_depend_on_input_chunking() {
    for seed in 0..2_000 {
        let mut random = StdRng::seed_from_u64(seed);
        let bytes = transcript(&mut random);
        let whole = events_for(&bytes, || bytes.len());
        assert_eq!(events_for(&bytes, || 1), whole, "seed {seed}, byte by byte");
        let pieces = events_for(&bytes, || random.random_range(1..50));
        assert_eq!(pieces, whole, "seed {seed}");
    }
}

#[test]
fn random_input_does_not_panic() {
    for seed in 0..2_000 {
        let mut random = StdRng::seed_from_u64(seed);
        let mut bytes = Vec::new();
        frame::write(&mut bytes, frame::SETTINGS, 0, 0, &[]);
        for _ in 0..random.random_range(1..60) {
            let payload: Vec<u8> = (0..random.random_range(0..20))
                .map(|_| random.random())
                .collect();
            let stream = random.random_range(0..9);
            frame::write(
                &mut bytes,
                random.random_range(0..11),
                random.random(),
                stream,
                &payload,
            );
        }
        let whole = events_for(&bytes, || bytes.len());
        let pieces = events_for(&bytes, || random.random_range(1..20));
        assert_eq!(pieces, whole, "seed {seed}");
    }
}
