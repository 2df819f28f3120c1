//! Checks passwords against the hashes that `htpasswd` and `openssl passwd` write.

use base64::prelude::{BASE64_STANDARD, Engine};
use md5::{Digest, Md5};
use sha_crypt::{PasswordVerifier, ShaCrypt};
use sha1::Sha1;
use stoa_manifests::wire::ConfigData;
use subtle::ConstantTimeEq;

/// A check then takes a quarter of a second. Tenants choose their hashes, and share the agent's CPUs.
const BCRYPT_COST_MAX: u32 = 12;
const SHA_ROUNDS_MAX: u32 = 200_000;

/// The time of some hashes grows with the square of a password's length.
const PASSWORD_BYTES_MAX: usize = 256;

/// The users of one Secret, each with the hash of a password.
#[derive(Debug, Default)]
pub(crate) struct PasswordFile(Vec<(String, String)>);

impl PasswordFile {
    /// Reads the key `auth`, or with `is_map` a user from each key.
    pub(crate) fn parse(data: &ConfigData, is_map: bool) -> Self {
        let mut users = Vec::new();
        for (key, value) in &data.bytes {
            let text = stoa_manifests::text::decode_credentials(&value.0);
            if is_map {
                users.push((key.clone(), text.trim().to_owned()));
            } else if key == "auth" {
                let lines = text.lines().filter(|line| !line.starts_with('#'));
                users.extend(lines.filter_map(|line| {
                    let mut fields = line.trim().split(':');
                    Some((fields.next()?.to_owned(), fields.next()?.to_owned()))
                }));
            }
        }
        Self(users)
    }

    /// Returns why some or all users cannot log in. It quotes nothing of the Secret.
    pub(crate) fn problem(&self) -> Option<&'static str> {
        if self.0.is_empty() {
            return Some(
                "its key `auth` must hold lines USER:HASH as `htpasswd` writes them, of at most 64 KiB",
            );
        }
        self.0.iter().any(|(_, hash)| scheme(hash).is_none()).then_some(
            "a user cannot log in: use a hash of `htpasswd -B` with a cost of at most 12, or of -m, -2, -5 or -s",
        )
    }

    pub(crate) fn hash_of(&self, user: &[u8]) -> Option<&str> {
        self.0
            .iter()
            .find(|(own, _)| own.as_bytes() == user)
            .map(|(_, hash)| hash.as_str())
    }
}

/// Returns the user and the password in the value of `Authorization`.
pub(crate) fn credentials(header: &[u8]) -> Option<(Vec<u8>, Vec<u8>)> {
    let (scheme, encoded) = header.split_at_checked(6)?;
    if !scheme.eq_ignore_ascii_case(b"basic ") {
        return None;
    }

    let decoded = BASE64_STANDARD.decode(encoded.trim_ascii()).ok()?;
    let (user, password) = decoded.split_at(decoded.iter().position(|byte| *byte == b':')?);
    (password.len() <= PASSWORD_BYTES_MAX).then(|| (user.to_vec(), password[1..].to_vec()))
}

/// Whether the password has this hash. It may take a quarter of a second.
pub(crate) fn verify(hash: &str, password: &[u8]) -> bool {
    scheme(hash).is_some_and(|verify| verify(hash, password))
}

/// Identifies a password that has been verified, without keeping it.
pub(crate) fn fingerprint(hash: &str, password: &[u8]) -> [u8; 20] {
    Sha1::new()
        .chain_update(hash)
        .chain_update([0])
        .chain_update(password)
        .finalize()
        .into()
}

