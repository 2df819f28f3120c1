//! `TraceCell`: reads one cell as a number or a word. A cell that cannot be read is an error that
//! names its column.

/// How R, pandas and SQL clients write a missing value.
const MISSING: [&str; 4] = ["", "na", "nan", "null"];

/// The latest time, about 3,000 years. Later ones have no timestamp.
const SECONDS_MAX: f64 = 1e11;

/// One cell of a row.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct TraceCell<'a> {
    pub(super) text: &'a str,
    /// The column's name in the format's schema.
    pub(super) name: &'static str,
    /// The column's index in the file. JSON has none.
    pub(super) index: Option<usize>,
    /// Whether the file has semicolons, as in the locales where a point separates thousands.
    pub(super) may_group_by_points: bool,
}

/// The cells of a row, in the order of its layout's columns.
#[derive(Debug)]
pub(super) struct TraceRow<'a>(pub(super) Vec<TraceCell<'a>>);

impl<'a> TraceRow<'a> {
    pub(super) fn cells<const N: usize>(&self) -> [TraceCell<'a>; N] {
        std::array::from_fn(|at| self.0.get(at).copied().unwrap_or_default())
    }
}

impl TraceCell<'_> {
    /// Returns an error message that says what the cell should have been.
    pub(super) fn error(self, expected: &str) -> String {
        let name = self.name;
        let text: String = self.text.chars().take(40).collect();
        let column = match self.index {
            Some(index) => format!("column {} ({name})", index + 1),
            None => format!("field {name}"),
        };
        format!("{column} is {text:?}, but must be {expected}")
    }

    /// Returns the cell unless it is empty.
    pub(super) fn present(self) -> Option<Self> {
        (!is_missing(self.text)).then_some(self)
    }

    /// Returns the cell unless it is empty or -1, which some formats write for an unknown value.
    pub(super) fn known(self) -> Option<Self> {
        self.present()
            .filter(|cell| parse_number(cell.text) != Some(-1.0))
    }

    pub(super) fn number(self) -> Result<f64, String> {
        parse_number(self.text).ok_or_else(|| self.error("a number such as 1200 or 0.5"))
    }

    /// Reads a whole number, also if it is written as `1.0` or `6e+08`.
    pub(super) fn whole(self) -> Result<u64, String> {
        self.reject_grouping()?;
        let float = || parse_number(self.text).filter(|n| *n >= 0.0 && n.fract() == 0.0);
        let whole = self.text.parse().ok().or_else(|| float().map(round));
        whole.ok_or_else(|| self.error("a whole number, 0 or more"))
    }

    /// Reads a whole number that fits 32 bits.
    pub(super) fn count(self) -> Result<u32, String> {
        self.whole()?;
        self.scaled(1.0)
    }

    /// Reads an amount, and converts it to the unit of which one in the trace has `factor`.
    pub(super) fn scaled(self, factor: f64) -> Result<u32, String> {
        let max = f64::from(u32::MAX) / factor;
        let amount = round(self.up_to(max)? * factor);
        Ok(u32::try_from(amount).unwrap_or(u32::MAX))
    }

    /// Reads a number of seconds, and returns milliseconds.
    pub(super) fn seconds_as_ms(self) -> Result<u64, String> {
        self.reject_grouping()?;
        Ok(round(self.up_to(SECONDS_MAX)? * 1_000.0))
    }

    /// Reads one of these words, in any case.
    pub(super) fn one_of(self, words: &[&'static str]) -> Result<&'static str, String> {
        let found = words.iter().find(|it| it.eq_ignore_ascii_case(self.text));
        let expected = || self.error(&format!("one of {}", words.join(", ")));
        found.copied().ok_or_else(expected)
    }

    /// Reads an identifier, and returns it in a form that an object's name may contain.
    pub(super) fn identifier(self) -> Result<String, String> {
        let cell = self.present().ok_or_else(|| self.error("a name"))?;
        let plain = || {
            let text = cell.text.to_lowercase();
            text.replace(|c: char| !c.is_ascii_alphanumeric(), "-")
        };
        Ok(cell.whole().map_or_else(|_| plain(), |id| id.to_string()))
    }

    fn reject_grouping(self) -> Result<(), String> {
        if self.may_group_by_points && may_be_thousands(self.text, '.') {
            return Err(self.error("written without a thousands separator"));
        }
        Ok(())
    }

    fn up_to(self, max: f64) -> Result<f64, String> {
        let number = Some(self.number()?).filter(|number| (0.0..=max).contains(number));
        number.ok_or_else(|| self.error(&format!("from 0 to {max:.0}")))
    }
}

pub(super) fn is_missing(text: &str) -> bool {
    MISSING.iter().any(|word| word.eq_ignore_ascii_case(text))
}

/// Parses a finite number with a decimal point or comma. `1,000` has two readings and is rejected.
pub(super) fn parse_number(text: &str) -> Option<f64> {
    let number: f64 = match text.split_once(',') {
        None => text.parse().ok()?,
        Some(_) if may_be_thousands(text, ',') => return None,
        Some((whole, part)) => format!("{whole}.{part}").parse().ok()?,
    };
    number.is_finite().then_some(number)
}

fn may_be_thousands(text: &str, mark: char) -> bool {
    let parts = text.split_once(mark);
    parts.is_some_and(|(whole, part)| part.len() == 3 && whole.len() <= 3 && whole != "0")
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "callers reject negative numbers, and the cast saturates"
)]
fn round(number: f64) -> u64 {
    number.round() as u64
}
