//! The machine requirements that a job's options imply, and the order for the machines rented for
//! the job.

use super::{
    inputs::Input,
    spec::{ArraySpec, BEST_VALUE, MARKET_PRICE, RENTERS, RentalSpec, is_budget},
};
use crate::{Error, Result, market::OWNERS_WANTED, money::parse_mai, sizes};
use matrixai_proto::v1;
use matrixai_protocol::array::{GPU_E2, GangNetwork, Work};

/// The rental time if neither a time nor a budget is given, in seconds.
const DEFAULT_RENTAL_S: u64 = 3_600;
/// With a budget, only machines billed by the second qualify, because they cost nothing once the
/// job has ended.
const BY_SECOND: &str = "billing == \"second\"";
/// The condition that a worker runs verified programs.
const VERIFIES: &str = "verified_programs == \"yes\"";

impl RentalSpec {
    /// Builds the order, without a query. With a budget, the final price and duration are derived
    /// from the market later, within the limits given here.
    pub(super) fn order(&self) -> Result<v1::PlaceOrder> {
        let money = |text: &str| parse_mai(text).map(|money| money.to_string());
        let (price, total, for_s, prefer) = match (self.price.as_deref(), &self.total, &self.budget)
        {
            (Some(price), Some(total), None) => (price, total, DEFAULT_RENTAL_S, ""),
            (price, None, Some(budget)) => {
                (price.unwrap_or(MARKET_PRICE), budget, u64::MAX, BEST_VALUE)
            }
            _ => return Err(Error::usage("renting needs --price and --total, or a --budget")),
        };
        Ok(v1::PlaceOrder {
            machines: self.machines,
            // Tasks can start on the first machine without waiting for the others.
            least: 1,
            price_limit: if price == MARKET_PRICE {
                MARKET_PRICE.to_owned()
            } else {
                money(price)?
            },
            total_limit: money(total)?,
            duration_s: self.for_s.unwrap_or(for_s),
            prefer: prefer.to_owned(),
            ..v1::PlaceOrder::default()
        })
    }
}

/// Conditions that a job's options imply, which are added to the query that selects its machines.
#[derive(Debug, Clone, Default)]
pub(super) struct Requirements {
    for_all: Vec<String>,
    /// Conditions for rented machines only. The scheduler checks these itself, but without them the
    /// market would rent machines that the job cannot use.
    for_rented: Vec<String>,
}

impl Requirements {
    pub(super) fn of(spec: &ArraySpec, command: &v1::SubmitArray) -> Result<Self> {
        let mut for_all =
            spec.gpu_memory.as_deref().map(gpu_memory).transpose()?.unwrap_or_default();
        for_all.extend(command.interactive.then(|| "streams == \"yes\"".to_owned()));
        // Older coordinators refuse this condition, and would otherwise run the job unverified.
        for_all.extend(command.reruns.map(|_| VERIFIES.to_owned()));
        let mut sources = spec.inputs.iter().map(|text| Input::split(text).source);
        let uses_bucket = spec.upload_to.is_some() || sources.any(crate::buckets::is_bucket_url);
        for_all.extend(
            (uses_bucket && spec.wasm.is_none() || !spec.volumes.is_empty())
                .then(|| "storage == \"yes\"".to_owned()),
        );
        Ok(Self::with(for_all, command))
    }

    /// Gives a resubmitted job an order for the best-value machine within `budget` MAI, and returns
    /// the requirements of that order.
    ///
    /// # Errors
    /// Fails if `budget` is not a valid amount.
    pub(super) fn rent_for(command: &mut v1::SubmitArray, budget: String) -> Result<Self> {
        command.rent = Some(RentalSpec::with_budget(budget).order()?);
        // The earlier job's machine query already contains the conditions that apply to all
        // machines.
        let query = command.query.clone();
        let requirements = Self::with(Vec::new(), command);
        requirements.apply(command, &query);
        Ok(requirements)
    }

    pub(super) fn add(&mut self, condition: &str) {
        self.for_all.push(condition.to_owned());
    }

    /// Returns the query for a rented machine that only reruns tasks.
    pub(super) fn of_verifiers(&self) -> String {
        let mut all = [self.for_all.as_slice(), &self.for_rented].concat();
        if !all.iter().any(|condition| condition == VERIFIES) {
            all.push(VERIFIES.to_owned());
        }
        all.join(" && ")
    }

