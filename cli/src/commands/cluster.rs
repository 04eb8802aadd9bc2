//! The `cluster` subcommands: bootstrap, status, membership changes and the event feed.

use super::{CliContext, admin};
use crate::{
    args::{ClusterCommand, ReplaceArgs, SnapshotCommand},
    output,
};
use matrixai_client::{
    Client, Error, Result, Signer, duration,
    format::{count, short_id},
    rpc::{channel, refused},
};
#[cfg(coordinator)]
use matrixai_coordinator::certification::verify_equivocation;
use matrixai_proto::{
    envelope,
    v1::{self, admin_action::Kind as Action},
};
use matrixai_protocol::calendar::SKEW_MS_MAX;
use prost::Message as _;
use serde_json::{Value, json};
use std::time::{Duration, Instant};

/// The timeout of a leadership transfer.
const TRANSFER_WAIT: Duration = Duration::from_secs(10);
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A coordinator that has not been heard from for this long is shown as down.
const DOWN_AFTER_MS: u64 = 3_000;

pub(crate) async fn run(context: &CliContext, subcommand: ClusterCommand) -> Result<()> {
    match subcommand {
        ClusterCommand::Init(args) => {
            with_coordinator!(super::cluster_init::run(context, *args).await)
        }
        ClusterCommand::Invite(args) => {
            with_coordinator!(super::join_tokens::invite(context, &args).await)
        }
        ClusterCommand::Status => status(context).await,
        ClusterCommand::Economy { reference } => super::economy::show(context, reference).await,
        ClusterCommand::Backup(args) => with_coordinator!(super::backup::save(context, args).await),
        ClusterCommand::Restore(args) => {
            with_coordinator!(super::backup::restore(context, args).await)
        }
        ClusterCommand::Snapshot(SnapshotCommand::Inspect { file }) if file.is_dir() => {
            with_coordinator!(super::backup::inspect(context, &file).await)
        }
        ClusterCommand::Snapshot(subcommand) => {
            with_coordinator!(super::snapshot::run(context, subcommand).await)
        }
        ClusterCommand::Add { node } => {
            let v1::GenesisNode { key, grpc, web, .. } = parse_node(0, &node)?;
            admin::propose(context, Action::AddNode(v1::AddNode { key, grpc, web })).await
        }
        ClusterCommand::Promote { node } => {
            admin::propose(context, Action::PromoteNode(v1::PromoteNode { node })).await
        }
        ClusterCommand::Remove { node } => {
            admin::propose(context, Action::RemoveNode(v1::RemoveNode { node })).await
        }
        ClusterCommand::Replace(ReplaceArgs { node, data: Some(data), .. }) => {
            with_coordinator!(super::join_tokens::replace(context, &data, node).await)
        }
        ClusterCommand::Replace(ReplaceArgs { node, new, data: None }) => {
            let new = parse_node(0, &new.unwrap_or_default())?;
            replace(context, (&context.client().await?, &context.signer()?), node, new).await
        }
        ClusterCommand::Move { node, grpc, web } => {
            admin::propose(context, Action::SetNodeAddress(v1::SetNodeAddress { node, grpc, web }))
                .await
        }
        ClusterCommand::TransferLeader { node } => transfer_leader(context, node).await,
        ClusterCommand::Evidence { out } => {
            with_coordinator!(super::recovery::save_evidence(context, &out).await)
        }
        ClusterCommand::Recover(args) => {
            with_coordinator!(super::recovery::recover(context, &args))
        }
        ClusterCommand::Watch { from } => watch(context, from).await,
    }
}

/// Parses `NODE_KEY@GRPC@WEB`, as printed in a coordinator's ready line.
pub(crate) fn parse_node(id: u64, text: &str) -> Result<v1::GenesisNode> {
    let mut parts = text.split('@');
    let invalid = || {
        Error::usage(format!(
            "{text}: expected NODE_KEY@GRPC@WEB, each address as HOST:PORT, as printed in the \
             coordinator's ready line"
        ))
    };
    let key = parts.next().ok_or_else(invalid)?;
    let key = matrixai_client::convert::hash(key).map_err(|_| {
        Error::usage(format!("{text}: {key:?} is not a node key, which has 64 hex digits"))
    })?;
    let grpc = parts.next().filter(|address| address.contains(':')).ok_or_else(invalid)?.to_owned();
    let web = parts.next().filter(|address| address.contains(':')).ok_or_else(invalid)?.to_owned();
    Ok(v1::GenesisNode { id, key, grpc, web })
}

