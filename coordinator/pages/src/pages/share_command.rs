//! Builds the shell commands with which a visitor joins the cluster: the one that installs the
//! worker and shares a computer, and `login`.

use super::share_download::{self, System, quoted};
use crate::{
    form::Form,
    problem::{PageError, Result},
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use matrixai_proto::v1;
use matrixai_protocol::sha256;

/// The maximum length of the name of a machine's geographic region, in bytes.
const REGION_BYTES_MAX: usize = 64;

/// The command line to copy, and a message for each invalid option that was left out of it.
#[derive(Debug)]
pub(super) struct ShareCommand {
    pub(super) line: String,
    pub(super) omitted: Vec<&'static str>,
}

/// Normalises a region name to the form that machines and the market use: "US East" becomes
/// `us-east`.
pub(super) fn region(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join("-").to_lowercase()
}

/// Builds the command for a computer with `system`.
///
/// # Errors
/// Fails if one of the cluster's addresses is not safe to paste into a terminal.
pub(super) fn command(
    installer: &v1::GetInstallerReply,
    status: &v1::GetStatusReply,
    (owner, invitation): (&str, &str),
    (system, choices): (System, &Form),
) -> Result<ShareCommand> {
    let joined = addresses(installer, status)?;
    let mut omitted = Vec::new();
    // Validate strictly, because the options may come from someone else's link, and a terminal
    // interprets control characters that shell quoting does not neutralise.
    let mut checked = |value: String, is_valid: fn(&str) -> bool, reason| {
        if value.is_empty() || is_valid(&value) {
            return value;
        }
        omitted.push(reason);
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
                "The unavailable hours were left out of the command. Write them like 08:00-18:00.",
            ),
        ),
        (
            "--cpu-limit",
            checked(
                choices.text("cores").to_owned(),
                |cores| {
                    is_plain(cores)
                        && cores.parse().is_ok_and(|cores: f64| cores > 0.0 && cores.is_finite())
                },
                "The maximum number of cores was left out of the command. Enter a number above 0, \
                 such as 4.",
            ),
        ),
        (
            "--region",
            checked(
                region(choices.text("region")),
                |region| is_plain(region) && region.len() <= REGION_BYTES_MAX,
                "The region was left out of the command. Use at most 64 letters (a to z), digits \
                 and hyphens, such as us-east.",
            ),
        ),
        ("--ca-base64", STANDARD.encode(&installer.authority)),
    ];
    let given = options.iter().filter(|(_, value)| !value.is_empty());
    // Command Prompt has no patterns, and would pass single quotes on to the program.
    let word =
        |value: &String| if system == System::Windows { value.clone() } else { quoted(value) };
    let options: String = given.map(|(name, value)| format!(" {name} {}", word(value))).collect();
    let scheme = if installer.authority.is_empty() { "http" } else { "https" };
    let site = match status.public_url.as_str() {
        "" => format!("{scheme}://{}", installer.web),
        public => public.to_owned(),
    };
    let sudo = choices.text("sudo") == "yes";
    let line = share_download::line(installer, (system, sudo), &site, &format!("share{options}"));
    Ok(ShareCommand { line, omitted })
}

/// Builds the `login` command for this cluster.
///
/// # Errors
/// Fails like [`command`].
pub(super) fn login(
    installer: &v1::GetInstallerReply,
    status: &v1::GetStatusReply,
) -> Result<String> {
    let mut address = addresses(installer, status)?;
    if !installer.authority.is_empty() {
        address = format!("{address}#{}", hex::encode(sha256(&[&installer.authority])));
    }
    Ok(format!("matrixai login {}", quoted(&address)))
}

/// Returns the public gRPC address, or else the coordinators' addresses, separated by commas.
fn addresses(installer: &v1::GetInstallerReply, status: &v1::GetStatusReply) -> Result<String> {
    let joined = match status.public_grpc.as_str() {
        "" => status.nodes.iter().map(|node| node.grpc.as_str()).collect::<Vec<_>>().join(","),
        public => public.to_owned(),
    };
    let pasted = [&joined, &installer.web, &installer.arch, &status.public_url];
    if !pasted.into_iter().all(|value| is_plain(value)) {
        return Err(PageError::bad_request(
            "A coordinator's address contains characters that are not safe in a shell command.",
        ));
    }
    Ok(joined)
}

fn is_plain(value: &str) -> bool {
    value.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".:,-_+/=[]".contains(&byte))
        && !value.starts_with('-')
}

