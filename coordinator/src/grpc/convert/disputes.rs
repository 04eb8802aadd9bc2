//! Converts disputes to protobuf messages, and explains each case in words.

use matrixai_proto::v1::{self, dispute_case::Claim};
use matrixai_protocol::calendar::format_utc;
use matrixai_state::{
    State,
    disputes::{DisputeRow, DisputeStage, EscrowRow, FindingKind, Player, Side, Subject, Verdict},
    ids::MachineId,
    jobs::JobRow,
    money::InMai,
};

/// The number of bytes of an id that a sentence shows.
const SHORT_ID_BYTES: usize = 4;

pub(crate) fn dispute(state: &State, row: &DisputeRow) -> v1::Dispute {
    let party = |side: Side| {
        row.party(side).map(|party| v1::DisputeParty {
            machine: party.machine().map(|of| of.0.to_vec()).unwrap_or_default(),
            owner: party.owner.0.into(),
            bond: party.bond.to_string(),
            due_ms: if row.is_turn(side) && !party.is_silent {
                row.charged_ms.saturating_add(party.clock_ms)
            } else {
                0
            },
            silent: party.is_silent,
            convicted: party.is_convicted,
        })
    };
    let rounds = row.rounds.iter().map(|round| {
        let [defender, challenger] = round.moves.map(|of| of.map(Vec::from).unwrap_or_default());
        let (finding, judges) = (
            round.finding.as_ref().map(Into::into),
            round.judges.iter().map(|node| node.0).collect(),
        );
        v1::DisputeRound { defender, challenger, finding, judges }
    });
    let case = row.case();
    let subject = subject(row, &case);
    v1::Dispute {
        id: row.id.0.into(),
        job: row.job.0.into(),
        buyer: row.buyer.0.into(),
        explanation: explanation(state, row, &subject),
        subject,
        case: Some(case),
        defender: party(Side::Defender),
        challenger: party(Side::Challenger),
        stage: row.stage.as_str().to_owned(),
        verdict: row.verdict.map_or("", Verdict::as_str).to_owned(),
        rounds: rounds.collect(),
        cost: row.cost.to_string(),
        paid: row.paid.to_string(),
        opened_ms: row.opened_ms,
        decided_ms: row.decided_ms,
        hearing: row.hearing,
        escrow: state.escrow(row.id).map(|escrow| v1::DisputeEscrow {
            machine: escrow.machine.0.into(),
            amount: escrow.total().to_string(),
            due_ms: state.now_ms().saturating_add(state.escrow_left_ms(escrow)),
            vindicated: escrow.vindicated_ms.is_some(),
        }),
    }
}

/// Returns the reason why a machine has forfeited its pay for a training, or an empty string.
pub(super) fn forfeiture(state: &State, job: &JobRow, machine: MachineId) -> String {
    if !job.is_guilty(machine) {
        return String::new();
    }
    let parties = || state.disputes_in(job.id).flat_map(|row| &row.parties);
    let is_convicted = |player| parties().any(|of| of.is_convicted && of.player == player);
    // A game that has a loser but no convicted party has ended by silence.
    let silent_against = state.disputes_in(job.id).find_map(|row| {
        let side = row.side_of(Player::Machine(machine))?;
        let has_lost = !row.rounds.is_empty() && row.verdict?.is_against(side);
        has_lost.then_some(row.party(side.other())?.player)
    });
    let is_suspended = state.machine(machine).is_some_and(|row| row.proven_wrong());
    let reason = match silent_against {
        _ if is_convicted(Player::Machine(machine)) || is_suspended => "proven_wrong",
        Some(opponent) if is_convicted(opponent) => "vindicated",
        Some(_) => "silent",
        None => "outvoted",
    };
    reason.to_owned()
}

