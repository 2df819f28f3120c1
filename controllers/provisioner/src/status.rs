//! `HostStatus`: what a site's status command says about one host.

use std::str::FromStr;

use jiff::Timestamp;

/// How much of an unexpected output an error repeats.
const QUOTED_CHARS_MAX: usize = 80;

/// The state of a host at its provider.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HostStatus {
    /// It exists, or is being created.
    Running,
    /// It will be taken away at this time, which has whole seconds.
    Ending(Timestamp),
    /// It will not run again.
    Gone,
}

impl FromStr for HostStatus {
    type Err = String;

    fn from_str(output: &str) -> Result<Self, String> {
        let words: Vec<&str> = output.split_whitespace().collect();
        let status = match words[..] {
            ["running"] => Some(Self::Running),
            ["gone"] => Some(Self::Gone),
            ["ending", time] => parse_time(time).map(Self::Ending),
            _ => None,
        };
        status.ok_or_else(|| {
            let start: String = output.trim().chars().take(QUOTED_CHARS_MAX).collect();
            format!(
                "has printed {start:?}; expected `running`, `gone` or `ending 2030-01-31T12:00:00Z`"
            )
        })
    }
}

fn parse_time(text: &str) -> Option<Timestamp> {
    Timestamp::from_second(text.parse::<Timestamp>().ok()?.as_second()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_three_forms_are_a_status() {
        assert_eq!("gone\r\n".parse(), Ok(HostStatus::Gone));
        assert_eq!(" running".parse(), Ok(HostStatus::Running));
        let at = Timestamp::from_second(60).unwrap();
        assert_eq!(
            "ending 1970-01-01T01:01:00.7+01:00".parse(),
            Ok(HostStatus::Ending(at))
        );
        for output in ["", "error: gone", "gone\nrunning", "ending", "ending 120"] {
            assert!(output.parse::<HostStatus>().is_err(), "{output}");
        }
    }
}
