//! Shell quoting for commands that the user copies.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

/// Quotes a word for a shell, if it needs quoting.
pub(crate) fn quoted(word: impl AsRef<OsStr>) -> String {
    let word = word.as_ref();
    match word.to_str() {
        Some(text) if is_plain(text) => text.to_owned(),
        Some(text) if !text.contains(char::is_control) => {
            format!("'{}'", text.replace('\'', r"'\''"))
        }
        Some(_) | None => escaped(word.as_bytes()),
    }
}

/// Returns true if the word has no shell metacharacters.
fn is_plain(text: &str) -> bool {
    let safe = |c: char| c.is_alphanumeric() || "%+,-./:@_".contains(c);
    !text.is_empty() && text.chars().all(safe)
}

/// Quotes unprintable bytes as `$'...'`, which bash, zsh and ksh support.
fn escaped(bytes: &[u8]) -> String {
    let parts = bytes.iter().map(|&byte| match byte {
        b'\'' | b'\\' => format!("\\{}", char::from(byte)),
        b' '..=b'~' => char::from(byte).to_string(),
        _ => format!("\\{byte:03o}"),
    });
    format!("$'{}'", parts.collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_are_quoted_only_if_needed() {
        let table: &[(&[u8], &str)] = &[
            (
                b"/srv/stoa-1/kube_config.new",
                "/srv/stoa-1/kube_config.new",
            ),
            ("/дом/stoa".as_bytes(), "/дом/stoa"),
            (b"", "''"),
            (b"My Projects/d", "'My Projects/d'"),
            (b"~/d", "'~/d'"),
            (b"it's $HOME", r"'it'\''s $HOME'"),
            (b"a*;b&(c)", "'a*;b&(c)'"),
            (b"a\nb'", r"$'a\012b\''"),
            (b"/caf\xe9 1", r"$'/caf\351 1'"),
        ];
        for (word, expected) in table {
            assert_eq!(quoted(OsStr::from_bytes(word)), *expected);
        }
    }

    #[test]
    #[expect(
        clippy::disallowed_methods,
        reason = "a shell is the judge of what it reads"
    )]
    fn quoted_words_round_trip_through_a_shell() {
        for word in [
            "a b",
            "it's",
            "$(exit 3)",
            "`x`",
            "\\",
            "!x",
            "#",
            "дом",
            "-n",
            "a\"b",
        ] {
            let line = format!("printf %s {}", quoted(word));
            let said = std::process::Command::new("sh")
                .args(["-c", &line])
                .output();
            assert_eq!(said.unwrap().stdout, word.as_bytes(), "{line}");
        }
    }
}
