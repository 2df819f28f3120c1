//! Leads a browser that opens this port, as it would for Mesos's web UI, to the console.

use std::net::SocketAddr;

use http::header::LOCATION;
use http::{HeaderValue, Method, StatusCode};
use stoa_mesos_listener::{MesosRequest, MesosResponse, text};

/// Where this server serves the web console.
#[derive(Clone, Debug)]
pub struct ConsoleLocation {
    /// The URL of the API.
    pub api_url: String,
    /// The address of the console's plain HTTP listener.
    pub loopback: Option<SocketAddr>,
}

impl ConsoleLocation {
    /// Returns the redirect if this is a browser's request for `/`.
    pub(super) fn redirect(&self, request: &MesosRequest) -> Option<MesosResponse> {
        let is_root = request.method == Method::GET && request.path == "/";
        if !is_root || !request.header("accept")?.starts_with("text/html") {
            return None;
        }
        let is_local = request.peer.ip().to_canonical().is_loopback();
        let location = if is_local && let Some(address) = self.loopback {
            format!("http://{address}/console/")
        } else {
            format!("{}/console/", self.api_url)
        };
        let mut response = text(StatusCode::FOUND, "");
        let location = HeaderValue::try_from(location).ok()?;
        response.headers_mut().insert(LOCATION, location);
        Some(response)
    }
}
