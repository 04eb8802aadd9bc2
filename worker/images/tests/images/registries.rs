//! Tests of finding and pulling images from mock registries.

use crate::{fixtures::*, mock::*};
use matrixai_images::{FoundImage, ImageError, Lookup, Puller, Repository, RetrySleep};
use serde_json::json;
use std::{
    env, fs,
    os::unix::fs::symlink,
    path::Path,
    process::Command,
    sync::atomic::{AtomicBool, Ordering},
};

/// The Basic authorization header for `me:password`.
const BASIC: &str = "Basic bWU6cGFzc3dvcmQ=";

/// Returns lookup options with no cache and no retries.
fn lookup() -> Lookup {
    Lookup { cache: None, pause: RetrySleep::new(|_, _| false) }
}

fn find(mock: &Mock, version: &str) -> Result<FoundImage, ImageError> {
    find_with(mock, version, &lookup())
}

pub(crate) fn find_with(
    mock: &Mock,
    version: &str,
    lookup: &Lookup,
) -> Result<FoundImage, ImageError> {
    FoundImage::find_with(
        &format!("docker://{}/team/tool{version}", mock.address),
        Path::new("."),
        "amd64",
        lookup,
    )
}

pub(crate) fn repository(mock: &Mock) -> Repository {
    Repository { registry: mock.address.to_string(), name: "team/tool".into() }
}

fn pull(mock: &Mock, open: &[&str], blob: &[u8]) -> Result<Vec<u8>, ImageError> {
    let open: Vec<_> = open.iter().map(|network| network.parse().unwrap()).collect();
    Puller::new(&[mock.address.to_string()], &open)
        .blob(&repository(mock), &sha(blob), blob.len() as u64)
        .map(read_all)
}

#[test]
fn an_index_is_resolved_with_an_anonymous_token() {
    let mock = Mock::start(with_tokens(None, registry()));
    let found = find(&mock, "").unwrap();
    assert_image(&found, "amd64");
    assert_eq!(
        (found.anonymous, found.public, &found.repository),
        (true, false, &Some(repository(&mock)))
    );
    assert_eq!(
        mock.requests().iter().filter(|request| request.path().starts_with("/token")).count(),
        1
    );
    assert!(!format!("{found:?}").contains("secret"));
    assert_eq!(
        find(&mock, &format!(":old@sha256:{}", hex::encode(found.digest))).unwrap().layers,
        found.layers
    );

    let base = tempfile::tempdir().unwrap();
    let name = format!("{}/team/tool", mock.address);
    fs::create_dir_all(base.path().join(&name)).unwrap();
    assert_eq!(
        FoundImage::find_with(&name, base.path(), "amd64", &lookup()).unwrap().digest,
        found.digest
    );
}

#[test]
fn altered_documents_are_refused() {
    for kind in ["manifests/sha256", "blobs"] {
        let honest = registry();
        let mock = Mock::start(move |request| {
            if request.path().contains(kind) { reply(200, "", b"{}") } else { honest(request) }
        });
        assert_error_contains(find(&mock, ""), "does not match its digest");
    }
}

/// The test runs itself again with each environment. The address 0.0.0.0 leads to this machine, but
/// is not exempt from the proxy as loopback is.
#[test]
fn the_proxy_is_chosen_as_for_coordinators() {
    if let Ok(image) = env::var("MATRIXAI_TEST_IMAGE") {
        let found = FoundImage::find_with(&image, Path::new("."), "amd64", &lookup());
        assert_error_contains(found, &env::var("MATRIXAI_TEST_ERROR").unwrap());
        return;
    }
    let proxy = Mock::start(|_| reply(403, "", b""));
    let (url, socks) = (&format!("http://{}", proxy.address)[..], "socks5://127.0.0.1:1");
    // A direct connection is refused, because this socket is connected and does not listen.
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let closed = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    let registry = &format!("0.0.0.0:{}", closed.local_addr().unwrap().port())[..];
    for (variables, error, uses_proxy) in [
        ([("HTTPS_PROXY", url), ("ALL_PROXY", socks)], "403", true),
        ([("HTTPS_PROXY", url), ("NO_PROXY", "other.test, 0.0.0.0/8")], "refused", false),
        ([("HTTPS_PROXY", url), ("no_proxy", registry)], "refused", false),
        ([("https_proxy", socks), ("HTTPS_PROXY", url)], "only HTTP proxies", false),
    ] {
        let before = proxy.requests().len();
        let mut again = Command::new(env::current_exe().unwrap());
        again.args(["--exact", "registries::the_proxy_is_chosen_as_for_coordinators"]).env_clear();
        again.env("MATRIXAI_TEST_IMAGE", format!("docker://{registry}/team/tool"));
        let output = again.env("MATRIXAI_TEST_ERROR", error).envs(variables).output().unwrap();
        let message = String::from_utf8_lossy(&output.stdout);
        assert!(message.contains("1 passed"), "{variables:?}: {message}");
        assert_eq!(proxy.requests().len() > before, uses_proxy, "{variables:?}");
    }
}

