//! Networks and ports: the containers' ports, and `$PORT0` and its relatives.

use k8s_openapi::api::core::v1::{Container, ContainerPort};

use crate::field::SourceField;
use crate::name::hyphenated;
use crate::template::{TemplateBuilder, set_variable};

/// Marathon chooses service ports from here on. So does the conversion where the file says 0.
const FIRST_CHOSEN_PORT: i32 = 10_000;

/// The limit for the name of a container's port.
const PORT_NAME_MAX: usize = 15;

/// Marathon's network modes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MarathonNetwork {
    Host,
    /// The Pod network, with a host port for every port.
    Bridge,
    /// The Pod network.
    Container,
}

impl MarathonNetwork {
    /// Reads `networks`.
    pub(crate) fn from_list(list: &SourceField<'_>) -> Option<Self> {
        let items = list.items();
        for extra in items.iter().skip(1) {
            extra.unsupported("a Pod joins one network");
        }
        let first = items.first()?;
        // The cluster has one Pod network, whatever it is called.
        first.skip(&["name", "labels"]);
        Some(
            match first
                .get("mode")
                .choice(&["host", "container/bridge", "container"])
            {
                Some("host") => Self::Host,
                Some("container/bridge") => Self::Bridge,
                _ => Self::Container,
            },
        )
    }

    /// Reads Docker's `network`, from before Marathon 1.5.
    pub(crate) fn from_docker(field: &SourceField<'_>) -> Option<Self> {
        Some(match field.choice(&["HOST", "BRIDGE", "USER"])? {
            "HOST" => Self::Host,
            "BRIDGE" => Self::Bridge,
            _ => Self::Container,
        })
    }

    /// Sets the Pod's network. `source` is the object that chose it.
    pub(crate) fn apply(self, pod: &mut TemplateBuilder, source: &SourceField<'_>) {
        pod.spec.host_network = (self == Self::Host).then_some(true);
        if self != Self::Host && !pod.has_image {
            source.error("a command without an image runs on the host's network; add an image, or use that network");
        }
    }
}

/// A port as the file requests it. A number 0 means any.
#[derive(Clone, Debug)]
pub(crate) struct RequestedPort<'a> {
    pub(crate) source: SourceField<'a>,
    pub(crate) name: Option<String>,
    pub(crate) protocols: Vec<&'static str>,
    /// `containerPort`, or the `port` of a port definition.
    pub(crate) number: i32,
    pub(crate) host_port: Option<i32>,
    pub(crate) service_port: i32,
}

impl<'a> RequestedPort<'a> {
    /// Reads an object with a name, protocols and the field `number`, or a bare number.
    pub(crate) fn read(source: SourceField<'a>, number: &'static str) -> Self {
        let mut name = None;
        let mut protocols = Vec::new();
        let number = if source.is_object() {
            name = source.get("name").text().map(|name| name.trim().to_owned());
            let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_".contains(c);
            if name
                .as_ref()
                .is_some_and(|name| !name.chars().all(is_allowed))
            {
                source
                    .get("name")
                    .error("may only have letters, digits, '-' and '_'");
            }
            protocols = read_protocols(&source.get("protocol"));
            source.get(number).port()
        } else {
            source.port()
        };
        if protocols.is_empty() {
            protocols.push("TCP");
        }
        let number = number.unwrap_or(0);
        Self {
            source,
            name,
            protocols,
            number,
            host_port: None,
            service_port: number,
        }
    }
}

/// Reads `"udp,tcp"`, or the list of a pod's endpoint. TCP comes first.
fn read_protocols(field: &SourceField<'_>) -> Vec<&'static str> {
    let text = if field.is_list() {
        field.texts().join(",")
    } else {
        field.text().unwrap_or_default()
    };
    let words = text
        .split(',')
        .map(str::trim)
        .filter(|word| !word.is_empty());
    let known = words.filter_map(|word| match word.to_ascii_lowercase().as_str() {
        "tcp" | "http" | "https" => Some("TCP"),
        "udp" => Some("UDP"),
        _ => field.invalid(format!("{word:?} is neither tcp nor udp")),
    });
    let mut protocols: Vec<_> = known.collect();
    protocols.sort_unstable();
    protocols.dedup();
    protocols
}

/// A port with its name and numbers in the manifests.
#[derive(Clone, Debug)]
pub(crate) struct ConvertedPort<'a> {
    pub(crate) request: RequestedPort<'a>,
    pub(crate) name: String,
    pub(crate) container_port: i32,
    pub(crate) service_port: i32,
    /// The text that expands to Marathon's value of `$PORT0`.
    pub(crate) variable: String,
}

/// The ports of one Pod.
#[derive(Debug, Default)]
pub(crate) struct PodPorts<'a>(pub(crate) Vec<ConvertedPort<'a>>);

