//! Charts as inline SVG, which need no script, scale with the page and take their colours from the
//! style sheet. Their data also appears in a table or label, for screen readers.

pub(crate) mod daily;

use crate::{
    html::{Html, html},
    units,
};
use matrixai_proto::v1;
use matrixai_protocol::money;

/// The size of a chart in SVG units, and the space for labels on the left and at the bottom.
const WIDTH: f64 = 720.0;
const HEIGHT: f64 = 240.0;
const LEFT_PADDING: f64 = 44.0;
const BOTTOM_PADDING: f64 = 26.0;
const MARGIN: f64 = 10.0;

/// The height of the stacked bar that shows each machine's share of a job's tasks.
const BAR_HEIGHT: f64 = 22.0;

/// The number of share colours that the style sheet defines. Further shares reuse them.
const COLOURS: usize = 4;

/// The maximum numbers of data markers and axis labels. Longer series are thinned out.
const MARKS_MAX: usize = 40;
const LABELS_MAX: u32 = 7;

/// One line of a chart: the first of a chart is drawn as the training curve, the second as the
/// validation curve.
#[derive(Debug)]
pub(crate) struct Series {
    pub(crate) name: &'static str,
    /// The chart's values by training round or step, in ascending order.
    pub(crate) points: Vec<(u32, f64)>,
    /// The text that the legend adds to the last value, such as its row counts.
    pub(crate) detail: String,
    /// Whether a line joins the points. It does not when the values between them are unknown.
    pub(crate) is_connected: bool,
}

impl Series {
    pub(crate) fn new(name: &'static str, mut points: Vec<(u32, f64)>, detail: String) -> Self {
        points.retain(|(_, value)| value.is_finite());
        Self { name, points, detail, is_connected: true }
    }
}

/// Draws accuracy (0 to 1) by round. `target_e6` is the requested validation accuracy in
/// millionths, or 0 for none.
pub(crate) fn accuracy(series: &[Series; 2], target_e6: u32) -> Html {
    let scale = Scale {
        unit: "round",
        bottom: 0.0,
        top: 1.0,
        format: |share, decimals| format!("{:.decimals$} %", share * 100.0),
    };
    let wanted = format!(
        "The dashed line is the target validation accuracy, {}.",
        units::percent_e6(target_e6)
    );
    curves(series, &scale, (target_e6 > 0).then(|| (f64::from(target_e6) / 1e6, wanted)))
}

/// Draws a chart of the loss. `unit` is what the horizontal axis counts: "round" or "step".
pub(crate) fn loss(series: &[Series; 2], unit: &'static str) -> Html {
    let top =
        series.iter().flat_map(|one| &one.points).fold(1.0, |top, (_, loss)| loss.ceil().max(top));
    curves(
        series,
        &Scale {
            unit,
            bottom: 0.0,
            top,
            format: |loss, decimals| format!("{loss:.*}", decimals + 2),
        },
        None,
    )
}

/// Draws a reward or a margin by step. Both can be negative.
pub(crate) fn score(series: &[Series; 2]) -> Html {
    let values = || series.iter().flat_map(|one| &one.points).map(|(_, value)| *value);
    let (bottom, top) = (values().fold(0.0, f64::min).floor(), values().fold(1.0, f64::max).ceil());
    let format = |value: f64, decimals: usize| format!("{value:.*}", decimals + 2);
    curves(series, &Scale { unit: "step", bottom, top, format }, None)
}

