//! Splits Rust source into words and punctuation, without comments, literals and test code.

/// A word, `::`, or one character of punctuation.
#[derive(Clone, Copy)]
pub(crate) struct Token<'a> {
    pub(crate) text: &'a str,
    pub(crate) line: usize,
}

impl Token<'_> {
    pub(crate) fn is_word(&self) -> bool {
        self.text.starts_with(is_word_char)
    }
}

/// Returns the tokens of a file, without the items that have `#[cfg(test)]`.
pub(crate) fn production_tokens(source: &str) -> Vec<Token<'_>> {
    const CFG_TEST: [&str; 7] = ["#", "[", "cfg", "(", "test", ")", "]"];

    let all = tokens(source);
    let mut kept = Vec::new();
    let mut rest = all.as_slice();
    while let [first, tail @ ..] = rest {
        let texts = rest.iter().map(|token| token.text);
        if texts.take(CFG_TEST.len()).eq(CFG_TEST) {
            rest = after_item(rest);
        } else {
            kept.push(*first);
            rest = tail;
        }
    }
    kept
}

/// Skips one item. For a field or a variant, it skips the rest of the type too.
pub(crate) fn after_item<'t, 'a>(tokens: &'t [Token<'a>]) -> &'t [Token<'a>] {
    let mut depth = 0;
    for (at, token) in tokens.iter().enumerate() {
        match (token.text, depth) {
            (";", 0) | ("}", 1) => return &tokens[at + 1..],
            (")" | "]" | "}", 0) => return &tokens[at..],
            ("(" | "[" | "{", _) => depth += 1,
            (")" | "]" | "}", _) => depth -= 1,
            _ => {}
        }
    }
    &[]
}

fn tokens(source: &str) -> Vec<Token<'_>> {
    let mut found = Vec::new();
    let mut line = 1;
    let mut rest = source;
    while let Some(first) = rest.chars().next() {
        let ignored = comment_or_literal_length(rest);
        let length = match ignored {
            Some(length) => length,
            None if is_word_char(first) => rest.find(|c| !is_word_char(c)).unwrap_or(rest.len()),
            None if rest.starts_with("::") => 2,
            None => first.len_utf8(),
        };
        let (text, tail) = rest.split_at(length);
        if ignored.is_none() && !first.is_whitespace() {
            found.push(Token { text, line });
        }
        line += text.bytes().filter(|byte| *byte == b'\n').count();
        rest = tail;
    }
    found
}

fn is_word_char(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

/// Returns the length of the comment, string or character with which `text` starts.
fn comment_or_literal_length(text: &str) -> Option<usize> {
    let through = |from: usize, end: &str| Some(from + text[from..].find(end)? + end.len());
    match text.as_bytes() {
        [b'/', b'/', ..] => Some(text.find('\n').unwrap_or(text.len())),
        [b'/', b'*', ..] => through(2, "*/"),
        [b'\'', b'\\', _, ..] => through(3, "'"),
        // Otherwise it is a lifetime.
        [b'\'', ..] if text.chars().nth(2) == Some('\'') => through(1, "'"),
        [b'"', body @ ..] => {
            let mut is_escaped = false;
            let end = body.iter().position(|byte| {
                let is_end = *byte == b'"' && !is_escaped;
                is_escaped = *byte == b'\\' && !is_escaped;
                is_end
            });
            Some(end? + 2)
        }
        [b'r', b'"' | b'#', ..] | [b'b', b'r', b'"' | b'#', ..] => {
            let fenced = text.trim_start_matches(['b', 'r']);
            let quoted = fenced.trim_start_matches('#');
            let body = quoted.strip_prefix('"')?;
            let fence = "#".repeat(fenced.len() - quoted.len());
            through(text.len() - body.len(), &format!("\"{fence}"))
        }
        _ => None,
    }
}
