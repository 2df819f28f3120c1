//! Maps roles to pools and back.
//!
//! Each path component of a role is one level of the pool's name. A component that is not a DNS
//! label is written `READABLE--BASE32`, so the role can be recovered from the name alone.

use super::{DEFAULT_POOL, NAME_MAX, is_object_name, slug};

/// The Base32 alphabet of RFC 4648, in lower case.
const ALPHABET: &[u8; 32] = b"abcdefghijklmnopqrstuvwxyz234567";

/// Maximum length of the readable part of an escaped component.
const READABLE_MAX: usize = 16;

/// Returns the pool name for a role. Different roles have different pools.
///
/// # Errors
/// The role is invalid or too long.
pub fn pool(role: &str) -> Result<String, String> {
    if let Some(reason) = role_problem(role) {
        return Err(format!("role '{role}' {reason}"));
    }
    let pool = match role {
        "*" => DEFAULT_POOL.to_owned(),
        DEFAULT_POOL => escape(role),
        _ => role.split('/').map(level).collect::<Vec<_>>().join("."),
    };
    if pool.len() > NAME_MAX {
        return Err(format!(
            "role '{role}' is too long: its pool's name would have {} characters, and at most \
             {NAME_MAX} are allowed",
            pool.len()
        ));
    }
    Ok(pool)
}

/// Returns the role name for a pool.
#[must_use]
pub fn role(pool: &str) -> String {
    if pool == DEFAULT_POOL {
        return "*".to_owned();
    }
    let component = |level: &str| unescape(level).unwrap_or_else(|| level.to_owned());
    pool.split('.').map(component).collect::<Vec<_>>().join("/")
}

fn level(component: &str) -> String {
    if is_object_name(component) && !component.contains('.') && unescape(component).is_none() {
        component.to_owned()
    } else {
        escape(component)
    }
}

fn escape(component: &str) -> String {
    let mut level = slug(component, READABLE_MAX);
    level.push_str(if level.is_empty() { "x--" } else { "--" });
    let mut digits = regroup(component.bytes().chain([0]), 8, 5);
    // The added zero byte pads the last digit.
    digits.truncate((component.len() * 8).div_ceil(5));
    level.extend(digits.iter().map(|n| char::from(ALPHABET[usize::from(*n)])));
    level
}

/// Returns the component that [`escape`] turns into this level, if there is one.
fn unescape(level: &str) -> Option<String> {
    let (_, encoded) = level.rsplit_once("--")?;
    let digit = |byte| (0..).zip(ALPHABET).find(|(_, own)| **own == byte);
    let digits: Option<Vec<u8>> = encoded.bytes().map(|byte| Some(digit(byte)?.0)).collect();
    let component = String::from_utf8(regroup(digits?, 5, 8)).ok()?;
    (escape(&component) == level).then_some(component)
}

/// Splits a sequence of `from`-bit numbers into `to`-bit numbers. Drops an incomplete last one.
fn regroup(numbers: impl IntoIterator<Item = u8>, from: usize, to: usize) -> Vec<u8> {
    let bits = |number: u8| (0..from).rev().map(move |at| (number >> at) & 1);
    let bits: Vec<u8> = numbers.into_iter().flat_map(bits).collect();
    let number = |bits: &[u8]| bits.iter().fold(0, |high, bit| (high << 1) | bit);
    bits.chunks_exact(to).map(number).collect()
}

/// Validates a role by Mesos's rules.
fn role_problem(role: &str) -> Option<&'static str> {
    if role.is_empty() {
        return Some("is empty");
    }
    if role.split('/').any(str::is_empty) {
        return Some("has an empty path component");
    }
    let bad = |part: &str| matches!(part, "." | ".." | "*") || part.starts_with('-');
    if role != "*" && role.split('/').any(bad) {
        return Some("has a path component that is '.', '..' or '*', or starts with '-'");
    }
    role.contains(|c| matches!(c, '\t'..='\r' | ' ' | '\x7f'))
        .then_some("contains whitespace or DEL")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pool_names_are_stable() {
        for (given, wanted) in [
            ("*", "default"),
            ("eng/batch", "eng.batch"),
            ("dev--kafka", "dev--kafka"),
            ("Team_A/web", "team-a--krswc3k7ie.web"),
            ("slave_public", "slave-public--onwgc5tfl5yhkytmnfrq"),
        ] {
            assert_eq!(pool(given).unwrap(), wanted);
        }
    }

    #[test]
    fn every_role_is_recovered_from_its_pool() {
        let long = "Long_".repeat(25);
        for given in [
            "*",
            "default",
            "Default",
            "team-a",
            "Team_A",
            "team-a--krswc3k7ie",
            "a.b",
            "a/b",
            "a-",
            "a--",
            "a*",
            "_",
            "...",
            "ä/Ö",
            "a\\b\0",
            &long,
        ] {
            let name = pool(given).unwrap();
            assert!(is_object_name(&name), "{name}");
            assert_eq!(role(&name), given);
        }
    }

    #[test]
    fn invalid_roles_are_rejected() {
        let long = "A".repeat(200);
        for bad in [
            "", "/a", "a/", "a//b", "a/..", "a/*", "-a", "a b", "a\tb", &long,
        ] {
            assert!(pool(bad).is_err(), "{bad:?}");
        }
    }
}
