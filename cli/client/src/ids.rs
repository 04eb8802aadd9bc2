//! Resolves ids that users type: a full id, a unique prefix, or for jobs a name.

use crate::{
    Client, Error, JobState, Result, Signer, ask, convert,
    format::{short_id, system_name},
    jobs::{self, JobSearch},
};
use matrixai_proto::v1;

/// The minimum number of hex digits in a prefix that abbreviates an id.
pub const DIGITS_MIN: usize = 4;
const DIGITS: usize = 40;
/// The number of the newest jobs with a name that are fetched first. If there are no more, no second
/// request is needed to find the open ones.
const NAMESAKES_FETCHED: u32 = 8;
/// The greatest number of ids that the error for an ambiguous name lists.
const NAMESAKES_LISTED: usize = 20;
/// A coordinator that cannot look up a prefix is asked for this many of its newest jobs.
const JOBS_LISTED: u32 = 1_000;
/// An id prefix is matched against this many of the newest benchmark (drilling) work units.
const UNITS_SEARCHED: u32 = 1_000;

/// The kind of object that an id refers to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IdKind {
    /// The id refers to a job, which may also be given by its name.
    Job,
    /// A job, preferring one that has not ended when several have the same name.
    OpenJob,
    /// The id refers to a machine.
    Machine,
    /// The id refers to an open or closed offer of a machine for rent.
    Offer,
    /// The id refers to an order for machines that is waiting in the order book.
    Order,
    /// The id refers to an agreement, which is the rental of one machine.
    Agreement,
    /// An account. A system account may also be given by its name.
    Account,
    /// The id refers to a work unit of drilling (verified benchmarking).
    Unit,
    /// The id refers to an open proposal of the cluster's administrators.
    Proposal,
    /// The id refers to a hold (a reservation of funds) placed by or for the signing account.
    Hold,
    /// The id refers to a contributor of computing power, which is a machine or an account.
    Contributor,
}

impl IdKind {
    /// Whether a text must be looked up in the cluster. Otherwise it is a full id or invalid, and
    /// [`convert::id`] parses it.
    pub fn needs_lookup(self, text: &str) -> bool {
        let is_full = text.len() == DIGITS && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        !is_full && (is_prefix(text) || self.is_job() || self.may_be_system_name(text))
    }

    const fn is_job(self) -> bool {
        matches!(self, Self::Job | Self::OpenJob)
    }

    /// Tables show system accounts by name, so those names are accepted too.
    fn may_be_system_name(self, text: &str) -> bool {
        matches!(self, Self::Account | Self::Contributor)
            && text.bytes().all(|byte| byte.is_ascii_lowercase())
    }
}

impl Client {
    /// Resolves a full id, a unique prefix or a name. Job names and holds are searched in the
    /// account of `signer`, whose jobs also take precedence for a prefix.
    ///
    /// # Errors
    /// Fails with the name `not_found` if nothing matches, and with `ambiguous` if several objects
    /// do. If no job matches on a cluster that has lost records, the name is `data_loss`.
    pub async fn resolve_id(
        &self,
        kind: IdKind,
        text: &str,
        signer: Option<&Signer>,
    ) -> Result<Vec<u8>> {
        if !kind.needs_lookup(text) {
            return convert::id(text);
        }
        if kind.may_be_system_name(text) && !is_prefix(text) {
            let accounts = self.list_accounts().await?.accounts;
            let named = accounts.into_iter().find(|account| system_name(&account.id) == Some(text));
            return named.map_or_else(|| convert::id(text), |account| Ok(account.id));
        }
        if kind.is_job() {
            return self.resolve_job(kind, text, signer).await;
        }
        if kind == IdKind::Machine {
            return unique_match(kind, text, self.machines_with_prefix(text).await?);
        }
        // An offer or a rental that is still open may be older than the first page of all of them.
        let open = match kind {
            IdKind::Offer => self.list_offers(false).await?.into_iter().map(|row| row.id).collect(),
            IdKind::Agreement => {
                let agreements = self.list_orders(Vec::new(), false).await?.agreements;
                agreements.into_iter().map(|row| row.id).collect()
            }
            _ => Vec::new(),
        };
        if let Ok(id) = unique_match(kind, text, open) {
            return Ok(id);
        }
        unique_match(kind, text, list_ids(self, kind, signer).await?)
    }

    /// Returns enough ids of machines to decide whether exactly one begins with these digits.
    async fn machines_with_prefix(&self, digits: &str) -> Result<Vec<Vec<u8>>> {
        let request =
            v1::FindIdRequest { kind: "machine".into(), digits: digits.into(), owner: Vec::new() };
        match ask!(self, cluster_client::ClusterClient.find_id, request) {
            Err(error) if error.name() == "unimplemented" => {
                list_ids(self, IdKind::Machine, None).await
            }
            reply => Ok(reply?.ids),
        }
    }