/// The test re-executes itself in a clean environment.
#[test]
fn stored_credentials_are_tried_second() {
    let Some(home) = env::var_os("MATRIXAI_TEST_HOME") else {
        let home = tempfile::tempdir().unwrap();
        let proxy = Mock::start(|_| reply(502, "", b""));
        let mut again = Command::new(env::current_exe().unwrap());
        again
            .args(["--exact", "registries::stored_credentials_are_tried_second"])
            .current_dir(home.path())
            .env_clear();
        again.envs(
            ["MATRIXAI_TEST_HOME", "DOCKER_CONFIG", "XDG_RUNTIME_DIR", "PATH"]
                .map(|name| (name, home.path())),
        );
        let output =
            again.env("HTTPS_PROXY", format!("http://{}", proxy.address)).output().unwrap();
        let message = String::from_utf8_lossy(&output.stdout);
        assert!(message.contains("1 passed") && proxy.requests().is_empty(), "{message}");
        return;
    };
    let home = Path::new(&home);
    // The helper is `/bin/sh`, so the argument `get` runs the script of that name.
    symlink("/bin/sh", home.join("docker-credential-mock")).unwrap();
    fs::write(home.join("get"), r#"echo '{"Username": "me", "Secret": "password"}'"#).unwrap();
    fs::create_dir(home.join("containers")).unwrap();
    let inner = registry();
    let basic = Mock::start(move |request| match request.header("authorization") {
        Some(BASIC) => inner(request),
        _ => reply(401, "www-authenticate: Basic realm=\"mock\"\r\n", b""),
    });
    for mock in [basic, Mock::start(with_tokens(Some(BASIC), registry()))] {
        let host = mock.address.to_string();
        assert_error_contains(find(&mock, ""), "docker login");
        for (file, settings) in [
            (
                "config.json",
                json!({"auths": {format!("http://{host}/v2/"): {"auth": &BASIC[6..]}}}),
            ),
            ("config.json", json!({"credHelpers": {&host: "mock"}, "credsStore": "absent"})),
            ("config.json", json!({"auths": {&host: {}}, "credsStore": "mock"})),
            (
                "containers/auth.json",
                json!({"auths": {format!("{host}/team"): {"auth": &BASIC[6..]}}}),
            ),
        ] {
            fs::write(home.join(file), settings.to_string()).unwrap();
            let found = find(&mock, "").unwrap();
            assert_image(&found, "amd64");
            assert!(!found.anonymous && !format!("{found:?}").contains(&BASIC[6..]));
            assert_error_contains(find(&mock, ":absent"), "does not have absent");
            fs::remove_file(home.join(file)).unwrap();
        }
        fs::write(
            home.join("config.json"),
            json!({"auths": {&host: {"auth": "bm8="}}}).to_string(),
        )
        .unwrap();
        assert_error_contains(find(&mock, ""), "stored credentials too");
    }

    // Without credentials, the client waits out a rate limit.
    let (inner, limited) = (registry(), AtomicBool::new(true));
    let mock = Mock::start(move |request| match limited.swap(false, Ordering::Relaxed) {
        true => reply(429, "retry-after: 9\r\n", b""),
        false => inner(request),
    });
    let pause = RetrySleep::new(|time, _| time.as_secs() == 9);
    assert!(find_with(&mock, "", &Lookup { cache: None, pause }).unwrap().anonymous);

    // The anonymous rate limit is reached, so the response to an anonymous blob request shows
    // whether the image is public.
    for (for_blobs, anonymous) in [(200, true), (429, true), (401, false)] {
        let inner = registry();
        let mock = Mock::start(move |request| match request.header("authorization") {
            Some("Bearer secret") => inner(request),
            sent if request.path().starts_with("/token") => reply(
                200,
                "",
                if sent == Some(BASIC) {
                    br#"{"token": "secret"}"#
                } else {
                    br#"{"token": "weak"}"#
                },
            ),
            Some(_) => {
                reply(if request.path().contains("/blobs/") { for_blobs } else { 429 }, "", b"")
            }
            None => reply(401, "www-authenticate: Bearer realm=\"/token\"\r\n", b""),
        });
        let settings = json!({"auths": {mock.address.to_string(): {"auth": &BASIC[6..]}}});
        fs::write(home.join("config.json"), settings.to_string()).unwrap();
        assert_eq!(find(&mock, "").unwrap().anonymous, anonymous, "{for_blobs}");
    }
}

#[test]
fn a_known_image_costs_one_head_request() {
    let dir = tempfile::tempdir().unwrap();
    let lookup = Lookup { cache: Some(dir.path().join("manifests")), ..lookup() };
    let methods = |mock: &Mock, version: &str| {
        let before = mock.requests().len();
        let found = find_with(mock, version, &lookup).unwrap();
        assert_eq!(found.layers[0].diff_id, sha(&layer("amd64")));
        (
            found.digest,
            mock.requests()[before..].iter().map(Request::method).collect::<Vec<_>>().join(" "),
        )
    };
    let mock = Mock::start(registry());
    let (digest, first) = methods(&mock, "");
    assert_eq!(first, "HEAD GET GET GET GET");
    assert_eq!(methods(&mock, ""), (digest, "HEAD".to_owned()));
    let pinned = format!("@sha256:{}", hex::encode(digest));
    assert_eq!(methods(&mock, &pinned), (digest, "HEAD".to_owned()));

    fs::write(dir.path().join("manifests").join(hex::encode(digest)), "damaged").unwrap();
    assert_eq!(methods(&mock, "").1, "HEAD GET");
    let inner = registry();
    let without_head =
        Mock::start(
            move |request| {
                if request.method() == "HEAD" { reply(405, "", b"") } else { inner(request) }
            },
        );
    assert_eq!(methods(&without_head, "").1, "HEAD GET");
    // The manifest cache must not hide that an image was deleted from the registry.
    assert_error_contains(
        find_with(&Mock::start(|_| reply(404, "", b"")), &pinned, &lookup),
        "does not have",
    );

    let mut blobs = Blobs::default();
    let moved = blobs.image("arm64")["digest"].as_str().unwrap().to_owned();
    let retagged = Mock::start(move |request| {
        let version = request.path().rsplit('/').next().unwrap().replace("latest", &moved);
        reply(200, &format!("docker-content-digest: {version}\r\n"), &blobs.0[&version[7..]])
    });
    assert_eq!(find_with(&retagged, "", &lookup).unwrap().architecture, "arm64");
}

#[test]
fn a_puller_requests_only_valid_names_from_allowed_registries() {
    let mock = Mock::start(registry());
    assert_error_contains(
        Puller::new(&[], &[]).blob(&repository(&mock), &[0; 32], 1).map(drop),
        "has not listed",
    );
    for name in ["../admin", "a?b", "a#", "a\r\nb", ""] {
        let repository = Repository { name: name.into(), ..repository(&mock) };
        assert_error_contains(
            Puller::new(&[mock.address.to_string()], &[]).blob(&repository, &[0; 32], 1).map(drop),
            "not a valid image name",
        );
    }
    assert!(mock.requests().is_empty());
}

#[test]
fn a_puller_is_not_redirected_into_blocked_networks() {
    let other = Mock::start(|_| reply(200, "", b"blob and more"));
    let address = other.address;
    let redirects = Mock::start(with_tokens(None, move |_| {
        reply(307, &format!("location: http://{address}/\r\n"), b"")
    }));
    let realm =
        format!("www-authenticate: Bearer realm=\"http://localhost:{}/\"\r\n", address.port());
    assert_error_contains(pull(&redirects, &[], b"blob"), "closed to jobs");
    assert_error_contains(
        pull(&Mock::start(move |_| reply(401, &realm, b"")), &[], b"blob"),
        "closed to jobs",
    );
    assert!(other.requests().is_empty());

    assert_eq!(pull(&redirects, &["127.0.0.1"], b"blob").unwrap(), b"blob");
    assert_eq!(other.requests()[0].header("authorization"), None);
    let circle = Mock::start(|_| reply(302, "location: /again\r\n", b""));
    assert_error_contains(pull(&circle, &[], b"blob"), "more than 5 times");
}
