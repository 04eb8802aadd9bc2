//! Tests of transient failures of mock registries. Retry delays are recorded instead of slept.

use crate::{
    fixtures::*,
    mock::*,
    registries::{find_with, repository},
};
use matrixai_images::{Lookup, Puller, RetrySleep, is_transient};
use std::{
    io::{self, Read},
    sync::{
        atomic::{AtomicUsize, Ordering},
        mpsc::{Receiver, channel},
    },
};

const BLOB: &[u8] = b"0123456789";
const ALL_PAUSES_MS: [u128; 6] = [500, 1_000, 2_000, 4_000, 8_000, 16_000];

fn recorded() -> (RetrySleep, Receiver<u128>) {
    let (sender, pauses_ms) = channel();
    (RetrySleep::new(move |time, _| sender.send(time.as_millis()).is_ok()), pauses_ms)
}

/// Pulls the test blob, and returns it with the retry delays in milliseconds.
fn pull(mock: &Mock) -> (io::Result<Vec<u8>>, Vec<u128>) {
    let ((pause, pauses_ms), mut bytes) = (recorded(), Vec::new());
    let puller = Puller::new(&[mock.address.to_string()], &[]).with_retry_sleep(pause);
    let read = puller.blob(&repository(mock), &sha(BLOB), 10).unwrap().read_to_end(&mut bytes);
    (read.map(|_| bytes), pauses_ms.try_iter().collect())
}

/// Starts a mock that sends these responses first. An empty response closes the connection.
fn after(failures: Vec<Vec<u8>>, inner: impl Fn(&Request) -> Vec<u8> + Send + 'static) -> Mock {
    let count = AtomicUsize::new(0);
    Mock::start(move |request| {
        failures
            .get(count.fetch_add(1, Ordering::Relaxed))
            .cloned()
            .unwrap_or_else(|| inner(request))
    })
}

#[test]
fn a_layer_is_retried_with_growing_pauses_and_as_the_registry_asks() {
    let failures = vec![
        reply(503, "", b""),
        Vec::new(),
        reply(429, "retry-after: 7\r\n", b""),
        reply(500, "", b""),
    ];
    let (blob, pauses_ms) = pull(&after(failures, |_| reply(200, "", BLOB)));
    assert_eq!((&*blob.unwrap(), pauses_ms), (BLOB, vec![500, 1_000, 7_000, 4_000]));
}

#[test]
fn a_lasting_outage_ends_the_pull_with_a_transient_error() {
    let (blob, pauses_ms) = pull(&Mock::start(|_| reply(503, "", b"")));
    assert!(is_transient(&blob.unwrap_err()) && pauses_ms == ALL_PAUSES_MS, "{pauses_ms:?}");
    for (seconds, pauses) in [(50, 2), (3_600, 0), (u64::MAX, 0)] {
        let (blob, pauses_ms) =
            pull(&Mock::start(move |_| reply(429, &format!("retry-after: {seconds}\r\n"), b"")));
        assert!(
            is_transient(&blob.unwrap_err()) && pauses_ms.len() == pauses,
            "{seconds}: {pauses_ms:?}"
        );
    }
    let (blob, pauses_ms) = pull(&after(vec![reply(503, "", b"")], |_| reply(404, "", b"")));
    assert!(!is_transient(&blob.unwrap_err()) && pauses_ms == [500], "{pauses_ms:?}");
}

#[test]
fn progress_resets_the_count_of_retries() {
    let byte_by_byte = Mock::start(|request| {
        let from =
            request.header("range").map_or(0, |range| range[6..range.len() - 1].parse().unwrap());
        let whole = reply(206, &format!("content-range: bytes {from}-9/10\r\n"), &BLOB[from..]);
        whole[..whole.len() - (9 - from)].to_vec()
    });
    let (blob, pauses_ms) = pull(&byte_by_byte);
    assert_eq!((&*blob.unwrap(), pauses_ms), (BLOB, vec![500; 9]));

    let without_ranges =
        Mock::start(|request| reply(200, "", &BLOB[..request.header("range").map_or(3, |_| 10)]));
    assert_eq!(pull(&without_ranges).0.unwrap(), BLOB);
    // Receiving the same bytes again does not count as progress.
    let (blob, pauses_ms) = pull(&Mock::start(|_| reply(200, "", &BLOB[..3])));
    assert!(
        blob.unwrap_err().to_string().contains("after 3 of 10 bytes") && pauses_ms == ALL_PAUSES_MS
    );
}

#[test]
fn manifests_configurations_and_tokens_are_retried() {
    for part in ["/token", "/manifests/latest", "/manifests/sha256", "/blobs/"] {
        let (inner, count) = (with_tokens(None, registry()), AtomicUsize::new(0));
        let mock = Mock::start(move |request| {
            let fails = request.path().contains(part) && count.fetch_add(1, Ordering::Relaxed) < 3;
            if fails { reply(502, "", b"") } else { inner(request) }
        });
        let (pause, pauses_ms) = recorded();
        assert!(find_with(&mock, "", &Lookup { cache: None, pause }).unwrap().anonymous, "{part}");
        assert_eq!(pauses_ms.try_iter().collect::<Vec<_>>(), ALL_PAUSES_MS[..3], "{part}");
    }
}

#[test]
fn a_user_waits_only_briefly_for_a_host_that_never_answers() {
    let (pause, pauses_ms) = recorded();
    assert_error_contains(
        find_with(&Mock::start(|_| Vec::new()), "", &Lookup { cache: None, pause }),
        "cannot be reached",
    );
    assert_eq!(pauses_ms.try_iter().collect::<Vec<_>>(), ALL_PAUSES_MS[..2]);
}
