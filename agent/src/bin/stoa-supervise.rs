//! A standalone supervisor binary: `stoa supervise` without the rest of `stoa`.

use std::process::ExitCode;

fn main() -> ExitCode {
    let mut words = std::env::args_os().skip(1).peekable();
    let _named_as_in_stoa = words.next_if(|word| word == "supervise");
    stoa_agent::supervise(words)
}
