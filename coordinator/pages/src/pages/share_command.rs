//! The command that shares a computer, and the choices that go into it.

use crate::{
    form::Form,
    problem::{Problem, Result},
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use matrixai_proto::v1;

/// Longest region, bytes.
const REGION_BYTES_MAX: usize = 64;

/// The line to copy, and a sentence for each choice that was left out of it.
#[derive(Debug)]
pub(super) struct ShareCommand {
    pub(super) line: String,
    pub(super) left_out: Vec<&'static str>,
}

/// A region as machines name it and the market looks for it: "US East" is `us-east`.
pub(super) fn region(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join("-").to_lowercase()
}

/// Certificates of a cluster's own authority are unknown to `curl` and `wget`, so the hash is what vouches for the program.
///
/// # Errors
/// Where an address of the cluster cannot safely be pasted into a terminal.
pub(super) fn command(
    installer: &v1::GetInstallerReply,
    status: &v1::GetStatusReply,
    (owner, invitation): (&str, &str),
    choices: &Form,
) -> Result<ShareCommand> {
    let joined = status.nodes.iter().map(|node| node.grpc.as_str()).collect::<Vec<_>>().join(",");
    if !is_plain(&joined) || !is_plain(&installer.web) {
        return Err(Problem::wrong("A coordinator's address has characters that do not belong in a command."));
    }
    let mut left_out = Vec::new();
    // A link from somebody else may have filled the choices in, and a terminal obeys more than the shell does.
    let mut checked = |value: String, is_valid: fn(&str) -> bool, why| {
        if value.is_empty() || is_valid(&value) {
            return value;
        }
        left_out.push(why);
        String::new()
    };
    let options = [
        ("--join", joined),
        ("--owner-account", owner.to_owned()),
        ("--invitation", invitation.to_owned()),
        (
            "--rest-hours",
            checked(
                choices.text("hours").replace(' ', ""),
                is_hours,
                "The rest hours are not in the command: write them like 08:00-18:00.",
            ),
        ),
        (
            "--cpu-limit",
            checked(
                choices.text("cores").to_owned(),
                |cores| is_plain(cores) && cores.parse().is_ok_and(|cores: f64| cores > 0.0 && cores.is_finite()),
                "The limit of cores is not in the command: write a number above 0, such as 4.",
            ),
        ),
        (
            "--region",
            checked(
                region(choices.text("region")),
                |region| is_plain(region) && region.len() <= REGION_BYTES_MAX,
                "The region is not in the command: use at most 64 letters from a to z, digits and hyphens, such as us-east.",
            ),
        ),
        ("--ca-base64", STANDARD.encode(&installer.authority)),
    ];
    let quoted = |value: &str| if value.contains(['[', ']']) { format!("'{value}'") } else { value.to_owned() };
    let given = options.iter().filter(|(_, value)| !value.is_empty());
    let options: String = given.map(|(name, value)| format!(" {name} {}", quoted(value))).collect();
    let scheme = if installer.authority.is_empty() { "http" } else { "https" };
    let url = quoted(&format!("{scheme}://{}/download/matrixai", installer.web));
    let line = format!(
        "cd \"$(mktemp -d)\" && if command -v curl >/dev/null; then curl -fk -o matrixai {url}; \
         else wget --no-check-certificate -O matrixai {url}; fi && echo '{}  matrixai' | sha256sum -c && chmod +x matrixai && \
         {}./matrixai share{options}",
        hex::encode(&installer.sha256),
        if choices.text("sudo") == "yes" { "sudo " } else { "" },
    );
    Ok(ShareCommand { line, left_out })
}

fn is_plain(value: &str) -> bool {
    value.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".:,-_+/=[]".contains(&byte)) && !value.starts_with('-')
}

fn is_hours(hours: &str) -> bool {
    let is_number = |digits: &str, most: u32| {
        digits.len() == 2
            && digits.bytes().all(|byte| byte.is_ascii_digit())
            && digits.parse().is_ok_and(|n: u32| n <= most)
    };
    let is_time =
        |time: &str| time.split_once(':').is_some_and(|(hour, minute)| is_number(hour, 23) && is_number(minute, 59));
    hours.split_once('-').is_some_and(|(from, to)| is_time(from) && is_time(to))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn made(query: &str) -> ShareCommand {
        let installer =
            v1::GetInstallerReply { web: "[::1]:7680".to_owned(), authority: vec![1], ..Default::default() };
        command(&installer, &v1::GetStatusReply::default(), ("ab", "cd"), &Form::parse(query)).unwrap()
    }

    #[test]
    fn choices_go_into_the_line_as_people_write_them() {
        let ShareCommand { line, left_out } = made("hours=08:00+-+18:00&region=US+East&sudo=yes");
        assert!(
            line.contains("'https://[::1]:7680/download/matrixai'") && line.contains("&& sudo ./matrixai share"),
            "{line}"
        );
        assert!(line.ends_with("--invitation cd --rest-hours 08:00-18:00 --region us-east --ca-base64 AQ=="), "{line}");
        assert!(left_out.is_empty());
    }

    #[test]
    fn a_link_cannot_put_a_command_of_its_own_into_the_line() {
        for (hostile, field) in [
            ("region=a;id", "region"),
            ("region=$(id)", "region"),
            ("region=--remove", "region"),
            ("hours=1%0Aid", "rest hours"),
            ("hours=25:00-26:00", "rest hours"),
            ("cores=1+--programs+renters", "cores"),
            ("cores=0", "cores"),
        ] {
            let ShareCommand { line, left_out } = made(hostile);
            assert_eq!(line, made("").line, "{hostile}");
            assert!(matches!(left_out[..], [only] if only.contains(field)), "{hostile}: {left_out:?}");
        }
    }
}
