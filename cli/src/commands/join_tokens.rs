//! The operator's side of join tokens: `cluster invite`, `cluster replace --data`, and the members for
//! `cluster init --data`. All of them read the issuer's data directory, so only someone with access to the
//! CA's key can use them.

use super::{CliContext, admin, cluster};
use crate::{args::InviteArgs, output, terminal};
use matrixai_client::{Client, Error, ErrorKind, Result, Signer, convert, duration, rpc};
use matrixai_coordinator::tokens::{JoinToken, NodeAddresses, TokenError, TokenStore};
use matrixai_proto::v1::{self, admin_action::Kind as Action, cluster_client::ClusterClient};
use matrixai_transport::Dialer;
use serde_json::json;
use std::{
    path::Path,
    time::{Duration, Instant, SystemTime},
};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The time within which an added coordinator must start to replicate the log.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(120);

/// The time for which the token of `cluster replace` is valid, in seconds.
const REPLACEMENT_VALID_S: u64 = 3_600;

/// The coordinators of a cluster that is about to be bootstrapped.
#[derive(Debug)]
pub(super) struct InitialMembers {
    /// Each coordinator as `NODE_KEY@GRPC@WEB`.
    pub(super) nodes: Vec<String>,
    /// A dialer that trusts the cluster's CA.
    pub(super) dialer: Dialer,
    /// The `ADDRESS#FINGERPRINT` for `login`.
    pub(super) login: String,
}

/// Returns the issuer in a data directory and the coordinators that used its tokens.
///
/// # Errors
/// Fails if the cluster exists already, or if some of its coordinators have not joined yet.
pub(super) fn initial_members(data: &Path) -> Result<InitialMembers> {
    let store = TokenStore::open(data).map_err(convert_error)?;
    if store.is_bootstrapped() {
        return Err(Error::refused("the cluster is already bootstrapped")
            .with_hint(": `matrixai cluster invite` adds a coordinator to it"));
    }
    let (issuer, nodes) = (store.issuer(), store.coordinators().map_err(convert_error)?);
    if nodes.len() < issuer.cluster_size {
        return Err(Error::refused(format!(
            "only {} of the {} coordinators have joined",
            nodes.len(),
            issuer.cluster_size
        ))
        .with_hint(
            ": start the others with --token, or restart the first one with a smaller \
             --new-cluster N",
        ));
    }
    for (number, node) in (1..).zip(&nodes) {
        output::note(&format!("coordinator {number}: {node}"));
    }
    let addresses: Vec<&str> = nodes.iter().map(|node| node.grpc.as_str()).collect();
    Ok(InitialMembers {
        nodes: nodes.iter().map(NodeAddresses::to_string).collect(),
        dialer: rpc::dialer(Some(&issuer.ca))?,
        login: format!("{}#{}", addresses.join(","), hex::encode(issuer.fingerprint)),
    })
}

/// Prints a join token and, in a running cluster, makes the coordinator that uses it a voter.
pub(super) async fn invite(context: &CliContext, args: &InviteArgs) -> Result<()> {
    let store = TokenStore::open(&args.data).map_err(convert_error)?;
    // The key is checked first, so that no token is issued that this command cannot complete.
    let waits = store.is_bootstrapped() && !args.no_wait;
    let hint = ": give an administrator's key with --key, or only print a token with --no-wait";
    let proposer =
        if waits { Some(connect_as_proposer(context, &store, hint).await?) } else { None };
    let (token, expires_ms) = print_token(context, &store, args.valid_s)?;
    let Some((client, signer)) = proposer else { return Ok(()) };
    let node = wait_for_use(&store, &token, expires_ms).await?;
    admit(context, (&client, &signer), node).await
}

/// Prints a join token, and proposes that the coordinator that uses it replaces a voter.
pub(super) async fn replace(context: &CliContext, data: &Path, node: u64) -> Result<()> {
    let store = TokenStore::open(data).map_err(convert_error)?;
    let hint = ": give an administrator's key with --key";
    let (client, signer) = connect_as_proposer(context, &store, hint).await?;
    if !client.policy().await?.nodes.iter().any(|of| of.id == node && of.standing == "voter") {
        return Err(Error::refused(format!("node {node} is not a voter"))
            .with_hint(": `matrixai cluster status` shows the node numbers"));
    }
    let (token, expires_ms) = print_token(context, &store, REPLACEMENT_VALID_S)?;
    let new = wait_for_use(&store, &token, expires_ms).await?;
    cluster::replace(context, (&client, &signer), node, cluster::parse_node(0, &new.to_string())?)
        .await
}