fn is_hours(hours: &str) -> bool {
    let is_number = |digits: &str, max: u32| {
        digits.len() == 2
            && digits.bytes().all(|byte| byte.is_ascii_digit())
            && digits.parse().is_ok_and(|n: u32| n <= max)
    };
    let is_time = |time: &str| {
        time.split_once(':')
            .is_some_and(|(hour, minute)| is_number(hour, 23) && is_number(minute, 59))
    };
    hours.split_once('-').is_some_and(|(from, to)| is_time(from) && is_time(to))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn build(query: &str) -> ShareCommand {
        let installer = v1::GetInstallerReply {
            web: "[::1]:7680".to_owned(),
            authority: vec![1],
            ..Default::default()
        };
        command(
            &installer,
            &v1::GetStatusReply::default(),
            ("ab", "cd"),
            (System::Linux, &Form::parse(query)),
        )
        .unwrap()
    }

    #[test]
    fn choices_go_into_the_line_as_people_write_them() {
        let ShareCommand { line, omitted } = build("hours=08:00+-+18:00&region=US+East&sudo=yes");
        assert!(
            line.contains("'https://[::1]:7680/download/matrixai'")
                && line.contains("&& sudo ./matrixai share"),
            "{line}"
        );
        assert!(
            line.ends_with(
                "--invitation cd --rest-hours 08:00-18:00 --region us-east --ca-base64 AQ=="
            ),
            "{line}"
        );
        assert!(omitted.is_empty());
    }

    #[test]
    fn command_prompt_gets_no_single_quotes() {
        let name = "matrixai-x86_64-windows.exe".to_owned();
        let programs = vec![v1::BundledProgram { name, sha256: vec![0; 32] }];
        let installer = v1::GetInstallerReply { programs, ..Default::default() };
        let status = v1::GetStatusReply { public_grpc: "[::1]:1".to_owned(), ..Default::default() };
        let line = |system| {
            command(&installer, &status, ("ab", "cd"), (system, &Form::parse(""))).unwrap().line
        };
        assert!(line(System::Windows).contains("matrixai.exe share --join [::1]:1 "));
        assert!(line(System::Linux).contains("matrixai share --join '[::1]:1' "));
    }

    #[test]
    fn the_login_line_has_the_fingerprint_of_the_authority() {
        let node = |grpc: &str| v1::NodeStatus { grpc: grpc.to_owned(), ..Default::default() };
        let line = |authority: &[u8], second| {
            let installer =
                v1::GetInstallerReply { authority: authority.to_vec(), ..Default::default() };
            login(
                &installer,
                &v1::GetStatusReply {
                    nodes: vec![node("a:1"), node(second)],
                    ..Default::default()
                },
            )
            .ok()
        };
        // The hash of "abc" is the first test vector of FIPS 180.
        assert!(line(b"abc", "b:2").unwrap().starts_with("matrixai login 'a:1,b:2#ba7816bf8f01"));
        assert_eq!(line(b"", "b:2").unwrap(), "matrixai login a:1,b:2");
        assert_eq!(line(b"", "b;id"), None);
    }

    #[test]
    fn public_addresses_replace_those_of_the_coordinators() {
        let installer = v1::GetInstallerReply { web: "inner:2".to_owned(), ..Default::default() };
        let line = |url: &str| {
            let status = v1::GetStatusReply {
                nodes: vec![v1::NodeStatus { grpc: "inner:1".to_owned(), ..Default::default() }],
                public_url: url.to_owned(),
                public_grpc: "outer:7600".to_owned(),
                ..Default::default()
            };
            command(&installer, &status, ("ab", "cd"), (System::Linux, &Form::parse("")))
                .ok()
                .map(|of| of.line)
        };
        let public = line("https://outer").unwrap();
        assert!(public.contains(" https://outer/download/matrixai"), "{public}");
        assert!(public.contains("--join outer:7600") && !public.contains("inner"), "{public}");
        assert_eq!(line("https://outer;id"), None);
    }

    #[test]
    fn a_link_cannot_inject_a_command() {
        for (hostile, field) in [
            ("region=a;id", "region"),
            ("region=$(id)", "region"),
            ("region=--remove", "region"),
            ("hours=1%0Aid", "unavailable hours"),
            ("hours=25:00-26:00", "unavailable hours"),
            ("cores=1+--programs+renters", "cores"),
            ("cores=0", "cores"),
        ] {
            let ShareCommand { line, omitted } = build(hostile);
            assert_eq!(line, build("").line, "{hostile}");
            assert!(
                matches!(omitted[..], [only] if only.contains(field)),
                "{hostile}: {omitted:?}"
            );
        }
    }
}
