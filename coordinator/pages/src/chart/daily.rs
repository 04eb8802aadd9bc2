//! Bar charts of a quantity by day.

use super::{BOTTOM_PADDING, HEIGHT, LEFT_PADDING, MARGIN, WIDTH, coordinate, line};
use crate::{
    html::{Html, html},
    units,
};
use matrixai_views::UsageReport;

/// The maximum number of bars. In a longer range, each bar sums several days.
const BARS_MAX: usize = 92;
/// The maximum width of a bar, in SVG units.
const BAR_WIDTH_MAX: f64 = 48.0;

/// Draws one value for each day from `first_day` on. The values can be negative, and `unit` names them.
pub(crate) fn bars(first_day: u32, values: &[f64], unit: &str) -> Html {
    if values.iter().all(|value| *value == 0.0) {
        return html("<p class=\"empty\">The total for this period is 0 {}.</p>", &[&unit]);
    }
    let days_per_bar = values.len().div_ceil(BARS_MAX);
    let sums: Vec<f64> = values.chunks(days_per_bar).map(|days| days.iter().sum()).collect();
    let extent = |sign: f64| round_up(sums.iter().fold(0.0, |most, sum| (sign * sum).max(most)));
    let (bottom, top) = (-extent(-1.0), extent(1.0));
    let y = |value: f64| {
        let share = if top > bottom { (value - bottom) / (top - bottom) } else { 0.0 };
        MARGIN + (HEIGHT - MARGIN - BOTTOM_PADDING) * (1.0 - share)
    };
    let date = |offset: usize| UsageReport::date(first_day + offset.min(values.len() - 1) as u32);
    let label = |at: usize| {
        let (first, last) = (date(at * days_per_bar), date((at + 1) * days_per_bar - 1));
        let period = if first == last { first } else { format!("{first} to {last}") };
        format!("{period}: {} {unit}", units::digits(sums[at]))
    };
    let slot = (WIDTH - LEFT_PADDING - MARGIN) / sums.len() as f64;
    let width = (slot * 0.8).min(BAR_WIDTH_MAX);
    let bar = |(at, sum): (usize, &f64)| {
        html(
            "<rect class=\"part-0\" x=\"{}\" y=\"{}\" width=\"{}\" \
             height=\"{}\"><title>{}</title></rect>",
            &[
                &coordinate(LEFT_PADDING + slot * (at as f64 + 0.5) - width / 2.0),
                &coordinate(y(sum.max(0.0))),
                &coordinate(width),
                &coordinate((y(*sum) - y(0.0)).abs()),
                &label(at),
            ],
        )
    };
    let level = |value: f64| line(y(value), "axis", &units::compact(value));
    let below = |offset: usize, x: f64, anchor: &str| {
        html(
            "<text class=\"below\" x=\"{}\" y=\"{}\" text-anchor=\"{}\">{}</text>",
            &[&coordinate(x), &coordinate(HEIGHT - 6.0), &anchor, &date(offset)],
        )
    };
    let highest = (0..sums.len()).max_by(|one, other| sums[*one].total_cmp(&sums[*other]));
    let summary = format!(
        "Each bar shows {}. The highest is {}",
        units::count(days_per_bar as u64, "day"),
        label(highest.unwrap_or(0))
    );
    html(
        "<svg class=\"chart\" viewBox=\"0 0 {} {}\" role=\"img\" \
         aria-label=\"{}\">{}{}{}{}</svg><p class=\"quiet small\">{}.</p>",
        &[
            &coordinate(WIDTH),
            &coordinate(HEIGHT),
            &summary,
            &[bottom, if bottom < 0.0 { 0.0 } else { top / 2.0 }, top]
                .map(level)
                .into_iter()
                .collect::<Html>(),
            &sums.iter().enumerate().filter(|(_, sum)| **sum != 0.0).map(bar).collect::<Html>(),
            &below(0, LEFT_PADDING, "start"),
            &below(values.len(), WIDTH - MARGIN, "end"),
            &summary,
        ],
    )
}

/// Rounds the end of an axis up, so that it and its half have one significant digit.
fn round_up(value: f64) -> f64 {
    if value <= 0.0 {
        return 0.0;
    }
    let power = 10_f64.powf(value.log10().floor());
    let mut ends = [1.0, 2.0, 4.0, 6.0, 8.0].into_iter().map(|factor| factor * power);
    ends.find(|end| *end >= value).unwrap_or(10.0 * power)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refund_is_drawn_below_the_other_bars() {
        // The drawing is 204 units high, and its axis runs from 4 down to -2, so 0 is at 10 + 136.
        let text = bars(1, &[3.0, 0.0, -2.0], "MAI").into_string();
        assert!(text.contains("y=\"44.0\" width=\"48.0\" height=\"102.0\""), "{text}");
        assert!(text.contains("y=\"146.0\" width=\"48.0\" height=\"68.0\""), "{text}");
        assert!(text.contains("The highest is 1970-01-02: 3 MAI"), "{text}");
    }

    #[test]
    fn a_long_range_sums_several_days_in_each_bar() {
        let text = bars(0, &[1.0; 365], "core-hours").into_string();
        assert_eq!(text.matches("<rect").count(), 92);
        assert!(text.contains("1970-01-01 to 1970-01-04: 4 core-hours"), "{text}");
        assert!(text.contains("<title>1970-12-31: 1 core-hours"), "{text}");
    }
}