/// Issues and prints a token, and returns it with the wall clock time of its expiry, in ms.
fn print_token(context: &CliContext, store: &TokenStore, valid_s: u64) -> Result<(JoinToken, u64)> {
    let expires_ms = wall_ms().saturating_add(valid_s.saturating_mul(1_000));
    let token = store.issue(Duration::from_secs(valid_s), wall_ms()).map_err(convert_error)?;
    let text = token.reveal();
    output::show(context.format, &json!({ "token": text }), || text.clone());
    output::note(&format!(
        "Start the new coordinator with `matrixai coordinator --token TOKEN` and its own --data, \
         --grpc and --web. The token works once, and expires in {}.",
        duration::format_exact(valid_s)
    ));
    Ok((token, expires_ms))
}

/// Connects to the issuer, and checks that the user's key may propose membership changes.
async fn connect_as_proposer(
    context: &CliContext,
    store: &TokenStore,
    hint: &'static str,
) -> Result<(Client, Signer)> {
    let signer = crate::keys::read(&context.key).map_err(|error| error.with_hint(hint))?;
    let issuer = store.issuer();
    let dialer = rpc::dialer(Some(&issuer.ca))?;
    let client = terminal::connect(std::slice::from_ref(&issuer.node.grpc), dialer).await?;
    let (account, policy) = (client.own_account(&signer).await?, client.policy().await?);
    if !policy.admins.contains(&account) && !policy.operators.contains(&account) {
        let key = context.key.display();
        return Err(Error::refused(format!("the account of {key} may not add coordinators"))
            .with_hint(hint));
    }
    Ok((client.with_acknowledgements(context.acknowledgements.clone()), signer))
}

async fn wait_for_use(
    store: &TokenStore,
    token: &JoinToken,
    expires_ms: u64,
) -> Result<NodeAddresses> {
    output::note("This command waits for that coordinator, and then adds it to the cluster.");
    loop {
        let has_expired = wall_ms() > expires_ms;
        match store.user_of(token).map_err(convert_error)? {
            Some(node) => {
                output::note(&format!("The coordinator {node} has used the token."));
                return Ok(node);
            }
            None if has_expired => return Err(Error::refused("the join token expired unused")),
            None => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

/// Adds and promotes a coordinator, as far as the approval of one key is enough.
async fn admit(
    context: &CliContext,
    (client, signer): (&Client, &Signer),
    NodeAddresses { key, grpc, web }: NodeAddresses,
) -> Result<()> {
    let key = convert::hash(&key)?;
    let report = |node: u64, result: &str, text: &str| -> Result<()> {
        output::show(context.format, &json!({ "result": result, "node": node }), || {
            format!("node {node} {text}")
        });
        Ok(())
    };
    if let Some(member) = find_member(&client.policy().await?, &key) {
        return report(member.id, "renewed", "is already a member, and has a new certificate");
    }
    let add = Action::AddNode(v1::AddNode { key: key.clone(), grpc, web });
    let proposal = admin::submit_proposal(client, signer, add).await?;
    let started = Instant::now();
    let node = loop {
        let policy = client.policy().await?;
        let Some(member) = find_member(&policy, &key) else {
            output::note("After the approval, promote the node with `matrixai cluster promote`.");
            return admin::print_status(context, client, &proposal).await;
        };
        // An unreachable voter would count against the majority for beacon rounds.
        if member.rules_version >= policy.rules_version && is_replicating(client, member.id).await?
        {
            break member.id;
        }
        if started.elapsed() > REPLICATION_TIMEOUT {
            let node = member.id;
            let reason =
                format!("node {node} was added as a learner, but does not receive the log");
            return Err(Error::new(ErrorKind::Unreachable, reason).with_hint(format!(
                ": check that the other coordinators can reach {}, and then run `matrixai cluster \
                 promote {node}`",
                member.grpc
            )));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    admin::submit_proposal(client, signer, Action::PromoteNode(v1::PromoteNode { node })).await?;
    report(node, "promoted", "has joined the cluster as a voter")
}

/// Whether a node has acknowledged any of the log. Only the leader knows that, so the answer is
/// `false` while the leader cannot be asked.
async fn is_replicating(client: &Client, node: u64) -> Result<bool> {
    let Ok(leader) = client.channel(&client.status().await?.leader_grpc) else { return Ok(false) };
    let status = ClusterClient::new(leader).get_status(v1::GetStatusRequest {}).await;
    let members = status.map(|status| status.into_inner().nodes).unwrap_or_default();
    Ok(members.iter().any(|member| member.id == node && member.matched > 0))
}

fn find_member<'a>(policy: &'a v1::GetPolicyReply, key: &[u8]) -> Option<&'a v1::PolicyNode> {
    policy.nodes.iter().find(|node| node.key == key && node.standing != "removed")
}

fn wall_ms() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().map_or(0, |elapsed| elapsed.as_millis() as u64)
}

fn convert_error(error: TokenError) -> Error {
    match error {
        TokenError::Refused(reason) => Error::usage(reason),
        TokenError::DataDir(_) | TokenError::Certificate(_) => {
            Error::new(ErrorKind::Local, error.to_string())
        }
    }
}
