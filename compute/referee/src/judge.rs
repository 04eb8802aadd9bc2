//! The referee: a pure function from a case and the parties' evidence to a finding.

use crate::{
    claims,
    evidence::{self, Evidence},
    host::{Computer, Host},
    splice::Splice,
    trace::{Computed, Halt, Interruption, Step, Supply, Trace, Unit},
    value::{Bytes, Value},
};
use matrixai_encryption::HashMask;
use matrixai_kernels::Throttle;
use matrixai_proto::v1::{DisputeCase, DisputeFinding};
use matrixai_protocol::Hash;
use std::fmt::Arguments;

/// Something that the defender and the challenger each have.
type Pair<T> = [T; 2];

struct Referee<'a> {
    host: Host<'a>,
    rounds: &'a [Pair<Option<Evidence>>],
    /// The round that lists the current group, and the position of its next step.
    depth: usize,
    index: usize,
    finding: DisputeFinding,
}

/// Returns the finding on the last of these rounds, each of which has the evidence of the defender
/// and of the challenger. A round that a finding has called the last needs only one of them.
///
/// The function can panic or exhaust the memory if both parties agree on false outputs, so it must
/// run in a process of its own.
///
/// # Errors
/// Fails only for reasons that depend on this machine.
pub fn judge(
    case: &DisputeCase,
    rounds: &[Pair<Option<Bytes>>],
    machine: &mut Computer,
    throttle: &mut dyn Throttle,
) -> Result<DisputeFinding, Interruption> {
    if case.version > claims::GAME_VERSION {
        return Err(Interruption::Host(claims::UNKNOWN_VERSION.to_owned()));
    }
    let decode =
        |round: &Pair<Option<Bytes>>| round.each_ref().map(|of| Evidence::decode(of.as_ref()?));
    let decoded: Vec<_> = rounds.iter().map(decode).collect();
    let (Some(posted), Some(read)) = (rounds.last(), decoded.last()) else {
        return Err(Interruption::MissingInput);
    };
    let malformed = [0, 1].map(|side| posted[side].is_some() && read[side].is_none());
    if malformed.contains(&true) {
        return Ok(DisputeFinding::decided(malformed, "The evidence is malformed."));
    }
    let mask_of = |evidence: &Evidence| {
        HashMask::from_disclosure(&evidence.disclosure)
            .ok()
            .filter(|mask| mask.vault().map(Vec::from).unwrap_or_default() == case.vault)
    };
    let masks = decoded[0].each_ref().map(|of| of.as_ref().map(mask_of));
    let is_false = masks.each_ref().map(|mask| matches!(mask, Some(None)));
    if is_false.contains(&true) {
        return Ok(DisputeFinding::decided(is_false, "The evidence lacks the job's hash mask."));
    }
    let case =
        &masks.into_iter().flatten().flatten().next().unwrap_or_default().removed(case.clone());
    let (limits, host, finding) = (machine.limits, Host { machine, throttle }, Default::default());
    let mut referee = Referee { host, rounds: &decoded, depth: 0, index: 0, finding };
    Ok(match claims::holds(&mut referee, case, limits) {
        Err(Halt::Finished) => referee.finding,
        Err(Halt::Interrupted(interruption)) => return Err(interruption),
        Ok(true) => {
            DisputeFinding::decided([false, true], "Both parties computed the claimed result.")
        }
        Ok(false) | Err(Halt::Failed) => DisputeFinding::decided(
            [true, false],
            "Both parties computed the same result, which is not the claimed one.",
        ),
    })
}

fn narrowed(index: usize, is_last: bool, text: String) -> DisputeFinding {
    let (kind, index) = ("narrowed".to_owned(), index as u32);
    DisputeFinding { kind, index, is_last, text, ..Default::default() }
}

impl<'a> Referee<'a> {
    fn finish<T>(&mut self, finding: DisputeFinding) -> Computed<T> {
        self.finding = finding;
        Err(Halt::Finished)
    }

    fn posted(&self, round: usize) -> impl Iterator<Item = &'a Evidence> + use<'a> {
        self.rounds.get(round).into_iter().flatten().flatten()
    }

