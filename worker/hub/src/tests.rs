//! Tests downloads against loopback servers that imitate the Hub, mirrors and unreliable
//! connections.
#![allow(clippy::unwrap_used)]

use crate::{Hub, HubError};
use matrixai_protocol::{
    language::{HubModel, ModelFile},
    sha256,
};
use std::{
    fs,
    io::{self, BufRead as _, BufReader, Write as _},
    net::TcpListener,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, mpsc},
    thread,
};
use tempfile::TempDir;

const COMMIT: &str = "0123456789012345678901234567890123456789";
const TEXT: &str = "hello world\n";
/// The `git hash-object` of `TEXT`.
const GIT_HASH: &str = "3b18e512dba79e4c8300dd08aeb37f8e728b8dad";

struct Server {
    url: String,
    /// The request lines and headers received, in lower case.
    requests: Arc<Mutex<Vec<String>>>,
    cache: TempDir,
}

impl Server {
    fn new(answer: impl Fn(&str) -> String + Send + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let server = Self { url, requests: Arc::default(), cache: TempDir::new().unwrap() };
        let requests = server.requests.clone();
        thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let lines = BufReader::new(&stream)
                    .lines()
                    .map_while(Result::ok)
                    .take_while(|line| !line.is_empty());
                let request = lines.collect::<Vec<_>>().join("\n").to_lowercase();
                requests.lock().unwrap().push(request.clone());
                let _ = stream.write_all(answer(&request).as_bytes());
            }
        });
        server
    }

    fn hub(&self) -> Hub {
        let mut hub = Hub::new(&self.url, self.cache.path().to_owned());
        hub.remote.first_pause = std::time::Duration::ZERO;
        hub
    }

    fn pinned(&self, text: &str) -> Result<Vec<u8>, HubError> {
        self.hub().pinned(&model(), &file(text), &mut |_| true)
    }

    fn blob(&self, text: &str) -> PathBuf {
        self.cache.path().join("models--some--model/blobs").join(hex::encode(file(text).sha256))
    }

    fn request_count(&self, about: &str) -> usize {
        self.requests.lock().unwrap().iter().filter(|request| request.contains(about)).count()
    }
}

/// Starts an HTTPS server that always gives `reply`. Returns its URL and its certificate in PEM.
fn serve_tls(reply: String) -> (String, String) {
    let own = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let key = rustls::pki_types::PrivateKeyDer::Pkcs8(own.signing_key.serialize_der().into());
    #[allow(deprecated, reason = "ring is our only crypto library, so it is the default provider")]
    let config = rustls::ServerConfig::builder().with_no_client_auth();
    let config = Arc::new(config.with_single_cert(vec![own.cert.der().clone()], key).unwrap());
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("https://{}", listener.local_addr().unwrap());
    thread::spawn(move || {
        for socket in listener.incoming().flatten() {
            let connection = rustls::ServerConnection::new(Arc::clone(&config)).unwrap();
            let mut stream = rustls::StreamOwned::new(connection, socket);
            let lines = BufReader::new(&mut stream).lines().map_while(Result::ok);
            lines.take_while(|line| !line.is_empty()).for_each(drop);
            let _ = stream.write_all(reply.as_bytes()).and_then(|()| stream.flush());
        }
    });
    (url, own.cert.pem())
}

fn model() -> HubModel {
    HubModel { name: "some/model".to_owned(), revision: "main".to_owned() }
}

fn file(text: &str) -> ModelFile {
    ModelFile {
        name: "model.safetensors".to_owned(),
        sha256: sha256(&[text.as_bytes()]),
        bytes: text.len() as u64,
    }
}

fn answer(status: u16, headers: &str, body: &str) -> String {
    format!(
        "HTTP/1.1 {status} X\r\nconnection: close\r\ncontent-length: {}\r\n{headers}\r\n{body}",
        body.len()
    )
}

fn described(tag: &str) -> String {
    answer(200, &format!("etag: \"{tag}\"\r\nx-repo-commit: {COMMIT}\r\n"), TEXT)
}

/// Serves range requests, but closes the connection after five bytes.
fn breaking(request: &str) -> String {
    let from = request
        .split("range: bytes=")
        .nth(1)
        .map_or(0, |rest| rest.split('-').next().unwrap().parse().unwrap());
    let whole = answer(206, &format!("content-range: bytes {from}-11/12\r\n"), &TEXT[from..]);
    whole[..whole.len() - TEXT[from..].len().saturating_sub(5)].to_owned()
}

