//! The `auditor` subcommand: follows every coordinator's log without voting, and exits with a proof
//! if two signed statements contradict each other.

mod claims;
mod sources;

use super::{
    CliContext, artifact,
    audit::{live, replay},
    block::dispute,
};
use crate::{args::AuditorArgs, output};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use claims::SavedAcknowledgements;
use matrixai_client::{Client, Error, ErrorKind, Result, ask, format::count};
use matrixai_coordinator::{
    auditor::following::{FollowError, LogFollower},
    witness,
};
use matrixai_proto::v1;
use prost::Message as _;
use serde_json::{Value, json};
use sources::Sources;
use std::{path::Path, time::Duration};

/// The interval at which the auditor polls the coordinators once it has caught up with the log.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) async fn run(mut context: CliContext, args: AuditorArgs) -> Result<()> {
    if !args.join.is_empty() {
        context.cluster.clone_from(&args.join);
    }
    // Check now that proofs can be written, because the evidence might not be available a second
    // time.
    let writable = std::fs::create_dir_all(&args.out)
        .and_then(|()| Ok(rustix::fs::access(&args.out, rustix::fs::Access::WRITE_OK)?));
    writable.map_err(|error| Error::local(&format!("write to {}", args.out.display()), error))?;
    let mut claims = SavedAcknowledgements::open(context.acknowledgements.clone())?;
    let client = crate::terminal::connect(&context.cluster, context.dialer.clone()).await?;
    let mut follower = new_follower(&client, &args).await?;
    let (mut sources, mut following) = (Sources::of(&client).await?, false);
    loop {
        let round = sources.poll(&mut follower).await;
        for block in follower.take_disputed() {
            save_disputed_block(&follower, &block, &args.out)?;
        }
        let finding = match round.finding {
            None => claims.check(&follower, &sources, round.caught_up).await?,
            finding => finding,
        };
        if let Some(finding) = finding {
            return report_finding(&context, &args.out, (&follower, &sources), finding).await;
        }
        if !round.caught_up {
            output::note(&format!("checked up to entry {}", follower.auditor().next_index() - 1));
            continue;
        }
        if args.exit && round.responders == 0 {
            return Err(Error::new(ErrorKind::Unreachable, "no coordinator sends its signed log"));
        }
        if round.responders > 0 && !std::mem::replace(&mut following, true) {
            let (value, text) = status(&follower, round.responders, &claims);
            output::show(context.format, &value, || text);
        }
        if args.exit {
            return Ok(());
        }
        sources.update_members(&client, &follower);
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn new_follower(client: &Client, args: &AuditorArgs) -> Result<LogFollower> {
    let genesis =
        ask!(client, cluster_client::ClusterClient.get_genesis, v1::GetGenesisRequest {})?.genesis;
    // Prefix the path, so that a file named `genesis` or a number is still read as a file.
    let from = args.from.as_ref().map(|path| Path::new(".").join(path).display().to_string());
    let mut auditor = replay::new_auditor(from.as_deref().unwrap_or("genesis"), &genesis)?;
    let found = *auditor.state().cluster_id();
    if let Some(wanted) = args.cluster_id.filter(|wanted| *wanted != found) {
        return Err(Error::refused(format!(
            "the coordinators belong to cluster {}, not to the expected cluster {}",
            hex::encode(found),
            hex::encode(wanted)
        )));
    }
    for start in live::archive_starts(client).await {
        auditor = auditor.starting_after(start);
    }
    Ok(LogFollower::new(auditor))
}

fn status(
    follower: &LogFollower,
    responders: usize,
    claims: &SavedAcknowledgements,
) -> (Value, String) {
    let (state, (held, ahead)) = (follower.auditor().state(), claims.counts());
    let (cluster, index) = (hex::encode(state.cluster_id()), follower.auditor().next_index() - 1);
    let value = json!({
        "cluster_id": cluster, "index": index, "coordinators": responders, "acknowledgements": held, "acknowledgements_ahead": ahead,
        "lie": null,
    });
    let mut text = format!(
        "Cluster {cluster}: entries up to {index} replay to the results that {} signed.",
        count(responders as u64, "coordinator")
    );
    if held + ahead > 0 {
        text += &format!(
            " Acknowledgements: {held} are in the log, {ahead} could not be compared yet."
        );
    }
    (value, text)
}

fn save_disputed_block(follower: &LogFollower, block: &v1::Block, folder: &Path) -> Result<()> {
    let number = block.header.as_ref().map_or(0, |header| header.number);
    let file = folder.join(format!("block-{number}.json"));
    dispute::write(&follower.auditor().state().genesis_config().bytes, block, &file)?;
    output::note(&format!(
        "a writer disputes block {number}: run `matrixai audit block {}` to determine who is right",
        file.display()
    ));
    Ok(())
}

/// Reports a finding, and writes a proof if two signed statements contradict each other.
async fn report_finding(
    context: &CliContext,
    folder: &Path,
    (follower, sources): (&LogFollower, &Sources),
    finding: FollowError,
) -> Result<()> {
    let unproven = |value: Value, what: String| {
        let error = Error::refused(format!(
            "{what}; no proof can be written, because no responding coordinator has signed a \
             conflicting statement"
        ));
        context.print_result(value, Err(error.named("difference")), || {
            "the log failed the audit".to_owned()
        })
    };
    let both = match finding {
        FollowError::Contradiction(both) if both.iter().any(|side| side.entry.is_none()) => *both,
        FollowError::Contradiction(both) => sources.with_decisions(*both, follower).await,
        FollowError::Outcomes(index) => {
            match sources.find_double_execution(index, follower).await {
                Some(both) => both,
                None => {
                    return unproven(
                        json!({ "index": index }),
                        format!(
                            "replaying entry {index} gives different outcomes than were signed"
                        ),
                    );
                }
            }
        }
        FollowError::Difference(found) => {
            return unproven(
                json!({ "difference": replay::difference_value(&found) }),
                found.to_string(),
            );
        }
        FollowError::Unusable(reason) => return Err(Error::refused(reason)),
    };
    let (state, [first, second]) = (follower.auditor().state(), both);
    let misbehaviour = witness::contradiction(state.cluster_id(), &first, &second).ok().flatten();
    let misbehaviour = misbehaviour.ok_or_else(|| {
        Error::refused("two statements differ, but they do not prove misbehaviour")
    })?;
    let (genesis, handovers) =
        (state.genesis_config().bytes.clone(), sources.handovers(follower).await);
    let proof = v1::Contradiction { genesis, handovers, first: Some(first), second: Some(second) };
    let file = folder.join(format!("{}-{}.json", misbehaviour.kind, misbehaviour.index));
    let written = json!({ "about": misbehaviour.explanation, "contradiction": STANDARD.encode(proof.encode_to_vec()) });
    artifact::write(&file, format!("{:#}\n", matrixai_views::sorted(written)).as_bytes())?;
    let name = |key: &Vec<u8>| match state.nodes().find(|node| node.key == key.as_slice()) {
        Some(node) => format!("coordinator {}", node.id),
        None => format!("key {}", hex::encode(key)),
    };
    let ([first, second], shown) = (misbehaviour.signers.each_ref().map(name), file.display());
    let error = Error::refused(match witness::verify(&proof) {
        Ok(_) => format!(
            "misbehaviour is proven: anyone can check the proof with `matrixai verify {shown}`"
        ),
        Err(reason) => {
            format!("{shown} has both statements, but a third party cannot verify it: {reason}")
        }
    });
    let value = json!({ "lie": misbehaviour.kind, "index": misbehaviour.index, "signers": misbehaviour.signers.each_ref().map(hex::encode), "file": file });
    context.print_result(value, Err(error.named("lie")), || {
        format!(
            "{}\nThe first statement is by {first}, the second by {second}.",
            misbehaviour.explanation
        )
    })
}
