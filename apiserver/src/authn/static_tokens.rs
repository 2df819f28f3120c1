//! Static tokens: a file with one line per token, `token,user,uid[,"group1,group2"]`, in the format
//! of `kube-apiserver --token-auth-file`.

use std::collections::HashMap;

use aws_lc_rs::digest;
use stoa_objects::user::User;

use super::AUTHENTICATED;

/// The tokens of a file. Only their hashes are kept.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct StaticTokens {
    lines: Vec<([u8; 32], User)>,
}

/// A malformed line.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum TokenFileError {
    /// It is not Unicode.
    #[error("line {0}: is not valid text; save the file as UTF-8")]
    Encoding(usize),
    /// Read by position, the columns would make user names credentials.
    #[error("line {0}: the columns must be in the order token,user,uid,groups")]
    Order(usize),
    /// It has too few columns.
    #[error(
        "line {0}: must have at least 3 columns (token, user name, user uid), separated by commas"
    )]
    Columns(usize),
    /// A required column is empty.
    #[error("line {0}: token and user name must not be empty")]
    Empty(usize),
    /// A quote is not closed, or closes inside a column.
    #[error("line {0}: a quoted column must end with a quote before the next comma")]
    Quote(usize),
    /// Two lines have the same token.
    #[error("line {0}: duplicate of a token on an earlier line")]
    Duplicate(usize),
}

impl StaticTokens {
    /// Parses a file in UTF-8 or UTF-16.
    ///
    /// # Errors
    /// The first malformed line.
    pub(crate) fn from_bytes(bytes: &[u8]) -> Result<Self, TokenFileError> {
        let text = stoa_manifests::text::decode_lines(bytes);
        Self::parse(&text.map_err(|problem| TokenFileError::Encoding(problem.line))?)
    }

    /// Parses the text of a file.
    ///
    /// # Errors
    /// The first malformed line.
    pub(crate) fn parse(text: &str) -> Result<Self, TokenFileError> {
        let mut table = Self::default();
        for (n, line) in (1..).zip(text.lines()) {
            let line = line.trim();
            // No token contains a space. One may start with `#`, as for kube-apiserver.
            if line.starts_with("# ") {
                continue;
            }
            let columns = columns(line).ok_or(TokenFileError::Quote(n))?;
            if columns.iter().all(String::is_empty) || is_header(n, &columns)? {
                continue;
            }
            let (token, user) = parse_entry(n, columns)?;
            if table.lines.iter().any(|(known, _)| *known == token) {
                return Err(TokenFileError::Duplicate(n));
            }
            table.lines.push((token, user));
        }
        Ok(table)
    }

    /// Keeps the tokens whose lines a malformed file still has. It adds none, because a line may be cut
    /// short, or have its columns in another order.
    pub(crate) fn retain_listed(&mut self, bytes: &[u8]) {
        let text = stoa_manifests::text::decode_credentials(bytes);
        let valid = text.lines().filter_map(|line| Self::parse(line).ok());
        let listed: HashMap<_, _> = valid.flat_map(|table| table.lines).collect();
        self.lines
            .retain(|(token, user)| listed.get(token) == Some(user));
    }

    /// The user of a token. Every line is compared in constant time.
    #[must_use]
    pub(crate) fn user(&self, token: &str) -> Option<&User> {
        let hash = hash(token);
        let mut found = None;
        for (known, user) in &self.lines {
            let differs = known.iter().zip(&hash).fold(0, |all, (a, b)| all | (a ^ b));
            if differs == 0 {
                found = Some(user);
            }
        }
        found
    }
}

/// True for a row that names the columns. It would otherwise make the word `token` a credential.
fn is_header(n: usize, columns: &[String]) -> Result<bool, TokenFileError> {
    let word = |column: &String| column.replace([' ', '_', '-', '#'], "").to_lowercase();
    let position = |names: &[&str]| columns.iter().position(|it| names.contains(&&*word(it)));
    let token = position(&["token", "bearertoken"]);
    let user = position(&["user", "username", "name"]);
    match (token, user, position(&["uid", "useruid", "userid", "id"])) {
        (Some(0), Some(1), Some(2)) => Ok(true),
        (Some(_), Some(_), Some(_)) => Err(TokenFileError::Order(n)),
        _ => Ok(false),
    }
}

