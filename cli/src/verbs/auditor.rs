//! `auditor`: follows the log of every coordinator without a vote, and ends with a proof if two signed statements contradict each other.

mod claims;
mod sources;

use super::{
    Desk, artifact,
    audit::{live, replay},
    block::dispute,
};
use crate::{
    args::AuditorArgs,
    client::{Client, ask},
    error::{CliError, Code, Result},
    output,
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use claims::Claims;
use matrixai_coordinator::{
    auditor::following::{Follower, Trouble},
    witness,
};
use matrixai_proto::v1;
use prost::Message as _;
use serde_json::{Value, json};
use sources::Sources;
use std::{path::Path, time::Duration};

/// Between two rounds once it has caught up.
const PAUSE: Duration = Duration::from_secs(1);

pub(crate) async fn run(mut desk: Desk, args: AuditorArgs) -> Result<()> {
    if !args.join.is_empty() {
        desk.cluster.clone_from(&args.join);
    }
    // A proof that could not be written when it is found might never be found again.
    let writable = std::fs::create_dir_all(&args.out)
        .and_then(|()| Ok(rustix::fs::access(&args.out, rustix::fs::Access::WRITE_OK)?));
    writable.map_err(|error| CliError::local(&format!("write to {}", args.out.display()), error))?;
    let mut claims = Claims::open(desk.acknowledgements.clone())?;
    let client = Client::connect(&desk.cluster, desk.dialer.clone()).await?;
    let mut follower = begin(&client, &args).await?;
    let (mut sources, mut following) = (Sources::of(&client).await?, false);
    loop {
        let round = sources.round(&mut follower).await;
        for block in follower.take_disputed() {
            disputed(&follower, &block, &args.out)?;
        }
        let trouble = match round.trouble {
            None => claims.check(&follower, &sources, round.caught_up).await?,
            trouble => trouble,
        };
        if let Some(trouble) = trouble {
            return conclude(&desk, &args.out, (&follower, &sources), trouble).await;
        }
        if !round.caught_up {
            output::note(&format!("checked up to entry {}", follower.auditor().next_index() - 1));
            continue;
        }
        if args.exit && round.heard == 0 {
            return Err(CliError::new(Code::Unreachable, "no coordinator sends its signed log"));
        }
        if round.heard > 0 && !std::mem::replace(&mut following, true) {
            let (value, text) = standing(&follower, round.heard, &claims);
            output::show(desk.format, &value, || text);
        }
        if args.exit {
            return Ok(());
        }
        sources.learn(&client, &follower);
        tokio::time::sleep(PAUSE).await;
    }
}

async fn begin(client: &Client, args: &AuditorArgs) -> Result<Follower> {
    let genesis = ask!(client, cluster_client::ClusterClient.get_genesis, v1::GetGenesisRequest {})?.genesis;
    // A file's path is made whole, or one that is named `genesis` or by a number would not be read.
    let from = args.from.as_ref().map(|path| Path::new(".").join(path).display().to_string());
    let mut auditor = replay::begin(from.as_deref().unwrap_or("genesis"), &genesis)?;
    let found = *auditor.state().cluster_id();
    if let Some(wanted) = args.cluster_id.filter(|wanted| *wanted != found) {
        return Err(CliError::refused(format!("this is cluster {}, not {}", hex::encode(found), hex::encode(wanted))));
    }
    for place in live::places(client).await {
        auditor = auditor.from_place(place);
    }
    Ok(Follower::new(auditor))
}

fn standing(follower: &Follower, heard: usize, claims: &Claims) -> (Value, String) {
    let (state, (held, ahead)) = (follower.auditor().state(), claims.counts());
    let (cluster, index) = (hex::encode(state.cluster_id()), follower.auditor().next_index() - 1);
    let value = json!({
        "cluster_id": cluster, "index": index, "coordinators": heard, "acknowledgements": held, "acknowledgements_ahead": ahead,
        "lie": null,
    });
    let mut text = format!(
        "Cluster {cluster}: entries up to {index} replay as {} signed them.",
        output::count(heard as u64, "coordinator")
    );
    if held + ahead > 0 {
        text += &format!(" Acknowledgements: {held} are in the log, {ahead} could not be compared yet.");
    }
    (value, text)
}

fn disputed(follower: &Follower, block: &v1::Block, folder: &Path) -> Result<()> {
    let number = block.header.as_ref().map_or(0, |header| header.number);
    let file = folder.join(format!("block-{number}.json"));
    dispute::write(&follower.auditor().state().founding().bytes, block, &file)?;
    output::note(&format!("a writer disputes block {number}: `matrixai audit block {}` decides", file.display()));
    Ok(())
}

/// Says what was found, and writes its proof where two statements make one.
async fn conclude(
    desk: &Desk,
    folder: &Path,
    (follower, sources): (&Follower, &Sources),
    trouble: Trouble,
) -> Result<()> {
    let unproven = |value: Value, what: String| {
        let error = CliError::refused(format!("{what}; no coordinator that answers has signed anything else"));
        desk.conclude(value, Err(error.named("difference")), || "the log is not what it must be".to_owned())
    };
    let both = match trouble {
        Trouble::Contradiction(both) if both.iter().any(|side| side.entry.is_none()) => *both,
        Trouble::Contradiction(both) => sources.with_decisions(*both, follower).await,
        Trouble::Outcomes(index) => match sources.done_again(index, follower).await {
            Some(both) => both,
            None => {
                return unproven(
                    json!({ "index": index }),
                    format!("entry {index} has other outcomes than were signed"),
                );
            }
        },
        Trouble::Difference(found) => {
            return unproven(json!({ "difference": replay::difference_value(&found) }), found.to_string());
        }
        Trouble::Unusable(why) => return Err(CliError::refused(why)),
    };
    let (state, [first, second]) = (follower.auditor().state(), both);
    let lie = witness::contradiction(state.cluster_id(), &first, &second).ok().flatten();
    let lie = lie.ok_or_else(|| CliError::refused("two statements differ, and prove nothing"))?;
    let (genesis, handovers) = (state.founding().bytes.clone(), sources.handovers(follower).await);
    let proof = v1::Contradiction { genesis, handovers, first: Some(first), second: Some(second) };
    let file = folder.join(format!("{}-{}.json", lie.kind, lie.index));
    let written = json!({ "about": lie.sentence, "contradiction": STANDARD.encode(proof.encode_to_vec()) });
    artifact::write(&file, format!("{written:#}\n").as_bytes())?;
    let name = |key: &Vec<u8>| match state.nodes().find(|node| node.key == key.as_slice()) {
        Some(node) => format!("coordinator {}", node.id),
        None => format!("key {}", hex::encode(key)),
    };
    let ([first, second], shown) = (lie.signers.each_ref().map(name), file.display());
    let error = CliError::refused(match witness::verify(&proof) {
        Ok(_) => format!("a lie is proven: `matrixai verify {shown}` checks it anywhere"),
        Err(why) => format!("{shown} has both statements, but shows strangers nothing: {why}"),
    });
    let value = json!({ "lie": lie.kind, "index": lie.index, "signers": lie.signers.each_ref().map(hex::encode), "file": file });
    desk.conclude(value, Err(error.named("lie")), || {
        format!("{}\nThe first is by {first}, the second by {second}.", lie.sentence)
    })
}
