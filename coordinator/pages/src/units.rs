//! Human-readable formatting of quantities, with few digits and consistent units. The JSON API has
//! the exact values.

use matrixai_protocol::calendar::{self, DAY_MS};
use matrixai_protocol::money;

/// Minutes and hours in milliseconds.
const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;

/// Formats floating-point operations per second with an SI prefix, such as `1.23 GFLOPS`.
pub(crate) fn speed(ops_per_s: u64) -> String {
    format!("{}FLOPS", scaled(ops_per_s as f64, 1000.0, &["", "k", "M", "G", "T", "P", "E"]))
}

/// Formats operations per second that need not be floating-point, such as `1.23 GOPS`.
pub(crate) fn op_rate(ops_per_s: u64) -> String {
    format!("{}OPS", scaled(ops_per_s as f64, 1000.0, &["", "k", "M", "G", "T", "P", "E"]))
}

/// Formats a benchmark kernel's speed in FLOPS for the floating-point kernel `fgemm`, and in OPS
/// for the others.
pub(crate) fn kernel_speed(kernel: &str, ops_per_s: u64) -> String {
    if kernel.starts_with("fgemm") { speed(ops_per_s) } else { op_rate(ops_per_s) }
}

/// Formats a number of operations with an SI prefix.
pub(crate) fn operations(ops: u64) -> String {
    format!("{}op", scaled(ops as f64, 1000.0, &["", "k", "M", "G", "T", "P", "E"]))
}

/// Formats bytes with a binary prefix, such as `15.6 GiB`.
pub(crate) fn bytes(bytes: u64) -> String {
    format!("{}B", scaled(bytes as f64, 1024.0, &["", "Ki", "Mi", "Gi", "Ti", "Pi", "Ei"]))
}

/// Formats a protobuf string of micro-ut as ut, such as `0.0123 ut`.
pub(crate) fn ut(micro: &str) -> String {
    match micro.parse::<u128>() {
        Ok(0) => "0 ut".to_owned(),
        Ok(micro) => format!("{} ut", digits(micro as f64 / 1e6)),
        Err(_) => "–".to_owned(),
    }
}

/// Formats a protobuf string of minor units as rounded MAI, or as a dash if it is malformed.
pub(crate) fn mai(minor: &str) -> String {
    minor.parse().map_or_else(|_| "–".to_owned(), |units| format!("{} MAI", money::rounded(units)))
}

/// Formats bytes per second as network bandwidth, such as `940 Mbit/s`.
pub(crate) fn bandwidth(bytes_per_s: u64) -> String {
    format!(
        "{}bit/s",
        scaled(bytes_per_s as f64 * 8.0, 1000.0, &["", "k", "M", "G", "T", "P", "E"])
    )
}