fn parse_entry(n: usize, columns: Vec<String>) -> Result<([u8; 32], User), TokenFileError> {
    let mut columns = columns.into_iter();
    let mut next = || columns.next().ok_or(TokenFileError::Columns(n));
    let token = next()?;
    let name = next()?;
    let uid = next()?;
    if token.is_empty() || name.is_empty() {
        return Err(TokenFileError::Empty(n));
    }
    let groups = columns.next().unwrap_or_default();
    let groups = groups
        .split(',')
        .map(str::trim)
        .filter(|group| !group.is_empty());
    let groups = groups.map(str::to_owned).chain([AUTHENTICATED.to_owned()]);
    let user = User {
        name,
        groups: groups.collect(),
        uid,
        ..User::default()
    };
    Ok((hash(&token), user))
}

/// The columns of a CSV line (RFC 4180); none if a quote is misplaced.
fn columns(line: &str) -> Option<Vec<String>> {
    let mut columns = Vec::new();
    let mut rest = line;
    loop {
        let Some(quoted) = rest.strip_prefix('"') else {
            let (column, after) = rest
                .split_once(',')
                .map_or((rest, None), |(c, a)| (c, Some(a)));
            columns.push(column.trim().to_owned());
            match after {
                Some(after) => rest = after.trim_start(),
                None => return Some(columns),
            }
            continue;
        };
        let (column, after) = unquote(quoted)?;
        columns.push(column);
        match after.trim_start().strip_prefix(',') {
            Some(after) => rest = after.trim_start(),
            None if after.trim().is_empty() => return Some(columns),
            None => return None,
        }
    }
}

/// Returns the text up to the closing quote, and the rest. A doubled quote is an escaped quote.
fn unquote(text: &str) -> Option<(String, &str)> {
    let mut column = String::new();
    let mut rest = text;
    loop {
        let (before, after) = rest.split_once('"')?;
        column.push_str(before);
        match after.strip_prefix('"') {
            Some(more) => {
                column.push('"');
                rest = more;
            }
            None => return Some((column, after)),
        }
    }
}

fn hash(token: &str) -> [u8; 32] {
    let hash = digest::digest(&digest::SHA256, token.as_bytes());
    hash.as_ref().try_into().expect("a SHA-256 has 32 bytes")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines() {
        let text = "t1,alice,u1\n\nt2, bob ,u2,\"g1,g2\"\nt3,\"eve \"\"x\"\"\",,g3\n";
        let table = StaticTokens::parse(text).unwrap();
        for (token, expected) in [
            ("t1", Some(("alice", "u1", &["system:authenticated"][..]))),
            (
                "t2",
                Some(("bob", "u2", &["g1", "g2", "system:authenticated"])),
            ),
            (
                "t3",
                Some(("eve \"x\"", "", &["g3", "system:authenticated"])),
            ),
            ("t4", None),
            ("", None),
        ] {
            let user = table.user(token);
            assert_eq!(user.is_some(), expected.is_some(), "{token}");
            if let (Some(user), Some((name, uid, groups))) = (user, expected) {
                assert_eq!((&*user.name, &*user.uid), (name, uid));
                assert_eq!(user.groups, groups);
            }
        }
    }

    #[test]
    fn editors_and_spreadsheets_do_not_change_the_tokens() {
        let expected = StaticTokens::parse("t1,zoë,1\nt2,bob,2").unwrap();
        for text in [
            "\u{feff}t1,zoë,1\r\n\u{feff}t2,bob,2\r\n",
            "t1,zoë,1\rt2,bob,2\r",
            "token,user,uid,groups\nt1,zoë,1\n,,,\nt2,bob,2",
            "\"Token\", User name, UID\nt1,zoë,1\n# t3,eve,3\nt2,bob,2",
        ] {
            let marked = format!("\u{feff}{}", text.trim_start_matches('\u{feff}'));
            let utf16: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
            for bytes in [text.as_bytes(), &utf16] {
                assert_eq!(StaticTokens::from_bytes(bytes).unwrap(), expected, "{text}");
            }
        }
        let latin1 = StaticTokens::from_bytes(b"t2,bob,2\nt1,zo\xeb,1");
        assert_eq!(latin1, Err(TokenFileError::Encoding(2)));
    }

    #[test]
    fn malformed_lines() {
        for (text, problem) in [
            ("user,token,uid", TokenFileError::Order(1)),
            ("t;u;1", TokenFileError::Columns(1)),
            ("t,u", TokenFileError::Columns(1)),
            ("t,u,1\n,u,1", TokenFileError::Empty(2)),
            ("t,,1", TokenFileError::Empty(1)),
            ("t,u,1,\"g", TokenFileError::Quote(1)),
            ("\"t\"x,u,1", TokenFileError::Quote(1)),
            ("t,u,1\nt,v,2", TokenFileError::Duplicate(2)),
        ] {
            assert_eq!(StaticTokens::parse(text), Err(problem), "{text}");
        }
        assert_eq!(StaticTokens::parse(""), Ok(StaticTokens::default()));
    }
}
