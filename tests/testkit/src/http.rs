//! A minimal HTTP client for servers on loopback.

use anyhow::{Context, Result};
use serde_json::Value;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(150);
/// How long the REST API waits for the checks of a background operation. After that it answers 202, and a refusal is the
/// operation's error.
pub const OPERATION_CHECK_TIMEOUT: Duration = Duration::from_secs(8);

#[derive(Clone)]
pub struct Client {
    address: SocketAddr,
    /// Complete lines.
    headers: String,
}

#[derive(Debug)]
pub struct Response {
    pub status: u16,
    pub head: String,
    pub body: String,
}

impl Response {
    /// `Null` if the body is not JSON.
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_default()
    }
}

impl Client {
    pub fn new(address: SocketAddr) -> Client {
        Client { address, headers: String::new() }
    }

    /// Returns a client that also sends this header.
    pub fn with(&self, header: &str) -> Client {
        Client { headers: format!("{}{header}\r\n", self.headers), ..*self }
    }

    pub fn with_token(&self, token: &str) -> Client {
        self.with(&format!("Authorization: Bearer {}", token.trim()))
    }

    pub fn get(&self, path: &str) -> Result<Response> {
        self.send("GET", path, "")
    }

    pub fn send(&self, method: &str, path: &str, body: &str) -> Result<Response> {
        let (mut stream, mut text) = (TcpStream::connect(self.address)?, String::new());
        stream.set_read_timeout(Some(TIMEOUT))?;
        // Version 1.0 rules out chunked responses.
        let request =
            format!("{method} {path} HTTP/1.0\r\n{}Content-Length: {}\r\n\r\n{body}", self.headers, body.len());
        stream.write_all(request.as_bytes())?;
        stream.read_to_string(&mut text)?;
        let (head, body) = text.split_once("\r\n\r\n").with_context(|| format!("not an HTTP response: {text}"))?;
        let status = head.split(' ').nth(1).context("no status")?.parse()?;
        Ok(Response { status, head: head.into(), body: body.into() })
    }
}
