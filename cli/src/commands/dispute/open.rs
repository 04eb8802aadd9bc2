//! `dispute open`, which looks for a wrong result in a directory and challenges it, and `dispute reopen`,
//! which challenges the result of an earlier dispute.

use super::{
    describe,
    play::{is_claim_false, play},
};
use crate::{
    args::OpenDisputeArgs,
    commands::{CliContext, infer::open_source, ssh::termination_signal},
    language::resources,
    output,
    proof::wasm::WasmReceipt,
    terminal::Terminal,
};
use matrixai_client::{
    Client, Error, Result, Signer,
    disputes::Challenge,
    format::{count, short_id},
    money::{parse_mai, wire_mai},
    proof::{self, ReplayDepth},
    transfer::Readers,
};
use matrixai_infer::{
    BatchChallenge, Recomputation, find_wrong_answer, is_batch_directory,
    is_staged_training_directory,
};
use matrixai_model::WeightFile;
use matrixai_proto::v1::{self, command::Kind};
use matrixai_protocol::sha256;
use matrixai_views::DisputeView;
use serde_json::json;
use std::path::PathBuf;

pub(super) async fn run(context: &CliContext, args: OpenDisputeArgs) -> Result<()> {
    let (bond_limit, signer, client) =
        (parse_mai(&args.max_bond)?, context.signer()?, context.client().await?);
    // A key without an account and an older cluster have no challenges, and `submit` reports both.
    let own_challenges = match client.own_account(&signer).await {
        Ok(account) => client.challenges_of(&account[..]).await.unwrap_or_default(),
        Err(_) => Vec::new(),
    };
    let challenge = match find(&args, &own_challenges)? {
        BatchChallenge::Own(challenge) => challenge,
        BatchChallenge::ByAnotherHost(challenges) => {
            return ask_another_host(context, (&client, &signer), &challenges).await;
        }
        BatchChallenge::None => {
            let error =
                Error::refused("no dispute was opened, because every recomputed result is correct");
            let hint = if args.all {
                "; this concerns what the machines have committed to, and `proof verify` detects altered files"
            } else {
                "; --all recomputes all of them"
            };
            return Err(error.named("no_difference").with_hint(hint));
        }
    };
    let earlier = client
        .disputes(v1::ListDisputesRequest { job: challenge.job.into(), ..Default::default() })
        .await?;
    let is_current = |of: &&v1::Dispute| {
        challenge.is_subject_of(of) && ["", "defender_lost"].contains(&of.verdict.as_str())
    };
    let id = match earlier.iter().find(is_current) {
        Some(dispute) => dispute.id.clone(),
        None => submit((&client, &signer), &challenge, bond_limit).await?,
    };
    let opened = client.dispute(&hex::encode(&id)).await?;
    if earlier.iter().any(|of| of.id == id && !of.verdict.is_empty()) {
        output::note(&format!(
            "A result differs, and dispute {} has already decided it.",
            short_id(&id)
        ));
    } else {
        output::note(&format!(
            "A result differs, and dispute {} challenges it with a bond of {} MAI.",
            short_id(&id),
            wire_mai(&opened.cost)
        ));
        output::hint(
            "Keep this command running until the verdict, or run it again soon: a party that stops playing loses its bond.",
        );
    }
    play_to_verdict(context, (&client, &signer), (&id, challenge), args.until_closed).await
}

/// Challenges the result that a machine defended in a dispute which it has lost by silence.
pub(super) async fn reopen(
    context: &CliContext,
    dispute: &str,
    files: &[PathBuf],
    max_bond: &str,
) -> Result<()> {
    let (bond_limit, signer, client) =
        (parse_mai(max_bond)?, context.signer()?, context.client().await?);
    let earlier = client.dispute(dispute).await?;
    let request = v1::ListDisputesRequest { job: earlier.job.clone(), ..Default::default() };
    let running = client.disputes(request).await?.into_iter().find(|of| {
        let is_buyers = of.challenger.as_ref().is_some_and(|party| party.machine.is_empty());
        is_buyers && of.verdict.is_empty() && of.case == earlier.case
    });
    if running.is_none() && earlier.escrow.as_ref().is_none_or(|escrow| !escrow.vindicated) {
        let text = "no pay of this dispute is about to return, so it needs no new challenge";
        return Err(Error::refused(text).named("cannot_dispute"));
    }
    let map = |path: &PathBuf| {
        let file = WeightFile::map(path)
            .map_err(|error| Error::usage(format!("cannot read {}: {error}", path.display())))?;
        Ok((sha256(&[file.bytes()]), file))
    };
    let challenge = Challenge {
        job: earlier.job.as_slice().try_into().unwrap_or_default(),
        result: v1::open_dispute::Claim::Vindicated(earlier.id.clone()),
        inputs: files.iter().map(map).collect::<Result<_>>()?,
        uploads: Vec::new(),
    };
    let id = match running {
        Some(running) => running.id,
        None if is_claim_false(&client, &earlier, &challenge).await? => {
            submit((&client, &signer), &challenge, bond_limit).await?
        }
        None => {
            let text = "no dispute was opened, because the recomputed result is correct";
            return Err(Error::refused(text).named("no_difference"));
        }
    };
    output::note(&format!("The result differs, and dispute {} challenges it.", short_id(&id)));
    play_to_verdict(context, (&client, &signer), (&id, challenge), false).await
}