fn write_file(path: &Path, text: &str) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, text).unwrap();
}

#[test]
fn a_download_resumes_after_a_stop_or_a_broken_connection() {
    let server = Server::new(breaking);
    let stopped = server.hub().pinned(&model(), &file(TEXT), &mut |downloaded| downloaded < 5);
    assert!(
        matches!(stopped, Err(HubError::Stopped))
            && server.hub().cached(&model(), &file(TEXT)).is_none()
    );
    assert_eq!(server.pinned(TEXT).unwrap(), TEXT.as_bytes());
    assert_eq!(server.pinned(TEXT).unwrap(), TEXT.as_bytes());
    assert_eq!(
        ["get ", "bytes=5-", "bytes=10-"].map(|about| server.request_count(about)),
        [3, 1, 1]
    );
}

#[test]
fn a_file_that_is_too_large_for_one_response_is_fetched_in_ranges() {
    // Like the Hub's CDN, this server refuses a request for more bytes than its limit.
    let server = Server::new(|request| {
        let range = request.lines().find_map(|line| {
            let (first, last) = line.strip_prefix("range: bytes=")?.split_once('-')?;
            Some((first.parse::<usize>().ok()?, last.parse::<usize>().ok()?))
        });
        match range {
            Some((first, last)) if last - first < 5 => {
                let headers = format!("content-range: bytes {first}-{last}/12\r\n");
                answer(206, &headers, &TEXT[first..=last])
            }
            _ => answer(400, "", ""),
        }
    });
    let limited = |server: &Server| {
        let mut hub = server.hub();
        hub.remote.request_bytes_max = 5;
        hub
    };
    let (hub, hash) = (limited(&server), sha256(&[b"ell"]));
    let part = hub.pinned_range((&model(), &file(TEXT)), 1..4, &hash, &mut || true);
    assert_eq!(part.unwrap(), b"ell");
    assert_eq!(hub.pinned(&model(), &file(TEXT), &mut |_| true).unwrap(), TEXT.as_bytes());
    let ranges = ["get ", "bytes=0-4", "bytes=5-9", "bytes=10-11"];
    assert_eq!(ranges.map(|about| server.request_count(about)), [4, 1, 1, 1]);

    let ignores_ranges = Server::new(|_| answer(200, "", TEXT));
    let whole = limited(&ignores_ranges).pinned(&model(), &file(TEXT), &mut |_| true);
    assert_eq!(whole.unwrap(), TEXT.as_bytes());
    assert_eq!(ignores_ranges.request_count("get "), 1);
}

#[test]
fn a_damaged_cache_is_repaired() {
    for server in [Server::new(breaking), Server::new(|_| answer(200, "", TEXT))] {
        write_file(&server.blob(TEXT), "HELLO WORLD\n");
        write_file(&server.blob(TEXT).with_extension("part"), "HEL");
        assert_eq!(server.pinned(TEXT).unwrap(), TEXT.as_bytes());
    }
}

#[test]
fn permanent_errors_are_distinguished_from_transient_ones() {
    for (reply, absent) in [
        (answer(404, "", ""), true),
        (answer(401, "", ""), true),
        (answer(200, "", "HELLO WORLD\n"), true),
        (answer(200, "", "short"), true),
        (format!("HTTP/1.1 200 X\r\nconnection: close\r\n\r\n{}", TEXT.repeat(1000)), true),
        (answer(503, "", ""), false),
        (answer(302, "location: /again\r\n", ""), false),
        ("no HTTP".to_owned(), false),
    ] {
        let server = Server::new(move |_| reply.clone());
        let error = server.pinned(TEXT).unwrap_err();
        assert_eq!(error.is_permanent(), absent, "{error}");
        server.hub().trim(u64::MAX).unwrap();
        assert_eq!(fs::read_dir(server.cache.path()).unwrap().count(), 0, "{error}");
    }
    assert!(
        HubError::disk(Path::new("cache"), io::Error::from_raw_os_error(28))
            .to_string()
            .contains("is full")
    );
}