    /// Resolves a job's name, or else a prefix of its id.
    async fn resolve_job(
        &self,
        kind: IdKind,
        text: &str,
        signer: Option<&Signer>,
    ) -> Result<Vec<u8>> {
        let (mut owner, mut is_incomplete) = (Vec::new(), false);
        if let Some(signer) = signer {
            let (account, member) = self.own_membership(signer).await;
            owner = account;
            // Colleagues give their jobs the same names, so the signer's own jobs take precedence.
            let own = member.map(|member| member.name).unwrap_or_default();
            for member in
                Some(own.clone()).filter(|name| !name.is_empty()).into_iter().chain([String::new()])
            {
                let search =
                    JobSearch { member, ..JobSearch::named(&owner, text, NAMESAKES_FETCHED) };
                let mut newest = self.search_jobs(&search).await?;
                if newest.next.is_some() {
                    newest.jobs = jobs::merge(newest.jobs, self.open_jobs(&search).await?);
                }
                if newest.jobs.iter().any(|job| job.member == own) {
                    newest.jobs.retain(|job| job.member == own);
                }
                if let Some(id) = select_by_name(kind, text, &newest.jobs)? {
                    return Ok(id);
                }
                is_incomplete = newest.is_incomplete;
            }
        }
        let mut ids = Vec::new();
        if is_prefix(text) {
            let request = v1::FindIdRequest { kind: "job".into(), digits: text.into(), owner };
            match ask!(self, cluster_client::ClusterClient.find_id, request) {
                Ok(reply) => ids = reply.ids,
                Err(error) if error.name() == "data_loss" => is_incomplete = true,
                Err(error) if error.name() == "unimplemented" => {
                    ids = list_ids(self, kind, signer).await?;
                }
                Err(error) => return Err(error),
            }
        }
        match unique_match(kind, text, ids) {
            Err(error) if error.name() == "not_found" => Err(unknown_job(text, is_incomplete)),
            found => found,
        }
    }
}

/// Builds the error for a text that is neither the name of a job nor a prefix of its id.
fn unknown_job(text: &str, is_incomplete: bool) -> Error {
    if is_incomplete {
        let reason = format!(
            "no job matches {text:?}, but the cluster has lost some of its records, which may have \
             included that job"
        );
        return Error::refused(reason)
            .with_hint(": check the spelling with `matrixai ps -a`, or ask the operators")
            .named("data_loss");
    }
    let (as_id, listed) = match is_prefix(text) {
        true => (format!("no job begins with {text}"), "your jobs"),
        false => ("it is not an id".to_owned(), "them"),
    };
    Error::usage(format!("none of your jobs is called {text:?}, and {as_id}"))
        .with_hint(format!(": `matrixai ps -a` lists {listed}"))
        .named("not_found")
}

