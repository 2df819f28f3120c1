//! The names and numbers of Linux's signals.

/// The standard signals, in the order of their numbers from 1 on the architectures that Stoa supports.
const SIGNALS: &str = "HUP INT QUIT ILL TRAP ABRT BUS FPE KILL USR1 SEGV USR2 PIPE ALRM TERM STKFLT \
                       CHLD CONT STOP TSTP TTIN TTOU URG XCPU XFSZ VTALRM PROF WINCH IO PWR SYS";

/// Other names of signals.
const SIGNAL_ALIASES: [(&str, i32); 5] = [
    ("IOT", 6),
    ("CLD", 17),
    ("POLL", 29),
    ("RTMIN", 34),
    ("RTMAX", 64),
];

/// Parses a signal such as `TERM`, `SIGTERM`, `15` or `SIGRTMIN+3`.
#[must_use]
pub fn parse_signal(name: &str) -> Option<i32> {
    if let Ok(number) = name.parse::<i32>() {
        return (1..=64).contains(&number).then_some(number);
    }
    let name = name.to_ascii_uppercase();
    let name = name.strip_prefix("SIG").unwrap_or(&name);
    let (name, offset) = match name.split_once('+') {
        Some((name, offset)) => (name, offset.parse::<i32>().ok()?),
        None => match name.split_once('-') {
            Some((name, offset)) => (name, offset.parse::<i32>().ok()?.checked_neg()?),
            None => (name, 0),
        },
    };
    let mut signals = SIGNALS.split(' ').zip(1_i32..).chain(SIGNAL_ALIASES);
    let (_, number) = signals.find(|(known, _)| *known == name)?;
    let is_real_time = number >= 34;
    let number = number.checked_add(offset)?;
    let fits = offset == 0 || (is_real_time && (34..=64).contains(&number));
    fits.then_some(number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signals_have_names_and_numbers() {
        for (name, wanted) in [
            ("SIGTERM", Some(15)),
            ("quit", Some(3)),
            ("SIGCHLD", Some(17)),
            ("SIGSYS", Some(31)),
            ("9", Some(9)),
            ("0", None),
            ("65", None),
            ("SIGRTMIN+3", Some(37)),
            ("RTMAX-1", Some(63)),
            ("RTMAX+1", None),
            ("TERM+1", None),
            ("RTMIN+2147483647", None),
            ("RTMAX--2147483648", None),
            ("STOP IT", None),
        ] {
            assert_eq!(parse_signal(name), wanted, "{name}");
        }
    }
}
