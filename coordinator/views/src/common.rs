//! Helpers shared by several JSON views.

use matrixai_proto::v1;
use matrixai_protocol::money;
use serde_json::{Value, json};

/// Converts a protobuf amount in minor units to exact decimal MAI. An invalid amount becomes "0".
pub fn mai(minor: &str) -> String {
    money::exact(money::units(minor))
}

/// Converts an optional amount to MAI. Returns `None` if the protobuf field is empty.
pub(super) fn known_mai(minor: &str) -> Option<String> {
    (!minor.is_empty()).then(|| mai(minor))
}

/// Converts a protobuf amount of computing power from micro-ut to ut.
pub fn ut(micro: &str) -> f64 {
    micro.parse::<u64>().map_or(0.0, |micro| micro as f64 / 1e6)
}

/// Formats an age in the largest unit of time in which its value is at least two.
pub fn age(seconds: u64) -> String {
    match seconds {
        0..120 => format!("{seconds} s"),
        120..7_200 => format!("{} min", seconds / 60),
        7_200..172_800 => format!("{} h", seconds / 3_600),
        _ => format!("{} days", seconds / 86_400),
    }
}

/// Maps each row to its JSON view.
pub fn list<T>(rows: &[T], view: impl Fn(&T) -> Value) -> Vec<Value> {
    rows.iter().map(view).collect()
}

/// Sorts the keys of every object in a value, before the value is printed, sent or stored.
///
/// `serde_json` keeps keys in insertion order if any crate of a build enables its `preserve_order`
/// feature, and sorts them otherwise. Sorting here gives the same text in both cases.
pub fn sorted(mut value: Value) -> Value {
    value.sort_all_objects();
    value
}

/// Returns the JSON view of a reliability record. `share` is the completed fraction, or null
/// without any history.
pub(super) fn reliability(of: Option<v1::Reliability>) -> Value {
    let v1::Reliability { completed, failed } = of.unwrap_or_default();
    let all = completed.saturating_add(failed);
    let share = (all > 0).then(|| completed as f64 / all as f64);
    json!({ "completed": completed, "failed": failed, "share": share })
}

/// Formats a count with commas between its groups of three digits.
pub(crate) fn thousands(count: u32) -> String {
    match count {
        ..1_000 => count.to_string(),
        _ => format!("{},{:03}", thousands(count / 1_000), count % 1_000),
    }
}

/// Returns the number of steps that each virtual worker takes before the checkpoint after `round`
/// rounds. The last segment of a step-synchronous job can be shorter than the others.
pub fn steps_before(spec: &v1::TrainingSpec, round: u32) -> u32 {
    let language = spec.language.as_ref().filter(|_| spec.step_sync.is_some());
    let schedule = language.and_then(|language| language.schedule.as_ref());
    round.saturating_mul(spec.steps_per_round).min(schedule.map_or(u32::MAX, |of| of.steps))
}
