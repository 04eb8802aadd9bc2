//! Predicts where an array job would run, what it would cost and which files it would upload.
//! Nothing is stored, submitted or paid.

use super::{
    budget::MarketShortage,
    bundle, listings,
    prepare::PreparedArray,
    pricing::{complete_order, matching_offers},
    verifiers,
};
use crate::{Client, ErrorKind, Result};
use matrixai_proto::{envelope::Signer, v1};

/// The predicted result of submitting one array job.
#[derive(Debug)]
pub struct DryRun {
    /// The job, with its order priced as far as the market allows.
    pub array: PreparedArray,
    /// The machines that the job would rent now, with their hourly prices in minor units. This is
    /// `None` if the job has no order or the order could not be priced.
    pub offers: Option<Vec<(v1::Machine, u128)>>,
    /// The machines of the account that could run the job now, or the refusal that a submission
    /// would get.
    pub placement: Result<v1::ExplainArrayReply>,
    /// The details of why the market has too few machines, if the job would be refused with
    /// `no_machines`.
    pub shortage: Option<MarketShortage>,
}

/// The input files that a job uploads, excluding its container image.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UploadSummary {
    /// The number of files, symlinks and empty directories that the job uploads.
    pub files: usize,
    /// The total size of the files that the job uploads, in bytes.
    pub bytes: u64,
}

impl Client {
    /// Predicts the result of submitting a job. A refusal of the job is part of the prediction.
    ///
    /// # Errors
    /// Fails if the cluster is unreachable or too old for the job.
    pub async fn dry_run(&self, signer: &Signer, mut array: PreparedArray) -> Result<DryRun> {
        let account = self.own_account(signer).await?;
        bundle::check_cluster(self, std::slice::from_ref(&array)).await?;
        let (mut offers, mut shortage) = (None, None);
        let placement: Result<v1::ExplainArrayReply> = async {
            super::trust::add_source_keys(self, std::slice::from_mut(&mut array)).await?;
            super::trust::seal(self, signer, &mut array).await?;
            listings::apply_terms(self, &mut array).await?;
            super::bundle::resolve_volumes(self, signer, &mut array).await?;
            verifiers::diversify(self, &account, &mut array).await?;
            if let Some(order) = &mut array.command.rent {
                complete_order(self, &account, order)
                    .await?
                    .inspect_err(|reason| shortage = Some(reason.clone()))?;
                offers = Some(matching_offers(self, &account, order).await?);
            }
            verifiers::check(self, &account, &array).await?;
            let mut placements =
                self.preview_placement(&account, vec![array.command.clone()]).await?;
            Ok(placements.pop().unwrap_or_default())
        }
        .await;
        match placement {
            Err(error) if error.kind() != ErrorKind::Refused => Err(error),
            placement => Ok(DryRun { array, offers, placement, shortage }),
        }
    }
}

impl DryRun {
    /// Returns the job's container image. Its `registry` is empty if the layers are uploaded with
    /// the job.
    pub fn image(&self) -> Option<&v1::Image> {
        self.array.bundle()?.container.as_ref()?.image.as_ref()
    }

    /// Returns the number and the size of the input files.
    pub fn uploads(&self) -> UploadSummary {
        if let Some(pending) = &self.array.unsent {
            let bytes = pending.files.iter().map(|file| file.bytes).sum();
            return UploadSummary { files: pending.files.len(), bytes };
        }
        // The inputs of a public job without a bundle are among its artifacts.
        let files = self.array.command.program.as_ref().map_or(0, |program| program.inputs.len());
        UploadSummary { files, bytes: if files == 0 { 0 } else { self.array.upload_bytes() } }
    }
}
