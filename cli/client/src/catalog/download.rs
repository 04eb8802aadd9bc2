//! Buys and downloads listings. The seller wrote the manifest, so it is validated before anything
//! is paid or written.

mod staging;

use super::{lookup::defective, verdict};
use crate::{
    Client, Error, Result, Signer, TransferDirection,
    cache::cache_dir,
    names::DownloadNames,
    transfer::{self, TransferProgress},
};
use matrixai_platform::{
    fs::{open, rename},
    names::NameRules,
};
use matrixai_proto::v1::{self, command::Kind};
use matrixai_views::CatalogListing;
use staging::StagingDir;
use std::{
    fs::{self, File},
    io::{self, Write as _},
    path::{Path, PathBuf},
};

impl Client {
    /// Pays for a listing that is sold for download, unless the account has done so before.
    ///
    /// # Errors
    /// Fails if the listing's manifest is invalid, or the ledger refuses the purchase.
    pub async fn buy_listing(&self, signer: &Signer, listing: &CatalogListing) -> Result<()> {
        self.listed_files(listing).await?;
        let buy = v1::BuyListing { listing: listing.entry.id.clone() };
        self.submit_one(signer, Kind::BuyListing(buy)).await.map(drop)
    }

    /// Returns the local name of a listing's file or directory, and the files in it.
    ///
    /// # Errors
    /// Fails if the listing is sold by use, or its manifest is missing or invalid.
    pub async fn listed_files(&self, listing: &CatalogListing) -> Result<(String, v1::Pack)> {
        if listing.terms.by_use {
            let text =
                format!("{} is sold by use, so it cannot be downloaded", listing.reference());
            return Err(Error::refused(text)
                .named("listing_terms")
                .with_hint(format!("; use it as in `{}`", listing.usage())));
        }
        let manifest = self.manifest_of(listing).await?;
        let (root, pack) = manifest
            .valid_files()
            .filter(|(root, pack)| {
                root.strip_prefix(&listing.terms.name)
                    .is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
                    && pack.files.iter().map(|file| file.bytes).sum::<u64>() == listing.terms.bytes
            })
            .ok_or_else(|| defective(listing, "its files have invalid names or sizes"))?;
        Ok((NameRules::LOCAL.local_name(root), pack.clone()))
    }

    /// Downloads a listing that the account has bought. The file or directory appears at `path`
    /// only once it is complete and checked.
    ///
    /// # Errors
    /// Fails if the account may not read the listing, if a file cannot be written, or if a model's
    /// weights are not those of the training job that it names.
    pub async fn download_listing(&self, listing: &CatalogListing, path: &Path) -> Result<()> {
        let (root, pack) = self.listed_files(listing).await?;
        let failed = |error| Error::local(&format!("write {}", path.display()), error);
        let staging =
            StagingDir::beside(path, &hex::encode(transfer::random()?)).map_err(failed)?;
        self.unpack(listing, &pack, &staging.path, &failed).await?;
        let complete = staging.path.join(&root);
        if !listing.terms.training.is_empty() {
            verdict::check_weights(&self.job(&listing.terms.training).await?, &complete)?;
        }
        rename(&complete, path).map_err(failed)
    }

    /// Returns the path that stands for a listing in a job's options. For a purchased listing, this
    /// is a copy in the user's cache. For one that is sold by use, it is its full reference, if the
    /// option `accepts_use`. Nothing is ever bought here, except a listing that is free.
    ///
    /// # Errors
    /// Fails if the listing has not been bought, or is sold by use and the option needs a file.
    pub async fn resolve_listing(
        &self,
        signer: &Signer,
        reference: &str,
        accepts_use: bool,
    ) -> Result<PathBuf> {
        let listing = self.find_listing(reference, &self.own_account(signer).await?).await?;
        if listing.terms.by_use && accepts_use {
            return Ok(listing.reference().into());
        }
        let (root, _) = self.listed_files(&listing).await?;
        if !listing.entry.readable {
            if listing.terms.price != "0" {
                let text = format!(
                    "{reference} costs {}, and you have not bought it",
                    listing.price_text()
                );
                return Err(Error::refused(text)
                    .named("listing_terms")
                    .with_hint(format!(": run `matrixai catalog buy {reference}`")));
            }
            self.buy_listing(signer, &listing).await?;
        }
        let cache = cache_dir().ok_or_else(|| {
            Error::usage("there is no cache directory: set HOME or XDG_CACHE_HOME")
        })?;
        let [id, contents] = [&listing.entry.id, &listing.terms.manifest].map(hex::encode);
        let path = cache.join("catalog").join(id).join(contents).join(root);
        // Another process may complete the same download first.
        if !path.exists()
            && let Err(error) = self.download_listing(&listing, &path).await
            && !path.exists()
        {
            return Err(error);
        }
        Ok(path)
    }

    /// Writes a listing's files into a new directory, with one part in memory at a time.
    async fn unpack(
        &self,
        listing: &CatalogListing,
        pack: &v1::Pack,
        directory: &Path,
        failed: &impl Fn(io::Error) -> Error,
    ) -> Result<()> {
        let progress =
            TransferProgress::start(self, TransferDirection::Download, listing.terms.bytes);
        let (mut parts, mut part, mut offset) = (pack.parts.iter(), Vec::new(), 0);
        let mut names = DownloadNames::new(NameRules::LOCAL, directory);
        for file in &pack.files {
            let path = directory.join(names.local_path(&file.path));
            fs::create_dir_all(path.parent().unwrap_or(directory)).map_err(failed)?;
            let mode = if file.executable { 0o777 } else { 0o666 };
            let mut written =
                open(File::options().write(true).create_new(true), &path, mode).map_err(failed)?;
            let mut left = file.bytes;
            while left > 0 {
                if offset == part.len() {
                    let next =
                        parts.next().ok_or_else(|| defective(listing, "a part is too short"))?;
                    (part, offset) =
                        (self.download_at_most(&next.sha256, next.bytes.into()).await?, 0);
                    progress.transferred(part.len() as u64);
                }
                let count = left.min((part.len() - offset) as u64) as usize;
                written.write_all(&part[offset..offset + count]).map_err(failed)?;
                (offset, left) = (offset + count, left - count as u64);
            }
        }
        names.report(&**self.observer());
        Ok(())
    }
}
