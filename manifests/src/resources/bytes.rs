//! Byte amounts: rounds fractions, and catches mistakes such as `m` for megabytes.

use super::quantity::with_mi_suffix;
use super::{Amount, MEM, Milli, QuantityError, canonical, is_byte_resource};

/// A byte amount below this is probably a mistake.
const PLAUSIBLE_BYTES_MIN: i64 = 1 << 20;

/// A byte amount below this with the suffix `m` is an error. Larger ones are how Kubernetes writes
/// fractional megabytes: `104857600m`.
const MILLI_SUFFIX_BYTES_MIN: i64 = 1 << 10;

/// Rounds a fractional byte amount up, as Kubernetes does.
///
/// # Errors
/// The amount is a likely mistake: `512m`, or `1.5` without a unit.
pub(super) fn round_up_bytes(text: &str, amount: Milli) -> Result<Milli, QuantityError> {
    let bytes = amount.get() / 1_000 + 1;
    if is_thousandths(text) && bytes < MILLI_SUFFIX_BYTES_MIN {
        return Err(QuantityError::Thousandths(text.to_owned()));
    }
    if !text.ends_with(|c: char| c.is_ascii_alphabetic()) {
        return Err(QuantityError::FractionalBytes(text.to_owned()));
    }
    Milli::from_units(bytes).ok_or_else(|| QuantityError::TooLarge(text.to_owned()))
}

/// Returns a warning for an amount that is valid but probably a mistake, such as Marathon's `mem:
/// 128`.
#[must_use]
pub(crate) fn suspicious_amount_warning(name: &str, amount: &Amount) -> Option<String> {
    let name = canonical(name);
    if !is_byte_resource(name) {
        return None;
    }

    let text = amount.text().ok()?;
    let bytes = text.parse::<Milli>().ok()?.get() / 1_000;
    if bytes == 0 || bytes >= PLAUSIBLE_BYTES_MIN {
        return None;
    }
    let meant = format!("if megabytes are meant, write {}", with_mi_suffix(&text));
    if is_thousandths(&text) {
        let reason = "because m means thousandths";
        return Some(format!("{text} is {bytes} bytes, {reason}; {meant}"));
    }
    if !text.ends_with(|c: char| c.is_ascii_alphabetic()) {
        return Some(format!("{text} is {bytes} bytes; {meant}"));
    }
    (name == MEM).then(|| format!("{text} is less than any program needs"))
}

fn is_thousandths(text: &str) -> bool {
    text.ends_with(['m', 'u', 'n'])
}
