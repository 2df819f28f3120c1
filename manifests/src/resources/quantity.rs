//! `Milli`: a Kubernetes quantity (`500m`, `64Mi`, `2e3`) as an exact number of thousandths.

use std::fmt;
use std::str::FromStr;

/// A non-negative integer number of thousandths.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Milli(i64);

/// Why a string is not a valid quantity.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum QuantityError {
    /// The string is empty.
    #[error("is empty; write for example \"2\", \"500m\" or \"64Mi\"")]
    Empty,
    /// The quantity is negative.
    #[error("{0:?} is negative; the minimum is 0")]
    Negative(String),
    /// Not a number with a suffix.
    #[error("{0:?} is not a quantity; {advice}", advice = advice(.0))]
    Malformed(String),
    /// More than three decimals of the base unit.
    #[error("{0:?} is finer than 0.001, the smallest supported amount")]
    TooPrecise(String),
    /// The quantity overflows.
    #[error("{0:?} is too large; the maximum is {max}", max = Milli::MAX)]
    TooLarge(String),
    /// A fraction of an indivisible resource.
    #[error("{0:?} is not a whole number")]
    NotWhole(String),
    /// A byte amount with the suffix `m`, which users mistake for megabytes.
    #[error("{0:?} is thousandths of a byte; for megabytes write {mega:?}", mega = with_mi_suffix(.0))]
    Thousandths(String),
    /// A fractional byte amount without a unit.
    #[error("{0:?} is a fraction of a byte; write for example \"{0}Gi\"")]
    FractionalBytes(String),
}

/// Replaces a quantity's suffix with `Mi`, which is what most users mean by `m`.
pub(super) fn with_mi_suffix(text: &str) -> String {
    format!(
        "{}Mi",
        text.trim_end_matches(|c: char| c.is_ascii_alphabetic())
    )
}

fn advice(text: &str) -> String {
    match suggest_quantity(text) {
        Some(meant) => format!("did you mean {meant:?}?"),
        None => r#"write for example "2", "0.5", "500m" or "64Mi""#.to_owned(),
    }
}

/// Suggests a correction for quantities such as `1 GB`, `64mib` or `1K`.
fn suggest_quantity(text: &str) -> Option<String> {
    let text = text.trim();
    let end = text.find(|c: char| !(c.is_ascii_digit() || c == '.'));
    let (number, unit) = text.split_at(end.unwrap_or(text.len()));
    Decimal::parse(number)?;
    let unit = unit.trim().to_ascii_uppercase();
    let mut letters = unit.chars();
    let suffix = match letters.next() {
        None => String::new(),
        Some('K') => "Ki".to_owned(),
        Some(letter @ ('M' | 'G' | 'T' | 'P')) => format!("{letter}i"),
        Some(_) => return None,
    };
    let rest = letters.as_str();
    ["", "I", "B", "IB"]
        .contains(&rest)
        .then(|| format!("{number}{suffix}"))
}

impl Milli {
    /// Formats the amount with the largest suffix that leaves a whole number. The first is that of thousandths.
    #[must_use]
    pub fn text_with(self, suffixes: [&str; 7]) -> String {
        let mut number = self.get();
        let mut power = 0;
        if number == 0 {
            return "0".to_owned();
        }
        while number % 1_000 == 0 {
            (number, power) = (number / 1_000, power + 1);
        }
        // An `i64` has at most six groups of three zeros.
        format!("{number}{}", suffixes[power])
    }

    /// Zero.
    pub const ZERO: Self = Self(0);

    /// The largest amount: about 9.2 × 10^15 whole units (8 PiB for bytes).
    pub const MAX: Self = Self(i64::MAX);

    /// Creates an amount from thousandths. Returns `None` if it is negative.
    #[must_use]
    pub const fn new(thousandths: i64) -> Option<Self> {
        if thousandths < 0 {
            None
        } else {
            Some(Self(thousandths))
        }
    }

    /// Creates an amount from whole units. Returns `None` if it is negative or overflows.
    #[must_use]
    pub const fn from_units(units: i64) -> Option<Self> {
        match units.checked_mul(1_000) {
            Some(thousandths) => Self::new(thousandths),
            None => None,
        }
    }

