//! Arguments of the `catalog` subcommands.

use clap::{Args, Subcommand};
use std::path::PathBuf;

const KINDS: [&str; 3] = ["model", "data", "application"];

#[derive(Debug, Subcommand)]
pub(crate) enum CatalogSubcommand {
    /// Put a model, a data set or an application on sale.
    ///
    /// A listing never changes, and its name cannot be used again. Publish a new version or a new
    /// price under a new name. The command refuses a model that does not load, empty files, and
    /// hosts that do not exist.
    Publish(Box<PublishListingArgs>),
    /// List what is on sale.
    List {
        /// Show only listings of this kind.
        #[arg(long, value_parser = KINDS)]
        kind: Option<String>,
        /// Show only the listings of this account.
        #[arg(long, value_name = "ACCOUNT")]
        owner: Option<String>,
    },
    /// Show a listing's terms, and check the verdict on its training.
    Show {
        /// The listing, as OWNER/NAME.
        listing: String,
    },
    /// Pay for a listing that is sold for download.
    ///
    /// Commands and job files then accept catalog:OWNER/NAME in place of its path.
    Buy(BuyListingArgs),
    /// Save a listing's files, and buy it first if necessary.
    Download {
        #[command(flatten)]
        purchase: BuyListingArgs,
        /// File or directory to create; by default it is named after the listing.
        #[arg(long, value_name = "PATH")]
        out: Option<PathBuf>,
    },
    /// End the sale of one of your listings.
    ///
    /// Jobs that were submitted earlier continue, and earlier buyers can download it for as long as
    /// the coordinators keep it.
    Withdraw {
        /// Name of the listing, without its owner.
        name: String,
    },
}

#[derive(Debug, Args)]
pub(crate) struct BuyListingArgs {
    /// The listing, as OWNER/NAME.
    pub(crate) listing: String,
    /// Pay without asking for confirmation.
    #[arg(long, short)]
    pub(crate) yes: bool,
}

#[derive(Debug, Args)]
pub(crate) struct PublishListingArgs {
    /// Kind of the contents.
    #[arg(value_parser = KINDS)]
    pub(crate) kind: String,
    /// File or directory to publish. Hidden files and a model's proof are left out.
    pub(crate) path: PathBuf,
    /// Name of the listing: up to 64 lowercase letters, digits, hyphens and dots.
    #[arg(long)]
    pub(crate) name: String,
    /// Price in MAI: of a purchase or, with --by-use, of a million tokens or of one task.
    #[arg(long)]
    pub(crate) price: String,
    /// Name or address of the licence, e.g. CC-BY-4.0.
    #[arg(long, alias = "license")]
    pub(crate) licence: String,
    /// One line that describes the contents.
    #[arg(long, value_name = "TEXT")]
    pub(crate) description: Option<String>,
    /// Charge for each use, and let no buyer read the contents.
    #[arg(long, requires = "hosts")]
    pub(crate) by_use: bool,
    /// Query that names the machines, owners or pools that may run the listing, e.g.
    /// 'pool == "lab"'. Ids may be shortened. The owners of these machines can copy it.
    #[arg(long, value_name = "QUERY", requires = "by_use")]
    pub(crate) hosts: Option<String>,
    /// Also accept hosts that run renters' programs outside containers, where such a program may be
    /// able to read the worker's files.
    #[arg(long, requires = "by_use")]
    pub(crate) allow_unsandboxed: bool,
    /// Let buyers train and run their own LoRA adapters on this model. Gradients reveal much more
    /// about its weights than answers do.
    #[arg(long, requires = "by_use")]
    pub(crate) allow_training: bool,
    /// Listed application that may read this data set, as OWNER/NAME. May be repeated.
    #[arg(long = "application", value_name = "LISTING", requires = "by_use")]
    pub(crate) applications: Vec<String>,
    /// Attach the signed verdict on the training job that wrote the model's directory.
    #[arg(long)]
    pub(crate) with_verdict: bool,
    /// Publish without asking for confirmation.
    #[arg(long, short)]
    pub(crate) yes: bool,
}
