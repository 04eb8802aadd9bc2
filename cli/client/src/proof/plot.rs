//! Plots the loss, step size and distance to the final weights of a training job, for the terminal
//! and as SVG. Every axis starts at zero.

use crate::format;
use matrixai_proof::Curves;
use matrixai_protocol::spec::TrainingSpec;

/// The size of a terminal panel in characters. Three panels fit into 80 columns.
const COLUMNS: usize = 24;
const ROWS: usize = 6;
const EIGHTHS: [char; 9] = [' ', '▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];
/// The sizes of an SVG panel and its plot area, in pixels.
const PANEL_WIDTH: usize = 320;
const PLOT_WIDTH: f64 = 244.0;
const PLOT_HEIGHT: f64 = 160.0;
const STYLE: &str = "text{font:12px \
                     system-ui,sans-serif;fill:#555}.title{font-size:14px;font-weight:600;fill:#\
                     111}line{stroke:#ddd}polyline{fill:none;stroke-width:2;stroke-linejoin:round}";
const COLOURS: [&str; 2] = ["#1f5fbf", "#b45309"];

/// The curves of a training job in three panels: loss, step size and distance to the final weights.
#[derive(Debug)]
pub struct Plot<'a>([Panel<'a>; 3]);

#[derive(Debug)]
struct Panel<'a> {
    title: &'static str,
    /// The name of the interval between two checkpoints, which labels the horizontal axis.
    unit: &'static str,
    rounds: &'a [u32],
    values: &'a [f64],
    /// The validation loss, drawn as a second line in the SVG only.
    validation: &'a [f64],
}

impl<'a> Plot<'a> {
    pub(super) fn new(curves: &'a Curves, spec: &TrainingSpec) -> Self {
        let title = if spec.language().is_some() { "Loss" } else { "Validation error" };
        Self::labelled(curves, title, if spec.sync.is_step() { "segment" } else { "round" })
    }

    fn labelled(curves: &'a Curves, title: &'static str, unit: &'static str) -> Self {
        let rounds = &curves.rounds[..];
        let (title, values, validation) = match curves.reward.is_empty() {
            true => (title, &curves.loss, &curves.validation_loss),
            false => ("Reward", &curves.reward, &curves.validation_reward),
        };
        Self([
            Panel {
                title,
                unit,
                rounds: &rounds[rounds.len().saturating_sub(values.len())..],
                values,
                validation,
            },
            Panel {
                title: "Step size",
                unit,
                rounds: rounds.get(1..).unwrap_or(&[]),
                values: &curves.steps,
                validation: &[],
            },
            Panel {
                title: "Distance to the end",
                unit,
                rounds,
                values: &curves.distances,
                validation: &[],
            },
        ])
    }

    /// Draws the panels side by side with block characters, in 80 columns.
    pub fn text(&self) -> String {
        let panels = self.0.each_ref().map(Panel::lines);
        let line = |row: usize| {
            panels.each_ref().map(|lines| format!("{:COLUMNS$}", lines[row])).join("   ")
        };
        (0..panels[0].len()).map(|row| line(row).trim_end().to_owned() + "\n").collect()
    }

    /// Draws the panels as an SVG document.
    pub fn svg(&self) -> String {
        let (width, unit) = (PANEL_WIDTH * self.0.len(), self.0[0].unit);
        let mut svg = format!(
            "<svg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 {width} 250' \
             role='img'>\n<title>Loss, step size and distance to the end, by \
             {unit}</title>\n<style>{STYLE}</style>\n<rect width='{width}' height='250' \
             fill='#fff'/>\n"
        );
        for (index, panel) in self.0.iter().enumerate() {
            svg += &format!(
                "<g transform='translate({} 48)'>\n{}</g>\n",
                index * PANEL_WIDTH + 56,
                panel.svg()
            );
        }
        svg + "</svg>\n"
    }
}