/// Names the disputed result.
fn subject(row: &DisputeRow, case: &v1::DisputeCase) -> String {
    let segment = |recorded: Option<&v1::RecordedSegment>| recorded.map(|of| u64::from(of.segment));
    match &case.claim {
        Some(Claim::Segment(of)) => {
            let workers = case.spec.as_ref().map_or(0, |spec| u64::from(spec.virtual_workers));
            format!("segment {}", u64::from(of.round) * workers + u64::from(of.virtual_worker))
        }
        Some(Claim::Reduction(of)) => format!("checkpoint {}", of.round),
        Some(Claim::Accuracy(_)) => "the model's accuracy".to_owned(),
        Some(Claim::Shares(of)) => {
            let what =
                if of.fingerprints.is_empty() { "the gradients" } else { "the fingerprints" };
            format!("{what} of segment {}", segment(of.recorded.as_ref()).unwrap_or(0))
        }
        Some(Claim::Checkpoint(of)) => {
            format!("checkpoint {}", segment(of.recorded.as_ref()).map_or(0, |of| of + 1))
        }
        Some(Claim::Answer(of)) if of.streamed => "a streamed answer".to_owned(),
        Some(Claim::Answer(of)) => format!("the answer to task {}", of.task),
        Some(Claim::Task(of)) => format!("the result of task {}", of.task),
        Some(Claim::Storage(_)) | None => match row.subject {
            Subject::Replay(segment) => format!("the inputs of segment {segment}"),
            _ => "the records of a report".to_owned(),
        },
    }
}

fn machine_name(machine: MachineId) -> String {
    format!("Machine {}", hex::encode(&machine.0[..SHORT_ID_BYTES]))
}

/// Returns a party's name, with which a sentence can begin.
fn name(row: &DisputeRow, side: Side) -> String {
    row.machine(side).map_or_else(|| "The job's owner".to_owned(), machine_name)
}

fn explanation(state: &State, row: &DisputeRow, subject: &str) -> Vec<String> {
    let accused = machine_name(row.accused);
    if row.is_about_storage() {
        let outcome = match row.verdict {
            None => "The coordinators are checking whether they are stored.",
            Some(Verdict::Stored) => {
                "The coordinators store them, so the work could have been verified."
            }
            Some(Verdict::Dropped) => "The question was settled in another way.",
            Some(_) => "The coordinators lack at least one of them.",
        };
        return vec![
            format!("{accused} had to store {subject}, and no verifier has confirmed them."),
            outcome.to_owned(),
        ];
    }
    let mut sentences = vec![format!(
        "{accused} reported {subject}. {} computed another result.",
        name(row, Side::Challenger)
    )];
    if row.machine(Side::Defender) != Some(row.accused) {
        sentences.push(format!(
            "{} plays for it, because its worker is too old to play.",
            name(row, Side::Defender)
        ));
    }
    let findings =
        || row.rounds.iter().filter_map(|round| Some((round.finding.as_ref()?, &round.judges)));
    let steps: Vec<&str> = findings()
        .filter(|(of, _)| of.kind == FindingKind::Narrowed)
        .map(|(of, _)| of.text.as_str())
        .collect();
    if !steps.is_empty() {
        sentences
            .push(format!("The parties first differ in {}.", steps.join(", and within that in ")));
    }
    if let Some((finding, judges)) = findings().find(|(of, _)| of.kind != FindingKind::Narrowed) {
        // The signed text is about the game, and would seem to contradict the objection.
        if finding.text.starts_with("Both parties computed") {
            sentences.push("The parties then repeated the work.".to_owned());
        }
        let judges: Vec<String> = judges.iter().map(|node| node.0.to_string()).collect();
        let signers = if judges.len() == 1 { "coordinator" } else { "coordinators" };
        sentences.push(format!(
            "{} This finding was signed by {signers} {}.",
            finding.text,
            judges.join(" and ")
        ));
    }
    match row.verdict {
        None => sentences.extend(progress(row)),
        Some(verdict) => sentences.extend(consequences(state, row, verdict)),
    }
    sentences.extend(state.escrow(row.id).map(|escrow| escrow_terms(state, row, escrow)));
    if row.stage != DisputeStage::Closed && state.are_disputes_stalled() {
        sentences.push(
            "All clocks are stopped, because the coordinators lack the space for evidence."
                .to_owned(),
        );
    }
    sentences
}

/// Says what a dispute without a verdict is waiting for.
fn progress(row: &DisputeRow) -> Vec<String> {
    let turn = |side: Side| {
        let seconds = row.party(side).filter(|_| row.is_turn(side))?.clock_ms / 1_000;
        let (minutes, seconds) = (seconds / 60, seconds % 60);
        Some(format!("{} has {minutes} min {seconds} s left for its move.", name(row, side)))
    };
    let mut sentences = match row.stage {
        DisputeStage::Queued => vec![format!(
            "The dispute starts when both parties are free and the challenger can cover its cost of {} MAI.",
            InMai(row.cost)
        )],
        DisputeStage::Playing => Side::BOTH.into_iter().filter_map(turn).collect(),
        DisputeStage::Judging | DisputeStage::Closed => {
            vec!["The coordinators are examining the evidence.".to_owned()]
        }
    };
    sentences.push("The pay stays locked until the verdict.".to_owned());
    sentences
}