/// Plays a challenge until its verdict or a signal, and prints the verdict.
async fn play_to_verdict(
    context: &CliContext,
    cluster: (&Client, &Signer),
    (id, challenge): (&[u8], Challenge),
    until_closed: bool,
) -> Result<()> {
    let interrupted = termination_signal()?;
    let dispute = tokio::select! {
        played = play(cluster, id, challenge, until_closed) => played?,
        signal = interrupted => {
            output::note(&format!(
                "The dispute continues, and your clock is running. Repeat this command to keep your bond; `matrixai dispute show {}` shows the time that is left.",
                short_id(id)
            ));
            // Returning would wait for the move that is being computed.
            std::process::exit(128 + i32::from(signal));
        }
    };
    if dispute.stage != "closed" {
        output::hint(
            "The machine has lost by silence, and may still resume the game. Your refund stays in escrow for 30 days, unless the machine is proven wrong earlier. `dispute open --until-closed` replies to it, so that it cannot keep its deposit.",
        );
    }
    let dispute = DisputeView::from(&dispute);
    let verdict = match dispute.verdict.as_str() {
        "defender_lost" => Ok(()),
        _ => Err(Error::refused("the challenge has not succeeded").named("not_upheld")),
    };
    context.print_result(json!(dispute), verdict, || describe(&dispute))
}

/// Recomputes the results in the directory. The call blocks.
fn find(args: &OpenDisputeArgs, earlier: &[v1::Dispute]) -> Result<BatchChallenge> {
    let (folder, name) = (&args.folder, args.folder.display());
    if !folder.is_dir() {
        return Err(Error::usage(format!("{name} is not a directory")));
    }
    if is_batch_directory(folder) {
        let recomputation = match &args.answers[..] {
            [] if args.all => Recomputation::Everything,
            [] => Recomputation::Sample,
            answers => Recomputation::Requests(answers.to_vec()),
        };
        return find_wrong_answer(
            folder,
            (&recomputation, &|| resources::thread_pool(None)),
            earlier,
            |settings| {
                let source = open_source(settings, args.model.as_deref(), &crate::inputs::reader());
                source.map_err(|error| error.with_hint("; --model names the model's files"))
            },
        );
    }
    if !args.answers.is_empty() || args.model.is_some() {
        return Err(Error::usage(format!(
            "--answer and --model need a batch, and {name} holds none"
        )));
    }
    if is_staged_training_directory(folder) {
        let text = "the passes of a training in stages can be disputed only while it runs";
        return Err(Error::refused(text).named("cannot_dispute"));
    }
    let (receipt, depth) = (
        WasmReceipt(folder),
        if args.all { ReplayDepth::Everything } else { ReplayDepth::Challenged },
    );
    let found = if receipt.exists() {
        receipt.find_difference(depth, earlier)?
    } else if proof::job_of(folder).is_some() {
        proof::find_difference(folder, depth, &Terminal)?
    } else {
        return Err(Error::usage(format!("{name} holds no proof of a job"))
            .with_hint(": `matrixai proof make DIRECTORY --job JOB` downloads one"));
    };
    Ok(found.map_or(BatchChallenge::None, BatchChallenge::Own))
}

/// Stores the inputs that the defender needs, and submits the challenge. Returns the dispute's id.
async fn submit(
    (client, signer): (&Client, &Signer),
    challenge: &Challenge,
    bond_limit: u128,
) -> Result<Vec<u8>> {
    // An older cluster would make the uploads public.
    client
        .disputes(v1::ListDisputesRequest { job: challenge.job.into(), ..Default::default() })
        .await?;
    let job = client.job(&challenge.job).await?;
    if job.owner != client.own_account(signer).await? {
        return Err(
            Error::refused("only the job's owner can challenge its results").named("not_your_job")
        );
    }
    let writer = client.for_dispute(&challenge.job).await?;
    for input in &challenge.uploads {
        writer.upload(signer, input.bytes(), Readers::Job(challenge.job)).await?;
    }
    let command = v1::OpenDispute {
        job: challenge.job.into(),
        claim: Some(challenge.result.clone()),
        bond_limit: bond_limit.to_string(),
    };
    let opened = client.submit_one(signer, Kind::OpenDispute(command.into())).await;
    opened.map_err(|error| match error.name() {
        "bond_limit" => error.with_hint("; --max-bond raises the limit"),
        "insufficient_funds" => {
            error.with_hint("; it must cover the bond, whose amount `--max-bond 0` prints")
        }
        _ => error,
    })
}

/// Has the ledger elect another host of a listed model to check each answer.
async fn ask_another_host(
    context: &CliContext,
    cluster: (&Client, &Signer),
    challenges: &[Challenge],
) -> Result<()> {
    for challenge in challenges {
        submit(cluster, challenge, 0).await?;
    }
    let jobs: Vec<String> = challenges.iter().map(|challenge| hex::encode(challenge.job)).collect();
    output::show(context.format, &json!({ "result": "checking", "jobs": jobs }), || {
        format!(
            "Another host of the model will check {}, and opens a dispute if its result differs.\n\
             You must rent that host (`matrixai order place`). `matrixai dispute list --mine` shows any dispute.",
            count(challenges.len() as u64, "answer")
        )
    });
    Ok(())
}
