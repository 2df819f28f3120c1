//! Asks `nvidia-smi` for what the driver's files do not have.

use std::collections::BTreeMap;
use std::process::Stdio;
use std::time::Duration;

use tokio::process::Command;
use tokio::time::timeout;

use crate::gpu::CardDetails;

/// The tool can hang on a broken card.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the details of each GPU by its UUID, or nothing if the tool is missing or fails.
pub(super) async fn query() -> BTreeMap<String, CardDetails> {
    let mut command = Command::new("nvidia-smi");
    command.args([
        "--query-gpu=uuid,memory.total,mig.mode.current",
        "--format=csv,noheader,nounits",
    ]);
    let output = command.stdin(Stdio::null()).kill_on_drop(true).output();
    let Ok(Ok(output)) = timeout(TIMEOUT, output).await else {
        return BTreeMap::new();
    };
    // With one broken card, the tool fails and still lists the others.
    let text = String::from_utf8_lossy(&output.stdout);
    text.lines().filter_map(parse_line).collect()
}

fn parse_line(line: &str) -> Option<(String, CardDetails)> {
    let mut fields = line.split(',').map(str::trim);
    let uuid = fields.next().filter(|uuid| uuid.starts_with("GPU-"))?;
    let details = CardDetails {
        memory_mebibytes: fields.next()?.parse().ok(),
        is_mig: fields.next() == Some("Enabled"),
    };
    Some((uuid.to_owned(), details))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_has_the_memory_and_the_mig_mode() {
        for (line, expected) in [
            ("GPU-a, 81559, Disabled", Some((Some(81559), false))),
            ("GPU-a, 24564, [N/A]", Some((Some(24564), false))),
            (
                "GPU-a, [Insufficient Permissions], Enabled",
                Some((None, true)),
            ),
            ("NVIDIA-SMI has failed, because of its driver", None),
        ] {
            let parsed = parse_line(line).map(|(_, card)| (card.memory_mebibytes, card.is_mig));
            assert_eq!(parsed, expected, "{line}");
        }
    }
}
