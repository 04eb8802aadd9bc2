//! Remedies for a machine's owner when containers do not start there.

use crate::ids::HostIds;
use std::{fs, io};

/// Kernel settings that stop unprivileged users from using user namespaces, each with its
/// restricting value.
const RESTRICTIONS: [(&str, &str); 3] = [
    // Ubuntu 24.04 lets a user create the namespace, and AppArmor then denies every capability in
    // it.
    ("kernel.apparmor_restrict_unprivileged_userns", "1"),
    ("kernel.unprivileged_userns_clone", "0"),
    ("user.max_user_namespaces", "0"),
];
const TUN: &str = "/dev/net/tun";

/// Returns advice, as a complete sentence, for a container that failed to start although crun is
/// installed. Returns `None` if no remedy is known.
pub fn remedy_for_containers(ids: HostIds, error: &str) -> Option<String> {
    let setting =
        |name: &str| fs::read_to_string(format!("/proc/sys/{}", name.replace('.', "/"))).ok();
    remedy(ids, error, setting)
}

fn remedy(ids: HostIds, error: &str, setting: impl Fn(&str) -> Option<String>) -> Option<String> {
    let is_root = matches!(ids, HostIds::All | HostIds::Fixed);
    let restriction = RESTRICTIONS.into_iter().find(|(name, value)| {
        (!is_root || name.starts_with("user."))
            && setting(name).is_some_and(|found| found.trim() == *value)
    });
    match restriction {
        Some((name, _)) if name.starts_with("user.") => Some(format!(
            "User namespaces are turned off: allow them with `sudo sysctl {name}=16384`."
        )),
        Some((name, value)) => Some(format!(
            "This system keeps ordinary users from using user namespaces ({name} = {value}): run \
             the command with sudo."
        )),
        None if error.contains("newuidmap") || error.contains("newgidmap") => Some(
            "Check this user's ranges in /etc/subuid and /etc/subgid, or run the command with \
             sudo."
                .to_owned(),
        ),
        None => None,
    }
}

/// The remedy for a container whose network could not be connected although pasta and nft are
/// installed, if one is known.
pub fn remedy_for_internet() -> Option<String> {
    match fs::OpenOptions::new().read(true).write(true).open(TUN) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Some(format!(
            "The worker's user may not open {TUN}: allow it with `sudo chmod 666 {TUN}`."
        )),
        Err(_) => Some(format!(
            "This machine has no usable {TUN}: load its driver with `sudo modprobe tun`."
        )),
        Ok(_) => {
            let routes = fs::read_to_string("/proc/net/route").unwrap_or_default();
            let has_default =
                routes.lines().any(|route| route.split_whitespace().nth(1) == Some("00000000"));
            (!has_default).then(|| {
                "This machine has no default IPv4 route: connect it to a network.".to_owned()
            })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_remedy_follows_the_kernels_settings() {
        let with = |ids, error, (name, value): (&str, &str)| {
            remedy(ids, error, |asked| (asked == name).then(|| format!("{value}\n")))
                .unwrap_or_default()
        };
        let (user, ubuntu) =
            (HostIds::Subordinate(1, 1), "kernel.apparmor_restrict_unprivileged_userns");
        let advice = with(user, "newuidmap refuses", (ubuntu, "1"));
        assert!(
            advice.contains(ubuntu) && advice.contains("with sudo") && !advice.contains("install"),
            "{advice}"
        );
        assert_eq!(
            with(HostIds::All, "denied", (ubuntu, "1")),
            "",
            "the restriction does not apply to root"
        );
        assert_eq!(with(user, "denied", (ubuntu, "0")), "");
        assert!(with(user, "newuidmap refuses", (ubuntu, "0")).contains("/etc/subuid"));
        assert!(with(HostIds::All, "denied", ("user.max_user_namespaces", "0")).contains("sysctl"));
    }
}