    fn with(for_all: Vec<String>, command: &v1::SubmitArray) -> Self {
        let custody = command.custody.clone().unwrap_or_default();
        let runs = if custody.container { "containers" } else { "programs" };
        let budget = command.rent.as_ref().is_some_and(is_budget);
        let mut for_rented = Vec::new();
        let is_wasm = command.program.as_ref().is_some_and(|of| of.kind == Work::Wasm.kind());
        for_rented.extend((!is_wasm).then(|| format!("{runs} == \"{RENTERS}\"")));
        for_rented.extend(budget.then(|| BY_SECOND.to_owned()));
        // Older coordinators do not know most of these attributes, so they are added only for jobs
        // that need a newer one anyway.
        if command.custody.is_some() || budget {
            let gpus =
                command.others.iter().fold(command.gpus_e2, |min, form| min.min(form.gpus_e2));
            let cores = command.others.iter().fold(command.cores, |min, form| min.min(form.cores));
            let needs = [
                (command.custody.is_some(), "privacy == \"yes\"".to_owned()),
                (custody.internet, format!("internet == \"{RENTERS}\"")),
                (command.gang && custody.container, gang_network(&command.network)),
                (!custody.arch.is_empty(), format!("arch == {:?}", custody.arch)),
                (gpus > 0, format!("gpus >= {}", gpus.div_ceil(GPU_E2))),
                (cores > 1, format!("cores >= {cores}")),
                (command.memory_bytes > 0, enough_memory(command.memory_bytes)),
            ];
            for_rented.extend(
                needs.into_iter().filter_map(|(needed, condition)| needed.then_some(condition)),
            );
        }
        Self { for_all, for_rented }
    }

    /// Sets the queries of the job and of its order to `query` plus these conditions.
    pub(super) fn apply(&self, command: &mut v1::SubmitArray, query: &str) {
        command.query = with(query, &self.for_all);
        if let Some(order) = &mut command.rent {
            if command.reruns.is_some() && order.machines == 1 && is_budget(order) {
                order.machines = OWNERS_WANTED as u32;
            }
            // A rental waits for its machine as long as the job does. In an order, 0 means the
            // default.
            order.away_s = command.away_s.map_or(0, |away_s| away_s.max(1).into());
            order.query = with(query, &[self.for_all.as_slice(), &self.for_rented].concat());
        }
    }
}

/// Returns the condition that a machine has this much memory. Queries count GiB with at most nine
/// decimals, which an odd number of MiB would exceed.
pub(super) fn enough_memory(bytes: u64) -> String {
    format!("ram >= {}MiB", 2 * bytes.div_ceil(2 << 20))
}

/// Returns the condition that a rented machine can give the containers of a gang their network.
fn gang_network(name: &str) -> String {
    let (host, private) = (format!("programs == \"{RENTERS}\""), "private_networks == \"yes\"");
    match GangNetwork::parse(name).unwrap_or_default() {
        GangNetwork::Host => host,
        GangNetwork::Private => private.to_owned(),
        GangNetwork::Automatic => format!("({private} || {host})"),
    }
}

fn with(query: &str, conditions: &[String]) -> String {
    match (query, conditions.join(" && ")) {
        (_, all) if all.is_empty() => query.to_owned(),
        ("", all) => all,
        (_, all) => format!("({query}) && {all}"),
    }
}

/// Converts a GPU memory range (`24GB..`, `16GB..48GB` or `..16GB`) into query conditions. A single
/// size is a minimum.
///
/// The market lists a GPU by its advertised size, which vendors label GB although it is GiB.
fn gpu_memory(range: &str) -> Result<Vec<String>> {
    let invalid = || {
        Error::usage(format!(
            "--gpu-memory {range}: expected a minimum such as 24GB.. or a range such as 16GB..48GB"
        ))
    };
    let (min, max) = range.split_once("..").unwrap_or((range, ""));
    let gibibytes = |size: &str| {
        let size = size.to_ascii_lowercase();
        sizes::gibibytes(size.strip_suffix("gb").unwrap_or(&size)).map_err(|_| invalid())
    };
    let min = (!min.is_empty()).then(|| gibibytes(min)).transpose()?;
    let max = (!max.is_empty()).then(|| gibibytes(max)).transpose()?;
    if min.or(max).is_none() || min.zip(max).is_some_and(|(min, max)| min > max) {
        return Err(invalid());
    }
    let (min, max) =
        (min.map(|gib| format!("gpu_ram >= {gib}")), max.map(|gib| format!("gpu_ram <= {gib}")));
    Ok(min.into_iter().chain(max).collect())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn an_odd_amount_of_memory_gives_a_valid_query() {
        matrixai_state::market::query::Query::parse(&enough_memory(515 << 20)).unwrap();
    }

    #[test]
    fn gpus_are_found_by_the_memory_that_they_are_sold_with() {
        let query = |range| gpu_memory(range).map(|all| all.join(" && ")).ok();
        for range in ["24GB..", "24GB", "24", "24GiB..", "24gb", "23.5 GB"] {
            assert_eq!(query(range).unwrap(), "gpu_ram >= 24", "{range}");
        }
        assert_eq!(query("16GB..48GB").unwrap(), "gpu_ram >= 16 && gpu_ram <= 48");
        assert_eq!(["..", "", "48GB..16GB", "much", "GB"].map(query), [const { None }; 5]);
    }
}
