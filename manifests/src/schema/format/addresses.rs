//! The `hostname`, `cidr` and `mac` formats.

use super::matches;

/// The Kubernetes pattern: labels of letters, digits and symbols with inner dashes. If there are
/// several labels, the last has at least two characters.
const HOSTNAME: &str = r"^([a-zA-Z0-9\p{S}\p{L}]((-?[a-zA-Z0-9\p{S}\p{L}]{0,62})?)|([a-zA-Z0-9\p{S}\p{L}](([a-zA-Z0-9-\p{S}\p{L}]{0,61}[a-zA-Z0-9\p{S}\p{L}])?)(\.)){1,}([a-zA-Z0-9\p{S}\p{L}])(-?[a-zA-Z0-9\p{S}\p{L}]){1,62})$";

pub(super) fn is_hostname(text: &str) -> bool {
    text.len() <= 255 && text.split('.').all(|label| label.len() <= 63) && matches(HOSTNAME, text)
}

pub(super) fn is_cidr(text: &str) -> bool {
    let Some((address, bits)) = text.split_once('/') else {
        return false;
    };
    let max = match address.parse::<std::net::IpAddr>() {
        Ok(address) if address.is_ipv4() => 32,
        Ok(_) => 128,
        Err(_) => return false,
    };
    let digits = (1..=3).contains(&bits.len()) && bits.bytes().all(|b| b.is_ascii_digit());
    let zero_led = bits.len() > 1 && bits.starts_with('0');
    digits && !zero_led && bits.parse::<u16>().is_ok_and(|bits| bits <= max)
}

/// Accepts 6, 8 or 20 octets, like Go's `net.ParseMAC`: `00:00:5e:00:53:01`, the same with dashes,
/// or pairs of octets separated by dots.
pub(super) fn is_mac(text: &str) -> bool {
    let (separator, digits) = match text.as_bytes().get(2) {
        Some(b':') => (':', 2),
        Some(b'-') => ('-', 2),
        Some(_) => ('.', 4),
        None => return false,
    };
    let groups: Vec<&str> = text.split(separator).collect();
    let hex = |group: &&str| group.len() == digits && group.bytes().all(|b| b.is_ascii_hexdigit());
    groups.iter().all(hex) && matches!(groups.len() * digits / 2, 6 | 8 | 20)
}