/// Proposes that a new coordinator replaces a voter.
pub(super) async fn replace(
    context: &CliContext,
    (client, signer): (&Client, &Signer),
    node: u64,
    v1::GenesisNode { key, grpc, web, .. }: v1::GenesisNode,
) -> Result<()> {
    let action = Action::ReplaceNode(v1::ReplaceNode { node, key, grpc, web });
    let proposal = admin::submit_proposal(client, signer, action).await?;
    admin::print_status(context, client, &proposal).await?;
    output::note(&format!(
        "Node {node} is removed once the new coordinator votes. `matrixai cluster status` \
         lists both until then."
    ));
    Ok(())
}

/// Asks the leader to transfer leadership to node `to`, and waits until that node leads.
async fn transfer_leader(context: &CliContext, to: u64) -> Result<()> {
    let (client, signer) = (context.client().await?, context.signer()?);
    let started = Instant::now();
    loop {
        let status = client.status().await?;
        if status.leader == to {
            output::show(context.format, &json!({ "leader": to }), || format!("node {to} leads"));
            return Ok(());
        }
        if started.elapsed() > TRANSFER_WAIT {
            return Err(Error::refused(format!(
                "node {} still leads: check that node {to} is a voter and has caught up with the \
                 log",
                status.leader
            )));
        }
        if status.leader != 0 {
            let payload = v1::TransferClaim { to }.encode_to_vec();
            let claim = Some(client.seal(&signer, envelope::TRANSFER_LEADER, payload).await?);
            let mut leader = v1::cluster_client::ClusterClient::new(channel(
                &context.dialer,
                &status.leader_grpc,
            )?);
            match leader.transfer_leader(v1::TransferLeaderRequest { claim }).await {
                Ok(_) => {}
                // The node has just lost leadership, so try again.
                Err(status)
                    if matches!(status.code(), tonic::Code::Unavailable | tonic::Code::Aborted) => {
                }
                Err(status) => return Err(refused(&status)),
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn status(context: &CliContext) -> Result<()> {
    let status = context.client().await?.status().await?;
    let nodes: Vec<_> = status.nodes.iter().map(|node| {
        json!({ "node": node.id, "grpc": node.grpc, "web": node.web, "heard_ms": node.heard_ms, "leader": node.id == status.leader,
            "standing": node.standing, "rules_version": node.rules_version, "matched": node.matched, "lag": node.lag,
            "answers": is_responsive(&status, node), "promotion_ms": (node.promotion_ms > 0).then_some(node.promotion_ms),
            "equivocated": has_equivocated(&status, node) })
    }).collect();
    let roots: Vec<_> = status.roots.iter().map(|root| {
        json!({ "node": root.node, "epoch": root.epoch, "index": root.index, "root": hex::encode(&root.root) })
    }).collect();
    let value = json!({
        "cluster_id": hex::encode(&status.cluster_id), "node": status.node, "role": status.role, "leader": status.leader,
        "term": status.term, "committed": status.committed, "applied": status.applied, "now_ms": status.now_ms, "behind": status.behind,
        "clock_ms": status.clock_ms, "tolerates": status.tolerates,
        "version": status.version, "rules_version": status.rules_version, "rules_supported": status.rules_supported,
        "nodes": nodes, "roots": roots, "log_first": status.log_first,
        "snapshot": status.snapshot, "notice": status.notice,
        "full_folders": status.full_folders.iter()
            .map(|full| json!({ "path": full.path, "needed_bytes": full.needed_bytes })).collect::<Vec<_>>(),
        "disk_full": status.disk_full.as_ref().map(|full| json!({ "path": full.path, "needed_bytes": full.needed_bytes })),
    });
    output::show(context.format, &value, || {
        let rows: Vec<Vec<String>> = status
            .nodes
            .iter()
            .map(|node| {
                let heard = match node.heard_ms {
                    _ if node.id == status.node => "itself".to_owned(),
                    u64::MAX => "down, never heard".to_owned(),
                    ms if ms >= DOWN_AFTER_MS => {
                        format!("down for {}", duration::format_approx(ms / 1_000))
                    }
                    ms => format!("{ms} ms ago"),
                };
                let role = if node.id == status.leader { "leader" } else { node.standing.as_str() };
                // Only the leader knows the other members' replication lag.
                let lag =
                    if status.leader == status.node { node.lag.to_string() } else { String::new() };
                vec![
                    node.id.to_string(),
                    role.to_owned(),
                    node.grpc.clone(),
                    node.web.clone(),
                    heard,
                    lag,
                ]
            })
            .collect();
        let mut text = format!(
            "{}\ncluster {}\nterm {}, committed {}, applied {}, log from {}, snapshot of {} \
             (asked node {})\n\n",
            health(&status),
            hex::encode(&status.cluster_id),
            status.term,
            status.committed,
            status.applied,
            status.log_first,
            status.snapshot,
            status.node
        );
        if !status.notice.is_empty() {
            text.push_str(&format!("NOTE: {}\n\n", status.notice));
        }
        text.push_str(&tolerance_text(&status));
        match &status.disk_full {
            None => {}
            Some(full) if full.needed_bytes == 0 => text.push_str(&format!(
                "NO FILE DESCRIPTOR IS LEFT for {}; this coordinator cannot lead or acknowledge \
                 until some files or connections are closed\n\n",
                full.path
            )),
            Some(full) => text.push_str(&format!(
                "THE DISK IS FULL: {} needs {} bytes; this coordinator cannot lead or acknowledge \
                 until disk space is freed\n\n",
                full.path, full.needed_bytes
            )),
        }
        if let Some(warning) = clock_skew_warning(&status) {
            text.push_str(&warning);
        }
        for full in &status.full_folders {
            text.push_str(&format!(
                "NOT ENOUGH DISK SPACE: {} waits for {} bytes\n",
                full.path, full.needed_bytes
            ));
        }
        text.push_str(&output::table(&["node", "role", "gRPC", "web", "heard", "lag"], &rows));
        for root in &status.roots {
            text.push_str(&format!(
                "root of node {} at entry {}: {}\n",
                root.node,
                root.index,
                hex::encode(&root.root)
            ));
        }
        text
    });
    Ok(())
}

/// Whether the queried coordinator holds a valid proof that a member has signed two entries for one position.
#[cfg(coordinator)]
fn has_equivocated(status: &v1::GetStatusReply, node: &v1::NodeStatus) -> bool {
    status
        .equivocations
        .iter()
        .any(|proof| proof.key == node.key && verify_equivocation(proof).is_ok())
}

/// A build without the coordinator cannot verify a proof, and an unverified one must not accuse anybody.
#[cfg(not(coordinator))]
fn has_equivocated(_: &v1::GetStatusReply, _: &v1::NodeStatus) -> bool {
    false
}

/// Describes how many dishonest coordinators are tolerated, which are convicted, and which are about to vote.
fn tolerance_text(status: &v1::GetStatusReply) -> String {
    let mut text = format!(
        "The ledger tolerates {}.\n",
        count(status.tolerates.into(), "dishonest coordinator")
    );
    if cfg!(not(coordinator)) && !status.equivocations.is_empty() {
        text.push_str("The coordinator claims to have evidence of a lie, which only a full build on Linux can verify.\n");
    }
    for node in &status.nodes {
        if has_equivocated(status, node) {
            text.push_str(&format!(
                "NODE {} HAS LIED: `matrixai cluster evidence` saves the proof.\n",
                node.id
            ));
        }
        if node.promotion_ms > 0 {
            let left =
                duration::format_approx(node.promotion_ms.saturating_sub(status.now_ms) / 1_000);
            text.push_str(&format!("Node {} becomes a voter in {left}.\n", node.id));
        }
    }
    text + "\n"
}

/// Whether the queried coordinator has heard from a member recently.
fn is_responsive(status: &v1::GetStatusReply, node: &v1::NodeStatus) -> bool {
    node.id == status.node || node.heard_ms < DOWN_AFTER_MS
}

/// Summarises how many voters are responsive and how many more may fail before the quorum is lost.
fn health(status: &v1::GetStatusReply) -> String {
    // Learners do not vote, so they do not count towards the quorum.
    let voters: Vec<_> = status
        .nodes
        .iter()
        .filter(|node| matches!(node.standing.as_str(), "voter" | "leaving"))
        .collect();
    let responsive = voters.iter().filter(|node| is_responsive(status, node)).count();
    let needed = matrixai_protocol::quorum::certifying(voters.len(), status.tolerates);
    let tolerance = match responsive.checked_sub(needed) {
        None => format!("no command can be committed until {needed} answer"),
        Some(0) => "another failure would stop the cluster".to_owned(),
        Some(1) => "one more may fail".to_owned(),
        Some(spare) => format!("{spare} more may fail"),
    };
    let verb_form = if responsive == 1 { "answers" } else { "answer" };
    format!(
        "{responsive} of {} {verb_form}; {tolerance}",
        count(voters.len() as u64, "coordinator")
    )
}

/// Returns a warning if the ledger time and the queried coordinator's clock are far apart.
fn clock_skew_warning(status: &v1::GetStatusReply) -> Option<String> {
    let (ledger_ms, clock_ms) = (status.now_ms, status.clock_ms);
    if status.behind || clock_ms == 0 || ledger_ms.abs_diff(clock_ms) <= SKEW_MS_MAX {
        return None;
    }
    let minutes = ledger_ms.abs_diff(clock_ms) / 60_000;
    let (side, rate) =
        if ledger_ms > clock_ms { ("ahead of", "half") } else { ("behind", "twice") };
    Some(format!(
        "THE CLOCKS ARE APART: the ledger's time is {minutes} min {side} the clock of node {}. If \
         most coordinators' clocks agree with this one, ledger time converges on them by running \
         at {rate} their rate, and so do rentals. If only this clock differs, correct it\n\n",
        status.node
    ))
}

async fn watch(context: &CliContext, from: u64) -> Result<()> {
    let client = context.client().await?;
    let mut next = from;
    loop {
        let request = v1::WatchEventsRequest { from_index: next };
        let mut stream =
            matrixai_client::ask!(client, cluster_client::ClusterClient.watch_events, request)?;
        while let Ok(Some(event)) = stream.message().await {
            next = event.index.saturating_add(1);
            output::show(context.format, &event_value(&event), || event_text(&event));
        }
    }
}

pub(super) fn event_value(event: &v1::Event) -> Value {
    json!({
        "index": event.index, "now_ms": event.now_ms, "kind": event.kind,
        "subject": hex::encode(&event.subject), "text": event.text,
    })
}

pub(super) fn event_text(event: &v1::Event) -> String {
    format!("{:>8}  {:<18} {}  {}", event.index, event.kind, short_id(&event.subject), event.text)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn the_health_of_a_cluster_is_how_many_more_may_fail() {
        let of = |heard_ms: &[u64]| {
            let node = |(id, heard_ms): (u64, &u64)| v1::NodeStatus {
                id,
                heard_ms: *heard_ms,
                standing: "voter".to_owned(),
                ..v1::NodeStatus::default()
            };
            health(&v1::GetStatusReply {
                node: 1,
                nodes: (1..).zip(heard_ms).map(node).collect(),
                ..v1::GetStatusReply::default()
            })
        };
        assert_eq!(of(&[0, 10, 20]), "3 of 3 coordinators answer; one more may fail");
        assert_eq!(
            of(&[0, 45_048, 20]),
            "2 of 3 coordinators answer; another failure would stop the cluster"
        );
        assert_eq!(
            of(&[0, 45_048, u64::MAX]),
            "1 of 3 coordinators answers; no command can be committed until 2 answer"
        );
        assert_eq!(of(&[0]), "1 of 1 coordinator answers; another failure would stop the cluster");
        assert_eq!(of(&[0, 1, 1, 1, 1]), "5 of 5 coordinators answer; 2 more may fail");
    }
}