#[test]
fn transient_statuses_are_retried_a_limited_number_of_times() {
    let replies = Mutex::new([429, 503, 200, 200, 500, 200, 502, 504, 200].into_iter());
    let server = Server::new(move |_| match replies.lock().unwrap().next().unwrap() {
        200 => described(GIT_HASH),
        status => answer(status, "retry-after: 0\r\n", ""),
    });
    let path = server
        .hub()
        .revision(&model())
        .unwrap()
        .file("config.json", 12, &mut |_, _| ())
        .unwrap()
        .unwrap();
    assert_eq!(
        (
            fs::read_to_string(path).unwrap().as_str(),
            server.request_count("head "),
            server.request_count("get ")
        ),
        (TEXT, 6, 3)
    );

    for (status, headers, requests, reason) in [
        (503, "", 6, "keeps answering 503"),
        (501, "", 1, "501"),
        (429, "retry-after: 9000\r\n", 1, "in 9000 s"),
    ] {
        let server = Server::new(move |_| answer(status, headers, ""));
        let error = server.pinned(TEXT).unwrap_err().to_string();
        assert!(error.contains(reason) && server.request_count("get ") == requests, "{error}");
    }
    let limited = Server::new(|_| answer(429, "ratelimit: \"resolvers\";r=0;t=200\r\n", ""));
    let stopped = limited.hub().pinned(&model(), &file(TEXT), &mut |_| false);
    assert!(matches!(stopped, Err(HubError::Stopped)) && limited.request_count("get ") == 1);
}

#[test]
fn weights_in_the_shared_store_keep_their_sha256_and_serve_while_the_hub_is_overloaded() {
    let server = Server::new(|_| answer(429, "retry-after: 200\r\n", ""));
    let (cache, xet_hash) = (server.cache.path(), "ab".repeat(32));
    let snapshot = cache.join("models--some--model/snapshots").join(COMMIT);
    write_file(&cache.join("models--some--model/refs/main"), COMMIT);
    write_file(&snapshot.join("config.json"), "{}");
    write_file(&cache.join("blobs/ab").join(&xet_hash), TEXT);
    fs::create_dir(cache.join("models--some--model/blobs")).unwrap();
    let link = |target: String, path: PathBuf| std::os::unix::fs::symlink(target, path).unwrap();
    link(format!("../../blobs/ab/{xet_hash}"), server.blob(TEXT));
    link(
        format!("../../blobs/{}", hex::encode(file(TEXT).sha256)),
        snapshot.join("model.safetensors"),
    );
    link(format!("../../../blobs/ab/{xet_hash}"), snapshot.join("direct.safetensors"));

    let revision = server.hub().revision(&model()).unwrap();
    assert!(revision.is_offline() && server.request_count("head ") == 1);
    let recorded = ["model.safetensors", "direct.safetensors", "config.json"]
        .map(|name| revision.recorded_sha256(name));
    assert_eq!(recorded, [Some(file(TEXT).sha256), None, None]);
    assert_eq!(server.pinned(TEXT).unwrap(), TEXT.as_bytes());
}

#[test]
fn a_concurrent_download_waits_for_the_first() {
    let (waits, waiting) = mpsc::channel();
    // Until the server answers, only the thread that did not get the lock calls its progress
    // callback.
    let server = Server::new(move |_| waiting.recv().map(|()| answer(200, "", TEXT)).unwrap());
    let fetch =
        || server.hub().pinned(&model(), &file(TEXT), &mut |_| waits.send(()).is_ok()).unwrap();
    thread::scope(|scope| {
        let other = scope.spawn(fetch);
        assert_eq!(fetch(), other.join().unwrap());
    });
    assert_eq!(server.request_count("get "), 1);
}

#[test]
fn the_token_stays_with_the_hub() {
    let store = Server::new(|_| answer(200, "", TEXT));
    let hash = hex::encode(file(TEXT).sha256);
    let linked =
        format!("location: {}/x\r\nx-linked-etag: \"{hash}\"\r\nx-linked-size: 12\r\n", store.url);
    let server = Server::new(move |request| {
        match (request.contains("bearer secret"), request.contains("/moved")) {
            (false, _) => answer(401, "", ""),
            (true, false) => answer(307, "location: /moved\r\n", ""),
            (true, true) => answer(302, &linked, ""),
        }
    });
    let mut hub = server.hub();
    hub.remote.token = Some("secret".to_owned());
    let revision = hub.revision(&model()).unwrap();
    revision.file("model.safetensors", 12, &mut |_, _| ()).unwrap().unwrap();
    assert!(server.blob(TEXT).is_file() && !revision.is_public("model.safetensors"));
    assert_eq!((store.request_count("/x"), store.request_count("secret")), (1, 0));
    assert!(!format!("{hub:?} {revision:?}").contains("secret"));
}

