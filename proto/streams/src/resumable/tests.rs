//! Tests of resumable streams over in-memory links that fail at arbitrary bytes.
#![allow(clippy::unwrap_used)]

use super::*;
use proptest::{
    collection::vec,
    prelude::*,
    test_runner::{Config, RngSeed},
};
use tokio::io::{duplex, sink, split};

fn block_on<T>(work: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(work)
}

/// Carries a stream over a link that fails after `bytes` in either direction, with data in flight.
/// Returns whether the stream has ended on both sides.
async fn link(first: &Carrier, second: &Carrier, bytes: u64) -> bool {
    let (one, other) = duplex(100_000);
    let [one, other] = [(first, one), (second, other)].map(|(carrier, end)| async move {
        let (from, to) = split(end);
        carrier.run(from.take(bytes), to).await
    });
    let ended = tokio::try_join!(one, other);
    assert!(!ended.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::InvalidData));
    ended.is_ok()
}

/// Writes `data` while it reads everything that the peer writes.
async fn exchange(stream: ResumableStream, data: &[u8]) -> Vec<u8> {
    let ((mut from, mut to), mut received) = (split(stream), Vec::new());
    let write = async {
        to.write_all(data).await?;
        to.shutdown().await
    };
    tokio::try_join!(write, from.read_to_end(&mut received)).unwrap();
    received
}

/// Returns bytes with a long period, in which a lost or repeated range cannot hide.
fn pattern(length: usize, salt: u32) -> Vec<u8> {
    let period: Vec<u8> =
        (0..65_521_u32).map(|at| ((at + salt).wrapping_mul(2_654_435_761) >> 24) as u8).collect();
    period.repeat(length / period.len() + 1)[..length].to_vec()
}

fn seeded(cases: u32) -> Config {
    Config { cases, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Config::default() }
}

proptest! {
    #![proptest_config(seeded(32))]

    #[test]
    fn no_byte_is_lost_or_repeated_when_links_fail(
        lengths in [0..3 * WINDOW_BYTES, 0..3 * WINDOW_BYTES],
        failures in vec(prop_oneof![0..40_u64, 0..3_000_000_u64], 0..12),
    ) {
        let (up, down) = (pattern(lengths[0], 1), pattern(lengths[1], 2));
        let ((client, first), (server, second)) = (resumable(), resumable());
        let links = async {
            for bytes in failures {
                if link(&first, &second, bytes).await {
                    return;
                }
            }
            assert!(link(&first, &second, u64::MAX).await);
        };
        let (at_client, at_server, ()) =
            block_on(async { tokio::join!(exchange(client, &up), exchange(server, &down), links) });
        prop_assert!(at_client == down && at_server == up);
    }
}

proptest! {
    #![proptest_config(seeded(2_000))]

    #[test]
    fn arbitrary_frames_never_cause_a_panic(
        received in prop_oneof![0..12_u64, any::<u64>()],
        frames in vec((0..5_u8, prop_oneof![0..12_u64, any::<u64>()], vec(any::<u8>(), 0..3)), 0..8),
    ) {
        let mut bytes = received.to_le_bytes().to_vec();
        for (kind, value, data) in frames {
            bytes.push(kind);
            bytes.extend(value.to_le_bytes().into_iter().chain(data));
        }
        let (mut stream, carrier) = resumable();
        block_on(stream.write_all(b"ten bytes.")).unwrap();
        drop(stream);
        let result = block_on(carrier.run(&bytes[..], sink()));
        prop_assert!(received <= 10 || result.is_err());
    }
}

#[tokio::test]
async fn no_data_is_sent_before_the_peer_has_answered() {
    let ((mut stream, carrier), offset, mut sent) = (resumable(), 0_u64.to_le_bytes(), Vec::new());
    stream.write_all(b"request").await.unwrap();
    carrier.run(&offset[..7], &mut sent).await.unwrap_err();
    assert_eq!((carrier.peer_has_answered(), &sent[..]), (false, &offset[..]));
    carrier.run(&offset[..], sink()).await.unwrap_err();
    assert!(carrier.peer_has_answered());
}

#[tokio::test]
async fn a_peer_that_ignores_the_window_is_refused() {
    let mut frame = vec![DATA];
    frame.extend((FRAME_BYTES_MAX as u64).to_le_bytes());
    frame.resize(frame.len() + FRAME_BYTES_MAX, 0);
    let bytes = [vec![0; 8], frame.repeat(WINDOW_BYTES / FRAME_BYTES_MAX + 1)].concat();
    let (_stream, carrier) = resumable();
    let error = carrier.run(&bytes[..], sink()).await.unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::InvalidData);
}

#[tokio::test]
async fn a_direction_that_nobody_reads_does_not_stall_the_other() {
    let ((mut client, first), (mut server, second)) = (resumable(), resumable());
    let data = pattern(3 * WINDOW_BYTES, 3);
    server.write_all(&data[..WINDOW_BYTES]).await.unwrap();
    let mut received = vec![0; data.len()];
    let upload =
        async { tokio::try_join!(client.write_all(&data), server.read_exact(&mut received)) };
    tokio::select! {
        uploaded = upload => drop(uploaded.unwrap()),
        _ = link(&first, &second, u64::MAX) => panic!("the stream ended early"),
    }
    assert!(received == data);
}

#[tokio::test]
async fn a_stream_that_is_given_up_does_not_look_complete() {
    let (mut stream, carrier) = resumable();
    drop(carrier);
    assert_eq!(stream.read_u8().await.unwrap_err().kind(), io::ErrorKind::ConnectionAborted);
    assert!(stream.write_u8(0).await.is_err());
}
