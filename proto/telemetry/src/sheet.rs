//! Figures that are read when somebody asks, in Prometheus' text format. Nothing is kept between two scrapes, so nothing can go stale.

use std::fmt::{Display, Write as _};

/// A part of a page of metrics. Names, help texts and labels are the program's own: nothing is escaped.
#[derive(Debug, Clone, Default)]
pub struct Sheet(String);

impl Sheet {
    /// One figure: a counter if its name ends in `_total`, else a gauge. NaN says that there is none.
    pub fn one(&mut self, name: &str, help: &str, value: f64) {
        self.family(name, help, [(String::new(), value)]);
    }

    /// A figure for each value of a label.
    pub fn by(&mut self, name: &str, help: &str, label: &str, values: impl IntoIterator<Item = (impl Display, f64)>) {
        self.family(name, help, values.into_iter().map(|(of, value)| (format!("{{{label}=\"{of}\"}}"), value)));
    }

    /// A figure for each pair of values of two labels.
    pub fn by_two<'a>(
        &mut self,
        name: &str,
        help: &str,
        [first, second]: [&str; 2],
        values: impl IntoIterator<Item = ([&'a str; 2], f64)>,
    ) {
        let labelled = |([a, b], value): ([&str; 2], f64)| (format!("{{{first}=\"{a}\",{second}=\"{b}\"}}"), value);
        self.family(name, help, values.into_iter().map(labelled));
    }

    /// Its lines.
    pub fn text(&self) -> &str {
        &self.0
    }

    fn family(&mut self, name: &str, help: &str, values: impl IntoIterator<Item = (String, f64)>) {
        let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
        // A string takes everything.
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
        let mut sheet = Sheet::default();
        sheet.one("a_total", "All", 3.0);
        sheet.by("b", "Some", "of", [(1, 0.5), (2, f64::NAN)]);
        sheet.by_two("c", "More", ["x", "y"], [(["u", "v"], 1e12)]);
        let wanted = "# HELP a_total All\n# TYPE a_total counter\na_total 3\n\
            # HELP b Some\n# TYPE b gauge\nb{of=\"1\"} 0.5\nb{of=\"2\"} NaN\n\
            # HELP c More\n# TYPE c gauge\nc{x=\"u\",y=\"v\"} 1000000000000\n";
        assert_eq!(sheet.text(), wanted);
    }
}
