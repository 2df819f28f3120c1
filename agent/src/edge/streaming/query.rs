//! Parses the Kubernetes query parameters of `exec`, `attach` and `portforward` requests.

/// A parsed streaming request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum StreamRequest {
    /// Run a command in a container.
    Exec(Vec<String>, StdioOptions),
    /// Attach to a container's standard streams.
    Attach(StdioOptions),
    /// Relay the messages of the run's own client.
    Pipe,
    /// Forward these ports.
    Forward(Vec<u16>),
    /// Forward ports that the client requests later over SPDY.
    Tunnel,
}

/// The standard streams that the client connects to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct StdioOptions {
    /// The target container. Defaults to the first main container.
    pub(super) container: Option<String>,
    pub(super) stdin: bool,
    pub(super) stdout: bool,
    pub(super) stderr: bool,
    /// Whether to use a terminal for all streams.
    pub(super) tty: bool,
}

/// Maximum number of ports per port-forward request. Each port uses two of the 255 WebSocket
/// channels.
const PORTS_MAX: usize = 64;

impl StreamRequest {
    /// Parses the query of a subresource request.
    ///
    /// # Errors
    /// A parameter is missing or invalid.
    pub(super) fn parse(subresource: &str, pairs: &[(String, String)]) -> Result<Self, String> {
        let all = |name: &str| -> Vec<String> {
            let of_name = pairs.iter().filter(|(key, _)| key == name);
            of_name.map(|(_, value)| value.clone()).collect()
        };
        match subresource {
            "exec" => {
                let command = all("command");
                if command.first().is_none_or(String::is_empty) {
                    return Err("command: must not be empty".to_owned());
                }
                if command.iter().any(|word| word.contains('\0')) {
                    return Err("command: an argument must not contain a NUL byte".to_owned());
                }
                Ok(Self::Exec(command, StdioOptions::parse(pairs)?))
            }
            "attach" if !all("pipe").is_empty() => Ok(Self::Pipe),
            "attach" => Ok(Self::Attach(StdioOptions::parse(pairs)?)),
            "portforward" => parse_ports(&all("ports")).map(Self::Forward),
            _ => Err(format!("unknown subresource {subresource:?}")),
        }
    }
}

impl StdioOptions {
    fn parse(pairs: &[(String, String)]) -> Result<Self, String> {
        let find = |name: &str| pairs.iter().find(|(key, _)| key == name);
        // Python's clients send `True` and `False`.
        let lowercase = |name: &str| find(name).map(|(_, value)| value.to_ascii_lowercase());
        let flag = |name: &str| match lowercase(name).as_deref() {
            None | Some("false" | "0") => Ok(false),
            Some("" | "true" | "1") => Ok(true),
            Some(word) => Err(format!("{name}: {word:?} is neither true nor false")),
        };
        let streams = Self {
            container: find("container")
                .map(|(_, value)| value.clone())
                .filter(|name| !name.is_empty()),
            stdin: flag("stdin")?,
            stdout: flag("stdout")?,
            stderr: flag("stderr")?,
            tty: flag("tty")?,
        };
        if !(streams.stdin || streams.stdout || streams.stderr) {
            return Err("at least one of stdin, stdout and stderr must be true".to_owned());
        }
        Ok(streams)
    }
}

/// Parses the values of the `ports` query parameter, as in `ports=80,81&ports=82`.
fn parse_ports(words: &[String]) -> Result<Vec<u16>, String> {
    let words = words.iter().flat_map(|word| word.split(','));
    let ports = words.map(|word| match word.parse::<u16>() {
        Ok(0) | Err(_) => Err(format!("ports: {word:?} is not a valid port")),
        Ok(port) => Ok(port),
    });
    let ports: Vec<u16> = ports.collect::<Result<_, _>>()?;
    match ports.len() {
        1..=PORTS_MAX => Ok(ports),
        0 => Err("ports: at least one port is required".to_owned()),
        count => Err(format!(
            "ports: {count} ports exceed the limit of {PORTS_MAX}"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(subresource: &str, pairs: &[(&str, &str)]) -> Result<StreamRequest, String> {
        let owned = |(key, value): &(&str, &str)| ((*key).to_owned(), (*value).to_owned());
        let pairs: Vec<(String, String)> = pairs.iter().map(owned).collect();
        StreamRequest::parse(subresource, &pairs)
    }

    #[test]
    fn parses_kubectl_queries() {
        let pairs = [
            ("command", "sh"),
            ("command", "-c"),
            ("command", "a b"),
            ("container", "web"),
            ("stdin", "True"),
            ("stderr", "False"),
            ("stdout", "true"),
            ("tty", "true"),
        ];
        let streams = StdioOptions {
            container: Some("web".to_owned()),
            stdin: true,
            stdout: true,
            stderr: false,
            tty: true,
        };
        let command = ["sh", "-c", "a b"].map(str::to_owned).to_vec();
        assert_eq!(
            parse("exec", &pairs),
            Ok(StreamRequest::Exec(command, streams.clone()))
        );
        assert_eq!(parse("attach", &pairs), Ok(StreamRequest::Attach(streams)));
        assert_eq!(
            parse("portforward", &[("ports", "80,81"), ("ports", "8080")]),
            Ok(StreamRequest::Forward(vec![80, 81, 8080]))
        );
    }

    #[test]
    fn rejects_invalid_queries() {
        let many = vec!["1"; PORTS_MAX + 1].join(",");
        for (subresource, pairs, words) in [
            ("exec", &[("stdout", "true")][..], "must not be empty"),
            (
                "exec",
                &[("command", ""), ("stdout", "true")],
                "must not be empty",
            ),
            (
                "exec",
                &[("command", "a\0"), ("stdout", "true")],
                "NUL byte",
            ),
            ("exec", &[("command", "a")], "at least one of"),
            (
                "exec",
                &[("command", "a"), ("tty", "yes")],
                "tty: \"yes\" is neither",
            ),
            ("attach", &[], "at least one of"),
            ("portforward", &[], "at least one port"),
            (
                "portforward",
                &[("ports", "0")],
                "\"0\" is not a valid port",
            ),
            ("portforward", &[("ports", "80;")], "is not a valid port"),
            ("portforward", &[("ports", many.as_str())], "limit of 64"),
            ("top", &[], "unknown subresource \"top\""),
        ] {
            let error = parse(subresource, pairs).unwrap_err();
            assert!(error.contains(words), "{subresource} {pairs:?}: {error}");
        }
    }
}
