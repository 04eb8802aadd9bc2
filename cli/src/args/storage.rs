//! The arguments of `storage` and `volume`.

use clap::Subcommand;
use std::path::PathBuf;

#[derive(Debug, Subcommand)]
pub(crate) enum StorageCommand {
    /// List the jobs, listings and volumes whose data the coordinators store for your account, with
    /// their sizes and the time at which they expire.
    List,
}

#[derive(Debug, Subcommand)]
pub(crate) enum VolumeCommand {
    /// Create an empty volume.
    Create {
        /// Name of the volume, which everybody can see: letters, digits, dots, hyphens and underscores.
        name: String,
        /// Encrypt the volume so that the coordinators cannot read it. Only jobs with --trust can mount it.
        /// This is the default in a context that encrypts its jobs.
        #[arg(long)]
        encrypted: bool,
        /// Do not encrypt the volume, although the context encrypts its jobs.
        #[arg(long, conflicts_with = "encrypted")]
        unencrypted: bool,
    },
    /// List your volumes, or the files in one of them.
    List {
        /// Name of the volume whose files are listed.
        name: Option<String>,
    },
    /// Copy a file, or the contents of a directory, into a volume. Only changed chunks are uploaded.
    Put {
        /// Name of the volume.
        name: String,
        /// Local file or directory.
        source: PathBuf,
        /// Directory in the volume that receives the copy.
        #[arg(default_value = "/")]
        destination: String,
        /// Delete everything else in that directory of the volume.
        #[arg(long)]
        delete: bool,
    },
    /// Download a volume, or a file or directory in it.
    Get {
        /// Name of the volume.
        name: String,
        /// File or directory in the volume. It keeps this path below the local directory.
        #[arg(default_value = "/")]
        path: String,
        /// Local directory, in which existing files are replaced. The default has the volume's name.
        #[arg(long, short = 'o', value_name = "DIR")]
        to: Option<PathBuf>,
    },
    /// Delete a volume with all its files.
    Delete {
        /// Name of the volume.
        name: String,
        /// Do not ask for confirmation.
        #[arg(long, short)]
        yes: bool,
    },
}