/// Draws the hourly price of each trade, oldest first. `trades` must be sorted newest first.
pub(crate) fn prices(trades: &[v1::Trade]) -> Html {
    let price = |trade: &v1::Trade| money::units(&trade.price_per_hour);
    let mut sorted: Vec<u128> = trades.iter().map(price).collect();
    sorted.sort_unstable();
    let (Some((newest, oldest)), Some(min), Some(max)) =
        (trades.first().zip(trades.last()), sorted.first(), sorted.last())
    else {
        return html("<p class=\"empty\">Nothing has been rented yet.</p>", &[]);
    };
    let median = sorted[(sorted.len() - 1) / 2];
    // Clamp the axis, so that one outlier does not flatten the other prices.
    let top = (*max).min(median.saturating_mul(10)).max(1) as f64 * 1.2;
    let y = |units: f64| {
        MARGIN + (HEIGHT - MARGIN - BOTTOM_PADDING) * (1.0 - (units / top).clamp(0.0, 1.0))
    };
    // Trades come in bursts, so they are spaced evenly and not by time.
    let x = |age: usize| {
        WIDTH - MARGIN - (WIDTH - LEFT_PADDING - MARGIN) * (age as f64 + 0.5) / trades.len() as f64
    };
    let grid: Html = [0.0, 0.5, 1.0]
        .into_iter()
        .map(|share| line(y(share * top), "axis", &money::rounded((share * top) as u128)))
        .collect();
    let dot = |(age, trade): (usize, &v1::Trade)| {
        html(
            "<circle class=\"dot\" cx=\"{}\" cy=\"{}\" r=\"4\"/>",
            &[&coordinate(x(age)), &coordinate(y(price(trade) as f64))],
        )
    };
    let time = |ms: u64, x: f64, anchor: &str| {
        html(
            "<text class=\"below\" x=\"{}\" y=\"{}\" text-anchor=\"{}\">{} UTC</text>",
            &[&coordinate(x), &coordinate(HEIGHT - 6.0), &anchor, &units::moment(ms).get(5..16)],
        )
    };
    let summary = match trades.len() {
        1 => format!("The only rental so far cost {} MAI per hour", money::rounded(median)),
        rentals => format!(
            "The last {rentals} rentals cost {} to {} MAI per hour. The dashed line is the \
             median, {}",
            money::rounded(*min),
            money::rounded(*max),
            money::rounded(median)
        ),
    };
    html(
        "<svg class=\"chart\" viewBox=\"0 0 {} {}\" role=\"img\" \
         aria-label=\"{}\">{}{}{}{}{}</svg><p class=\"quiet small\">{}.</p>",
        &[
            &coordinate(WIDTH),
            &coordinate(HEIGHT),
            &summary,
            &grid,
            &line(y(median as f64), "target", ""),
            &trades.iter().enumerate().map(dot).collect::<Html>(),
            &time(oldest.matched_ms, LEFT_PADDING, "start"),
            &time(newest.matched_ms, WIDTH - MARGIN, "end"),
            &summary,
        ],
    )
}

/// A vertical axis from `bottom` to `top`, with a formatter that takes a value and a number of extra
/// decimals.
struct Scale {
    /// The unit of the horizontal axis.
    unit: &'static str,
    bottom: f64,
    top: f64,
    format: fn(f64, usize) -> String,
}