    /// Returns the number of thousandths.
    #[must_use]
    pub const fn get(self) -> i64 {
        self.0
    }

    /// Returns the number of thousandths as `u128`, for ratio arithmetic.
    #[must_use]
    pub const fn as_u128(self) -> u128 {
        self.0.unsigned_abs() as u128
    }

    /// Returns the whole units, rounded down. For byte resources, this is the number of bytes.
    #[must_use]
    pub const fn floor(self) -> u64 {
        self.0.unsigned_abs() / 1_000
    }

    /// Returns the whole units, rounded up.
    #[must_use]
    pub const fn ceil(self) -> u64 {
        self.0.unsigned_abs().div_ceil(1_000)
    }

    /// Returns true if the amount is zero.
    #[must_use]
    pub const fn is_zero(self) -> bool {
        self.0 == 0
    }

    /// Returns the sum, or `None` on overflow.
    #[must_use]
    pub const fn checked_add(self, other: Self) -> Option<Self> {
        match self.0.checked_add(other.0) {
            Some(sum) => Some(Self(sum)),
            None => None,
        }
    }

    /// Returns the difference, or `None` if it is negative.
    #[must_use]
    pub const fn checked_sub(self, other: Self) -> Option<Self> {
        Self::new(self.0 - other.0)
    }

    /// Returns the difference, clamped at zero.
    #[must_use]
    pub const fn saturating_sub(self, other: Self) -> Self {
        match self.checked_sub(other) {
            Some(difference) => difference,
            None => Self::ZERO,
        }
    }

    /// Formats a byte amount, with a binary suffix if that is exact (`64Mi`).
    #[must_use]
    pub fn bytes_text(self) -> String {
        const BINARY: [(&str, i64); 5] = [
            ("Pi", 1 << 50),
            ("Ti", 1 << 40),
            ("Gi", 1 << 30),
            ("Mi", 1 << 20),
            ("Ki", 1 << 10),
        ];
        let bytes = self.0 / 1_000;
        if bytes == 0 || self.0 % 1_000 != 0 {
            return self.to_string();
        }
        BINARY
            .iter()
            .find(|(_, size)| bytes % size == 0)
            .map_or_else(
                || bytes.to_string(),
                |(suffix, size)| format!("{}{suffix}", bytes / size),
            )
    }
}

/// Decimal without a suffix: `2`, `0.5`, `0.125`.
impl fmt::Display for Milli {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let units = self.0 / 1_000;
        let thousandths = self.0 % 1_000;
        if thousandths == 0 {
            return write!(f, "{units}");
        }
        let decimals = format!("{thousandths:03}");
        write!(f, "{units}.{}", decimals.trim_end_matches('0'))
    }
}

/// Parses a Kubernetes quantity. A binary suffix implies bytes, so fractions are rounded up as in
/// Kubernetes: `0.1Mi` is 104858.
impl FromStr for Milli {
    type Err = QuantityError;

    fn from_str(text: &str) -> Result<Self, QuantityError> {
        let malformed = || QuantityError::Malformed(text.to_owned());
        if text.is_empty() {
            return Err(QuantityError::Empty);
        }
        let unsigned = match text.strip_prefix('-') {
            Some(rest) if rest.starts_with(|c: char| c.is_ascii_digit() || c == '.') => {
                return Err(QuantityError::Negative(text.to_owned()));
            }
            Some(_) => return Err(malformed()),
            None => text.strip_prefix('+').unwrap_or(text),
        };
        let end = unsigned
            .find(|c: char| !(c.is_ascii_digit() || c == '.'))
            .unwrap_or(unsigned.len());
        let (number, suffix) = unsigned.split_at(end);
        let number = Decimal::parse(number).ok_or_else(malformed)?;
        let scale = QuantitySuffix::parse(suffix).ok_or_else(malformed)?;
        let value = match scale {
            QuantitySuffix::Decimal(exponent) => number.thousandths(exponent),
            QuantitySuffix::Binary(power) => number.scale_rounding_up(1 << power),
        };
        value.map_err(|inexact| match inexact {
            DecimalRangeError::TooPrecise => QuantityError::TooPrecise(text.to_owned()),
            DecimalRangeError::TooLarge => QuantityError::TooLarge(text.to_owned()),
        })
    }
}

