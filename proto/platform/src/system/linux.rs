//! The name of a Linux distribution and the release of its kernel.

use std::fs;

pub(super) fn name_and_kernel() -> (Option<String>, Option<String>) {
    let name = fs::read_to_string("/etc/os-release").ok().and_then(|text| pretty_name(&text));
    (name, fs::read_to_string("/proc/sys/kernel/osrelease").ok())
}

fn pretty_name(os_release: &str) -> Option<String> {
    let name = os_release.lines().find_map(|line| line.strip_prefix("PRETTY_NAME="))?;
    Some(name.trim().trim_matches('"').to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_system_is_named_with_its_kernel() {
        assert_eq!(
            pretty_name("NAME=x\nPRETTY_NAME=\"Debian 13\"\n").as_deref(),
            Some("Debian 13")
        );
        assert_eq!(pretty_name("NAME=x\n"), None);
        let name = crate::system::name();
        assert!(name.contains(", kernel ") && !name.ends_with('\n'), "{name}");
    }
}