    fn list(&self, round: usize) -> Pair<&'a [Vec<u8>]> {
        self.rounds[round].each_ref().map(|of| of.as_ref().map_or(&[][..], |of| &of.steps))
    }

    /// Finds against the parties that have moved in a round without something that it needs.
    fn lacking<T>(&mut self, round: usize) -> Computed<T> {
        let moved = self.rounds[round].each_ref().map(Option::is_some);
        self.finish(DisputeFinding::decided(
            moved,
            "The loser's evidence lacks an input of the disputed step.",
        ))
    }

    /// Finds against the parties whose entries for a step are not this one.
    fn compare<T>(
        &mut self,
        entries: Pair<&[u8]>,
        outputs: Computed<Vec<Value>>,
        text: &str,
    ) -> Computed<T> {
        let truth = match outputs {
            Err(Halt::Failed) => evidence::entry(None),
            outputs => evidence::entry(Some(&outputs?)),
        };
        self.finish(DisputeFinding::decided(entries.map(|entry| entry != truth), text))
    }

    fn recompute<T>(&mut self, unit: &Unit<'_>, entries: Pair<&[u8]>) -> Computed<T> {
        let round = self.depth + 1;
        let find =
            |value: &Value| self.posted(round).find_map(|of| of.values.get(&value.hash()).cloned());
        let Some(inputs) = unit.inputs.iter().map(find).collect::<Option<Vec<_>>>() else {
            return self.lacking(round);
        };
        let outputs = (unit.run)(&mut self.host, &inputs);
        let outputs = outputs.map(|all| all.into_iter().map(Value::from).collect());
        self.compare(entries, outputs, "The coordinators recomputed this step.")
    }

    fn examine<T>(&mut self, splice: Splice<'_>, entries: Pair<&[u8]>) -> Computed<T> {
        let (round, pieces) = (self.depth + 1, splice.pieces(self.host.machine.limits.piece_bytes));
        let links = [0, 1].map(|side| {
            let (links, outputs) = splice.read(&pieces, self.list(round)[side])?;
            (evidence::entry(Some(&outputs)) == entries[side]).then_some(links)
        });
        let [Some(defended), Some(challenged)] = &links else {
            let text = "The listed hash states do not lead to the party's own hashes.";
            return self
                .finish(DisputeFinding::decided(links.each_ref().map(Option::is_none), text));
        };
        let links = [&defended[..], challenged];
        let index = splice.select(&pieces, links).expect("lists with different outputs differ");
        let piece = &pieces[index];
        let Some(revealed) = self.rounds.get(round + 1) else {
            let text = format!("bytes {} to {}", piece.range().start, piece.range().end - 1);
            return self.finish(narrowed(index, true, text));
        };
        let confirmed = [0, 1].map(|side| {
            let contents =
                revealed[side].as_ref().and_then(|of| of.values.get(links[side][index].piece()));
            contents.is_some_and(|contents| piece.confirms(links[side], index, contents.bytes()))
        });
        // At most one party can confirm its own entry.
        let is_wrong =
            |side: usize| confirmed[1 - side] || (revealed[side].is_some() && !confirmed[side]);
        self.finish(DisputeFinding::decided(
            [0, 1].map(is_wrong),
            "The coordinators hashed these bytes.",
        ))
    }
}

impl Trace for Referee<'_> {
    fn step(&mut self, name: Arguments<'_>, step: Step<'_>) -> Computed<Vec<Value>> {
        let index = self.index;
        let entries = self.list(self.depth).map(|list| list.get(index).map(Vec::as_slice));
        let [Some(defended), Some(challenged)] = entries else {
            return self.finish(DisputeFinding::decided(
                entries.map(|of| of.is_none()),
                "The list of steps ends too early.",
            ));
        };
        if defended == challenged {
            self.index += 1;
            return evidence::outputs(defended).ok_or(Halt::Failed);
        }
        if self.depth + 1 == self.rounds.len() {
            let mut finding = narrowed(index, matches!(step, Step::Unit(_)), name.to_string());
            if let Step::Unit(unit) = &step
                && (unit.ops > self.host.machine.limits.unit_ops || !evidence::fits(unit.inputs))
            {
                finding.kind = "undecided".to_owned();
                finding.text =
                    format!("The parties differ in {name}, which is too large to recompute.");
            }
            return self.finish(finding);
        }
        let entries = [defended, challenged];
        match step {
            Step::Unit(unit) => self.recompute(&unit, entries),
            Step::Splice(splice) => self.examine(splice, entries),
            Step::Group(run, _) => {
                (self.depth, self.index) = (self.depth + 1, 0);
                let outputs = run(self);
                self.compare(entries, outputs, "The party's list does not lead to its own result.")
            }
        }
    }

    fn read(&mut self, value: &Value) -> Computed<Bytes> {
        let attached = || self.posted(self.depth).find_map(|of| of.values.get(&value.hash()));
        value.bytes().or_else(attached).cloned().map_or_else(|| self.lacking(self.depth), Ok)
    }

    fn witness(
        &mut self,
        name: &Hash,
        _: &Supply<'_, Vec<u8>>,
        is_valid: &dyn Fn(&[u8]) -> bool,
    ) -> Computed<Bytes> {
        let mut offered = self.posted(self.depth).filter_map(|of| of.witnesses.get(name));
        offered
            .find(|of| is_valid(of.bytes()))
            .cloned()
            .map_or_else(|| self.lacking(self.depth), Ok)
    }

    fn given(
        &mut self,
        names: &[(Hash, usize)],
        _: &Supply<'_, Vec<Bytes>>,
    ) -> Computed<Vec<Value>> {
        Ok(names.iter().map(|&(hash, length)| Value::named(hash, length, None)).collect())
    }
}
