//! The IP address and CIDR types: `ip("::1")` and `cidr("10.0.0.0/8")`.

use std::net::IpAddr;

use ipnet::IpNet;

/// Parses an IP address. IPv4-mapped IPv6 addresses are rejected.
pub(crate) fn parse_ip(text: &str) -> Result<IpAddr, String> {
    let ip: IpAddr = text
        .parse()
        .map_err(|_error| format!("IP Address {text:?} parse error during conversion from string: ParseAddr({text:?}): unable to parse IP"))?;
    match ip {
        IpAddr::V6(v6) if v6.to_ipv4_mapped().is_some() => {
            Err(format!("IPv4-mapped IPv6 address {text:?} is not allowed"))
        }
        IpAddr::V4(_) | IpAddr::V6(_) => Ok(ip),
    }
}

/// Parses a CIDR as strictly as Go does. The address is kept as written, without masking.
pub(crate) fn parse_cidr(text: &str) -> Result<IpNet, String> {
    let wrong = || {
        format!(
            "network address parse error during conversion from string: netip.ParsePrefix({text:?}): no valid prefix"
        )
    };
    let (ip, bits) = text.split_once('/').ok_or_else(wrong)?;
    let plain = !bits.is_empty() && bits.bytes().all(|b| b.is_ascii_digit());
    let plain = plain && (bits == "0" || !bits.starts_with('0'));
    let ip = parse_ip(ip)?;
    if !plain {
        return Err(wrong());
    }

    let bits: u8 = bits.parse().map_err(|_too_large| wrong())?;
    IpNet::new(ip, bits).map_err(|_too_long| wrong())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn networks() {
        let net = parse_cidr("192.168.1.7/24").unwrap();
        assert_eq!(net.trunc().to_string(), "192.168.1.0/24");
        assert!(net.contains(&parse_ip("192.168.1.255").unwrap()));
        assert!(!net.contains(&parse_ip("::1").unwrap()));
        assert!(
            parse_cidr("::/0")
                .unwrap()
                .contains(&parse_cidr("::1/128").unwrap())
        );
        for bad in [
            "1.2.3.4",
            "1.2.3.4/33",
            "1.2.3.4/08",
            "::1/129",
            "x/1",
            "::ffff:1.2.3.4/24",
        ] {
            assert!(parse_cidr(bad).is_err(), "{bad}");
        }
        for bad in [
            "127.0.0.256",
            ":::1",
            "::ffff:1.2.3.4",
            "fe80::1%eth0",
            "01.2.3.4",
        ] {
            assert!(parse_ip(bad).is_err(), "{bad}");
        }
    }
}
