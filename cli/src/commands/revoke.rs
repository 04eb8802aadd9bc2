//! Revocation of a machine, for `machine revoke` and `offer revoke`.

use super::CliContext;
use crate::{args::RevokeArgs, confirm};
use matrixai_client::{Result, ids::IdKind};
use matrixai_proto::v1::{self, command::Kind};

/// Revokes a machine permanently. On a terminal, the user first confirms the full id that a prefix
/// resolved to.
pub(super) async fn run(context: &CliContext, args: RevokeArgs) -> Result<()> {
    let machine = context.resolve_id(IdKind::Machine, &args.machine).await?;
    if confirm::should_prompt(args.yes) {
        confirm::ask(&format!(
            "This revokes machine {} permanently: its key, its measurements and its reliability \
             record are lost, and its offers and any current rental end. (`offer withdraw` only \
             withdraws an offer, and `machine drain` only stops new work.)",
            hex::encode(&machine)
        ))?;
    }
    let success_text = "the machine is revoked permanently; to enrol the computer as a new \
                        machine, start a worker with a new data directory";
    context.submit(Kind::RevokeMachine(v1::RevokeMachine { machine }), success_text).await
}
