//! The options of `train` that apply to training on a cluster.

use clap::Args;
use matrixai_client::{duration, training::RentalOptions};

#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = "Machines and cost")]
#[command(group = clap::ArgGroup::new("pretrained").args(["model", "adapter"]).multiple(true))]
// clap does not derive the members of a group that flattens another one.
#[group(id = "market", multiple = true, conflicts_with = "here", args = [
    "machines", "stages", "total_limit", "price_limit", "duration_s", "query", "verifiers", "trust", "disclose",
    "own_machines", "rounds", "link", "outer_rate", "outer_momentum", "name", "public", "plan", "detach", "yes",
])]
pub(crate) struct MarketOptions {
    /// Number of machines that train together, at most 32 with --sync step. By default, as many as
    /// shorten the training, or up to three with --sync rounds or --label.
    #[arg(long, value_name = "N")]
    pub(crate) machines: Option<u32>,
    /// Split the base model's layers over this many machines, to train a LoRA adapter for a model
    /// that no machine can hold. This command must keep running, and gives the same weights as
    /// --here --sync step.
    #[arg(long, value_name = "N", requires = "pretrained", value_parser = clap::value_parser!(u32).range(2..=16), conflicts_with_all = [
        "machines", "price_limit", "duration_s", "rounds", "link", "outer_rate", "outer_momentum",
        "public", "detach", "merge", "label",
    ])]
    pub(crate) stages: Option<u32>,
    /// Maximum total cost, in MAI, including fees.
    #[arg(long = "total", visible_alias = "budget", value_name = "MAI")]
    pub(crate) total_limit: Option<String>,
    /// Maximum price per machine, in MAI per hour.
    #[arg(long = "price", value_name = "MAI")]
    pub(crate) price_limit: Option<String>,
    /// Train free of charge on the machines that you own or borrow. Only machines of the same owner check the work.
    /// This is the default without --total, --price and --verifiers if no machines can be rented.
    #[arg(long, visible_alias = "in-house", conflicts_with_all = ["total_limit", "price_limit", "verifiers"])]
    pub(crate) own_machines: bool,
    /// Maximum rental time, e.g. 2h. When it runs out, the job ends with the rounds completed so
    /// far.
    #[arg(long = "for", value_name = "TIME", value_parser = duration::some_seconds)]
    pub(crate) duration_s: Option<u64>,
    /// Query that each machine must match, e.g. 'cores >= 8'.
    #[arg(long = "where", value_name = "QUERY")]
    pub(crate) query: Option<String>,
    /// Query that each verifier must match; by default that of --where, because verifiers read the
    /// job's data. 'true' allows any machine.
    #[arg(long, value_name = "QUERY", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub(crate) verifiers: Option<String>,
    #[command(flatten)]
    pub(crate) encryption: super::trust::TrustArgs,
    /// Number of rounds, after each of which the machines synchronise their weights (DiLoCo); by
    /// default chosen from their speed and bandwidth. This and the --outer options imply --sync
    /// rounds.
    #[arg(long, value_name = "N")]
    pub(crate) rounds: Option<u32>,
    /// Assumed network bandwidth of the machines, in Mbit/s [default: 50].
    ///
    /// By default, the time estimate assumes 1000 for machines on the coordinators' own network.
    #[arg(long, value_name = "MBIT")]
    pub(crate) link: Option<u32>,
    /// Learning rate of the outer optimiser, which merges the machines' weights after each round. A
    /// rate of 1 without momentum averages them.
    #[arg(long, value_name = "RATE")]
    pub(crate) outer_rate: Option<f64>,
    /// Momentum of the outer optimiser, e.g. 0.9.
    #[arg(long, value_name = "FRACTION")]
    pub(crate) outer_momentum: Option<f64>,
    /// Name of the job, visible to everyone; by default the name of the data file.
    #[arg(long, value_name = "NAME")]
    pub(crate) name: Option<String>,
    /// Let everyone read the job's data and models. By default only you and the accounts named with
    /// `job share` can.
    #[arg(long)]
    pub(crate) public: bool,
    /// Dry run: show the plan and its cost without submitting the job.
    #[arg(long)]
    pub(crate) plan: bool,
    /// Exit once the job is submitted. `job result JOB --model FOLDER` downloads the model later.
    #[arg(long, conflicts_with_all = ["tensorboard", "metrics"])]
    pub(crate) detach: bool,
    /// Reserve the money without asking for confirmation.
    #[arg(long, short)]
    pub(crate) yes: bool,
}

impl MarketOptions {
    /// Returns the options that determine the rental.
    pub(crate) fn rental(&self) -> RentalOptions {
        RentalOptions {
            machines: self.machines,
            total_limit: self.total_limit.clone(),
            price_limit: self.price_limit.clone(),
            duration_s: self.duration_s,
            query: self.query.clone(),
            verifiers: self.verifiers.clone(),
            rounds: self.rounds,
            link_mbit: self.link,
            outer_rate: self.outer_rate,
            outer_momentum: self.outer_momentum,
            trust: self.encryption.trust.clone(),
            disclose: self.encryption.disclose,
            own_machines: self.own_machines,
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::args::Cli;
    use clap::{Parser as _, error::ErrorKind};

    #[test]
    fn stages_need_a_model_or_an_adapter_that_names_it() {
        let refusal = |options: &str| {
            let line = format!("matrixai train --data chats.jsonl --stages 2 {options}");
            Cli::try_parse_from(line.split_whitespace()).err().map(|error| error.kind())
        };
        for options in ["--adapter earlier", "--model base", "--model base --adapter earlier"] {
            assert_eq!(refusal(options), None, "{options}");
        }
        assert_eq!(refusal(""), Some(ErrorKind::MissingRequiredArgument));
    }
}
