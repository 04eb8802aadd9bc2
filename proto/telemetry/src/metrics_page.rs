//! Builds metrics in the Prometheus text format at scrape time. Nothing is stored between scrapes,
//! so values cannot become stale.

use std::fmt::{Display, Write as _};

/// A page of Prometheus metrics, or a part of one. Names, help texts and labels are not escaped, so
/// they must not come from users.
#[derive(Debug, Clone, Default)]
pub struct MetricsPage(String);

impl MetricsPage {
    /// Adds a metric without labels, which is a counter if its name ends in `_total` and a gauge
    /// otherwise. NaN means that no value is available.
    pub fn add(&mut self, name: &str, help: &str, value: f64) {
        self.family(name, help, [(String::new(), value)]);
    }

    /// Adds a metric with one sample for each value of a label.
    pub fn add_labelled(
        &mut self,
        name: &str,
        help: &str,
        label: &str,
        values: impl IntoIterator<Item = (impl Display, f64)>,
    ) {
        self.family(
            name,
            help,
            values.into_iter().map(|(of, value)| (format!("{{{label}=\"{of}\"}}"), value)),
        );
    }

    /// Adds a metric with one sample for each pair of values of two labels.
    pub fn add_with_two_labels<'a>(
        &mut self,
        name: &str,
        help: &str,
        [first, second]: [&str; 2],
        values: impl IntoIterator<Item = ([&'a str; 2], f64)>,
    ) {
        let labelled = |([a, b], value): ([&str; 2], f64)| {
            (format!("{{{first}=\"{a}\",{second}=\"{b}\"}}"), value)
        };
        self.family(name, help, values.into_iter().map(labelled));
    }

    /// Returns the metrics in the Prometheus text format.
    pub fn text(&self) -> &str {
        &self.0
    }

    fn family(&mut self, name: &str, help: &str, values: impl IntoIterator<Item = (String, f64)>) {
        let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
        // Writing to a `String` cannot fail.
        let _ = writeln!(self.0, "# HELP {name} {help}\n# TYPE {name} {kind}");
        for (labels, value) in values {
            let _ = writeln!(self.0, "{name}{labels} {value}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_those_of_the_text_format() {
        let mut sheet = MetricsPage::default();
        sheet.add("a_total", "All", 3.0);
        sheet.add_labelled("b", "Some", "of", [(1, 0.5), (2, f64::NAN)]);
        sheet.add_with_two_labels("c", "More", ["x", "y"], [(["u", "v"], 1e12)]);
        let wanted = "# HELP a_total All\n# TYPE a_total counter\na_total 3\n# HELP b Some\n# \
                      TYPE b gauge\nb{of=\"1\"} 0.5\nb{of=\"2\"} NaN\n# HELP c More\n# TYPE c \
                      gauge\nc{x=\"u\",y=\"v\"} 1000000000000\n";
        assert_eq!(sheet.text(), wanted);
    }
}
