//! Arguments of `login` and of the `context` subcommands.

use clap::{Args, Subcommand};

#[allow(rustdoc::broken_intra_doc_links, reason = "the brackets are part of the help text")]
#[derive(Debug, Args)]
pub(crate) struct LoginArgs {
    /// A coordinator's HOST[:PORT], or several separated by commas, followed by # and the SHA-256
    /// fingerprint of the cluster's CA certificate. The fingerprint may be omitted with --tls-ca,
    /// or for a cluster without TLS on this machine.
    #[arg(value_name = "ADDRESS#FINGERPRINT")]
    pub(crate) address: String,
    /// Name of the context; by default the host of the first address.
    #[arg(long)]
    pub(crate) name: Option<String>,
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
