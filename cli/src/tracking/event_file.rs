//! Encodes TensorBoard's event files, which are sequences of `Event` messages in the TFRecord
//! format. The messages below are the needed subset of TensorBoard's `event.proto` and
//! `summary.proto`.

use prost::Message;
use std::{collections::BTreeMap, time::Duration};

/// The version in which a session's start, and not a step that is out of order, discards data.
const FILE_VERSION: &str = "brain.Event:2";
/// The value `START` of `SessionLog.status`.
const SESSION_START: i32 = 1;
/// The reversed polynomial of CRC-32C.
const CASTAGNOLI: u32 = 0x82f6_3b78;
/// The constant that TFRecord adds to a rotated checksum.
const MASK_DELTA: u32 = 0xa282_ead8;

#[derive(Message)]
struct Event {
    #[prost(double, tag = "1")]
    wall_time: f64,
    #[prost(int64, tag = "2")]
    step: i64,
    #[prost(string, optional, tag = "3")]
    file_version: Option<String>,
    #[prost(message, optional, tag = "5")]
    summary: Option<Summary>,
    #[prost(message, optional, tag = "7")]
    session_log: Option<SessionLog>,
}

#[derive(Message)]
struct Summary {
    #[prost(message, repeated, tag = "1")]
    values: Vec<Scalar>,
}

#[derive(Message)]
struct Scalar {
    #[prost(string, tag = "1")]
    tag: String,
    /// The field is part of a `oneof`, so a value of 0 must be encoded too.
    #[prost(float, optional, tag = "2")]
    simple_value: Option<f32>,
}

#[derive(Message)]
struct SessionLog {
    #[prost(int32, tag = "1")]
    status: i32,
}

/// Returns the name of a file that is created at this Unix time. TensorBoard reads a directory's
/// files in the order of their names.
pub(super) fn name(now: Duration) -> String {
    format!("events.out.tfevents.{:010}.{:09}.matrixai", now.as_secs(), now.subsec_nanos())
}

/// Returns the first record of a file.
pub(super) fn header(now: Duration) -> Vec<u8> {
    record(&Event { file_version: Some(FILE_VERSION.to_owned()), ..event(now, 0) })
}

/// Returns the record that makes TensorBoard discard the earlier data of `step` and later steps.
pub(super) fn session_start(now: Duration, step: u32) -> Vec<u8> {
    record(&Event { session_log: Some(SessionLog { status: SESSION_START }), ..event(now, step) })
}

/// Returns the record of a step's metrics.
pub(super) fn scalars(now: Duration, step: u32, metrics: &BTreeMap<String, f64>) -> Vec<u8> {
    let scalar = |(tag, value): (&String, &f64)| Scalar {
        tag: tag.clone(),
        simple_value: Some(*value as f32),
    };
    let summary = Summary { values: metrics.iter().map(scalar).collect() };
    record(&Event { summary: Some(summary), ..event(now, step) })
}

fn event(now: Duration, step: u32) -> Event {
    Event { wall_time: now.as_secs_f64(), step: step.into(), ..Event::default() }
}

/// Frames an event as its length and its bytes, each followed by a checksum.
fn record(event: &Event) -> Vec<u8> {
    let data = event.encode_to_vec();
    let length = (data.len() as u64).to_le_bytes();
    [&length[..], &masked_crc(&length), &data, &masked_crc(&data)].concat()
}

fn masked_crc(bytes: &[u8]) -> [u8; 4] {
    crc32c(bytes).rotate_right(15).wrapping_add(MASK_DELTA).to_le_bytes()
}

/// Computes CRC-32C bit by bit, which is fast enough for a few hundred bytes a step.
fn crc32c(bytes: &[u8]) -> u32 {
    let shift = |crc: u32, _| (crc >> 1) ^ if crc & 1 == 1 { CASTAGNOLI } else { 0 };
    !bytes.iter().fold(!0, |crc, byte| (0..8).fold(crc ^ u32::from(*byte), shift))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_checksum_has_the_standard_check_value() {
        assert_eq!(crc32c(b"123456789"), 0xe306_9283);
    }
}
