//! Finding and pulling from mock registries.

use crate::{made::*, mock::*};
use matrixai_images::{FoundImage, ImageError, Puller, Repository};
use serde_json::json;
use std::{env, fs, io::Read, os::unix::fs::symlink, path::Path, process::Command};

/// `me:password`.
const BASIC: &str = "Basic bWU6cGFzc3dvcmQ=";

fn find(mock: &Mock, version: &str) -> Result<FoundImage, ImageError> {
    FoundImage::find(&format!("docker://{}/team/tool{version}", mock.address), Path::new("."), "amd64")
}

fn repository(mock: &Mock) -> Repository {
    Repository { registry: mock.address.to_string(), name: "team/tool".into() }
}

fn pull(mock: &Mock, open: &[&str], blob: &[u8]) -> Result<Vec<u8>, ImageError> {
    let open: Vec<_> = open.iter().map(|network| network.parse().unwrap()).collect();
    Puller::new(&[mock.address.to_string()], &open).blob(&repository(mock), &sha(blob), blob.len() as u64).map(all)
}

#[test]
fn an_index_is_resolved_with_an_anonymous_token() {
    let mock = Mock::start(with_tokens(None, registry()));
    let found = find(&mock, "").unwrap();
    assert_image(&found, "amd64");
    assert_eq!((found.anonymous, found.public, &found.repository), (true, false, &Some(repository(&mock))));
    assert_eq!(mock.requests().iter().filter(|request| request.path().starts_with("/token")).count(), 1);
    assert!(!format!("{found:?}").contains("secret"));
    assert_eq!(find(&mock, &format!(":old@sha256:{}", hex::encode(found.digest))).unwrap().layers, found.layers);

    let base = tempfile::tempdir().unwrap();
    let name = format!("{}/team/tool", mock.address);
    fs::create_dir_all(base.path().join(&name)).unwrap();
    assert_eq!(FoundImage::find(&name, base.path(), "amd64").unwrap().digest, found.digest);
}

#[test]
fn altered_documents_are_refused() {
    for kind in ["manifests/sha256", "blobs"] {
        let honest = registry();
        let mock = Mock::start(
            move |request| if request.path().contains(kind) { reply(200, "", b"{}") } else { honest(request) },
        );
        assert_says(find(&mock, ""), "does not match its digest");
    }
}

/// It runs itself again, in an environment of its own.
#[test]
fn stored_credentials_are_tried_second() {
    let Some(home) = env::var_os("MATRIXAI_TEST_HOME") else {
        let home = tempfile::tempdir().unwrap();
        let proxy = Mock::start(|_| reply(502, "", b""));
        let mut again = Command::new(env::current_exe().unwrap());
        again.args(["--exact", "registries::stored_credentials_are_tried_second"]).current_dir(home.path()).env_clear();
        again.envs(["MATRIXAI_TEST_HOME", "DOCKER_CONFIG", "XDG_RUNTIME_DIR", "PATH"].map(|name| (name, home.path())));
        let output = again.env("ALL_PROXY", format!("http://{}", proxy.address)).output().unwrap();
        let said = String::from_utf8_lossy(&output.stdout);
        assert!(said.contains("1 passed") && proxy.requests().is_empty(), "{said}");
        return;
    };
    let home = Path::new(&home);
    // The shell, told to `get`, runs the script of that name.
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
        assert_says(find(&mock, ""), "docker login");
        for (file, settings) in [
            ("config.json", json!({"auths": {format!("http://{host}/v2/"): {"auth": &BASIC[6..]}}})),
            ("config.json", json!({"credHelpers": {&host: "mock"}, "credsStore": "absent"})),
            ("config.json", json!({"auths": {&host: {}}, "credsStore": "mock"})),
            ("containers/auth.json", json!({"auths": {format!("{host}/team"): {"auth": &BASIC[6..]}}})),
        ] {
            fs::write(home.join(file), settings.to_string()).unwrap();
            let found = find(&mock, "").unwrap();
            assert_image(&found, "amd64");
            assert!(!found.anonymous && !format!("{found:?}").contains(&BASIC[6..]));
            assert_says(find(&mock, ":absent"), "does not have absent");
            fs::remove_file(home.join(file)).unwrap();
        }
        fs::write(home.join("config.json"), json!({"auths": {&host: {"auth": "bm8="}}}).to_string()).unwrap();
        assert_says(find(&mock, ""), "stored credentials too");
    }
}

#[test]
fn a_puller_asks_only_listed_registries_for_sound_names() {
    let mock = Mock::start(registry());
    assert_says(Puller::new(&[], &[]).blob(&repository(&mock), &[0; 32], 1).map(drop), "has not listed");
    for name in ["../admin", "a?b", "a#", "a\r\nb", ""] {
        let repository = Repository { name: name.into(), ..repository(&mock) };
        assert_says(
            Puller::new(&[mock.address.to_string()], &[]).blob(&repository, &[0; 32], 1).map(drop),
            "no image's name",
        );
    }
    assert!(mock.requests().is_empty());
}

#[test]
fn a_puller_is_not_led_into_closed_networks() {
    let other = Mock::start(|_| reply(200, "", b"blob and more"));
    let address = other.address;
    let redirects =
        Mock::start(with_tokens(None, move |_| reply(307, &format!("location: http://{address}/\r\n"), b"")));
    let realm = format!("www-authenticate: Bearer realm=\"http://localhost:{}/\"\r\n", address.port());
    assert_says(pull(&redirects, &[], b"blob"), "closed to jobs");
    assert_says(pull(&Mock::start(move |_| reply(401, &realm, b"")), &[], b"blob"), "closed to jobs");
    assert!(other.requests().is_empty());

    assert_eq!(pull(&redirects, &["127.0.0.1"], b"blob").unwrap(), b"blob");
    assert_eq!(other.requests()[0].header("authorization"), None);
    let circle = Mock::start(|_| reply(302, "location: /again\r\n", b""));
    assert_says(pull(&circle, &[], b"blob"), "more than 5 times");
}

#[test]
fn a_broken_download_goes_on_a_few_times() {
    const BLOB: &[u8] = b"0123456789";
    let breaking = |step: usize| {
        Mock::start(move |request| {
            let from = request.header("range").map_or(0, |range| range[6..range.len() - 1].parse().unwrap());
            let whole = reply(206, &format!("content-range: bytes {from}-9/10\r\n"), &BLOB[from..]);
            whole[..whole.len() - (10 - from).saturating_sub(step)].to_vec()
        })
    };
    assert_eq!(pull(&breaking(4), &[], BLOB).unwrap(), BLOB);
    let without_ranges = Mock::start(|request| reply(200, "", &BLOB[..request.header("range").map_or(3, |_| 10)]));
    assert_eq!(pull(&without_ranges, &[], BLOB).unwrap(), BLOB);

    let mock = breaking(1);
    let mut blob = Puller::new(&[mock.address.to_string()], &[]).blob(&repository(&mock), &sha(BLOB), 10).unwrap();
    assert!(blob.read_to_end(&mut Vec::new()).unwrap_err().to_string().contains("after 6 of 10 bytes"));
}
