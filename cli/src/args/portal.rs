//! Arguments of the `portal` subcommands.

use clap::{Args, Subcommand};
use std::path::PathBuf;

#[derive(Debug, Subcommand)]
pub(crate) enum PortalCommand {
    /// Run the portal until Ctrl-C.
    ///
    /// The configuration file names the identity provider, the teams and the mail relay. Users find
    /// the portal after `matrixai admin portal URL`.
    Serve {
        #[command(flatten)]
        config: PortalConfig,
        /// Exit when standard input closes.
        #[arg(long, hide = true)]
        exit_with_parent: bool,
    },
    /// List the people who have signed on, with the labels under which the ledger knows them.
    People {
        #[command(flatten)]
        config: PortalConfig,
    },
    /// Revoke a person's keys, and delete their name, address, subscriptions and waiting messages.
    ///
    /// The ledger keeps the opaque label and the names of the person's jobs. A person who is still
    /// in one of the groups can sign on again, and then gets a new label.
    Erase {
        /// Label, name or e-mail address of the person.
        person: String,
        #[command(flatten)]
        config: PortalConfig,
    },
    /// Let a person whom a team has revoked sign on to it again.
    Readmit {
        /// Label, name or e-mail address of the person.
        #[arg(required_unless_present = "all")]
        person: Option<String>,
        /// Readmit everybody who was revoked together with the portal's own key. People who were revoked
        /// individually are skipped.
        #[arg(long, conflicts_with = "person")]
        all: bool,
        #[command(flatten)]
        config: PortalConfig,
    },
}

#[derive(Debug, Args)]
pub(crate) struct PortalConfig {
    /// The portal's configuration file (TOML).
    #[arg(long, value_name = "FILE", env = "MATRIXAI_PORTAL_CONFIG")]
    pub(crate) config: PathBuf,
}
