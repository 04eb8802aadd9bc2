//! A mock registry on loopback, with as much HTTP as the tests need and one request per connection.

use crate::fixtures::Blobs;
use std::{
    io::{BufRead, BufReader, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    sync::{Arc, Mutex},
    thread::{self, JoinHandle},
};

pub(crate) struct Mock {
    pub(crate) address: SocketAddr,
    requests: Arc<Mutex<Vec<Request>>>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Clone)]
pub(crate) struct Request(Vec<String>);

impl Mock {
    pub(crate) fn start(answer: impl Fn(&Request) -> Vec<u8> + Send + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let requests = Arc::new(Mutex::new(Vec::new()));
        let seen = requests.clone();
        let thread = thread::spawn(move || {
            for mut stream in listener.incoming().map(Result::unwrap) {
                let lines = BufReader::new(&stream).lines().map_while(Result::ok);
                let request = Request(lines.take_while(|line| !line.is_empty()).collect());
                if request.0 == ["END"] {
                    return;
                }
                seen.lock().unwrap().push(request.clone());
                let mut answer = answer(&request);
                if request.method() == "HEAD" {
                    answer.truncate(
                        answer.windows(4).position(|end| end == b"\r\n\r\n").map_or(0, |at| at + 4),
                    );
                }
                let _ = stream.write_all(&answer);
            }
        });
        Self { address, requests, thread: Some(thread) }
    }

    pub(crate) fn requests(&self) -> Vec<Request> {
        self.requests.lock().unwrap().clone()
    }
}

impl Drop for Mock {
    fn drop(&mut self) {
        let _ = TcpStream::connect(self.address)
            .and_then(|mut stream| stream.write_all(b"END\r\n\r\n"));
        let _ = self.thread.take().unwrap().join();
    }
}

impl Request {
    pub(crate) fn method(&self) -> &str {
        self.0[0].split(' ').next().unwrap()
    }

    pub(crate) fn path(&self) -> &str {
        self.0[0].split(' ').nth(1).unwrap()
    }

    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.0
            .iter()
            .filter_map(|line| line.split_once(": "))
            .find(|it| it.0.eq_ignore_ascii_case(name))
            .map(|it| it.1)
    }
}

/// Builds an HTTP response. Each line of `headers` must end with CR LF.
pub(crate) fn reply(status: u16, headers: &str, body: &[u8]) -> Vec<u8> {
    let head = format!(
        "HTTP/1.1 {status} Mock\r\nserver: mock\r\nconnection: close\r\ncontent-length: {}\r\n",
        body.len()
    );
    [head.as_bytes(), headers.as_bytes(), b"\r\n", body].concat()
}

/// Returns a handler that serves an index under the tag `latest`, and its blobs by digest, in any
/// repository.
pub(crate) fn registry() -> impl Fn(&Request) -> Vec<u8> + Send {
    let mut blobs = Blobs::default();
    let latest = blobs.index()["digest"].as_str().unwrap().to_owned();
    move |request| {
        let version = request.path().rsplit('/').next().unwrap().replace("latest", &latest);
        match blobs.0.get(version.trim_start_matches("sha256:")) {
            Some(bytes) => reply(200, &format!("docker-content-digest: {version}\r\n"), bytes),
            None => reply(404, "", b""),
        }
    }
}

/// Wraps a handler with token authentication. A valid token is issued only to a client that sends
/// `password`.
pub(crate) fn with_tokens(
    password: Option<&'static str>,
    inner: impl Fn(&Request) -> Vec<u8> + Send,
) -> impl Fn(&Request) -> Vec<u8> + Send {
    move |request| match request.header("authorization") {
        sent if request.path() == "/token?scope=repository%3Ateam%2Ftool%3Apull&service=mock" => {
            reply(
                200,
                "",
                if sent == password { br#"{"token": "secret"}"# } else { br#"{"token": "weak"}"# },
            )
        }
        Some("Bearer secret") => inner(request),
        _ => {
            let host = request.header("host").unwrap();
            reply(
                401,
                &format!(
                    "www-authenticate: Bearer realm=\"http://{host}/token\",service=\"mock\"\r\n"
                ),
                b"",
            )
        }
    }
}