#[test]
fn a_location_without_a_scheme_names_another_host_that_gets_no_token() {
    let store = Server::new(|_| answer(200, "", TEXT));
    let location = format!("location: {}/x\r\n", store.url.trim_start_matches("http:"));
    let server = Server::new(move |_| answer(302, &location, ""));
    let mut hub = server.hub();
    hub.remote.token = Some("secret".to_owned());
    assert_eq!(hub.pinned(&model(), &file(TEXT), &mut |_| true).unwrap(), TEXT.as_bytes());
    assert_eq!([server.request_count("get "), server.request_count("secret")], [1, 1]);
    assert_eq!([store.request_count("get /x "), store.request_count("secret")], [1, 0]);
}

/// The test runs itself again, because only the environment can name the certificate to trust.
#[test]
fn a_redirect_from_https_to_http_is_refused() {
    if let Ok(endpoint) = std::env::var("MATRIXAI_TEST_ENDPOINT") {
        let cache = TempDir::new().unwrap();
        let hub = Hub::new(&endpoint, cache.path().to_owned());
        let error = hub.pinned(&model(), &file(TEXT), &mut |_| true).unwrap_err().to_string();
        assert!(error.contains("127.0.0.1 redirects to an address that is not https"), "{error}");
        return;
    }
    let plain = Server::new(|_| answer(200, "", TEXT));
    let redirect = answer(302, &format!("location: {}/x\r\n", plain.url), "");
    let (endpoint, certificate) = serve_tls(redirect);
    let trusted = plain.cache.path().join("trusted.pem");
    fs::write(&trusted, certificate).unwrap();
    let mut again = std::process::Command::new(std::env::current_exe().unwrap());
    again.args(["--exact", "tests::a_redirect_from_https_to_http_is_refused"]).env_clear();
    again.env("MATRIXAI_TEST_ENDPOINT", endpoint).env("SSL_CERT_FILE", trusted);
    let output = String::from_utf8(again.output().unwrap().stdout).unwrap();
    assert!(output.contains("1 passed"), "{output}");
    assert_eq!(plain.request_count("get "), 0);
}

#[test]
fn a_revision_is_pinned_and_serves_offline() {
    let server = Server::new(|request| match request {
        _ if request.contains("absent") => answer(404, "", ""),
        _ if request.contains("forged") => described(COMMIT),
        _ => described(GIT_HASH),
    });
    let mut hub = server.hub();
    let get = |hub: &Hub, name, bytes_max| {
        hub.revision(&model()).unwrap().file(name, bytes_max, &mut |_, _| ())
    };
    assert!(matches!(get(&hub, "forged", 12), Err(HubError::HashMismatch)));
    assert!(get(&hub, "config.json", 11).is_err() && get(&hub, "../config.json", 12).is_err());
    for offline in [false, true] {
        hub.remote.offline = offline;
        let path = get(&hub, "config.json", 12).unwrap().unwrap();
        assert!(path.ends_with(format!("models--some--model/snapshots/{COMMIT}/config.json")));
        assert_eq!(fs::read_link(path).unwrap(), Path::new("../../blobs").join(GIT_HASH));
        assert_eq!(get(&hub, "absent", 12).unwrap(), None);
        assert_eq!(hub.revision(&model()).unwrap().model().revision, COMMIT);
    }
    assert!(
        hub.cached(&model(), &ModelFile { name: "config.json".to_owned(), ..file(TEXT) }).is_some()
    );
    let mirror = Server::new(|request| {
        if request.contains("/main/") { described("1-a") } else { answer(404, "", "") }
    });
    assert_eq!(mirror.hub().revision(&model()).unwrap().model(), &model());
    assert_eq!(
        fs::read_to_string(get(&mirror.hub(), "config.json", 12).unwrap().unwrap()).unwrap(),
        TEXT
    );
}