impl Panel<'_> {
    fn lines(&self) -> Vec<String> {
        let (count, top) = (self.values.len(), highest(self.values));
        // A column shows the maximum over its rounds, so that spikes stay visible.
        let eighths = |column: usize| {
            let from = column * count / COLUMNS;
            let own = self
                .values
                .get(from..((column + 1) * count / COLUMNS).max(from + 1))
                .unwrap_or(&[]);
            (highest(own) / top * (8 * ROWS) as f64).ceil() as usize
        };
        let row = |row: usize| {
            (0..COLUMNS).map(|at| EIGHTHS[eighths(at).saturating_sub(8 * row).min(8)]).collect()
        };
        let ends = self.values.first().zip(self.values.last());
        let ends = ends.map(|(first, last)| {
            format!("{} → {}", format::statistic(*first), format::statistic(*last))
        });
        let axis = self.rounds.first().zip(self.rounds.last());
        let axis = axis.map(|(first, last)| {
            format!("{} {first}{last:>room$}", self.unit, room = COLUMNS - self.unit.len() - 2)
        });
        let head = [self.title.to_owned(), ends.unwrap_or_default()];
        head.into_iter().chain((0..ROWS).rev().map(row)).chain([axis.unwrap_or_default()]).collect()
    }

    fn svg(&self) -> String {
        let top = round_up(highest(self.values).max(highest(self.validation)));
        let last = self.rounds.last().map_or(1, |&last| last.max(1));
        let mut svg = format!("<text class='title' y='-20'>{}</text>\n", self.title);
        for part in [0.0, 0.5, 1.0] {
            let (y, label) = (PLOT_HEIGHT * (1.0 - part), format::statistic(top * part));
            svg += &format!("<line x2='{PLOT_WIDTH}' y1='{y}' y2='{y}'/>\n");
            svg += &format!("<text x='-8' y='{}' text-anchor='end'>{label}</text>\n", y + 4.0);
        }
        for (part, label) in [(0.0, "0"), (0.5, self.unit), (1.0, &last.to_string())] {
            let (x, y) = (PLOT_WIDTH * part, PLOT_HEIGHT + 20.0);
            svg += &format!("<text x='{x}' y='{y}' text-anchor='middle'>{label}</text>\n");
        }
        if !self.validation.is_empty() {
            for (x, label, colour) in
                [(110, "training", COLOURS[0]), (186, "validation", COLOURS[1])]
            {
                svg += &format!("<text x='{x}' y='-20' style='fill:{colour}'>{label}</text>\n");
            }
        }
        for (values, colour, dashes) in
            [(self.validation, COLOURS[1], "5 3"), (self.values, COLOURS[0], "none")]
        {
            let mut points = String::new();
            for (&round, value) in
                self.rounds.iter().zip(values).filter(|(_, value)| value.is_finite())
            {
                let (x, y) = (
                    PLOT_WIDTH * f64::from(round) / f64::from(last),
                    PLOT_HEIGHT * (1.0 - value.max(0.0) / top),
                );
                points += &format!("{x:.1},{y:.1} ");
                svg += &format!("<circle cx='{x:.1}' cy='{y:.1}' r='2' fill='{colour}'/>");
            }
            svg += &format!(
                "<polyline points='{points}' stroke='{colour}' stroke-dasharray='{dashes}'/>\n"
            );
        }
        svg
    }
}

fn highest(values: &[f64]) -> f64 {
    values.iter().copied().filter(|value| value.is_finite()).fold(0.0, f64::max)
}

/// Rounds an axis limit up to a round number whose half is also round.
fn round_up(value: f64) -> f64 {
    let unit = if value > 0.0 { 10f64.powf(value.log10().floor()) } else { 1.0 };
    unit * [1.0, 1.2, 1.6, 2.0, 3.0, 4.0, 5.0, 6.0, 8.0]
        .into_iter()
        .find(|step| step * unit >= value)
        .unwrap_or(10.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_jump_among_a_thousand_rounds_is_seen() {
        let mut steps = vec![1.0; 1000];
        (steps[517], steps[3]) = (9.0, f64::NAN);
        let curves = Curves { rounds: (0..=1000).collect(), steps, ..Curves::default() };
        let plot = Plot::labelled(&curves, "Loss", "round");
        assert_eq!(plot.text().lines().nth(2).map(str::trim), Some("█"));
        assert!(plot.text().lines().all(|line| line.chars().count() <= 80));
        assert!(plot.svg().contains("126.4,16.0 ") && !plot.svg().contains("NaN"));
    }
}