/// Draws values by round or step. `target` is an optional target level with its legend text.
fn curves(series: &[Series; 2], scale: &Scale, target: Option<(f64, String)>) -> Html {
    let rounds = || series.iter().flat_map(|one| &one.points).map(|(round, _)| *round);
    let Some((first_round, last_round)) = rounds().min().zip(rounds().max()) else {
        return html(
            "<p class=\"empty\">The chart appears after the first {}.</p>",
            &[&scale.unit],
        );
    };
    let span = last_round - first_round;
    let x = |round: u32| {
        LEFT_PADDING
            + (WIDTH - LEFT_PADDING - MARGIN) * f64::from(round - first_round)
                / f64::from(span.max(1))
    };
    let y = |value: f64| {
        let height = (value - scale.bottom) / (scale.top - scale.bottom);
        MARGIN + (HEIGHT - MARGIN - BOTTOM_PADDING) * (1.0 - height.clamp(0.0, 1.0))
    };
    let levels =
        [0.0, 0.25, 0.5, 0.75, 1.0].map(|share| scale.bottom + share * (scale.top - scale.bottom));
    let grid: Html =
        levels.into_iter().map(|level| line(y(level), "axis", &(scale.format)(level, 0))).collect();
    let (mut drawn, mut legend, mut summary) = (Html::default(), Html::default(), Vec::new());
    for (Series { name, points, detail, is_connected }, class) in
        series.iter().zip(["training", "validation"])
    {
        let Some((round, last)) = points.last() else { continue };
        let path: Vec<String> = points
            .iter()
            .map(|(round, value)| format!("{:.1},{:.1}", x(*round), y(*value)))
            .collect();
        let path = is_connected
            .then(|| html("<polyline class=\"curve\" points=\"{}\"/>", &[&path.join(" ")]));
        let dot = |at: usize| {
            let (round, value) = points[at];
            html(
                "<circle class=\"dot\" cx=\"{}\" cy=\"{}\" r=\"{}\"><title>{} after {} {}: \
                 {}</title></circle>",
                &[
                    &coordinate(x(round)),
                    &coordinate(y(value)),
                    &if *is_connected { "4" } else { "7" },
                    name,
                    &scale.unit,
                    &round,
                    &(scale.format)(value, 1),
                ],
            )
        };
        let dots: Html = sample_indices(points.len(), MARKS_MAX).map(dot).collect();
        drawn.push(html("<g class=\"{}\">{}{}</g>", &[&class, &path, &dots]));
        let detail = if detail.is_empty() { String::new() } else { format!(" ({detail})") };
        let text =
            format!("{name}: {} after {} {round}{detail}", (scale.format)(*last, 1), scale.unit);
        legend.push(html("<li class=\"{}\">{}</li>", &[&class, &text]));
        summary.push(text);
    }
    let label = |round: u32| {
        html(
            "<text class=\"below\" x=\"{}\" y=\"{}\" text-anchor=\"middle\">{}</text>",
            &[&coordinate(x(round)), &coordinate(HEIGHT - 6.0), &round],
        )
    };
    let labels: Html = ticks(first_round, last_round).map(label).collect();
    let (target, wanted) = target
        .map(|(level, words)| (line(y(level), "target", ""), html("<li>{}</li>", &[&words])))
        .unwrap_or_default();
    html(
        "<svg class=\"chart\" viewBox=\"0 0 {} {}\" role=\"img\" \
         aria-label=\"{}\">{}{}{}{}</svg><ul class=\"legend\">{}{}</ul>",
        &[
            &coordinate(WIDTH),
            &coordinate(HEIGHT),
            &summary.join("; "),
            &grid,
            &target,
            &drawn,
            &labels,
            &legend,
            &wanted,
        ],
    )
}

/// Draws the machines' shares of the work as one stacked bar.
pub(crate) fn shares(shares: &[v1::Share]) -> Html {
    if shares.iter().all(|share| share.share_e6 == 0) {
        return Html::default();
    }
    let mut from = 0.0;
    let parts: Html = shares
        .iter()
        .enumerate()
        .map(|(at, share)| {
            let width = WIDTH * f64::from(share.share_e6) / 1e6;
            let machine = hex::encode(&share.machine);
            let title =
                format!("{}: {}", units::short(&machine), units::percent_e6(share.share_e6));
            let part = html(
                "<rect class=\"part-{}\" x=\"{}\" y=\"0\" width=\"{}\" \
                 height=\"{}\"><title>{}</title></rect>",
                &[
                    &(at % COLOURS),
                    &coordinate(from),
                    &coordinate((width - 2.0).max(0.0)),
                    &coordinate(BAR_HEIGHT),
                    &title,
                ],
            );
            from += width;
            part
        })
        .collect();
    let all: Vec<String> = shares.iter().map(|share| units::percent_e6(share.share_e6)).collect();
    html(
        "<svg viewBox=\"0 0 {} {}\" role=\"img\" aria-label=\"Shares of the work: {}\">{}</svg>",
        &[&coordinate(WIDTH), &coordinate(BAR_HEIGHT), &all.join(", "), &parts],
    )
}

/// Draws a labelled horizontal line across the chart.
fn line(y: f64, class: &'static str, label: &str) -> Html {
    html(
        "<line class=\"{}\" x1=\"{}\" y1=\"{}\" x2=\"{}\" y2=\"{}\"/><text x=\"{}\" y=\"{}\" \
         text-anchor=\"end\">{}</text>",
        &[
            &class,
            &coordinate(LEFT_PADDING),
            &coordinate(y),
            &coordinate(WIDTH - MARGIN),
            &coordinate(y),
            &coordinate(LEFT_PADDING - 6.0),
            &coordinate(y + 4.0),
            &label,
        ],
    )
}

