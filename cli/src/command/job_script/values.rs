//! The syntax of an `#SBATCH` line and of its values, as sbatch(1) reads them.

use stoa_manifests::duration::Span;
use stoa_manifests::kinds::submission::TimeLimitSignal;
use stoa_manifests::signal::parse_signal;

/// How long before the time limit `--signal` is sent, unless it says so.
const SIGNAL_LEAD_S: u16 = 60;

/// Splits a line at white space outside quotes, up to a comment. Returns `None` if a quote is not closed.
pub(super) fn words(line: &str) -> Option<Vec<String>> {
    let mut words = Vec::new();
    let mut word = String::new();
    let mut quote = None;
    let mut chars = line.chars();
    while let Some(c) = chars.next() {
        match (quote, c) {
            (_, '\\') => word.extend(chars.next()),
            (None, '#') => break,
            (None, '"' | '\'') => quote = Some(c),
            (None, ' ' | '\t') => words.push(std::mem::take(&mut word)),
            (Some(open), _) if open == c => quote = None,
            _ => word.push(c),
        }
    }
    words.push(word);
    words.retain(|word| !word.is_empty());
    quote.is_none().then_some(words)
}

/// Parses `[B:]SIGNAL[@SECONDS]`.
pub(super) fn time_limit_signal(text: &str) -> Option<TimeLimitSignal> {
    let (prefix, text) = text.split_once(':').unwrap_or(("", text));
    let (signal, lead_s) = match text.split_once('@') {
        Some((signal, lead)) => (signal, lead.parse().ok()?),
        None => (text, SIGNAL_LEAD_S),
    };
    // `R` concerns the end of a reservation, which is a time limit too.
    let is_known = prefix.chars().all(|c| "BbRr".contains(c));
    is_known.then_some(TimeLimitSignal {
        number: parse_signal(signal)?,
        before: Span::from_secs(lead_s.into()),
        to_script: prefix.contains(['B', 'b']),
    })
}

/// Parses a time. Its fields are added up, so each may be of any size. Zero is no limit.
pub(super) fn time_limit(text: &str) -> Option<Span> {
    if ["unlimited", "infinite", "-1"].contains(&text.to_lowercase().as_str()) {
        return Some(Span::from_secs(0));
    }
    let (days, clock) = text.split_once('-').unwrap_or(("0", text));
    let fields = Vec::from_iter(clock.split(':'));
    let units = match fields.len() {
        1 | 2 if !text.contains('-') => "ms",
        1..=3 => "hms",
        _ => return None,
    };
    let mut total: Span = format!("{days}d").parse().ok()?;
    for (field, unit) in fields.iter().zip(units.chars()) {
        let part: Span = format!("{field}{unit}").parse().ok()?;
        total = Span::from_ms(total.ms().checked_add(part.ms())?);
    }
    Some(total)
}

/// Parses a size, whose default unit is MiB.
pub(super) fn size_kib(text: &str) -> Option<u64> {
    let number = text.trim_end_matches(char::is_alphabetic);
    let unit: u64 = match text[number.len()..].to_uppercase().as_str() {
        "K" | "KB" => 1,
        "" | "M" | "MB" => 1 << 10,
        "G" | "GB" => 1 << 20,
        "T" | "TB" => 1 << 30,
        _ => return None,
    };
    unit.checked_mul(number.parse().ok()?)
}