#[test]
fn a_repository_without_a_config_serves_its_files_and_subdirectories() {
    let server = Server::new(|request| match request {
        _ if request.contains("/api/models/some/model/revision/main ") => answer(200, "", "{}"),
        _ if request.contains("/a.gguf") || request.contains("/pooling/") => described(GIT_HASH),
        _ => answer(404, "", ""),
    });
    let mut hub = server.hub();
    assert!(matches!(hub.revision(&model()), Err(HubError::Missing)));
    assert_eq!(hub.model_info(&model()).as_deref(), Some("{}"));
    for offline in [false, true] {
        hub.remote.offline = offline;
        let revision = hub.revision_with_file(&model(), "a.gguf").unwrap();
        for name in ["a.gguf", "pooling/config.json"] {
            let path = revision.file(name, 12, &mut |_, _| ()).unwrap().unwrap();
            assert_eq!(fs::read_to_string(path).unwrap(), TEXT);
        }
        for name in ["pooling/../a.gguf", "/a.gguf", "pooling/pooling/config.json"] {
            assert!(matches!(revision.file(name, 12, &mut |_, _| ()), Err(HubError::Name(_))));
        }
    }
    assert_eq!(hub.cached_config(&model()), None);
}

#[test]
fn eviction_keeps_recently_used_files_and_running_downloads() {
    let server = Server::new(|_| answer(404, "", ""));
    let texts = ["busy", "used", "idle", "last"];
    for (second, text) in (1..).zip(texts) {
        write_file(&server.blob(text), text);
        let time = std::time::UNIX_EPOCH + std::time::Duration::from_secs(second);
        fs::File::open(server.blob(text)).unwrap().set_modified(time).unwrap();
    }
    let busy = fs::File::open(server.blob("busy")).unwrap();
    busy.lock().unwrap();
    server.pinned("used").unwrap();
    server.hub().trim(12).unwrap();
    assert_eq!(texts.map(|text| server.blob(text).exists()), [true, true, false, true]);
}

/// The test runs itself again with each environment. The address 0.0.0.0 leads to this machine, but
/// is not exempt from the proxy as loopback is.
#[test]
fn the_proxy_is_chosen_as_for_coordinators() {
    if let Ok(endpoint) = std::env::var("MATRIXAI_TEST_ENDPOINT") {
        let cache = TempDir::new().unwrap();
        let hub = Hub::new(&endpoint, cache.path().to_owned());
        hub.remote.describe(&model(), "config.json").unwrap_err();
        return;
    }
    let [server, proxy] = [404, 403].map(|status| Server::new(move |_| answer(status, "", "")));
    let (remote, socks) = (server.url.replace("127.0.0.1", "0.0.0.0"), "socks5://127.0.0.1:1");
    let url = &proxy.url.replace("//", "//me:p#ss@")[..];
    let with_port = &format!("other.test, {}", &remote["http://".len()..])[..];
    for (endpoint, variables, expected) in [
        (&remote, &[("HTTPS_PROXY", url), ("ALL_PROXY", socks)][..], [0, 1]),
        (&remote, &[("https_proxy", url), ("HTTPS_PROXY", socks)], [0, 1]),
        (&remote, &[("HTTPS_PROXY", url), ("NO_PROXY", "0.0.0.0/8")], [1, 0]),
        (&remote, &[("HTTPS_PROXY", url), ("NO_PROXY", with_port)], [1, 0]),
        (&remote, &[("HTTPS_PROXY", socks)], [0, 0]),
        (&server.url, &[("HTTPS_PROXY", url)], [1, 0]),
    ] {
        let mut again = std::process::Command::new(std::env::current_exe().unwrap());
        again.args(["--exact", "tests::the_proxy_is_chosen_as_for_coordinators"]).env_clear();
        again.env("MATRIXAI_TEST_ENDPOINT", endpoint).envs(variables.iter().copied());
        let output = String::from_utf8(again.output().unwrap().stdout).unwrap();
        assert!(output.contains("1 passed"), "{output}");
        // The header is that for `me:p#ss`, in the lower case in which requests are recorded.
        let counts = [server.request_count("head "), proxy.request_count("basic bwu6ccnzcw==")];
        assert_eq!(counts, expected, "{endpoint} with {variables:?}");
        [&server, &proxy].iter().for_each(|server| server.requests.lock().unwrap().clear());
    }
}
