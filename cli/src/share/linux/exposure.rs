//! The summary that `share` prints of who may run programs on the computer, based on the settings
//! and on what the worker actually advertised.

use crate::output;
use matrixai_worker::{Config, config::Programs};
use serde_json::Value;

/// `ready` is the worker's ready line. `as_root` says whether the worker runs as root, and so runs
/// programs as `nobody`.
pub(super) fn sentences(config: &Config, ready: &Value, as_root: bool) -> Vec<String> {
    let missing = ready["containers_missing"].as_str();
    let allowed = config.containers.whose.unwrap_or(config.programs) == Programs::Renters;
    let containers = ready["containers"]
        .as_str()
        .map_or(allowed && missing.is_none(), |policy| policy == "renters");
    let internet = ready["internet"]
        .as_str()
        .map_or(config.containers.internet == Programs::Renters, |policy| policy == "renters");
    let isolated = if containers {
        "models, WASI modules and containers"
    } else {
        "models and WASI modules but no containers"
    };
    let rights = if as_root {
        "as the user `nobody`, so they can read every file that all users can read"
    } else {
        "with your rights, so they can read and change your files and the machine's key"
    };
    let mut lines = vec![match config.programs {
        Programs::Renters => format!(
            "Renters can run {isolated}. Because the settings say `programs = \"renters\"`, their \
             programs also run directly on this system {rights}. They can also reach your local \
             network."
        ),
        Programs::Owner => format!(
            "Renters can run {isolated}, and see nothing of your files. Because the settings say \
             `programs = \"owner\"`, programs that your account submits run directly on this \
             system {rights}."
        ),
        Programs::None => format!("Renters can run {isolated}, and see nothing of your files."),
    }];
    if containers && internet {
        let mut line = "Renters' containers can reach the internet from your address".to_owned();
        if !config.containers.open_networks.is_empty() {
            line.push_str(", and the private networks that `open_networks` lists");
        }
        lines.push(line + ".");
    }
    if containers && !config.containers.env.is_empty() {
        lines.push(
            "Every renter can read the variables in the setting `containers.env`.".to_owned(),
        );
    }
    if let Some(reason) = missing {
        lines.push(output::one_line(reason));
        lines.push("After you have fixed that, run `matrixai share` again.".to_owned());
    }
    lines
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use serde_json::json;

    const PRIVATE: &str = "nothing of your files";

    fn summary(settings: &[(&str, &str)], ready: &Value, as_root: bool) -> String {
        let base = [("data", "data"), ("join", "127.0.0.1:1"), ("containers.whose", "renters")];
        let settings: Vec<_> =
            base.iter().chain(settings).map(|(key, value)| (*key, (*value).to_owned())).collect();
        sentences(&Config::load(None, &settings).unwrap(), ready, as_root).join("\n")
    }

    #[test]
    fn privacy_is_promised_only_where_the_settings_give_it() {
        let ready = json!({ "containers": "renters", "internet": "owner" });
        assert_eq!(
            summary(&[], &ready, false),
            "Renters can run models, WASI modules and containers, and see nothing of your files."
        );
        for (as_root, rights) in [(false, "read and change your files"), (true, "`nobody`")] {
            let open = summary(&[("programs", "renters")], &ready, as_root);
            assert!(!open.contains(PRIVATE) && open.contains(rights), "{open}");
            let own = summary(&[("programs", "owner")], &ready, as_root);
            assert!(own.contains(PRIVATE) && own.contains(rights), "{own}");
        }
        let settings = [("containers.open_networks", "10.1.2.3/32"), ("containers.env", "A=b")];
        let online =
            summary(&settings, &json!({ "containers": "renters", "internet": "renters" }), false);
        assert!(
            ["internet", "open_networks", "containers.env"]
                .iter()
                .all(|part| online.contains(part)),
            "{online}"
        );
    }

    #[test]
    fn the_workers_own_reason_is_printed() {
        for (policy, gets) in [("none", "but no containers"), ("renters", "and containers")] {
            let text = summary(
                &[],
                &json!({ "containers": policy, "containers_missing": "Something is absent." }),
                false,
            );
            assert!(
                text.contains(gets)
                    && text.contains("\nSomething is absent.\n")
                    && !text.contains("crun"),
                "{text}"
            );
        }
        assert!(
            summary(&[("containers.whose", "owner")], &json!({}), false)
                .contains("but no containers")
        );
    }
}
