//! Describes each subcommand once: its group in the help, what it needs from a cluster, and whether
//! it can spend money. A subcommand that is missing here does not compile.

use super::{
    AccessCommand as Access, AccountCommand as Account, AdminCommand as Admin,
    ArtifactCommand as Artifact, BlockCommand as Block, CatalogSubcommand as Catalog,
    ClusterCommand as Cluster, CoordinatorArgs, CoordinatorCommand as Coordinator,
    DisputeCommand as Dispute, DrillCommand as Drill, GatewayCommand as Gateway, JobCommand as Job,
    MachineCommand as Machine, MarketCommand as Market, OfferCommand as Offer,
    OrderCommand as Order, PoolCommand as Pool, PortalCommand as Portal, PowerCommand as Power,
    ProofCommand as Proof, ReserveCommand as Reserve, SnapshotCommand as Snapshot,
    StorageCommand as Storage, Subcommands as S, VolumeCommand as Volume, WorkerCommand as Worker,
};

/// The requirements of a subcommand.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Description {
    /// Whether it connects to an existing cluster.
    pub(crate) needs_cluster: bool,
    /// Whether the current context may supply its cluster or its key.
    pub(crate) uses_current_context: bool,
    /// Whether it can pay or reserve an account's money.
    pub(crate) may_spend: bool,
    /// The ids of the only global options that its short help shows, or `None` for all of them.
    pub(super) global_options: Option<&'static [&'static str]>,
}

/// A subcommand that connects to a cluster.
const CONNECTS: Description = Description {
    needs_cluster: true,
    uses_current_context: true,
    may_spend: false,
    global_options: None,
};
/// A subcommand that can pay or reserve money.
const SPENDS: Description = Description { may_spend: true, ..CONNECTS };
/// A subcommand that uses neither a running `up` nor the current context.
const STANDALONE: Description =
    Description { needs_cluster: false, uses_current_context: false, ..CONNECTS };
/// A subcommand that contacts no cluster, and one that also prints only plain text.
const OFFLINE: Description = offline(&["output"]);
const PLAIN_TEXT: Description = offline(&[]);
/// A subcommand that starts a server, whose settings name its cluster.
const SERVER: Description = offline(&["tls_ca", "output"]);
/// A subcommand that reads the account's key and contacts no cluster.
const READS_KEY: Description =
    Description { uses_current_context: true, ..offline(&["key", "output"]) };

const fn offline(global_options: &'static [&'static str]) -> Description {
    Description { global_options: Some(global_options), ..STANDALONE }
}

/// A heading in the help, with the subcommands that it lists.
#[derive(Debug)]
pub(super) struct Group {
    pub(super) heading: &'static str,
    /// The path of each subcommand with its description. A path may appear more than once, and its
    /// first word is the name of a top-level subcommand.
    pub(super) rows: &'static [(&'static str, Description)],
}

/// Expands one table into [`GROUPS`] and an exhaustive match. The help needs the descriptions by
/// name, before anything is parsed, and the program needs them for a parsed subcommand.
macro_rules! describe {
    ($($heading:literal {
        $($path:literal: $pattern:pat $(if $guard:expr)? => $description:expr,)+
    })+) => {
        /// The groups of subcommands, in the order of the help.
        pub(super) const GROUPS: &[Group] =
            &[$(Group { heading: $heading, rows: &[$(($path, $description)),+] }),+];

        impl S {
            /// Returns the subcommand's row of the table.
            pub(super) fn row(&self) -> (&'static str, Description) {
                match self {
                    $($($pattern $(if $guard)? => ($path, $description),)+)+
                }
            }
        }
    };
}

