//! An HTTP client for the Engine API on a Unix socket. Paths carry no API version, because new
//! engines refuse old versions; the client uses nothing that has changed since version 1.41.

use serde_json::Value;
use std::{
    io::{self, Read as _, Write as _},
    net::{Ipv4Addr, SocketAddr},
    os::unix::net::UnixStream,
    path::{Path, PathBuf},
    thread,
    time::Duration,
};
use ureq::{
    Agent, AsSendBody, SendBody,
    config::Config,
    http::{Request, StatusCode, Uri},
    unversioned::{
        resolver::{ResolvedSocketAddrs, Resolver},
        transport::{Buffers, ConnectionDetails, Connector, LazyBuffers, NextTimeout, Transport},
    },
};

/// The read and write timeout. It is long because an engine unpacks a whole image before it
/// responds.
const IO_TIMEOUT: Duration = Duration::from_secs(1_800);

#[derive(Debug, Clone)]
pub(super) struct Socket(Agent);

impl Socket {
    pub(super) fn new(path: &Path) -> Self {
        let config = Agent::config_builder()
            .http_status_as_error(false)
            .proxy(None)
            .max_redirects(0)
            .build();
        Self(Agent::with_parts(config, Dialer(path.to_owned()), PlaceholderResolver))
    }

    /// Sends a GET request. Returns `None` if the engine answers 404.
    pub(super) fn get(&self, path: &str) -> io::Result<Option<Value>> {
        self.call("GET", path, "", ())?.map(|text| Ok(serde_json::from_str(&text)?)).transpose()
    }

    pub(super) fn delete(&self, path: &str) -> io::Result<()> {
        self.call("DELETE", path, "", ()).map(drop)
    }

    /// Sends a POST request, with no body if `body` is null.
    pub(super) fn post(&self, path: &str, body: &Value) -> io::Result<Value> {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let answer =
            self.call("POST", path, "application/json", body)?.ok_or_else(|| missing(path))?;
        Ok(serde_json::from_str(&answer).unwrap_or_default())
    }

    /// Streams a tar archive to the engine while `write` produces it.
    pub(super) fn send_archive(
        &self,
        method: &str,
        path: &str,
        write: impl FnOnce(&mut tar::Builder<io::PipeWriter>) -> io::Result<()> + Send,
    ) -> io::Result<String> {
        let (from, to) = io::pipe()?;
        thread::scope(|scope| {
            let writing = scope.spawn(|| write(&mut tar::Builder::new(to)));
            let answer =
                self.call(method, path, "application/x-tar", SendBody::from_owned_reader(from));
            match writing.join() {
                Ok(Err(error)) if error.kind() != io::ErrorKind::BrokenPipe => Err(error),
                _ => answer?.ok_or_else(|| missing(path)),
            }
        })
    }

    fn call(
        &self,
        method: &str,
        path: &str,
        kind: &str,
        body: impl AsSendBody,
    ) -> io::Result<Option<String>> {
        let request = Request::builder().method(method).uri(format!("http://engine{path}"));
        let request = if kind.is_empty() { request } else { request.header("content-type", kind) };
        let failed =
            |error: ureq::Error| io::Error::other(format!("container engine error: {error}"));
        let mut response =
            self.0.run(request.body(body).map_err(io::Error::other)?).map_err(failed)?;
        let text = response.body_mut().read_to_string().map_err(failed)?;
        match response.status() {
            status if status.is_success() => Ok(Some(text)),
            StatusCode::NOT_FOUND => Ok(None),
            _ => {
                let message = serde_json::from_str::<Value>(&text).unwrap_or_default();
                Err(io::Error::other(format!(
                    "container engine error: {}",
                    message["message"].as_str().unwrap_or(&text)
                )))
            }
        }
    }
}

fn missing(path: &str) -> io::Error {
    io::Error::other(format!("the container engine answered 404 Not Found for {path}"))
}

#[derive(Debug)]
struct Dialer(PathBuf);

impl Connector for Dialer {
    type Out = Connection;

    fn connect(
        &self,
        details: &ConnectionDetails<'_>,
        _: Option<()>,
    ) -> Result<Option<Connection>, ureq::Error> {
        let stream = UnixStream::connect(&self.0)?;
        stream.set_read_timeout(Some(IO_TIMEOUT))?;
        stream.set_write_timeout(Some(IO_TIMEOUT))?;
        Ok(Some(Connection {
            stream,
            buffers: LazyBuffers::new(
                details.config.input_buffer_size(),
                details.config.output_buffer_size(),
            ),
        }))
    }
}

/// A connection to the container engine for one HTTP request.
#[derive(Debug)]
struct Connection {
    stream: UnixStream,
    buffers: LazyBuffers,
}

impl Transport for Connection {
    fn buffers(&mut self) -> &mut dyn Buffers {
        &mut self.buffers
    }

    fn transmit_output(&mut self, amount: usize, _: NextTimeout) -> Result<(), ureq::Error> {
        Ok(self.stream.write_all(&self.buffers.output()[..amount])?)
    }

    fn await_input(&mut self, _: NextTimeout) -> Result<bool, ureq::Error> {
        let count = self.stream.read(self.buffers.input_append_buf())?;
        self.buffers.input_appended(count);
        Ok(count > 0)
    }

    fn is_open(&mut self) -> bool {
        false
    }
}

/// A resolver that returns a placeholder. The HTTP client requires an IP address, which is never
/// dialled.
#[derive(Debug)]
struct PlaceholderResolver;

impl Resolver for PlaceholderResolver {
    fn resolve(
        &self,
        _: &Uri,
        _: &Config,
        _: NextTimeout,
    ) -> Result<ResolvedSocketAddrs, ureq::Error> {
        let mut addresses = self.empty();
        addresses.push(SocketAddr::from((Ipv4Addr::LOCALHOST, 0)));
        Ok(addresses)
    }
}
