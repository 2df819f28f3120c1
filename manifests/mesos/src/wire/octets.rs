//! Base64 for bytes fields. Clients use both alphabets, with and without padding.

use base64::Engine as _;
use base64::alphabet;
use base64::engine::general_purpose::STANDARD;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};

const LENIENT: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    GeneralPurposeConfig::new()
        .with_decode_allow_trailing_bits(true)
        .with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// Encodes bytes as standard, padded Base64.
pub(super) fn encode(bytes: &[u8]) -> String {
    STANDARD.encode(bytes)
}

/// Decodes any Base64 variant. As in Mesos, whitespace and anything after the padding are ignored.
pub(super) fn decode(text: &str) -> Option<Vec<u8>> {
    STANDARD.decode(text).ok().or_else(|| {
        let digits = text.bytes().take_while(|byte| *byte != b'=');
        let digits = digits.filter(|byte| !byte.is_ascii_whitespace());
        let digits: Vec<u8> = digits.map(to_standard_digit).collect();
        LENIENT.decode(digits).ok()
    })
}

/// Maps a URL-safe Base64 digit to the standard alphabet.
const fn to_standard_digit(digit: u8) -> u8 {
    match digit {
        b'-' => b'+',
        b'_' => b'/',
        other => other,
    }
}