describe! {
    "Start" {
        "up": S::Up(_) => OFFLINE,
        "login": S::Login(_) => CONNECTS,
        "context": S::Context(_) => OFFLINE,
        "account key": S::Account(Account::Key) => READS_KEY,
        "account backup": S::Account(Account::Backup { .. }) => READS_KEY,
        "account": S::Account(
            Account::Transfer { .. } | Account::Burn { .. } | Account::Pay { .. }
            | Account::Hold { .. } | Account::Post { .. } | Account::Fund { .. } | Account::Withdraw(_)
            | Account::AutoWithdraw(_)
        ) => SPENDS,
        "account": S::Account(
            Account::New { .. } | Account::Rotate { .. } | Account::Recover { .. }
            | Account::Payout { .. } | Account::Show { .. } | Account::Void { .. }
            | Account::Holds { .. } | Account::Statement(_) | Account::List
            | Account::RecoveryKey { .. } | Account::PayIn { .. } | Account::Withdrawals { .. }
        ) => CONNECTS,
        "faucet": S::Faucet { .. } => CONNECTS,
        "open": S::Open { .. } => SPENDS,
        "completion": S::Completion { .. } => PLAIN_TEXT,
        "next": S::Next => CONNECTS,
        "manual": S::Manual { .. } => PLAIN_TEXT,
    }
    "Programs" {
        "run": S::Run(_) => SPENDS,
        "rent": S::Rent(_) => SPENDS,
        "ps": S::Ps(_) => CONNECTS,
        "show": S::Show { .. } => CONNECTS,
        "logs": S::Logs(_) => CONNECTS,
        "ssh": S::Ssh(_) => CONNECTS,
        "port": S::Port(_) => CONNECTS,
        "stop": S::Stop { .. } => CONNECTS,
        "fetch": S::Fetch(_) => CONNECTS,
        "job": S::Job(
            Job::Run(_) | Job::Submit { .. } | Job::Retry { .. } | Job::Append(_)
            | Job::Release { .. } | Job::Fleet(_)
        ) => SPENDS,
        "job": S::Job(
            Job::Tasks { .. } | Job::Output(_) | Job::Fetch(_) | Job::Share { .. }
            | Job::Status { .. } | Job::Explain { .. } | Job::Plan { .. } | Job::Watch { .. }
            | Job::Events { .. } | Job::Logs(_) | Job::Hold { .. } | Job::Cancel { .. } | Job::Result { .. }
            | Job::Verify { .. } | Job::List(_) | Job::Delete { .. } | Job::RenewUrls { .. } | Job::Grant { .. }
        ) => CONNECTS,
        "notify": S::Notify(_) => CONNECTS,
        "volume": S::Volume(
            Volume::Create { .. } | Volume::List { .. } | Volume::Put { .. } | Volume::Get { .. }
            | Volume::Delete { .. }
        ) => CONNECTS,
        "storage": S::Storage(Storage::List) => CONNECTS,
        "artifact": S::Artifact(Artifact::Put { .. } | Artifact::Get { .. }) => CONNECTS,
    }
    "Models" {
        "train": S::Train(args) if args.here => STANDALONE,
        "train": S::Train(_) => SPENDS,
        "generate": S::Generate(_) => OFFLINE,
        "infer": S::Infer(args) if args.here => STANDALONE,
        "infer": S::Infer(_) => SPENDS,
        "serve": S::Serve(args) if args.served.here => STANDALONE,
        "serve": S::Serve(_) => SPENDS,
        "gateway": S::Gateway(args) if args.verb.is_none() => SPENDS,
        "gateway add": S::Gateway(args)
            if matches!(&args.verb, Some(Gateway::Add(add)) if add.served.here) => STANDALONE,
        "gateway add": S::Gateway(args) if matches!(args.verb, Some(Gateway::Add(_))) => SPENDS,
        "gateway list": S::Gateway(args) if matches!(args.verb, Some(Gateway::List)) => OFFLINE,
        "gateway set": S::Gateway(args) if matches!(args.verb, Some(Gateway::Set(_))) => OFFLINE,
        "gateway update": S::Gateway(args)
            if matches!(args.verb, Some(Gateway::Update { .. })) => CONNECTS,
        "gateway remove": S::Gateway(args)
            if matches!(args.verb, Some(Gateway::Remove { .. })) => OFFLINE,
        "gateway usage": S::Gateway(args)
            if matches!(args.verb, Some(Gateway::Usage { .. })) => OFFLINE,
        "gateway key": S::Gateway(_) => OFFLINE,
        "predict": S::Predict(_) => OFFLINE,
    }
    "Buy" {
        "market": S::Market(
            Market::Attest { .. } | Market::List(_) | Market::Book { .. } | Market::Explain { .. }
            | Market::History { .. }
        ) => CONNECTS,
        "order": S::Order(Order::Place(_) | Order::Amend { .. } | Order::Renew { .. }) => SPENDS,
        "order": S::Order(
            Order::Cancel { .. } | Order::End { .. } | Order::Explain { .. } | Order::List { .. }
        ) => CONNECTS,
        "catalog": S::Catalog(Catalog::Buy(_) | Catalog::Download { .. }) => SPENDS,
        "catalog": S::Catalog(
            Catalog::Publish(_) | Catalog::List { .. } | Catalog::Show { .. }
            | Catalog::Withdraw { .. }
        ) => CONNECTS,
    }
    "Sell" {
        "share": S::Share(_) => SERVER,
        "worker": S::Worker(args) if args.verb.is_none() => SERVER,
        "worker settings": S::Worker(args)
            if matches!(args.verb, Some(Worker::Settings)) => PLAIN_TEXT,
        "worker limit": S::Worker(args)
            if matches!(args.verb, Some(Worker::Limit { .. })) => OFFLINE,
        "worker pause": S::Worker(args)
            if matches!(args.verb, Some(Worker::Pause { .. })) => OFFLINE,
        "worker drain": S::Worker(args)
            if matches!(args.verb, Some(Worker::Drain { .. })) => OFFLINE,
        "worker resume": S::Worker(_) => OFFLINE,
        "machine": S::Machine(
            Machine::List | Machine::Enrol { .. } | Machine::Confirm { .. } | Machine::Explain { .. } | Machine::Drain { .. }
            | Machine::Resume { .. } | Machine::Lend { .. } | Machine::Borrow { .. }
            | Machine::Loans | Machine::Revoke(_)
        ) => CONNECTS,
        "offer": S::Offer(Offer::Make { .. } | Offer::Amend { .. }) => SPENDS,
        "offer": S::Offer(
            Offer::Withdraw { .. } | Offer::Suggest { .. } | Offer::Explain { .. }
            | Offer::List { .. } | Offer::Revoke(_)
        ) => CONNECTS,
        "pool": S::Pool(
            Pool::Create { .. } | Pool::Update { .. } | Pool::Join { .. } | Pool::Leave { .. }
            | Pool::List | Pool::Show { .. }
        ) => CONNECTS,
        "power replay": S::Power(Power::Replay { .. }) => OFFLINE,
        "power": S::Power(Power::List { .. } | Power::Show { .. }) => CONNECTS,
    }
    "Verify" {
        "proof make": S::Proof(Proof::Make { .. }) => CONNECTS,
        "proof show": S::Proof(Proof::Show { .. }) => OFFLINE,
        "proof verify": S::Proof(Proof::Verify { .. }) => OFFLINE,
        "dispute": S::Dispute(Dispute::Open(_) | Dispute::Reopen { .. }) => SPENDS,
        "dispute": S::Dispute(Dispute::List { .. } | Dispute::Show { .. }) => CONNECTS,
        "verify": S::Verify(_) => OFFLINE,
        "block": S::Block(
            Block::List { .. } | Block::Show { .. } | Block::Weights { .. } | Block::Receipt { .. }
        ) => CONNECTS,
        "audit": S::Audit(_) => CONNECTS,
        // The addresses of --join need not belong to the current context's cluster.
        "auditor": S::Auditor(args)
            if !args.join.is_empty() => Description { uses_current_context: false, ..CONNECTS },
        "auditor": S::Auditor(_) => CONNECTS,
    }
    "Operate" {
        "coordinator": S::Coordinator(CoordinatorArgs { verb: None, .. }) => SERVER,
        "coordinator settings": S::Coordinator(
            CoordinatorArgs { verb: Some(Coordinator::Settings), .. }
        ) => PLAIN_TEXT,
        "coordinator key": S::Coordinator(
            CoordinatorArgs { verb: Some(Coordinator::Key { .. }), .. }
        ) => OFFLINE,
        // A new cluster is bootstrapped, so no known one may take the place of the default.
        "cluster init": S::Cluster(Cluster::Init(_)) => STANDALONE,
        // The cluster is found in a data directory, and the context supplies only the key.
        "cluster invite": S::Cluster(Cluster::Invite(_))
            => Description { uses_current_context: true, ..STANDALONE },
        "cluster replace": S::Cluster(Cluster::Replace(args))
            if args.data.is_some() => Description { uses_current_context: true, ..STANDALONE },
        "cluster replace": S::Cluster(Cluster::Replace(_)) => CONNECTS,
        "cluster restore": S::Cluster(Cluster::Restore(_)) => OFFLINE,
        "cluster snapshot inspect": S::Cluster(Cluster::Snapshot(Snapshot::Inspect { .. }))
            => OFFLINE,
        "cluster snapshot restore": S::Cluster(Cluster::Snapshot(Snapshot::Restore { .. }))
            => OFFLINE,
        "cluster snapshot convert": S::Cluster(Cluster::Snapshot(Snapshot::Convert { .. }))
            => OFFLINE,
        "cluster recover": S::Cluster(Cluster::Recover(_)) => OFFLINE,
        "cluster": S::Cluster(
            Cluster::Status | Cluster::Economy { .. } | Cluster::Snapshot(Snapshot::Save { .. })
            | Cluster::Add { .. } | Cluster::Promote { .. } | Cluster::Remove { .. }
            | Cluster::Move { .. } | Cluster::TransferLeader { .. } | Cluster::Watch { .. }
            | Cluster::Evidence { .. } | Cluster::Backup(_)
        ) => CONNECTS,
        "admin": S::Admin(
            Admin::List | Admin::Approve { .. } | Admin::Withdraw { .. } | Admin::Fee { .. }
            | Admin::Role { .. } | Admin::Threshold { .. } | Admin::Limits(_)
            | Admin::Minimum { .. } | Admin::Power(_) | Admin::Disagreement { .. }
            | Admin::Stake { .. } | Admin::StoragePrice { .. } | Admin::Tolerate { .. }
            | Admin::Rewards(_)
            | Admin::Outage { .. } | Admin::Pardon { .. } | Admin::Retirement(_) | Admin::Budgets(_)
            | Admin::Blocks { .. } | Admin::Rules { .. } | Admin::Issue(_)
            | Admin::Redeem(_) | Admin::Grant { .. } | Admin::Oversight(_)
        ) => CONNECTS,
        "access": S::Access(
            Access::Add { .. } | Access::Request { .. } | Access::Update { .. } | Access::List { .. }
            | Access::Revoke { .. } | Access::Token
        ) => CONNECTS,
        "usage": S::Usage(_) => CONNECTS,
        "portal people": S::Portal(Portal::People { .. }) => OFFLINE,
        "portal": S::Portal(Portal::Serve { .. } | Portal::Erase { .. } | Portal::Readmit { .. }) => CONNECTS,
        "reserve wallet": S::Reserve(Reserve::Wallet { .. }) => OFFLINE,
        // As with `cluster init`, no known cluster may take the place of the default.
        "reserve deploy": S::Reserve(Reserve::Deploy(_)) => STANDALONE,
        "reserve status": S::Reserve(Reserve::Status { contract: Some(_), .. }) => STANDALONE,
        "reserve pause": S::Reserve(Reserve::Pause(_)) => OFFLINE,
        "reserve approve": S::Reserve(Reserve::Approve(_)) => OFFLINE,
        "reserve submit": S::Reserve(Reserve::Submit { .. }) => OFFLINE,
        "reserve": S::Reserve(
            Reserve::Send(_) | Reserve::Sweep { .. } | Reserve::Status { .. }
            | Reserve::Reconcile { .. }
        ) => CONNECTS,
        "certs": S::Certs(_) => OFFLINE,
        "relay": S::Relay(_) => CONNECTS,
        "drill publish": S::Drill(Drill::Publish { .. }) => SPENDS,
        "drill program": S::Drill(Drill::Program { .. }) => OFFLINE,
        "drill digest": S::Drill(Drill::Digest { .. }) => OFFLINE,
        "drill selftest": S::Drill(Drill::Selftest { .. }) => OFFLINE,
        "drill bench": S::Drill(Drill::Bench { .. }) => OFFLINE,
        "drill": S::Drill(Drill::Status { .. } | Drill::Explain { .. }) => CONNECTS,
        "top": S::Top { .. } => CONNECTS,
        "resend": S::Resend { .. } => SPENDS,
    }
}

