//! Arguments of `login` and of the `context` subcommands.

use clap::{Args, Subcommand};

#[allow(rustdoc::broken_intra_doc_links, reason = "the brackets are part of the help text")]
#[derive(Debug, Args)]
pub(crate) struct LoginArgs {
    /// A coordinator's HOST[:PORT], or several separated by commas, followed by # and the SHA-256
    /// fingerprint of the cluster's CA certificate. The fingerprint may be omitted with --tls-ca,
    /// or for a cluster without TLS on this machine.
    /// With --sso, the whole argument may be omitted to sign on to a stored context again.
    #[arg(value_name = "ADDRESS#FINGERPRINT", required_unless_present_any = ["sso", "sign_out"])]
    pub(crate) address: Option<String>,
    /// Name of the context; by default the host of the first address.
    #[arg(long)]
    pub(crate) name: Option<String>,
    /// Sign on at your organisation's identity provider, and get a short-lived key of your team.
    #[arg(long)]
    pub(crate) sso: bool,
    /// The team to act for, if you are in several; by default the one that you chose last.
    #[arg(long, value_name = "NAME", requires = "sso")]
    pub(crate) team: Option<String>,
    /// Print a link for a browser on any device, and ask for the code that it then shows.
    #[arg(long, requires = "sso")]
    pub(crate) no_browser: bool,
    /// Delete the context's keys from single sign-on from this computer. An account's own key is never deleted.
    ///
    /// Encrypted volumes that these keys have created become unreadable, and only the team's own key can
    /// still read their encrypted jobs. `account backup FILE` saves the current key first.
    #[arg(long, conflicts_with_all = ["address", "sso"])]
    pub(crate) sign_out: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum ContextCommand {
    /// Encrypt the current context's new jobs by default, as --trust does.
    Trust {
        /// `self`, full account ids or public keys, separated by commas; `none` removes the default.
        #[arg(value_name = "OWNER", value_delimiter = ',', required = true)]
        owners: Vec<String>,
    },

    /// List the contexts that `login` has stored.
    List,
    /// Make a context the current one.
    Use {
        /// Name of the context.
        name: String,
    },
    /// Forget a context. Its key file is kept.
    Remove {
        /// Name of the context.
        name: String,
    },
}
