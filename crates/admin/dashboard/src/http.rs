//! The limits and the headers of the dashboard's HTTP server.

pub use http_server::{Failure, JSON, Request, Response, TEXT, percent_decode};

use http_server::{Limits, Server, Tls};
use std::net::TcpListener;
use std::time::Duration;

const CONNECTIONS_MAX: usize = 256;
const CONNECTIONS_PER_ADDRESS_MAX: usize = 64;
const LIMITS: Limits = Limits {
    head_bytes: 16 << 10,
    body_bytes: 16 << 10,
    transfer: Duration::from_secs(15),
    linger: Duration::from_millis(500),
    is_upload: rest_api::is_upload,
};

/// Sent with every response. Trusted Types without a policy turn any use of `innerHTML` into an error.
const SECURITY_HEADERS: &str = "Content-Security-Policy: default-src 'none'; script-src 'self'; style-src 'self'; \
    img-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
    require-trusted-types-for 'script'; trusted-types 'none'\r\n\
    X-Content-Type-Options: nosniff\r\nReferrer-Policy: same-origin\r\nCross-Origin-Resource-Policy: same-origin\r\n\
    Cross-Origin-Opener-Policy: same-origin\r\nCache-Control: no-store\r\n";

pub fn serve(socket: TcpListener, tls: Option<Tls>, respond: impl Fn(&Request) -> Response + Sync) {
    let refuse = |failure: Failure| match rest_api::is_api_path(&failure.path) {
        true => rest_api::Error::from(failure).into(),
        false => failure.into(),
    };
    let handler = |request: Result<&Request, Failure>| Some(request.map_or_else(refuse, &respond));
    let server = Server { socket, tls, limits: LIMITS, headers: SECURITY_HEADERS, handler };
    server.serve_concurrently(CONNECTIONS_MAX, CONNECTIONS_PER_ADDRESS_MAX);
}

#[cfg(test)]
pub mod tests {
    use super::*;
    use http_server::Peer;
    use std::net::{IpAddr, Ipv4Addr};

    pub const LOCAL: Peer = Peer { ip: IpAddr::V4(Ipv4Addr::LOCALHOST), is_private: true };

    pub fn request(peer: Peer, line: &str, headers: &[&str], body: &str) -> Request {
        let headers: String = headers.iter().map(|header| format!("{header}\r\n")).collect();
        let text = format!("{line} HTTP/1.1\r\n{headers}Content-Length: {}\r\n\r\n{body}", body.len());
        Request::read(&mut std::io::Cursor::new(text.into_bytes()), peer, &LIMITS).unwrap().unwrap()
    }
}
