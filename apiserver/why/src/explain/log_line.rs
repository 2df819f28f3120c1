//! `LogLine`: a line of a log as whole words, and the path or port that its error is about.

use std::ops::Range;

/// The words that programs put between a path and the text of its error.
const FILLERS: &str = "errno error err failed there is has it open stat lstat mkdir scandir access \
    chmod chown rename unlink or directory on device os";

/// A line of a log, split into paths, host names and other words.
#[derive(Debug)]
pub(crate) struct LogLine<'a> {
    pub(crate) words: Vec<&'a str>,
}

impl<'a> LogLine<'a> {
    pub(crate) fn new(line: &'a str) -> Self {
        let all = line.split(|c: char| c.is_whitespace() || "\"`“”‘’()[]{}<>,;=\\".contains(c));
        // An apostrophe within a word is no quote.
        let all = all.map(|word| {
            word.trim_start_matches('\'')
                .trim_end_matches(['\'', ':', '.', '!'])
        });
        Self {
            words: all.filter(|word| !word.is_empty()).collect(),
        }
    }

    /// Returns true if the line has one of the phrases as whole words, in any case.
    pub(crate) fn says(&self, phrases: &[&str]) -> bool {
        self.find(phrases).is_some()
    }

    /// Returns the word after the first of the phrases that the line has.
    pub(crate) fn word_after(&self, phrases: &[&str]) -> Option<&'a str> {
        self.words.get(self.find(phrases)?.end).copied()
    }

    /// Returns the absolute path that stands next to the text of an error. Other paths in the line
    /// are those of the program, or of the file in which it has found a mistake.
    pub(crate) fn path_of(&self, phrases: &[&str]) -> Option<&'a str> {
        let matters = |word: &&&str| {
            let mut fillers = FILLERS.split(' ');
            word.parse::<i32>().is_err() && !fillers.any(|filler| filler.eq_ignore_ascii_case(word))
        };
        phrases.iter().find_map(|phrase| {
            let at = self.find(&[phrase])?;
            let after = self.words[at.end..].iter().find(matters);
            let before = self.words[..at.start].iter().rev().find(matters);
            let mut both = after.into_iter().chain(before).copied();
            both.find(|word| word.starts_with('/') && !word.contains(':'))
        })
    }

    /// Returns the words as hosts, each with the port that follows it.
    pub(crate) fn addresses(&self) -> impl Iterator<Item = (&'a str, Option<u16>)> {
        self.words.iter().map(|word| split_address(word))
    }

    /// Returns the port in `port 80`, `:80` or `0.0.0.0:80`.
    pub(crate) fn port(&self) -> Option<u16> {
        let named = self
            .word_after(&["port"])
            .and_then(|word| word.parse().ok());
        let is_address = |host: &str| {
            matches!(host, "" | "::" | "*" | "localhost")
                || host.parse::<std::net::IpAddr>().is_ok()
        };
        named.or_else(|| {
            self.addresses()
                .filter(|(host, _)| is_address(host))
                .find_map(|(_, port)| port)
        })
    }

    fn find(&self, phrases: &[&str]) -> Option<Range<usize>> {
        phrases.iter().find_map(|phrase| {
            let length = phrase.split(' ').count();
            let start = self.words.windows(length).position(|words| {
                let mut pairs = words.iter().zip(phrase.split(' '));
                pairs.all(|(word, wanted)| word.eq_ignore_ascii_case(wanted))
            })?;
            Some(start..start + length)
        })
    }
}

/// Returns the host and port of `db`, `db:5432`, `db/10.0.0.1:5432` or a URL.
pub(crate) fn split_address(word: &str) -> (&str, Option<u16>) {
    let rest = word.split_once("://").map_or(word, |(_, rest)| rest);
    let rest = rest.rsplit('@').next().unwrap_or(rest);
    let address = rest.split(['/', '?']).next().unwrap_or(rest);
    match address
        .rsplit_once(':')
        .map(|(host, port)| (host, port.parse()))
    {
        Some((host, Ok(port))) if host != ":" => (host, Some(port)),
        Some(_) | None => (address, None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::fixtures::rows;

    #[test]
    fn the_path_is_the_one_next_to_the_error() {
        let table = r#"
            open() "/etc/a" failed (2: No such file or directory) in /etc/b:14 | /etc/a
            /usr/bin/python: can't open file '/app/a.py': [Errno 2] No such file or directory | /app/a.py
            FileNotFoundError: [Errno 2] No such file or directory: '/a' | /a
            FileNotFoundError: [Errno 2] No such file or directory: 'a.ini' |
            Error: ENOENT: no such file or directory, open '/a' | /a
            /app/run.sh: line 3: curl: not found |
            sh: /app/run.sh: not found | /app/run.sh
            host not found in upstream "backend" in /conf/default.conf:1 |"#;
        for [line, wanted] in rows(table) {
            let path = LogLine::new(line).path_of(&["no such file", "not found"]);
            assert_eq!(path.unwrap_or_default(), wanted, "{line}");
        }
    }

    #[test]
    fn a_port_belongs_to_an_address() {
        let table = "
            12:30:45 bind() to 0.0.0.0:80 failed | 80
            listen EADDRINUSE: address already in use :::3000 | 3000
            listen tcp :8080: bind | 8080
            Port 81 was already in use | 81
            main.go:12: bind failed | 0";
        for [line, wanted] in rows(table) {
            assert_eq!(LogLine::new(line).port().unwrap_or(0).to_string(), wanted);
        }
    }
}
