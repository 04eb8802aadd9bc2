//! What a job asks of machines beside its own query, and the order for those that are rented for it.

use super::{ArrayFile, MARKET, RENTERS};
use crate::{
    duration::some_time,
    error::{CliError, Result},
    money::parse_mai,
    sizes,
};
use matrixai_proto::v1;
use matrixai_protocol::array::GPU_E2;
use serde::{Deserialize, Deserializer};

/// For how long machines are rented where neither a time nor a budget says it, seconds.
const RENT_S: u64 = 3_600;
/// What a budget buys: the most speed for the money, of machines that cost nothing once the job has ended.
const BEST_BUY: &str = "speed.fgemm / price";
const BY_SECOND: &str = "billing == \"second\"";

/// An order for machines.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Rent {
    #[serde(default = "super::one")]
    pub(crate) machines: u32,
    /// Highest price of one, MAI an hour (`market`: what they cost now), and highest cost of all.
    pub(crate) price: Option<String>,
    pub(crate) total: Option<String>,
    /// Instead of the total: the best machines for the money, as long as so many MAI last.
    pub(crate) budget: Option<String>,
    /// Longest time for which each is rented, seconds; written `2h`.
    #[serde(rename = "for", default, deserialize_with = "given_time")]
    pub(crate) for_s: Option<u64>,
}

impl Rent {
    /// Its order, without a query. That of a budget gets its price and its time from the market, within what is said here.
    pub(super) fn order(&self) -> Result<v1::PlaceOrder> {
        let money = |text: &str| parse_mai(text).map(|money| money.to_string());
        let (price, total, for_s, prefer) = match (self.price.as_deref(), &self.total, &self.budget) {
            (Some(price), Some(total), None) => (price, total, RENT_S, ""),
            (price, None, Some(budget)) => (price.unwrap_or(MARKET), budget, u64::MAX, BEST_BUY),
            _ => return Err(CliError::usage("a rent needs --price and --total, or a --budget")),
        };
        Ok(v1::PlaceOrder {
            machines: self.machines,
            // Tasks need not wait for all of them.
            least: 1,
            price_limit: if price == MARKET { MARKET.to_owned() } else { money(price)? },
            total_limit: money(total)?,
            duration_s: self.for_s.unwrap_or(for_s),
            prefer: prefer.to_owned(),
            ..v1::PlaceOrder::default()
        })
    }
}

/// Whether the order of a job stands for a budget.
pub(crate) fn is_budget(order: &v1::PlaceOrder) -> bool {
    order.prefer == BEST_BUY
}

/// Conditions that are added to a job's query.
#[derive(Debug, Clone, Default)]
pub(crate) struct Needs {
    of_all: Vec<String>,
    /// The scheduler sees to these by itself, but the market would rent machines that it then passes over.
    of_rented: Vec<String>,
}

impl Needs {
    pub(super) fn of(file: &ArrayFile, command: &v1::SubmitArray) -> Result<Self> {
        let of_all = file.gpu_memory.as_deref().map(gpu_memory).transpose()?.unwrap_or_default();
        Ok(Self::with(of_all, command))
    }

    /// Gives a job that is made of an earlier one an order for the best machine for so many MAI.
    ///
    /// # Errors
    /// When that is no amount.
    pub(crate) fn rent_for(command: &mut v1::SubmitArray, budget: String) -> Result<()> {
        command.rent = Some(Rent { machines: 1, price: None, total: None, budget: Some(budget), for_s: None }.order()?);
        // Its query has what all of its machines need.
        let query = command.query.clone();
        Self::with(Vec::new(), command).ask(command, &query);
        Ok(())
    }

