//! The syntax of an `#SBATCH` line and of its values, as sbatch(1) reads them.

use manifests::duration::Span;

/// Splits a line at white space outside quotes, up to a comment.
pub(super) fn words(line: &str) -> Vec<String> {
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
    words
}

/// Returns each option with its value, from `--time=5`, `--time 5`, `-t5` or `-t 5`.
pub(super) fn pairs(words: &[String]) -> Vec<(&str, &str)> {
    let mut pairs = Vec::new();
    let mut words = words.iter().map(String::as_str).peekable();
    while let Some(word) = words.next() {
        let joined = if word.starts_with('-') && !word.starts_with("--") {
            word.split_at_checked(2)
                .filter(|(_, value)| !value.is_empty())
        } else {
            word.split_once('=')
        };
        pairs.push(joined.unwrap_or_else(|| {
            let value = words.next_if(|next| !next.starts_with('-') || *next == "-1");
            (word, value.unwrap_or_default())
        }));
    }
    pairs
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
