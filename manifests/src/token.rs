//! Join tokens: `stoa.<role>.<expiry>.<nonce>.<mac>.<hash of the CA certificate>`.
//!
//! The servers verify the expiry and the MAC. The joining host uses the last part: it sends the
//! token only to a server whose chain ends in a CA certificate with this SHA-256. The token of an
//! AgentGroup's host ends with `.<agent>`. It admits only that agent, and only one key.

use std::fmt;

/// The role that a token lets its holder join as.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JoinRole {
    /// An agent, which runs tasks.
    Agent,
    /// A server, which is a Raft replica.
    Server,
}

impl JoinRole {
    /// Returns the name used in tokens and in `JoinRequest::role`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            JoinRole::Agent => "agent",
            JoinRole::Server => "server",
        }
    }

    /// Parses a role name.
    #[must_use]
    pub fn parse(word: &str) -> Option<Self> {
        [JoinRole::Agent, JoinRole::Server]
            .into_iter()
            .find(|role| role.as_str() == word)
    }
}

/// A parsed join token. It is unverified: only a server can check the MAC.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinToken {
    /// The role that the holder may join as.
    pub role: JoinRole,
    /// Expiry time in Unix seconds.
    pub expires_s: u64,
    /// A hexadecimal nonce. Its first half is the issue time in Unix seconds.
    pub nonce: String,
    /// Hexadecimal HMAC-SHA256 of [`JoinToken::signed_part`].
    pub mac: String,
    /// Hexadecimal SHA-256 of the CA certificate (DER).
    pub ca_hash: String,
    /// The only agent that may join with it, if it names one.
    pub agent: Option<String>,
}

/// Why a string is not a valid join token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// It does not have six parts that start with `stoa`.
    #[error(
        "a join token has the form stoa.<role>.<expiry>.<nonce>.<mac>.<hash>: copy the complete token"
    )]
    Malformed,
    /// The role is unknown.
    #[error("a join token's role is `agent` or `server`")]
    Role,
    /// The expiry is not a number.
    #[error("a join token's expiry is a number of seconds since 1970")]
    Expiry,
    /// A part is not hexadecimal or has the wrong length.
    #[error("the join token has an invalid {0}: copy the complete token")]
    Hex(&'static str),
}

impl JoinToken {
    /// Parses a token.
    ///
    /// # Errors
    /// The token is malformed.
    pub fn parse(text: &str) -> Result<Self, TokenError> {
        let parts: Vec<&str> = text.trim().splitn(7, '.').collect();
        let ["stoa", role, expiry, nonce, mac, ca_hash, ref agent @ ..] = parts[..] else {
            return Err(TokenError::Malformed);
        };
        let agent = agent.first().copied();
        if agent.is_some_and(|name| role != "agent" || crate::names::dns_subdomain(name).is_some())
        {
            return Err(TokenError::Malformed);
        }
        for (part, length, name) in [
            (nonce, 16, "nonce"),
            (mac, 64, "signature"),
            (ca_hash, 64, "certificate hash"),
        ] {
            let hex = |b: u8| b.is_ascii_digit() || (b'a'..=b'f').contains(&b);
            if part.len() != length || !part.bytes().all(hex) {
                return Err(TokenError::Hex(name));
            }
        }
        Ok(Self {
            role: JoinRole::parse(role).ok_or(TokenError::Role)?,
            expires_s: expiry.parse().map_err(|_digits| TokenError::Expiry)?,
            nonce: nonce.to_owned(),
            mac: mac.to_owned(),
            ca_hash: ca_hash.to_owned(),
            agent: agent.map(str::to_owned),
        })
    }

    /// Returns the issue time in Unix seconds, if the token contains one.
    #[must_use]
    pub fn issued_s(&self) -> Option<u64> {
        let issued_s = u64::from_str_radix(self.nonce.get(..8)?, 16).ok()?;
        (issued_s < self.expires_s).then_some(issued_s)
    }

    /// Returns the part that the MAC covers.
    #[must_use]
    pub fn signed_part(&self) -> String {
        self.prefix() + &self.suffix()
    }

    fn suffix(&self) -> String {
        self.agent
            .as_ref()
            .map(|name| format!(".{name}"))
            .unwrap_or_default()
    }

    fn prefix(&self) -> String {
        format!(
            "stoa.{}.{}.{}",
            self.role.as_str(),
            self.expires_s,
            self.nonce
        )
    }
}

impl fmt::Display for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}.{}.{}{}",
            self.prefix(),
            self.mac,
            self.ca_hash,
            self.suffix()
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_round_trip_and_corrupt_ones_are_rejected() {
        let nonce = "0123456789abcdef";
        let hex = "ab".repeat(32);
        let good = format!("stoa.agent.1700000000.{nonce}.{hex}.{hex}");
        let token = JoinToken::parse(&format!("  {good}\n")).unwrap();
        assert_eq!(
            (token.role, token.expires_s),
            (JoinRole::Agent, 1_700_000_000)
        );
        assert_eq!(token.to_string(), good);
        assert_eq!(token.issued_s(), Some(0x0123_4567));
        let odd = JoinToken {
            nonce: "f".repeat(16),
            ..token
        };
        assert_eq!(odd.issued_s(), None, "later than its end");
        let named = JoinToken::parse(&format!("{good}.x.y")).unwrap();
        assert_eq!(named.agent.as_deref(), Some("x.y"));
        for (text, error) in [
            (String::new(), TokenError::Malformed),
            (good.replace("stoa", "sota"), TokenError::Malformed),
            (good.replace("agent", "king"), TokenError::Role),
            (good.replace("1700000000", "soon"), TokenError::Expiry),
            (good.replace(nonce, "0123"), TokenError::Hex("nonce")),
            (good.replacen("ab.", "aB.", 1), TokenError::Hex("signature")),
            (
                good[..good.len() - 1].to_owned(),
                TokenError::Hex("certificate hash"),
            ),
        ] {
            assert_eq!(JoinToken::parse(&text), Err(error), "{text}");
        }
    }
}