fn is_prefix(text: &str) -> bool {
    (DIGITS_MIN..DIGITS).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

async fn list_ids(client: &Client, kind: IdKind, signer: Option<&Signer>) -> Result<Vec<Vec<u8>>> {
    Ok(match kind {
        IdKind::Job | IdKind::OpenJob => {
            client.list_jobs(Vec::new(), JOBS_LISTED).await?.into_iter().map(|row| row.id).collect()
        }
        IdKind::Machine => client.list_machines().await?.into_iter().map(|row| row.id).collect(),
        IdKind::Offer => client.list_offers(true).await?.into_iter().map(|row| row.id).collect(),
        IdKind::Order => client
            .list_orders(Vec::new(), false)
            .await?
            .orders
            .into_iter()
            .map(|row| row.id)
            .collect(),
        IdKind::Agreement => client
            .list_orders(Vec::new(), true)
            .await?
            .agreements
            .into_iter()
            .map(|row| row.id)
            .collect(),
        IdKind::Account => {
            client.list_accounts().await?.accounts.into_iter().map(|row| row.id).collect()
        }
        IdKind::Unit => {
            client.drilling(UNITS_SEARCHED).await?.units.into_iter().map(|row| row.id).collect()
        }
        IdKind::Proposal => {
            client.policy().await?.proposals.into_iter().map(|row| row.id).collect()
        }
        IdKind::Hold => {
            let signer = signer.ok_or_else(|| Error::usage("a key is needed to search holds"))?;
            let account = client.own_account(signer).await?;
            client.list_holds(account).await?.into_iter().map(|row| row.id).collect()
        }
        IdKind::Contributor => {
            let machines = client.list_machines().await?.into_iter().map(|row| row.id);
            machines
                .chain(client.list_accounts().await?.accounts.into_iter().map(|row| row.id))
                .collect()
        }
    })
}

/// Selects the newest job with this name from a list that is sorted newest first.
///
/// # Errors
/// Fails if several unfinished jobs have the name, because the choice would be ambiguous.
fn select_by_name(kind: IdKind, name: &str, jobs: &[v1::Job]) -> Result<Option<Vec<u8>>> {
    let named: Vec<&v1::Job> = jobs.iter().filter(|job| job.name == name).collect();
    let open: Vec<&v1::Job> =
        named.iter().copied().filter(|job| !JobState::of(job).is_over()).collect();
    if open.len() > 1 {
        let mut ids: Vec<String> =
            open.iter().take(NAMESAKES_LISTED).map(|job| short_id(&job.id)).collect();
        ids.extend((open.len() > NAMESAKES_LISTED).then(|| "…".to_owned()));
        let (count, ids) = (open.len(), ids.join(", "));
        let reason = format!(
            "{count} of your unfinished jobs are called {name:?}: choose one by its id, {ids}"
        );
        return Err(Error::usage(reason).named("ambiguous"));
    }
    let selected =
        if kind == IdKind::OpenJob { open.first().or(named.first()) } else { named.first() };
    Ok(selected.map(|job| job.id.clone()))
}

fn unique_match(kind: IdKind, text: &str, ids: Vec<Vec<u8>>) -> Result<Vec<u8>> {
    let what = match kind {
        IdKind::Job | IdKind::OpenJob => "job",
        IdKind::Machine => "machine",
        IdKind::Offer => "offer",
        IdKind::Order => "waiting order",
        IdKind::Agreement => "agreement",
        IdKind::Account => "account",
        IdKind::Unit => "unit",
        IdKind::Proposal => "open proposal",
        IdKind::Hold => "hold placed by or for you",
        IdKind::Contributor => "machine or account",
    };
    let text = text.to_ascii_lowercase();
    let mut found = ids.into_iter().filter(|id| hex::encode(id).starts_with(&text));
    match (found.next(), found.next()) {
        (Some(id), None) => Ok(id),
        (None, _) => {
            let newest = if kind == IdKind::Unit { " of the newest 1,000" } else { "" };
            let reason = format!("no {what}{newest} begins with {text}: give the full id");
            Err(Error::usage(reason).named("not_found"))
        }
        (Some(_), Some(_)) => {
            let reason = format!("more than one {what} begins with {text}: give more digits");
            Err(Error::usage(reason).named("ambiguous"))
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_must_match_exactly_one_id() {
        let ids = || vec![vec![0xab, 0xcd, 1], vec![0xab, 0xcd, 2], vec![0x12, 0x34, 5]];
        assert_eq!(unique_match(IdKind::Job, "1234", ids()).unwrap(), [0x12, 0x34, 5]);
        assert_eq!(unique_match(IdKind::Job, "ABCD02", ids()).unwrap(), [0xab, 0xcd, 2]);
        assert!(
            unique_match(IdKind::Job, "abcd", ids())
                .unwrap_err()
                .message_with_hint()
                .contains("more than one job")
        );
        assert!(
            unique_match(IdKind::Agreement, "ffff", ids())
                .unwrap_err()
                .message_with_hint()
                .contains("no agreement")
        );
    }

    #[test]
    fn a_name_is_that_of_the_newest_job_unless_several_run() {
        let job = |id: u8, name: &str, state: &str| v1::Job {
            id: vec![id; 20],
            name: name.to_owned(),
            state: state.to_owned(),
            ..v1::Job::default()
        };
        let mut jobs =
            vec![job(4, "b", "failed"), job(3, "a", "completed"), job(2, "a", "running")];
        assert_eq!(select_by_name(IdKind::Job, "a", &jobs).unwrap(), Some(vec![3; 20]));
        assert_eq!(
            select_by_name(IdKind::OpenJob, "a", &jobs).unwrap(),
            Some(vec![2; 20]),
            "it is the only one that can be stopped"
        );
        assert_eq!(select_by_name(IdKind::OpenJob, "b", &jobs).unwrap(), Some(vec![4; 20]));
        assert_eq!(select_by_name(IdKind::Job, "c", &jobs).unwrap(), None);
        jobs.push(job(1, "a", "scheduled"));
        let reason = select_by_name(IdKind::Job, "a", &jobs).unwrap_err();
        assert!(
            reason.message_with_hint().contains("0202020202, 0101010101")
                && reason.name() == "ambiguous",
            "{}",
            reason.message_with_hint()
        );
    }
}
