//! Ids as people write them: whole, or their first digits where only one of the newest begins like that. Jobs also go by their names.

use super::{Desk, admin, lists, own_account};
use crate::{
    client::{Client, ask},
    convert,
    error::{CliError, Result},
    follow::is_over,
    output,
};
use matrixai_proto::v1;

/// Fewer digits say too little.
pub(super) const DIGITS_MIN: usize = 4;
const DIGITS: usize = 40;
/// The newest jobs among which one is looked for.
const JOBS: u32 = 1_000;
/// The newest drilling units, likewise.
const UNITS: u32 = 1_000;

/// What an id is of.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Of {
    Job,
    /// A job that is not over: one that is does not stand in its way.
    OpenJob,
    Machine,
    Offer,
    Order,
    Agreement,
    Account,
    Unit,
    Proposal,
    /// Money that is held by the signing account or for it.
    Hold,
    /// A machine or an account.
    Contributor,
}

impl Desk {
    /// An id, looked for in the cluster if it is not whole.
    pub(crate) async fn id(&self, of: Of, text: &str) -> Result<Vec<u8>> {
        let digits = text.bytes().all(|byte| byte.is_ascii_hexdigit());
        if digits && text.len() == DIGITS {
            return convert::id(text);
        }
        let begins = digits && (DIGITS_MIN..DIGITS).contains(&text.len());
        let job = matches!(of, Of::Job | Of::OpenJob);
        // Tables call the system's accounts by their names.
        let system = matches!(of, Of::Account | Of::Contributor) && text.bytes().all(|byte| byte.is_ascii_lowercase());
        if !begins && !job && !system {
            return convert::id(text);
        }
        let client = self.client().await?;
        if system && !begins {
            let accounts = lists::accounts(&client).await?.accounts;
            let named = accounts.into_iter().find(|account| output::system_name(&account.id) == Some(text));
            return named.map_or_else(|| convert::id(text), |account| Ok(account.id));
        }
        if job && let Some(id) = self.named(&client, of, text).await? {
            return Ok(id);
        }
        if !begins {
            let why = format!(
                "none of your newest 1,000 jobs is called {text:?}, and it is no id: `matrixai ps -a` lists them"
            );
            return Err(CliError::usage(why).named("not_found"));
        }
        the_only(of, text, self.all(&client, of).await?)
    }

    /// The id of the job that the signing account gave this name.
    async fn named(&self, client: &Client, of: Of, name: &str) -> Result<Option<Vec<u8>>> {
        // Who has no key has no jobs.
        let Ok(signer) = self.signer() else { return Ok(None) };
        let request =
            v1::ListJobsRequest { owner: own_account(client, &signer).await?, limit: JOBS, ..Default::default() };
        called(of, name, &ask!(client, jobs_client::JobsClient.list_jobs, request.clone())?.jobs)
    }

    async fn all(&self, client: &Client, of: Of) -> Result<Vec<Vec<u8>>> {
        Ok(match of {
            Of::Job | Of::OpenJob => {
                let request = v1::ListJobsRequest { limit: JOBS, ..Default::default() };
                let jobs = ask!(client, jobs_client::JobsClient.list_jobs, request.clone())?.jobs;
                jobs.into_iter().map(|row| row.id).collect()
            }
            Of::Machine => lists::machines(client).await?.into_iter().map(|row| row.id).collect(),
            Of::Offer => lists::offers(client, true).await?.into_iter().map(|row| row.id).collect(),
            Of::Order => lists::orders(client, Vec::new(), true).await?.orders.into_iter().map(|row| row.id).collect(),
            Of::Agreement => {
                lists::orders(client, Vec::new(), true).await?.agreements.into_iter().map(|row| row.id).collect()
            }
            Of::Account => lists::accounts(client).await?.accounts.into_iter().map(|row| row.id).collect(),
            Of::Unit => lists::units(client, UNITS).await?.units.into_iter().map(|row| row.id).collect(),
            Of::Proposal => admin::policy(client).await?.proposals.into_iter().map(|row| row.id).collect(),
            Of::Hold => {
                let account = own_account(client, &self.signer()?).await?;
                lists::holds(client, account).await?.into_iter().map(|row| row.id).collect()
            }
            Of::Contributor => {
                let machines = lists::machines(client).await?.into_iter().map(|row| row.id);
                machines.chain(lists::accounts(client).await?.accounts.into_iter().map(|row| row.id)).collect()
            }
        })
    }
}

