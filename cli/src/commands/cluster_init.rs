//! `cluster init`: builds the genesis and bootstraps the coordinators with it.

mod backing;

use super::{
    CliContext, bootstrap,
    cluster::{POLL_INTERVAL, parse_node},
    join_tokens,
};
use crate::{args::InitArgs, output};
use matrixai_client::{Error, Result, rpc::channel};
use matrixai_proto::{envelope, v1};
use matrixai_transport::Dialer;
use prost::Message as _;
use serde_json::json;
use std::time::{Duration, Instant};

/// The number of beacon rounds per epoch in a new cluster. State roots are compared once per epoch.
const EPOCH_BEATS: u32 = 8;
const MACHINE_TIMEOUT_MS: u64 = 3_000;
const VOTER_NOTICE_S_MAX: u32 = 30 * 86_400;
/// How long `cluster init` waits for the first leader.
const ELECTION_WAIT: Duration = Duration::from_secs(10);
const FAUCET_DAILY: u128 = 100_000_000_000;
const FAUCET_TOTAL: u128 = 1_000_000_000_000_000;

/// Runs `cluster init`: completes the members and administrators, and bootstraps the cluster.
pub(super) async fn run(context: &CliContext, mut args: InitArgs) -> Result<()> {
    backing::check_options(&args)?;
    let (mut dialer, mut login) = (context.dialer.clone(), None);
    if let Some(data) = &args.data {
        let members = join_tokens::initial_members(data)?;
        (args.nodes, dialer, login) = (members.nodes, members.dialer, Some(members.login));
    } else if args.nodes.is_empty() {
        args.nodes = bootstrap::discover(&context.cluster, &dialer).await?;
    }
    if args.admins.is_empty() {
        args.admins = vec![hex::encode(crate::keys::read_or_create(&context.key)?.public_key())];
        output::note(&format!(
            "administrator: the account of the key file {}",
            context.key.display()
        ));
    }
    let id = hex::encode(init(&args, &dialer).await?);
    let elected = wait_for_leader(&args, &dialer).await;
    let mut value = json!({ "cluster_id": id, "leader": elected });
    let mut text = match elected {
        Some(leader) => format!("cluster {id} is bootstrapped; node {leader} leads"),
        None => format!(
            "cluster {id} is bootstrapped, but has no leader yet: see `matrixai cluster status`"
        ),
    };
    if let Some(login) = login {
        text.push_str(&format!("\nYou and your users connect with: matrixai login '{login}'"));
        value["login"] = login.into();
    }
    output::show(context.format, &value, || text);
    Ok(())
}

/// Bootstraps a cluster by sending the same genesis to every initial member.
pub(crate) async fn init(args: &InitArgs, dialer: &Dialer) -> Result<Vec<u8>> {
    let mut genesis = genesis(args)?;
    let keys = bootstrap::read_keys(&args.founding_keys)?;
    genesis.backing = backing::read(args, &genesis.nodes, dialer).await?;
    bootstrap::bootstrap(&genesis.nodes, &genesis.encode_to_vec(), &keys, dialer).await
}

/// Waits for a newly bootstrapped cluster to elect a leader; `None` on timeout.
async fn wait_for_leader(args: &InitArgs, dialer: &Dialer) -> Option<u64> {
    let first = parse_node(1, args.nodes.first()?).ok()?;
    let mut node = v1::cluster_client::ClusterClient::new(channel(dialer, &first.grpc).ok()?);
    let started = Instant::now();
    while started.elapsed() < ELECTION_WAIT {
        if let Ok(status) = node.get_status(v1::GetStatusRequest {}).await {
            let leader = status.into_inner().leader;
            if leader != 0 {
                return Some(leader);
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    None
}

fn genesis(args: &InitArgs) -> Result<v1::Genesis> {
    let mut nodes = Vec::new();
    for (number, text) in args.nodes.iter().enumerate() {
        nodes.push(parse_node(number as u64 + 1, text)?);
    }
    let needed = matrixai_protocol::quorum::voters_min(args.tolerate);
    if args.tolerate > 0 && (nodes.len() < needed || args.admin_threshold < 2) {
        return Err(Error::usage(format!(
            "--tolerate {} needs at least {needed} coordinators, two --admin keys and an --admin-threshold of 2",
            args.tolerate
        )));
    }
    if args.voter_notice_s.is_some_and(|notice_s| notice_s > VOTER_NOTICE_S_MAX) {
        return Err(Error::usage("--voter-notice must be at most 30d"));
    }
    let mut admin_keys = Vec::new();
    for text in &args.admins {
        admin_keys.push(matrixai_client::convert::hash(text).map_err(|_| {
            Error::usage(format!("--admin {text}: a public key has 64 hex digits"))
        })?);
    }
    let r0: [u8; 32] = envelope::random()
        .map_err(|error| Error::local("generate the initial beacon value", error))?;
    let created = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    // Only a test network has a faucet, which gives out free test money.
    let (faucet_daily, faucet_total) =
        if args.test { (FAUCET_DAILY, FAUCET_TOTAL) } else { (0, 0) };
    Ok(v1::Genesis {
        format: 1,
        network: args.network.clone(),
        test_network: args.test,
        nodes,
        admin_keys,
        faucet_daily: faucet_daily.to_string(),
        faucet_total: faucet_total.to_string(),
        fee_bp: args.fee_bp,
        beat_ms: args.beat_ms,
        r0: r0.to_vec(),
        machine_timeout_ms: MACHINE_TIMEOUT_MS,
        epoch_beats: EPOCH_BEATS,
        created_ms: created.map_or(0, |elapsed| elapsed.as_millis() as u64),
        admin_threshold: args.admin_threshold,
        limits: Some(v1::Limits { storage_bytes: args.storage_quota, ..Default::default() }),
        minimum_balance: matrixai_client::money::parse_mai(&args.minimum_balance)?.to_string(),
        economy: super::economy::of_genesis(&args.economy)?,
        power: Some(super::power::policy(&args.power)),
        on_disagreement: args.on_disagreement.clone(),
        measures: !args.no_measuring,
        tolerates: args.tolerate,
        voter_notice_s: args.voter_notice_s,
        stake: matrixai_client::money::parse_mai(&args.stake)?.to_string(),
        backing: None,
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use clap::Parser as _;

    #[derive(Debug, clap::Parser)]
    struct InitOnly {
        #[command(flatten)]
        init: InitArgs,
    }

    #[test]
    fn a_network_whose_money_is_worth_something_has_no_faucet() {
        let node = format!("{}@a:1@a:2", "ab".repeat(32));
        let key = "cd".repeat(32);
        let wanted: [&str; 7] = ["init", "--node", &node, "--admin", &key, "--network", "n"];
        let of =
            |more: &[&str]| genesis(&InitOnly::parse_from(wanted.iter().chain(more)).init).unwrap();
        assert_eq!((of(&[]).faucet_daily.as_str(), of(&[]).faucet_total.as_str()), ("0", "0"));
        assert!(of(&["--test"]).faucet_total.parse::<u128>().unwrap() > 0);
    }
}