/// Formats a count with a noun whose plural ends in "s", such as `1 core` or `8 cores`.
pub(crate) fn count(number: impl Into<u64>, noun: &str) -> String {
    let number = number.into();
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// Converts a language model's loss from integer millionths to a floating-point number.
pub(crate) fn loss(loss_e6: u32) -> f64 {
    f64::from(loss_e6) / 1e6
}

/// Formats a ratio as a percentage, or as a dash if `whole` is 0.
pub(crate) fn percent(part: u64, whole: u64) -> String {
    if whole == 0 {
        "–".to_owned()
    } else {
        format!("{:.1} %", part as f64 * 100.0 / whole as f64)
    }
}

/// Formats millionths as a percentage.
pub(crate) fn percent_e6(millionths: u32) -> String {
    percent(millionths.into(), 1_000_000)
}

/// Formats a duration in milliseconds, such as `12 ms`, `1.25 s`, `3 min 20 s` or `2 h`.
pub(crate) fn duration(ms: u64) -> String {
    let both = |(large, unit): (u64, &str), (small, lesser): (u64, &str)| match ms % large / small {
        0 => format!("{} {unit}", ms / large),
        rest => format!("{} {unit} {rest} {lesser}", ms / large),
    };
    match ms {
        0..1_000 => format!("{ms} ms"),
        1_000..MINUTE_MS => format!("{} s", digits(ms as f64 / 1e3)),
        MINUTE_MS..HOUR_MS => both((MINUTE_MS, "min"), (1_000, "s")),
        HOUR_MS..DAY_MS => both((HOUR_MS, "h"), (MINUTE_MS, "min")),
        _ => both((DAY_MS, if ms < 2 * DAY_MS { "day" } else { "days" }), (HOUR_MS, "h")),
    }
}

/// Formats a duration given in seconds.
pub(crate) fn seconds(seconds: u64) -> String {
    duration(seconds.saturating_mul(1_000))
}

/// Formats the time since `then_ms` in whole minutes or hours. With seconds, the page would change
/// constantly.
pub(crate) fn ago(then_ms: u64, now_ms: u64) -> String {
    match now_ms.saturating_sub(then_ms) {
        0..MINUTE_MS => "just now".to_owned(),
        ms @ MINUTE_MS..HOUR_MS => format!("{} min ago", ms / MINUTE_MS),
        ms => format!("{} ago", duration(ms - ms % HOUR_MS)),
    }
}

/// Formats a timestamp in UTC, such as `2026-11-22 10:41:26`, or a dash for 0.
pub(crate) fn moment(ms: u64) -> String {
    if ms == 0 { "–".to_owned() } else { calendar::format_utc(ms) }
}

/// Formats a number briefly enough for a chart's axis, such as `0.25`, `12.3k` or `4e-5`.
pub(crate) fn compact(value: f64) -> String {
    match value.abs() {
        0.0 => "0".to_owned(),
        ..0.001 => format!("{value:.0e}"),
        size => {
            let sign = if value < 0.0 { "-" } else { "" };
            format!("{sign}{}", scaled(size, 1000.0, &["", "k", "M", "G", "T"]).replace(' ', ""))
        }
    }
}

/// Abbreviates a hexadecimal id or hash to its first ten digits.
pub(crate) fn short(hex: &str) -> &str {
    hex.get(..10).unwrap_or(hex)
}

/// Abbreviates an id or hash given as bytes.
pub(crate) fn short_hex(bytes: &[u8]) -> String {
    short(&hex::encode(bytes)).to_owned()
}

fn scaled(value: f64, base: f64, prefixes: &[&str]) -> String {
    let mut value = value;
    let mut prefixes = prefixes.iter().copied();
    let mut prefix = prefixes.next().unwrap_or_default();
    // A value that would round up to the base is shown in the next unit.
    while value >= base * 0.9995 {
        let Some(next) = prefixes.next() else { break };
        (value, prefix) = (value / base, next);
    }
    format!("{} {prefix}", digits(value))
}

/// Formats a number with three significant digits, without an exponent or trailing zeros.
pub(crate) fn digits(value: f64) -> String {
    if value == 0.0 {
        return "0".to_owned();
    }
    let before = value.abs().log10().floor();
    let decimals = (2.0 - before).clamp(0.0, 9.0) as usize;
    let text = format!("{value:.decimals$}");
    if text.contains('.') {
        text.trim_end_matches('0').trim_end_matches('.').to_owned()
    } else {
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantities_have_three_digits_and_a_unit() {
        for (shown, wanted) in [
            (speed(0), "0 FLOPS"),
            (speed(999), "999 FLOPS"),
            (speed(999_999), "1 MFLOPS"),
            (speed(1_234_567_890), "1.23 GFLOPS"),
            (speed(u64::MAX), "18.4 EFLOPS"),
            (kernel_speed("fgemm", 2_000_000_000), "2 GFLOPS"),
            (kernel_speed("igemm", 2_000_000_000), "2 GOPS"),
            (bytes(16_693_673_984), "15.5 GiB"),
            (bytes(1_023), "1023 B"),
            (bytes(1_048_575), "1 MiB"),
            (ut("0"), "0 ut"),
            (ut("1234"), "0.00123 ut"),
            (ut("12345678"), "12.3 ut"),
            (ut("nonsense"), "–"),
            (mai("1500000000"), "1.50 MAI"),
            (mai("-1"), "–"),
            (percent(1, 3), "33.3 %"),
            (percent(1, 0), "–"),
            (percent_e6(930_000), "93.0 %"),
            (duration(999), "999 ms"),
            (duration(1_250), "1.25 s"),
            (duration(200_000), "3 min 20 s"),
            (duration(7_500_000), "2 h 5 min"),
            (duration(100_000_000), "1 day 3 h"),
            (seconds(172_800), "2 days"),
            (ago(0, 59_999), "just now"),
            (ago(0, 7_500_000), "2 h ago"),
            (bandwidth(117_500_000), "940 Mbit/s"),
            (compact(-12_345.0), "-12.3k"),
            (compact(0.000_04), "4e-5"),
            (compact(0.005), "0.005"),
        ] {
            assert_eq!(shown, wanted);
        }
    }
}
