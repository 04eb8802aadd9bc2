//! The moves of a scripted worker in a dispute. It repeats the work with the product's own player,
//! but changes one bit in the middle, so that the referee has to follow the lie down to that step.

use super::{PROGRAM, machine::Machine};
use matrixai_kernels::Unthrottled;
use matrixai_model::WeightFile;
use matrixai_proto::v1::{DisputeTask, PlayDispute, command::Kind};
use matrixai_referee::{FlippedBit, Input, Inputs, Player, TextRules};
use tokio::{runtime::Handle, task::spawn_blocking};

/// The highest bit of the first float's mantissa, which no rounding absorbs.
const FLIPPED_BIT: u64 = 22;

struct ScriptedInputs<F> {
    machine: Machine,
    job: Vec<u8>,
    own: F,
    runtime: Handle,
}

impl<F: Fn(Input) -> Option<Vec<u8>> + Send> Inputs for ScriptedInputs<F> {
    fn get(&self, input: Input) -> Option<WeightFile> {
        let download = || match input {
            Input::File(hash) => self.runtime.block_on(self.machine.fetch(&self.job, &hash)),
            Input::Records | Input::Total(_) => None,
        };
        (self.own)(input).or_else(download).map(Into::into)
    }
}

impl Machine {
    /// Returns a false move. A machine that lacks an input posts bytes that are no evidence.
    pub async fn false_move(
        &self,
        task: DisputeTask,
        own: impl Fn(Input) -> Option<Vec<u8>> + Send + 'static,
    ) -> Kind {
        let DisputeTask { dispute, case, path, .. } = task;
        let (case, round) = (case.unwrap(), path.len() as u32);
        let inputs = ScriptedInputs {
            machine: self.duplicate(),
            job: case.job.clone(),
            own,
            runtime: Handle::current(),
        };
        let played = spawn_blocking(move || {
            let computer = matrixai_referee::Computer::new(1, TextRules::Process(PROGRAM.into()));
            let mut player = Player::new(case, Box::new(inputs), computer);
            let leaves = player.leaves(&mut Unthrottled).ok()?;
            player.fault = leaves
                .get(leaves.len() / 2)
                .map(|leaf| FlippedBit { path: leaf.path.clone(), bit: FLIPPED_BIT });
            player.play(&path, &mut Unthrottled).ok()
        });
        let evidence =
            played.await.unwrap().map_or_else(|| b"no evidence".to_vec(), |played| played.evidence);
        let evidence = self.store_for(dispute.clone(), evidence).await;
        Kind::PlayDispute(PlayDispute { dispute, round, evidence })
    }
}
