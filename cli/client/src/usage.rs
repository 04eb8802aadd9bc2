//! Reports of the computing time, storage and money that jobs have used.

use crate::{Client, Result, ask};
use matrixai_proto::v1;

impl Client {
    /// Sums the usage of a range of UTC days, grouped by the request's columns.
    ///
    /// # Errors
    /// Fails if the cluster is unreachable, the request is invalid, or the report would have more than 50,000 rows.
    pub async fn usage(&self, request: v1::GetUsageRequest) -> Result<v1::GetUsageReply> {
        ask!(self, teams_client::TeamsClient.get_usage, request.clone())
    }
}
