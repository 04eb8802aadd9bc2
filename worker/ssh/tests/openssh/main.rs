//! Runs the same commands of `ssh`, `scp`, `sftp` and `rsync` against OpenSSH's `sshd` and against
//! this crate's server, and compares their output, their exit status and the resulting files.
//!
//! Each line of a file in `cases/` has an exit status and a command for bash. The status shows that
//! a case does what it is meant to, because two equal failures would otherwise pass.
#![allow(clippy::unwrap_used)]

mod requests;
mod servers;

use servers::{Server, Testbed};

fn compare(cases: &str) {
    let Some(testbed) = Testbed::new() else { return };
    let mut differences = Vec::new();
    for case in cases.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let (status, command) = case.split_once(' ').unwrap();
        let [expected, found] =
            [Server::OpenSsh, Server::Own].map(|server| testbed.run(server, command));
        if !expected.starts_with(&format!("status {status}\n")) {
            differences.push(format!("{case}\nsshd gave another status:\n{expected}"));
        } else if expected != found {
            let only = |one: &str, other: &str| {
                let lines = one.split('\n').filter(|line| !other.split('\n').any(|of| of == *line));
                lines.map(|line| format!("  {line:?}\n")).collect::<String>()
            };
            let (missing, added) = (only(&expected, &found), only(&found, &expected));
            differences.push(format!("{case}\nonly with sshd:\n{missing}only with ours:\n{added}"));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[test]
fn commands() {
    compare(include_str!("cases/commands.txt"));
}

#[test]
fn forwarding() {
    compare(include_str!("cases/forwarding.txt"));
}

#[test]
fn scp_over_sftp() {
    compare(include_str!("cases/scp.txt"));
}

#[test]
fn scp_with_the_legacy_protocol() {
    compare(&include_str!("cases/scp.txt").replace("scp ", "scp -O "));
}

#[test]
fn sftp() {
    compare(include_str!("cases/sftp.txt"));
}

#[test]
fn rsync() {
    compare(include_str!("cases/rsync.txt"));
}