/// A decimal number as its digits and a count of decimal places.
struct Decimal {
    /// `None` if they overflow.
    digits: Option<u128>,
    decimals: i64,
}

enum DecimalRangeError {
    TooPrecise,
    TooLarge,
}

impl Decimal {
    fn parse(text: &str) -> Option<Self> {
        let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
        if fraction.contains('.') || (whole.is_empty() && fraction.is_empty()) {
            return None;
        }
        let fraction = fraction.trim_end_matches('0');
        let digits = whole
            .chars()
            .chain(fraction.chars())
            .try_fold(0_u128, |number, digit| {
                number
                    .checked_mul(10)?
                    .checked_add(digit.to_digit(10)?.into())
            });
        Some(Self {
            digits,
            decimals: i64::try_from(fraction.len()).ok()?,
        })
    }

    fn number(&self) -> Result<u128, DecimalRangeError> {
        // A number with too many digits for `u128` is either too large or too precise.
        self.digits.ok_or(match self.decimals {
            ..=3 => DecimalRangeError::TooLarge,
            4.. => DecimalRangeError::TooPrecise,
        })
    }

    /// Digits × 10^(exponent - decimals), in thousandths.
    fn thousandths(&self, exponent: i64) -> Result<Milli, DecimalRangeError> {
        let digits = self.number()?;
        if digits == 0 {
            return Ok(Milli::ZERO);
        }
        let power = exponent + 3 - self.decimals;
        let thousandths = match (power >= 0, pow10(power.unsigned_abs())) {
            (true, Some(ten)) => digits.checked_mul(ten).ok_or(DecimalRangeError::TooLarge)?,
            (true, None) => return Err(DecimalRangeError::TooLarge),
            (false, Some(ten)) if digits.is_multiple_of(ten) => digits / ten,
            (false, _) => return Err(DecimalRangeError::TooPrecise),
        };
        i64::try_from(thousandths)
            .map(Milli)
            .map_err(|_large| DecimalRangeError::TooLarge)
    }

    /// Digits × factor / 10^decimals, rounded up to whole units.
    fn scale_rounding_up(&self, factor: u128) -> Result<Milli, DecimalRangeError> {
        let product = self.number()?.checked_mul(factor);
        let ten = pow10(self.decimals.unsigned_abs()).ok_or(DecimalRangeError::TooPrecise)?;
        let units = product.map(|product| product.div_ceil(ten));
        units
            .and_then(|units| Milli::from_units(i64::try_from(units).ok()?))
            .ok_or(DecimalRangeError::TooLarge)
    }
}

fn pow10(power: u64) -> Option<u128> {
    10_u128.checked_pow(u32::try_from(power).ok()?)
}

/// The multiplier of a suffix.
#[derive(Clone, Copy)]
enum QuantitySuffix {
    /// 10 to this power.
    Decimal(i64),
    /// 2 to this power.
    Binary(u32),
}

impl QuantitySuffix {
    fn parse(suffix: &str) -> Option<Self> {
        Some(match suffix {
            "" => Self::Decimal(0),
            "n" => Self::Decimal(-9),
            "u" => Self::Decimal(-6),
            "m" => Self::Decimal(-3),
            "k" => Self::Decimal(3),
            "M" => Self::Decimal(6),
            "G" => Self::Decimal(9),
            "T" => Self::Decimal(12),
            "P" => Self::Decimal(15),
            "E" => Self::Decimal(18),
            "Ki" => Self::Binary(10),
            "Mi" => Self::Binary(20),
            "Gi" => Self::Binary(30),
            "Ti" => Self::Binary(40),
            "Pi" => Self::Binary(50),
            "Ei" => Self::Binary(60),
            exponent => Self::Decimal(Self::exponent(exponent)?),
        })
    }

    /// Parses an exponent such as `e3` or `E-3`. More than three digits would be out of range
    /// anyway.
    fn exponent(suffix: &str) -> Option<i64> {
        let digits = suffix.strip_prefix(['e', 'E'])?;
        let bare = digits.strip_prefix(['-', '+']).unwrap_or(digits);
        if bare.is_empty() || bare.len() > 3 || !bare.bytes().all(|b| b.is_ascii_digit()) {
            return None;
        }
        digits.parse().ok()
    }
}
