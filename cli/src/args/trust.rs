//! The arguments that encrypt a training, a batch or a server.

use clap::Args;

#[derive(Debug, Clone, Default, Args)]
pub(crate) struct TrustArgs {
    /// Encrypt the job so that the coordinators cannot read it, and use only the machines of these owners:
    /// `self`, full account ids or public keys, separated by commas. `none` overrides the context's default.
    #[arg(long, value_name = "OWNER", value_delimiter = ',')]
    pub(crate) trust: Vec<String>,
    /// With --trust, let a dispute show the coordinators the inputs of the disputed step, so that a machine that
    /// cheats is convicted. Otherwise you pay for contradicted work.
    #[arg(long)]
    pub(crate) disclose: bool,
}