/// Returns at most about `max` evenly spaced indices out of `count`, always including the last.
fn sample_indices(count: usize, max: usize) -> impl Iterator<Item = usize> {
    let step = count.div_ceil(max).max(1);
    (0..count).rev().step_by(step)
}

/// Returns the labels of an axis from `first` to `last`: the multiples of 1, 2 or 5 times a power of
/// ten, with the smallest such step that gives at most [`LABELS_MAX`] labels.
fn ticks(first: u32, last: u32) -> impl Iterator<Item = u32> {
    let mut steps = (0..9).flat_map(|power| [1, 2, 5].map(|factor| factor * 10_u32.pow(power)));
    let step = steps.find(|step| (last - first) / step < LABELS_MAX).unwrap_or(1_000_000_000);
    (first.div_ceil(step)..=last / step).map(move |multiple| multiple * step)
}

fn coordinate(value: f64) -> String {
    format!("{value:.1}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn round(round: u32, correct: u32, total: u32) -> (u32, f64) {
        (round, f64::from(correct) / f64::from(total))
    }

    fn accuracy(points: &[(u32, f64)], target_e6: u32) -> Html {
        let series = [points.to_vec(), Vec::new()]
            .map(|points| Series::new("Accuracy", points, String::new()));
        super::accuracy(&series, target_e6)
    }

    #[test]
    fn the_curve_spans_the_drawing_and_more_is_higher() {
        let text =
            accuracy(&[round(0, 0, 4), round(1, 2, 4), round(2, 4, 4)], 930_000).into_string();
        assert!(text.contains("points=\"44.0,214.0 377.0,112.0 710.0,10.0\""), "{text}");
        assert!(
            text.contains("100.0 % after round 2") && text.contains("class=\"target\""),
            "{text}"
        );
    }

    #[test]
    fn invalid_values_stay_inside_the_chart() {
        assert!(
            accuracy(&[round(0, 0, 0)], 0).into_string().contains("appears after the first round")
        );
        let text = accuracy(&[round(7, 9, 4)], u32::MAX).into_string();
        assert!(text.contains("points=\"44.0,10.0\"") && !text.contains("NaN"), "{text}");
    }

    #[test]
    fn long_trainings_keep_few_marks_and_the_last_one() {
        let rounds: Vec<_> = (0..=1_000).map(|n| round(n, 1, 2)).collect();
        let text = accuracy(&rounds, 0).into_string();
        assert!(
            text.matches("<circle").count() <= MARKS_MAX,
            "{}",
            text.matches("<circle").count()
        );
        assert!(text.contains(">1000</text>"), "{text}");
    }

    #[test]
    fn an_axis_is_labelled_at_round_numbers() {
        let labels = |first, last| Vec::from_iter(ticks(first, last));
        assert_eq!(labels(0, 1_200), [0, 200, 400, 600, 800, 1_000, 1_200]);
        assert_eq!(labels(1, 693), [100, 200, 300, 400, 500, 600]);
        assert_eq!(labels(0, 7), [0, 2, 4, 6]);
        assert_eq!(labels(7, 7), [7]);
        assert_eq!(labels(0, u32::MAX).len(), 5);
    }

    #[test]
    fn an_outlier_leaves_the_other_prices_readable() {
        let trade = |mai: u128, matched_ms| v1::Trade {
            price_per_hour: (mai * money::UNIT).to_string(),
            matched_ms,
            ..Default::default()
        };
        let text =
            prices(&[trade(1_000_000, 3_000), trade(1, 2_000), trade(1, 1_000)]).into_string();
        assert!(text.contains("cy=\"10.0\"") && text.contains("cy=\"197.0\""), "{text}");
        assert!(prices(&[]).into_string().contains("Nothing has been rented"));
    }

    #[test]
    fn shares_fill_the_bar() {
        let share = |share_e6| v1::Share { share_e6, ..Default::default() };
        let text = shares(&[share(500_000), share(250_000), share(250_000)]).into_string();
        assert!(text.contains("x=\"360.0\"") && text.contains("x=\"540.0\""), "{text}");
        assert!(shares(&[share(0)]).is_empty());
    }
}
