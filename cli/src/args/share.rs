//! What `share` takes.

use clap::Args;

#[derive(Debug, Clone, Args)]
pub(crate) struct ShareArgs {
    /// Coordinators of the network, host:port separated by commas; needed only the first time.
    #[arg(long, value_name = "ADDRS", value_delimiter = ',')]
    pub(crate) join: Vec<String>,
    /// Id of the account that is to own this computer and get what it earns; needed only the first time.
    #[arg(long, value_name = "ID", value_parser = account_id)]
    pub(crate) owner_account: Option<String>,
    /// 16 hex digits under which that account sees it waiting; made up if absent.
    #[arg(long, value_name = "HEX", value_parser = invitation)]
    pub(crate) invitation: Option<String>,
    /// The cluster's CA certificate (DER in base64), instead of --tls-ca.
    #[arg(long, value_name = "DER")]
    pub(crate) ca_base64: Option<String>,
    /// Where the computer stands, e.g. europe, for orders that ask for it.
    #[arg(long)]
    pub(crate) region: Option<String>,
    /// Cores that it may use, also a part of one, such as 0.5; containers get the next whole number. All if absent.
    #[arg(long, value_name = "CORES", value_parser = cores)]
    pub(crate) cpu_limit: Option<f64>,
    /// Hours of every day in which it takes nothing new, by its own clock, e.g. 08:00-18:00.
    #[arg(long, value_name = "FROM-TO")]
    pub(crate) rest_hours: Option<String>,
    /// Leave systemd alone: keep to your own folders, and run in the background until the computer is shut down.
    #[arg(long, env = "MATRIXAI_NO_SERVICE", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) no_service: bool,
    /// Stop sharing, and remove all that was installed but for the machine's key.
    #[arg(long, conflicts_with_all = ["join", "owner_account", "invitation", "ca_base64", "region", "cpu_limit", "rest_hours"])]
    pub(crate) remove: bool,
}

fn account_id(text: &str) -> Result<String, String> {
    digits(text, 40).ok_or_else(|| "an account's id has 40 hex digits".to_owned())
}

pub(super) fn invitation(text: &str) -> Result<String, String> {
    digits(text, 16).ok_or_else(|| "an invitation has 16 hex digits".to_owned())
}

/// To a worker 0 means no limit.
fn cores(text: &str) -> Result<f64, String> {
    text.parse().ok().filter(|cores| *cores > 0.0).ok_or_else(|| "write a number above 0, such as 0.5".to_owned())
}

fn digits(text: &str, count: usize) -> Option<String> {
    (text.len() == count && text.bytes().all(|byte| byte.is_ascii_hexdigit())).then(|| text.to_ascii_lowercase())
}
