//! Plays the challenger's part of a dispute on this computer.

use crate::output;
use matrixai_client::{Client, Error, Result, Signer, disputes::Challenge, transfer::Readers};
use matrixai_kernels::Unthrottled;
use matrixai_model::WeightFile;
use matrixai_proto::v1::{self, command::Kind};
use matrixai_protocol::{Hash, sha256};
use matrixai_referee::{Computer, Input, Inputs, Player, TextRules};
use std::{
    collections::BTreeMap,
    sync::{Mutex, PoisonError},
    time::Duration,
};
use tokio::{runtime::Handle, task::spawn_blocking, time::sleep};

/// The interval at which the dispute is read while the other party or the coordinators have to act.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The pause before a move whose evidence could not be stored is repeated.
const RETRY_DELAY: Duration = Duration::from_secs(4);

/// The inputs on this computer, to which any other is added by downloading it.
struct BuyerInputs {
    files: Mutex<BTreeMap<Hash, WeightFile>>,
    client: Client,
    runtime: Handle,
}

impl Inputs for BuyerInputs {
    fn get(&self, input: Input) -> Option<WeightFile> {
        let Input::File(hash) = input else { return None };
        let mut files = self.files.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(file) = files.get(&hash) {
            return Some(file.clone());
        }
        let downloaded = self.runtime.block_on(self.client.download(&hash));
        let bytes = downloaded.inspect_err(|error| output::note(&format!("{error:#}"))).ok()?;
        Some(files.entry(hash).or_insert(bytes.into()).clone())
    }
}

/// Returns whether a defender that lost by silence has moved since, so that its game goes on.
fn is_resumed(dispute: &v1::Dispute) -> bool {
    dispute.stage == "judging" || dispute.challenger.as_ref().is_some_and(|party| party.due_ms > 0)
}

async fn new_player(
    client: &Client,
    dispute: &v1::Dispute,
    challenge: &Challenge,
) -> Result<Player> {
    let mut inputs = challenge.inputs.clone();
    inputs.extend(challenge.uploads.iter().map(|file| (sha256(&[file.bytes()]), file.clone())));
    let reader = client.for_dispute(&challenge.job).await?;
    let program =
        std::env::current_exe().map_err(|error| Error::local("find this program", error))?;
    let machine = Computer::new(
        std::thread::available_parallelism().map_or(1, usize::from),
        TextRules::Process(program),
    );
    let inputs = BuyerInputs {
        files: Mutex::new(inputs),
        client: reader.clone(),
        runtime: Handle::current(),
    };
    let mut player = Player::new(
        reader.mask().removed(dispute.case.clone().unwrap_or_default()),
        Box::new(inputs),
        machine,
    );
    player.mask = reader.mask();
    Ok(player)
}

/// Recomputes the result that a dispute is about, and returns whether it is false.
pub(super) async fn is_claim_false(
    client: &Client,
    dispute: &v1::Dispute,
    challenge: &Challenge,
) -> Result<bool> {
    let mut player = new_player(client, dispute, challenge).await?;
    let played = spawn_blocking(move || player.play(&[], &mut Unthrottled))
        .await
        .map_err(|error| Error::local("recompute the result", error))?;
    let played = played.map_err(|error| {
        Error::local("recompute the result", error).with_hint("; --file names a missing input")
    })?;
    Ok(played.holds == Some(false))
}

/// Moves whenever it is the buyer's turn. Returns the dispute once it is closed or, unless
/// `until_closed` is set, once it has a verdict and waits only for a silent defender.
pub(super) async fn play(
    (client, signer): (&Client, &Signer),
    id: &[u8],
    challenge: Challenge,
    until_closed: bool,
) -> Result<v1::Dispute> {
    let mut dispute = client.dispute(&hex::encode(id)).await?;
    let (job, mut player) = (challenge.job, new_player(client, &dispute, &challenge).await?);
    while dispute.stage != "closed"
        && (until_closed || dispute.verdict.is_empty() || is_resumed(&dispute))
    {
        if dispute.challenger.as_ref().is_some_and(|party| party.due_ms > 0) {
            let findings = dispute.rounds.iter().filter_map(|round| round.finding.as_ref());
            let (path, steps): (Vec<u32>, Vec<&str>) =
                findings.map(|of| (of.index, of.text.as_str())).unzip();
            let round = path.len() as u32;
            output::note(&format!(
                "Round {round} examines {}.",
                steps.last().unwrap_or(&dispute.subject.as_str())
            ));
            let played;
            (played, player) =
                spawn_blocking(move || (player.play(&path, &mut Unthrottled), player))
                    .await
                    .map_err(|error| Error::local("compute a move", error))?;
            let played = played.map_err(|error| Error::local("compute a move", error))?;
            let evidence = match client.upload(signer, &played.evidence, Readers::Job(job)).await {
                Ok(hash) => hash.into(),
                // A full store stops the clocks only for as long as somebody tries to move.
                Err(error) => {
                    output::note(&format!("The move will be tried again: {error:#}"));
                    sleep(RETRY_DELAY).await;
                    dispute = client.dispute(&hex::encode(id)).await?;
                    continue;
                }
            };
            match client
                .submit_one(
                    signer,
                    Kind::PlayDispute(v1::PlayDispute { dispute: id.into(), round, evidence }),
                )
                .await
            {
                // The defender's evidence alone can decide the last round.
                Err(error) if error.name() == "not_your_turn" => {}
                submitted => drop(submitted?),
            }
        } else {
            sleep(POLL_INTERVAL).await;
        }
        dispute = client.dispute(&hex::encode(id)).await?;
    }
    Ok(dispute)
}
