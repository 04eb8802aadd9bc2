//! The table of rental agreements.

use crate::{
    ids::{AgreementId, JobId},
    keyed::Keyed,
    part::subsystem,
    rows::{agreements::AgreementRow, reruns::ContingentRental},
    table::Table,
};

subsystem! {
    /// The rental agreements that have not retired.
    Agreements {
        pub(super) rows: Keyed<AgreementRow> = "agreements",
        /// The started rentals of verified programs, until they are settled.
        pub(super) contingent: Table<AgreementId, ContingentRental, 64> = "contingent",
    }
}

impl Agreements {
    pub(crate) fn get(&self, agreement: &AgreementId) -> Option<&AgreementRow> {
        self.rows.get(agreement)
    }

    /// Removes a settled agreement that retires.
    pub(crate) fn remove(&mut self, agreement: AgreementId) -> Option<AgreementRow> {
        self.rows.remove(&agreement)
    }

    /// Returns the verified program for which a rental works exclusively, if there is one.
    pub(crate) fn exclusive_job(&self, agreement: AgreementId) -> Option<JobId> {
        self.contingent.get(&agreement).map(|rental| rental.job)
    }

    /// Returns the table for direct modification by tests.
    #[cfg(test)]
    pub(crate) fn rows_mut(&mut self) -> &mut Keyed<AgreementRow> {
        &mut self.rows
    }
}
