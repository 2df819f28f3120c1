//! The Kubernetes WebSocket channel protocol for `exec`, `attach` and `portforward`. The first byte
//! of each message is the channel number.
//!
//! `v4.channel.k8s.io` cannot close a single channel. `v5` can, with a two-byte message that starts
//! with 255. The unversioned `channel.k8s.io` also lacks the final `Status`: it sends only the
//! message of a failure. In the base64 variants a message is text, and starts with a digit.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::{BufMut, Bytes, BytesMut};
use serde_json::{Value, json};
use stoa_manifests::codec;

/// Supported subprotocols, in order of preference.
pub const PROTOCOLS: [&str; 2] = ["v5.channel.k8s.io", "v4.channel.k8s.io"];

/// The first subprotocol, which agents still accept.
pub const UNVERSIONED_PROTOCOL: &str = "channel.k8s.io";

/// The command's standard input.
pub const STDIN: u8 = 0;
/// The command's standard output.
pub const STDOUT: u8 = 1;
/// The command's standard error. Not used with a TTY.
pub const STDERR: u8 = 2;
/// The command's result, as a `Status`.
pub const ERROR: u8 = 3;
/// The size of the client's terminal.
pub const RESIZE: u8 = 4;
/// Closes another channel.
const CLOSE: u8 = 255;

/// One WebSocket message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChannelFrame {
    /// Data on a channel.
    Data(u8, Bytes),
    /// The channel is closed.
    End(u8),
}

impl ChannelFrame {
    /// Parses a message. Returns `None` if it has no channel number.
    #[must_use]
    pub fn parse(mut message: Bytes) -> Option<Self> {
        if message.is_empty() {
            return None;
        }
        let rest = message.split_off(1);
        match message[0] {
            CLOSE => rest.first().copied().map(Self::End),
            channel => Some(Self::Data(channel, rest)),
        }
    }

    /// Parses a message of a base64 subprotocol. Returns `None` if it is malformed.
    pub(crate) fn parse_base64(message: &[u8]) -> Option<Self> {
        let (digit, text) = message.split_first()?;
        // Go's decoder skips the line breaks that MIME encoders insert.
        let mut text = text.to_vec();
        text.retain(|byte| !matches!(byte, b'\r' | b'\n'));
        let data = STANDARD.decode(text).ok()?;
        Some(Self::Data(digit.checked_sub(b'0')?, data.into()))
    }

    /// Serializes the message for a base64 subprotocol. These cannot close a channel.
    pub(crate) fn encode_base64(&self) -> Option<String> {
        let Self::Data(channel, data) = self else {
            return None;
        };
        let digit = char::from(channel.checked_add(b'0')?);
        Some(format!("{digit}{}", STANDARD.encode(data)))
    }

    /// Serializes the message.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        match self {
            Self::End(channel) => Bytes::copy_from_slice(&[CLOSE, *channel]),
            Self::Data(channel, data) => {
                let mut message = BytesMut::with_capacity(data.len() + 1);
                message.put_u8(*channel);
                message.put_slice(data);
                message.freeze()
            }
        }
    }
}

/// Returns the `RESIZE` message for a terminal size.
#[must_use]
pub fn resize(columns: u16, rows: u16) -> ChannelFrame {
    let text = json!({"Width": columns, "Height": rows}).to_string();
    ChannelFrame::Data(RESIZE, text.into())
}

/// Parses the columns and rows of a `RESIZE` message. Returns `None` if it is malformed.
#[must_use]
pub fn parse_resize(data: &[u8]) -> Option<(u16, u16)> {
    let size: Value = codec::from_slice(data).ok()?;
    let number = |name: &str| u16::try_from(size.get(name)?.as_u64()?).ok();
    Some((number("Width")?, number("Height")?))
}

/// The result of a command, sent in the last message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ExecResult {
    /// The command exited with this code.
    Exit(i32),
    /// The command could not be started, or the connection to it was lost. Holds a message for the
    /// user.
    Failed(String),
}

