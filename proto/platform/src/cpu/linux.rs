//! The CPU's name and load on Linux.

use std::fs;

pub(super) fn model_name() -> Option<String> {
    model(&fs::read_to_string("/proc/cpuinfo").ok()?)
}

/// Returns the model name of the first CPU in `/proc/cpuinfo`. The field name differs by
/// architecture.
fn model(cpuinfo: &str) -> Option<String> {
    ["model name", "Model", "cpu model", "uarch"].iter().find_map(|wanted| {
        cpuinfo.lines().find_map(|line| {
            let (name, value) = line.split_once(':')?;
            let value = value.trim();
            (name.trim() == *wanted && !value.is_empty()).then(|| value.to_owned())
        })
    })
}

pub(super) fn load_average() -> Option<f64> {
    fs::read_to_string("/proc/loadavg").ok()?.split(' ').next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_model_is_read_under_the_name_of_each_architecture() {
        let x86 = "processor\t: 0\nmodel\t\t: 85\nmodel name\t: Xeon: Gold\nmodel name\t: Other\n";
        assert_eq!(model(x86).as_deref(), Some("Xeon: Gold"));
        assert_eq!(
            model("processor : 0\nModel : Raspberry Pi 5\n").as_deref(),
            Some("Raspberry Pi 5")
        );
        assert_eq!(model("processor : 0\nmodel name :\n"), None);
    }
}