impl S {
    /// Returns what the subcommand needs in order to run.
    pub(crate) fn description(&self) -> Description {
        self.row().1
    }
}

/// Returns the ids of the global options that apply to the subcommand at `path`, or `None` if the
/// table does not restrict them.
pub(super) fn global_options(path: &str) -> Option<&'static [&'static str]> {
    let mut rows = GROUPS.iter().flat_map(|group| group.rows);
    rows.find(|(known, _)| *known == path)?.1.global_options
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::args::{Cli, shape::read};
    use clap::CommandFactory as _;
    use std::ffi::OsString;

    fn row(line: &str) -> (&'static str, Description) {
        let args: Vec<OsString> = line.split(' ').map(OsString::from).collect();
        read(&args).unwrap().verb.row()
    }

    #[test]
    fn every_path_names_a_subcommand() {
        let program = Cli::command();
        for (path, _) in GROUPS.iter().flat_map(|group| group.rows) {
            let found = path.split(' ').try_fold(&program, |command, name| {
                command.get_subcommands().find(|subcommand| subcommand.get_name() == name)
            });
            assert!(found.is_some(), "there is no subcommand `{path}`");
        }
    }

    #[test]
    fn parsed_subcommands_find_their_own_rows() {
        for (line, path, description) in [
            ("job ls", "job", CONNECTS),
            ("job release x", "job", SPENDS),
            ("serve --model m", "serve", SPENDS),
            ("serve --model m --here", "serve", STANDALONE),
            ("train --model m --data d --here", "train", STANDALONE),
            ("account key", "account key", READS_KEY),
            ("worker", "worker", SERVER),
            ("worker settings", "worker settings", PLAIN_TEXT),
            ("worker resume --data d", "worker resume", OFFLINE),
            ("cluster init", "cluster init", STANDALONE),
            ("cluster snapshot inspect f", "cluster snapshot inspect", OFFLINE),
            ("cluster snapshot save f", "cluster", CONNECTS),
        ] {
            assert_eq!(row(&format!("matrixai {line}")), (path, description), "{line}");
        }
    }
}