impl ExecResult {
    /// Returns the `ERROR` message that carries this result.
    #[must_use]
    pub fn to_frame(&self) -> ChannelFrame {
        let status = match self {
            Self::Exit(0) => json!({"metadata": {}, "status": "Success"}),
            Self::Exit(code) => json!({
                "metadata": {}, "status": "Failure", "reason": "NonZeroExitCode",
                "message": format!("command terminated with exit code {code}"),
                "details": {"causes": [{"reason": "ExitCode", "message": code.to_string()}]},
            }),
            Self::Failed(message) => json!({
                "metadata": {}, "status": "Failure", "reason": "InternalError", "message": message, "code": 500,
            }),
        };
        ChannelFrame::Data(ERROR, status.to_string().into())
    }

    /// Like [`Self::to_frame`], for [`UNVERSIONED_PROTOCOL`]. A success has no message.
    #[must_use]
    pub fn to_unversioned_frame(&self) -> Option<ChannelFrame> {
        let message = match self {
            Self::Exit(0) => return None,
            Self::Exit(code) => format!("command terminated with exit code {code}"),
            Self::Failed(message) => message.clone(),
        };
        Some(ChannelFrame::Data(ERROR, message.into()))
    }

    /// Parses the payload of an `ERROR` message.
    #[must_use]
    pub fn parse(data: &[u8]) -> Self {
        let Ok(status) = codec::from_slice::<Value>(data) else {
            return Self::Failed(String::from_utf8_lossy(data).trim().to_owned());
        };
        if status["status"] == "Success" {
            return Self::Exit(0);
        }
        let causes = status["details"]["causes"].as_array();
        let mut causes = causes.into_iter().flatten();
        let exit = causes.find(|cause| cause["reason"] == "ExitCode");
        let code = exit.and_then(|cause| cause["message"].as_str()?.parse().ok());
        let message = status["message"].as_str().unwrap_or("command failed");
        code.map_or_else(|| Self::Failed(message.to_owned()), Self::Exit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_base64_message_starts_with_the_digit_of_its_channel() {
        let frame = ChannelFrame::Data(STDOUT, "hello".into());
        assert_eq!(frame.encode_base64().unwrap(), "1aGVsbG8=");
        assert_eq!(ChannelFrame::parse_base64(b"1aGVs\nbG8="), Some(frame));
        assert_eq!(ChannelFrame::parse_base64(b"1?"), None);
    }

    #[test]
    fn frames_round_trip() {
        let data = |channel, text: &'static str| ChannelFrame::Data(channel, text.into());
        for (bytes, frame) in [
            (&b""[..], None),
            (b"\x00", Some(data(STDIN, ""))),
            (b"\x01abc", Some(data(STDOUT, "abc"))),
            (b"\xff\x00", Some(ChannelFrame::End(STDIN))),
            (b"\xff", None),
            (
                b"\x04{\"Width\":80,\"Height\":24}",
                Some(data(RESIZE, "{\"Width\":80,\"Height\":24}")),
            ),
        ] {
            let read = ChannelFrame::parse(Bytes::from_static(bytes));
            assert_eq!(read, frame, "{bytes:?}");
            if let Some(frame) = read {
                assert_eq!(frame.encode(), bytes, "{frame:?}");
            }
        }
    }

    #[test]
    fn terminal_sizes_round_trip() {
        for (text, expected) in [
            ("{\"Width\":80,\"Height\":24}", Some((80, 24))),
            ("{\"Width\":80}", None),
            ("{\"Width\":-1,\"Height\":24}", None),
            ("{\"Width\":70000,\"Height\":24}", None),
            ("80x24", None),
            ("", None),
        ] {
            assert_eq!(parse_resize(text.as_bytes()), expected, "{text}");
        }
        let ChannelFrame::Data(RESIZE, data) = resize(132, 43) else {
            panic!("another channel");
        };
        assert_eq!(parse_resize(&data), Some((132, 43)));
    }

    #[test]
    fn exec_results_round_trip() {
        for ending in [
            ExecResult::Exit(0),
            ExecResult::Exit(3),
            ExecResult::Exit(137),
            ExecResult::Failed("there is no process \"web\"".to_owned()),
        ] {
            let ChannelFrame::Data(ERROR, data) = ending.to_frame() else {
                panic!("another channel");
            };
            assert_eq!(ExecResult::parse(&data), ending);
        }
        assert_eq!(
            ExecResult::parse(b"out of order\n"),
            ExecResult::Failed("out of order".to_owned())
        );
    }
}
