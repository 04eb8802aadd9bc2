//! Arguments of `share`.

use clap::Args;

#[derive(Debug, Clone, Args)]
pub(crate) struct ShareArgs {
    /// Coordinators of the network, as comma-separated host:port pairs. Needed only the first time.
    #[arg(long, value_name = "ADDRS", value_delimiter = ',')]
    pub(crate) join: Vec<String>,
    /// Id of the account that will own this computer and receive its earnings. Needed only the
    /// first time.
    #[arg(long, value_name = "ID", value_parser = account_id)]
    pub(crate) owner_account: Option<String>,
    /// Invitation code (16 hex digits) that identifies the pending enrolment to the owner; random
    /// by default.
    #[arg(long, value_name = "HEX", value_parser = invitation)]
    pub(crate) invitation: Option<String>,
    /// CA certificate of the cluster as base64-encoded DER, instead of --tls-ca.
    #[arg(long, value_name = "DER")]
    pub(crate) ca_base64: Option<String>,
    /// Region of the computer, e.g. europe, which orders can filter by.
    #[arg(long)]
    pub(crate) region: Option<String>,
    /// CPU cores that the worker may use, e.g. 0.5; all by default. For containers, a fraction is
    /// rounded up.
    #[arg(long, value_name = "CORES", value_parser = cores)]
    pub(crate) cpu_limit: Option<f64>,
    /// Daily period, in local time, during which the worker accepts no new work, e.g. 08:00-18:00.
    #[arg(long = "pause-hours", visible_alias = "rest-hours", value_name = "FROM-TO")]
    pub(crate) rest_hours: Option<String>,
    /// Do not install a systemd service, or a logon entry on Windows and macOS. The worker then
    /// uses only your own directories and runs in the background until the computer shuts down.
    #[arg(long, env = "MATRIXAI_NO_SERVICE", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) no_service: bool,
    /// Stop sharing, and uninstall everything except the machine's key.
    #[arg(long, conflicts_with_all = ["join", "owner_account", "invitation", "ca_base64", "region", "cpu_limit", "rest_hours"])]
    pub(crate) remove: bool,
    /// Run the installed worker and restart it when it ends. The logon entry uses this option.
    #[arg(long, hide = true, conflicts_with_all = ["join", "remove"])]
    pub(crate) supervise: bool,
}

fn account_id(text: &str) -> Result<String, String> {
    parse_hex(text, 40).ok_or_else(|| "an account id must have 40 hex digits".to_owned())
}

pub(super) fn invitation(text: &str) -> Result<String, String> {
    parse_hex(text, 16).ok_or_else(|| "an invitation code must have 16 hex digits".to_owned())
}

/// Parses a positive number of cores. Zero is rejected because a worker would interpret it as "no
/// limit".
fn cores(text: &str) -> Result<f64, String> {
    text.parse()
        .ok()
        .filter(|cores| *cores > 0.0)
        .ok_or_else(|| "expected a number above 0, such as 0.5".to_owned())
}

fn parse_hex(text: &str, count: usize) -> Option<String> {
    (text.len() == count && text.bytes().all(|byte| byte.is_ascii_hexdigit()))
        .then(|| text.to_ascii_lowercase())
}