    fn with(of_all: Vec<String>, command: &v1::SubmitArray) -> Self {
        let custody = command.custody.clone().unwrap_or_default();
        let runs = if custody.container { "containers" } else { "programs" };
        let budget = command.rent.as_ref().is_some_and(is_budget);
        let mut of_rented = vec![format!("{runs} == \"{RENTERS}\"")];
        of_rented.extend(budget.then(|| BY_SECOND.to_owned()));
        // Coordinators of earlier versions know few of these.
        if command.custody.is_some() || budget {
            let gpus = command.others.iter().fold(command.gpus_e2, |least, form| least.min(form.gpus_e2));
            let cores = command.others.iter().fold(command.cores, |least, form| least.min(form.cores));
            let needs = [
                (command.custody.is_some(), "privacy == \"yes\"".to_owned()),
                (custody.internet, format!("internet == \"{RENTERS}\"")),
                (!custody.arch.is_empty(), format!("arch == {:?}", custody.arch)),
                (gpus > 0, format!("gpus >= {}", gpus.div_ceil(GPU_E2))),
                (cores > 1, format!("cores >= {cores}")),
                (command.memory_bytes > 0, format!("ram >= {}MiB", command.memory_bytes >> 20)),
            ];
            of_rented.extend(needs.into_iter().filter_map(|(needed, condition)| needed.then_some(condition)));
        }
        Self { of_all, of_rented }
    }

    /// Gives a job and its order a query with these conditions.
    pub(super) fn ask(&self, command: &mut v1::SubmitArray, query: &str) {
        command.query = with(query, &self.of_all);
        if let Some(order) = &mut command.rent {
            // A rental waits for its machine as long as the job does. In an order, 0 means the default.
            order.away_s = command.away_s.map_or(0, |away_s| away_s.max(1).into());
            order.query = with(query, &[self.of_all.as_slice(), &self.of_rented].concat());
        }
    }
}

fn with(query: &str, conditions: &[String]) -> String {
    match (query, conditions.join(" && ")) {
        (_, all) if all.is_empty() => query.to_owned(),
        ("", all) => all,
        (_, all) => format!("({query}) && {all}"),
    }
}

/// `24GB..`, `16GB..48GB`, `..16GB`; one size alone is the least.
///
/// The market knows a card by the size that it is sold with, which boxes call GB and mean GiB.
fn gpu_memory(range: &str) -> Result<Vec<String>> {
    let wrong = || CliError::usage(format!("--gpu-memory {range}: write 24GB.. for at least so much, or 16GB..48GB"));
    let (least, most) = range.split_once("..").unwrap_or((range, ""));
    let gibibytes = |size: &str| {
        let number = size.strip_suffix("GB").unwrap_or(size).trim();
        let size = if number.bytes().all(|byte| byte.is_ascii_digit()) { &format!("{number}GiB") } else { size };
        sizes::bytes(size).map(|bytes| bytes.div_ceil(1 << 30)).map_err(|_| wrong())
    };
    let least = (!least.is_empty()).then(|| gibibytes(least)).transpose()?;
    let most = (!most.is_empty()).then(|| gibibytes(most)).transpose()?;
    if least.or(most).is_none() || least.zip(most).is_some_and(|(least, most)| least > most) {
        return Err(wrong());
    }
    let (least, most) = (least.map(|gib| format!("gpu_ram >= {gib}")), most.map(|gib| format!("gpu_ram <= {gib}")));
    Ok(least.into_iter().chain(most).collect())
}

fn given_time<'de, D: Deserializer<'de>>(from: D) -> std::result::Result<Option<u64>, D::Error> {
    some_time(from).map(Some)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn gpus_are_found_by_the_memory_that_they_are_sold_with() {
        let query = |range| gpu_memory(range).map(|all| all.join(" && ")).ok();
        for range in ["24GB..", "24GB", "24", "24GiB.."] {
            assert_eq!(query(range).unwrap(), "gpu_ram >= 24", "{range}");
        }
        assert_eq!(query("16GB..48GB").unwrap(), "gpu_ram >= 16 && gpu_ram <= 48");
        assert_eq!(["..", "", "48GB..16GB", "much", "GB"].map(query), [const { None }; 5]);
    }
}