fn scheme(hash: &str) -> Option<fn(&str, &[u8]) -> bool> {
    let is_within = |text: &str, max| text.parse().is_ok_and(|number: u32| number <= max);
    Some(match hash.split('$').collect::<Vec<_>>()[..] {
        _ if hash.starts_with("{PLAIN}") => {
            |hash, password| hash.as_bytes()[7..].ct_eq(password).into()
        }
        _ if hash.starts_with("{SHA}") => {
            |hash, password| is_same(&hash[5..], &BASE64_STANDARD.encode(Sha1::digest(password)))
        }
        ["", "apr1" | "1", _salt, _digest] => {
            |hash, password| is_same(hash, &md5_crypt(hash, password))
        }
        ["", "2a" | "2b" | "2y", cost, _] if is_within(cost, BCRYPT_COST_MAX) => {
            |hash, password| bcrypt::verify(password, hash).unwrap_or(false)
        }
        ["", "5" | "6", first, ..]
            if first
                .strip_prefix("rounds=")
                .is_none_or(|it| is_within(it, SHA_ROUNDS_MAX)) =>
        {
            |hash, password| ShaCrypt::default().verify_password(password, hash).is_ok()
        }
        _ => return None,
    })
}

fn is_same(one: &str, other: &str) -> bool {
    one.as_bytes().ct_eq(other.as_bytes()).into()
}

/// Hashes a password with the variant and the salt of `like`, by FreeBSD's MD5 crypt. No maintained
/// library has Apache's variant, which is the default of `htpasswd`.
fn md5_crypt(like: &str, password: &[u8]) -> String {
    const DIGITS: &[u8] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
    const OUTPUT_ORDER: [usize; 16] = [11, 4, 10, 5, 3, 9, 15, 2, 8, 14, 1, 7, 13, 0, 6, 12];
    let prefix = like.rsplit_once('$').map_or("", |(prefix, _)| prefix);
    let salt = prefix.rsplit('$').next().unwrap_or_default().as_bytes();
    let mixed = Md5::digest([password, salt, password].concat());
    let mut input = [password, prefix.as_bytes()].concat();
    input.extend(mixed.iter().cycle().take(password.len()));
    let bits = std::iter::successors(Some(password.len()), |rest| Some(rest >> 1))
        .take_while(|rest| *rest > 0);
    input.extend(bits.map(|rest| if rest & 1 == 1 { 0 } else { password[0] }));
    let digest = (0..1_000).fold(Md5::digest(input), |digest, round| {
        let (first, last) = if round % 2 == 1 {
            (password, &digest[..])
        } else {
            (&digest[..], password)
        };
        let unless_multiple = |of, part| if round % of == 0 { &[][..] } else { part };
        Md5::digest(
            [
                first,
                unless_multiple(3, salt),
                unless_multiple(7, password),
                last,
            ]
            .concat(),
        )
    });
    let number = OUTPUT_ORDER
        .iter()
        .fold(0_u128, |number, at| number << 8 | u128::from(digest[*at]));
    let digits = (0..22).map(|place| char::from(DIGITS[(number >> (6 * place)) as usize & 63]));
    format!("{prefix}${}", digits.collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `htpasswd` and `openssl passwd` made these hashes.
    #[test]
    fn the_hashes_of_htpasswd_verify() {
        for hash in [
            "$apr1$rlL8wYfD$JlhweuCCWMtECC29e3A6t0",
            "$2y$05$s07eWrQuZKu7Xz7f0prp0einZUPdyykc8DlogwOeA/.zW/NKU3dsK",
            "$5$/lKBg/HyE6zbVU7r$5HxcoP6sadFnpKAiuEOvF2Kb2VVRSy/BlxhW66ljaX3",
            "$6$QTlN0NNphrHXgqsZ$dKZZ4bXP5W4oczjHNFWXgGpMuGPDZ8QMo4ac/sdvyqxcbLPNesshQKBxj.HCWyU6ROQnzhh9thRZQR/QBAmQI1",
            "{SHA}2+LqsVoYaeXeGHWYlsHeZB6zGrA=",
            "$1$5uUvyZNv$d92c7KwWIM5zt7WL4Jkrn/",
            "{PLAIN}open sesame, and more",
        ] {
            assert!(verify(hash, b"open sesame, and more"), "{hash}");
            assert!(
                !verify(hash, b"open sesame, and mor") && !verify(hash, b""),
                "{hash}"
            );
        }
        for hash in [
            "",
            "abJnggxhB/yWI",
            "$2y$31$aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa",
            "$6$rounds=999999999$a$b",
        ] {
            assert!(scheme(hash).is_none(), "{hash}");
        }
    }
}