/// The newest of an account's jobs, which come newest first, that has a name.
///
/// # Errors
/// When several of them are not over: only their owner knows which he means.
fn called(of: Of, name: &str, jobs: &[v1::Job]) -> Result<Option<Vec<u8>>> {
    let named: Vec<&v1::Job> = jobs.iter().filter(|job| job.name == name).collect();
    let open: Vec<&v1::Job> = named.iter().copied().filter(|job| !is_over(job)).collect();
    if open.len() > 1 {
        let ids: Vec<String> = open.iter().map(|job| output::short(&job.id)).collect();
        let (count, ids) = (open.len(), ids.join(", "));
        let why = format!("{count} of your jobs that are not over are called {name:?}: say which by its id, {ids}");
        return Err(CliError::usage(why).named("ambiguous"));
    }
    let meant = if of == Of::OpenJob { open.first().or(named.first()) } else { named.first() };
    Ok(meant.map(|job| job.id.clone()))
}

fn the_only(of: Of, text: &str, ids: Vec<Vec<u8>>) -> Result<Vec<u8>> {
    let what = match of {
        Of::Job | Of::OpenJob => "job",
        Of::Machine => "machine",
        Of::Offer => "offer",
        Of::Order => "order that waits",
        Of::Agreement => "agreement",
        Of::Account => "account",
        Of::Unit => "unit",
        Of::Proposal => "open proposal",
        Of::Hold => "hold of yours or for you",
        Of::Contributor => "machine or account",
    };
    let text = text.to_ascii_lowercase();
    let mut found = ids.into_iter().filter(|id| hex::encode(id).starts_with(&text));
    match (found.next(), found.next()) {
        (Some(id), None) => Ok(id),
        (None, _) => {
            let newest = if matches!(of, Of::Job | Of::OpenJob | Of::Unit) { " of the newest 1,000" } else { "" };
            let why = format!("no {what}{newest} begins with {text}: give the whole id");
            Err(CliError::usage(why).named("not_found"))
        }
        (Some(_), Some(_)) => {
            let why = format!("more than one {what} begins with {text}: give more digits");
            Err(CliError::usage(why).named("ambiguous"))
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_beginning_must_be_one_ids_alone() {
        let ids = || vec![vec![0xab, 0xcd, 1], vec![0xab, 0xcd, 2], vec![0x12, 0x34, 5]];
        assert_eq!(the_only(Of::Job, "1234", ids()).unwrap(), [0x12, 0x34, 5]);
        assert_eq!(the_only(Of::Job, "ABCD02", ids()).unwrap(), [0xab, 0xcd, 2]);
        assert!(the_only(Of::Job, "abcd", ids()).unwrap_err().message.contains("more than one job"));
        assert!(the_only(Of::Agreement, "ffff", ids()).unwrap_err().message.contains("no agreement"));
    }

    #[test]
    fn a_name_is_that_of_the_newest_job_unless_several_run() {
        let job = |id: u8, name: &str, state: &str| v1::Job {
            id: vec![id; 20],
            name: name.to_owned(),
            state: state.to_owned(),
            ..v1::Job::default()
        };
        let mut jobs = vec![job(4, "b", "failed"), job(3, "a", "completed"), job(2, "a", "running")];
        assert_eq!(called(Of::Job, "a", &jobs).unwrap(), Some(vec![3; 20]));
        assert_eq!(called(Of::OpenJob, "a", &jobs).unwrap(), Some(vec![2; 20]), "it is the one that can be stopped");
        assert_eq!(called(Of::OpenJob, "b", &jobs).unwrap(), Some(vec![4; 20]));
        assert_eq!(called(Of::Job, "c", &jobs).unwrap(), None);
        jobs.push(job(1, "a", "scheduled"));
        let why = called(Of::Job, "a", &jobs).unwrap_err();
        assert!(why.message.contains("0202020202, 0101010101") && why.name == "ambiguous", "{}", why.message);
    }
}