/// Says what must happen for an escrow to return, and by when.
fn escrow_terms(state: &State, row: &DisputeRow, escrow: &EscrowRow) -> String {
    let (amount, due) = (InMai(escrow.total()), state.escrow_left_ms(escrow));
    let due = format_utc(state.now_ms().saturating_add(due));
    if escrow.vindicated_ms.is_some() {
        return format!(
            "Its opponent has been convicted, so the {amount} MAI in escrow return to the silent machine's owner at {due} UTC, unless a new challenge succeeds."
        );
    }
    let deposit = if escrow.can_continue && row.stage != DisputeStage::Closed {
        " If the game is still unfinished then, the deposit is burned."
    } else {
        ""
    };
    format!(
        "The {amount} MAI that the silent machine has lost stay in escrow, and return if its opponent is proven wrong by {due} UTC.{deposit}"
    )
}

fn consequences(state: &State, row: &DisputeRow, verdict: Verdict) -> Vec<String> {
    let loss = |side: Side| {
        // A game that continues after a verdict by silence can convict the former winner.
        let party = row.party(side).filter(|of| verdict.is_against(side) || of.is_convicted)?;
        let consequence = match party.machine() {
            None if party.is_convicted => "was proven wrong",
            None => "did not move in time",
            Some(machine)
                if party.is_convicted
                    && state.machine(machine).is_some_and(|of| of.proven_wrong()) =>
            {
                "was proven wrong. It loses its pay for the job and any deposit, and is suspended"
            }
            Some(_) if party.is_convicted => "was proven wrong, and loses its pay for the job",
            Some(_) if row.party(side.other()).is_some_and(|other| other.is_convicted) => {
                "did not move in time, but finished the game later and was not proven wrong"
            }
            Some(_) if party.is_silent && row.stage == DisputeStage::Closed => {
                "did not move in time, and was not proven wrong. It loses its pay for the job, and its deposit is frozen until the final deadline"
            }
            Some(_) if party.is_silent => {
                "did not move in time, and was not proven wrong. It loses its pay for the job, and its deposit is frozen until its worker finishes the game"
            }
            Some(_) if row.rounds.is_empty() => {
                "had already forfeited its pay for the job, so no game was played and nobody pays for one"
            }
            Some(_) => {
                "did not move in time, and was not proven wrong. It loses its pay for the job"
            }
        };
        Some(format!("{} {consequence}.", name(row, side)))
    };
    let mut sentences: Vec<String> = Side::BOTH.into_iter().filter_map(loss).collect();
    match verdict {
        Verdict::DefenderLost | Verdict::ChallengerLost if !row.paid.is_zero() => {
            sentences.push(format!(
                "The loser paid the winner {} MAI for the repeated work.",
                InMai(row.paid)
            ));
        }
        Verdict::Undecided if matches!(row.subject, Subject::Challenge(_)) => {
            sentences.push(
                "The referee cannot decide, so the result stands and the bonds are released."
                    .to_owned(),
            );
        }
        Verdict::Undecided => sentences.push(
            "The referee cannot decide, so a vote does. A vote never burns a deposit.".to_owned(),
        ),
        Verdict::Dropped => sentences
            .push(format!("The dispute was dropped, because {}. Nobody pays.", row.drop_reason())),
        Verdict::DefenderLost | Verdict::ChallengerLost | Verdict::BothLost | Verdict::Stored => {}
    }
    // The winner of a verdict by silence can be convicted later, but owes no cost then.
    let is_convicted_loser = |side: Side| {
        verdict != Verdict::BothLost
            && verdict.is_against(side)
            && row.party(side).is_some_and(|of| of.is_convicted && of.machine().is_some())
    };
    if state.is_backed() && row.paid < row.cost && Side::BOTH.into_iter().any(is_convicted_loser) {
        sentences.push(format!(
            "{} MAI of the cost were not paid at the verdict. The job's owner pays none of that amount, and `account show` lists any debt of the loser.",
            InMai(row.cost.saturating_sub(row.paid))
        ));
    }
    let is_defender_wrong = row.party(Side::Defender).is_some_and(|party| party.is_convicted);
    if verdict == Verdict::ChallengerLost && !is_defender_wrong {
        sentences.push(
            "The verdict eliminates the challenger, and does not confirm the result.".to_owned(),
        );
    }
    sentences
}
