//! What a language model's training asks of the market: options of `train`, and the part `[order]` of its job file.

use crate::duration;
use clap::Args;
use serde::{Deserialize, Deserializer};

#[derive(Debug, Clone, Default, Args, Deserialize)]
#[command(next_help_heading = "On a cluster")]
#[group(id = "market", multiple = true, conflicts_with = "here")]
#[serde(default, deny_unknown_fields)]
pub(crate) struct MarketWishes {
    /// Machines that train together; by default up to three of like speed.
    #[arg(long, value_name = "N")]
    pub(crate) machines: Option<u32>,
    /// Most that it may cost, fees included.
    #[arg(long = "total", visible_alias = "budget", value_name = "MAI")]
    pub(crate) total_limit: Option<String>,
    /// Most that a machine may cost an hour.
    #[arg(long = "price", value_name = "MAI")]
    pub(crate) price_limit: Option<String>,
    /// Longest rent, such as 2h; then it ends with the rounds that are complete.
    #[arg(long = "for", value_name = "TIME", value_parser = duration::some_seconds)]
    #[serde(deserialize_with = "some_time")]
    pub(crate) duration_s: Option<u64>,
    /// What each machine must be, as a query.
    #[arg(long = "where", value_name = "QUERY")]
    #[serde(rename = "where")]
    pub(crate) query: Option<String>,
    /// How often the machines join their weights; by default as their speed and links allow.
    #[arg(long, value_name = "N")]
    pub(crate) rounds: Option<u32>,
    /// What the machines' links are taken to carry, Mbit/s [default: 50].
    ///
    /// By default the expected time assumes 1000 for machines in the coordinators' own network.
    #[arg(long, value_name = "MBIT")]
    pub(crate) link: Option<u32>,
    /// Rate of the step that joins their weights; 1 without momentum is their mean.
    #[arg(long, value_name = "RATE")]
    pub(crate) outer_rate: Option<f64>,
    /// Momentum of that step.
    #[arg(long, value_name = "SHARE")]
    pub(crate) outer_momentum: Option<f64>,
    /// The job's name, which everybody sees; by default the name of the data file.
    #[arg(long, value_name = "NAME")]
    #[serde(skip)]
    pub(crate) name: Option<String>,
    /// Let everybody read its data and its models. Otherwise only you do, and whom you name (`job share`).
    #[arg(long)]
    #[serde(skip)]
    pub(crate) public: bool,
    /// Only say what it would do and cost.
    #[arg(long)]
    #[serde(skip)]
    pub(crate) plan: bool,
    /// Return once it is submitted; `job result JOB --model FOLDER` fetches the model.
    #[arg(long)]
    #[serde(skip)]
    pub(crate) detach: bool,
    /// Do not ask before money is set aside.
    #[arg(long, short)]
    #[serde(skip)]
    pub(crate) yes: bool,
}

fn some_time<'de, D: Deserializer<'de>>(from: D) -> Result<Option<u64>, D::Error> {
    duration::some_time(from).map(Some)
}