impl<'a> PodPorts<'a> {
    /// Adds the ports to a container.
    pub(crate) fn add(
        &mut self,
        pod: &mut TemplateBuilder,
        container: &mut Container,
        requests: Vec<RequestedPort<'a>>,
    ) {
        let fixed = requests
            .iter()
            .flat_map(|one| [one.number, one.service_port]);
        let earlier = self
            .0
            .iter()
            .flat_map(|one| [one.container_port, one.service_port]);
        let taken: Vec<_> = fixed.chain(earlier).collect();
        let mut free = (FIRST_CHOSEN_PORT..).filter(|number| !taken.contains(number));
        for request in requests {
            let port = self.convert(pod, request, free.next().unwrap_or(0));
            let request = &port.request;
            if request.host_port == Some(0) {
                let names = pod.annotations.entry("stoa.dev/host-ports".to_owned());
                names
                    .and_modify(|names| *names += &format!(",{}", port.name))
                    .or_insert(port.name.clone());
            }
            for (index, protocol) in request.protocols.iter().enumerate() {
                container.ports.get_or_insert_default().push(ContainerPort {
                    name: (index == 0).then(|| port.name.clone()),
                    container_port: port.container_port,
                    host_port: request.host_port.filter(|number| *number != 0),
                    protocol: Some((*protocol).to_owned()),
                    host_ip: None,
                });
            }
            self.0.push(port);
        }
    }

    fn convert(
        &self,
        pod: &TemplateBuilder,
        mut request: RequestedPort<'a>,
        free: i32,
    ) -> ConvertedPort<'a> {
        let name = self.unique_name(&request);
        let is_host = pod.spec.host_network.is_some();
        let numbers = [request.number, request.host_port.unwrap_or(0)];
        let container_port = numbers
            .into_iter()
            .find(|number| *number != 0)
            .unwrap_or(free);
        let variable = match request.host_port {
            Some(0) if request.number == 0 && !is_host => {
                request.source.warn(format!(
                    "the container's port cannot equal a chosen host port, so its $PORT variables \
                     hold the container's port, {container_port}"
                ));
                container_port.to_string()
            }
            Some(0) => format!("$({})", stoa_variable(&name)),
            host_port => host_port.unwrap_or(container_port).to_string(),
        };
        if request.host_port == Some(0) && request.protocols.len() > 1 {
            request.source.warn(
                "a chosen host port is published for TCP only; for UDP too, set a fixed port",
            );
            request.protocols.truncate(if is_host { 1 } else { 2 });
        }
        // Each port of a Service needs its own number.
        let is_taken = |number| {
            let mut others = self.0.iter();
            others
                .any(|one| one.service_port == number && one.request.protocols == request.protocols)
        };
        let mut numbers = [request.service_port, container_port].into_iter();
        let service_port = numbers
            .find(|number| *number != 0 && !is_taken(*number))
            .unwrap_or(free);
        ConvertedPort {
            request,
            name,
            container_port,
            service_port,
            variable,
        }
    }

    fn unique_name(&self, request: &RequestedPort<'_>) -> String {
        let mut own = hyphenated(request.name.as_deref().unwrap_or_default());
        own.truncate(PORT_NAME_MAX);
        let own = own.trim_end_matches('-').to_owned();
        let own = own
            .contains(|c: char| c.is_ascii_lowercase())
            .then_some(own);
        let mut names = own
            .into_iter()
            .chain((self.0.len()..).map(|index| format!("port{index}")));
        let found = names.find(|name| self.0.iter().all(|other| other.name != *name));
        found.unwrap_or_default()
    }

    /// Returns the port that has this name in the file.
    pub(crate) fn named(&self, field: &SourceField<'_>, name: &str) -> Option<&ConvertedPort<'a>> {
        let found = self
            .0
            .iter()
            .find(|port| port.request.name.as_deref() == Some(name));
        found.or_else(|| field.invalid(format!("no port has the name {name:?}")))
    }

    /// Sets an app's variables `PORT0`, `PORT_8080`, `PORT_NAME`, `PORT` and `PORTS`.
    pub(crate) fn set_app_variables(&self, container: &mut Container) {
        for (index, port) in self.0.iter().enumerate() {
            let request = &port.request;
            let number = (request.number != 0).then(|| request.number.to_string());
            let names = request.name.iter().chain(&number);
            let names = names.map(|name| format!("PORT_{}", name.to_ascii_uppercase()));
            for name in names.chain([format!("PORT{index}")]) {
                // Stoa sets this one itself.
                if port.variable != format!("$({name})") {
                    set_variable(container, &name, &port.variable);
                }
            }
        }
        let published = self
            .0
            .iter()
            .filter(|one| one.request.host_port.is_some() || one.request.number == 0);
        let values: Vec<_> = published.map(|port| port.variable.as_str()).collect();
        if let Some(first) = values.first() {
            set_variable(container, "PORT", *first);
            set_variable(container, "PORTS", values.join(","));
        }
    }
}

/// Returns the variable in which Stoa passes the host port with this name.
pub(crate) fn stoa_variable(name: &str) -> String {
    format!("PORT_{}", name.to_ascii_uppercase().replace('-', "_"))
}
