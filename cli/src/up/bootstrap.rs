//! Starts the coordinators of `up` and bootstraps their cluster, or reuses it on a later run.

use super::{
    children::{Children, ReadyLine},
    participants::administrators,
};
use crate::{
    args::{BackingArgs, BlockPolicyArgs, EconomyArgs, InitArgs, PowerPolicyArgs},
    commands::{self, cluster},
};
use matrixai_client::{
    Error, Result,
    rpc::{channel, refused},
};
use matrixai_proto::v1::{self, cluster_client::ClusterClient};
use matrixai_transport::Dialer;
use std::path::Path;

const FEE_BP: u32 = 100;
/// The beacon interval. Each random selection waits two beacon rounds and a receipt waits about ten
/// for its block, so a short interval speeds up the first run.
const BEAT_MS: u64 = 250;
/// The emission per two-second epoch, in MAI. It halves every week, and all of it rewards blocks.
const EMISSION: &str = "0.0005";
const HALVING_EPOCHS: u64 = 302_400;
const BLOCK_BP: u32 = 10_000;
/// The deposit that is locked for each machine of the local cluster, in MAI.
const STAKE: &str = "0.001";

/// The running coordinators of the local cluster.
#[derive(Debug)]
pub(super) struct Quorum {
    members: Vec<ReadyLine>,
}

impl Quorum {
    /// Whether an earlier run has bootstrapped the cluster.
    pub(super) fn is_restarted(&self) -> bool {
        self.members.iter().any(|member| member.cluster_id.is_some())
    }

    pub(super) fn grpc(&self) -> Vec<String> {
        self.members.iter().map(|member| member.grpc.clone()).collect()
    }

    pub(super) fn web(&self) -> Vec<String> {
        self.members.iter().map(|member| format!("http://{}/", member.web)).collect()
    }
}

/// Returns the number of coordinators of a local cluster that tolerates this many dishonest ones.
pub(super) fn coordinators(tolerates: u32) -> usize {
    matrixai_protocol::quorum::voters_min(tolerates).max(3)
}

/// Returns the tolerance of the cluster that an earlier run has left in `home`, or else the wanted one.
pub(super) fn tolerance(home: &Path, wanted: Option<u32>) -> Result<u32> {
    let genesis = std::fs::read(home.join("coordinator-1/data/genesis")).ok();
    let genesis =
        genesis.and_then(|bytes| matrixai_proto::bounded::decode::<v1::Genesis>(&bytes).ok());
    match (genesis.map(|genesis| genesis.tolerates), wanted) {
        (Some(found), Some(wanted)) if found != wanted => Err(Error::usage(format!(
            "the cluster in {} was created with --tolerate {found}: use another --data directory",
            home.display()
        ))),
        (found, wanted) => Ok(found.or(wanted).unwrap_or(0)),
    }
}

/// The window in which a buyer can challenge a result, in seconds. It is the default of `cluster init`.
const DISPUTE_S: u64 = 3_600;

/// Starts the coordinators, and bootstraps their cluster unless they already belong to one.
pub(super) async fn start(home: &Path, tolerates: u32, children: &mut Children) -> Result<Quorum> {
    let mut starting = Vec::new();
    for number in 1..=coordinators(tolerates) {
        let name = format!("coordinator-{number}");
        let args =
            ["coordinator", "--data", "data", "--grpc", "127.0.0.1:0", "--web", "127.0.0.1:0"]
                .map(str::to_owned);
        starting.push(children.start(&name, &home.join(&name), &args, &[])?);
    }
    let members = futures::future::try_join_all(starting).await?;
    let admins = administrators(home, tolerates)?;
    match members.iter().find(|member| member.cluster_id.is_some()) {
        None => {
            let args = InitArgs {
                data: None,
                storage_quota: matrixai_client::sizes::bytes(crate::args::STORAGE_QUOTA_DEFAULT)
                    .map_err(matrixai_client::Error::usage)?,
                nodes: members
                    .iter()
                    .map(|member| format!("{}@{}@{}", member.node_key, member.grpc, member.web))
                    .collect(),
                founding_keys: Vec::new(),
                admins: admins.iter().map(|admin| hex::encode(admin.public_key())).collect(),
                network: "matrixai-up".to_owned(),
                test: true,
                fee_bp: FEE_BP,
                beat_ms: BEAT_MS,
                admin_threshold: admins.len() as u32,
                tolerate: tolerates,
                voter_notice_s: None,
                minimum_balance: "0".to_owned(),
                stake: STAKE.to_owned(),
                power: PowerPolicyArgs::default(),
                on_disagreement: "all_lose".to_owned(),
                no_measuring: false,
                economy: EconomyArgs {
                    emission: Some(EMISSION.to_owned()),
                    halving_epochs: HALVING_EPOCHS,
                    dispute_s: DISPUTE_S,
                    blocks: BlockPolicyArgs { block_bp: BLOCK_BP, block_epochs: 1 },
                    ..EconomyArgs::default()
                },
                backing: BackingArgs::default(),
            };
            crate::commands::cluster_init::init(&args, &Dialer::default()).await?;
        }
        Some(bootstrapped) => finish_bootstrap(bootstrapped, &members).await?,
    }
    Ok(Quorum { members })
}

/// Completes a bootstrap that was interrupted between two `Init` calls, by sending the same genesis
/// to the remaining coordinators.
async fn finish_bootstrap(bootstrapped: &ReadyLine, members: &[ReadyLine]) -> Result<()> {
    let remaining: Vec<&ReadyLine> =
        members.iter().filter(|member| member.cluster_id.is_none()).collect();
    if remaining.is_empty() {
        return Ok(());
    }
    let reply = ClusterClient::new(channel(&Dialer::default(), &bootstrapped.grpc)?)
        .get_genesis(v1::GetGenesisRequest {})
        .await;
    let genesis = reply.map_err(|status| refused(&status))?.into_inner().genesis;
    let remaining = remaining.into_iter().map(|member| {
        let named = format!("{}@{}@{}", member.node_key, member.grpc, member.web);
        cluster::parse_node(0, &named)
    });
    let remaining = remaining.collect::<Result<Vec<_>>>()?;
    commands::bootstrap::bootstrap(&remaining, &genesis, &[], &Dialer::default()).await.map(|_| ())
}
