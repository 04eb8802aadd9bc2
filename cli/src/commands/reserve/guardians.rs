//! `reserve approve` and `reserve submit`. Guardians sign on offline machines, and their approvals travel as
//! JSON files to a machine that reaches the chain.

use super::wallet::{Payer, create_file, read_file, read_wallet};
use crate::{
    args::{ApproveArgs, GuardianAction, PayerArgs},
    commands::CliContext,
    output,
};
use clap::ValueEnum as _;
use matrixai_chain::{
    Address, BlockTag, Call, ChainError, Domain, Hash, Message, Reserve, Signature, Signers,
};
use matrixai_client::{Error, Result, format::count};
use matrixai_protocol::calendar::format_utc;
use matrixai_sender::chain_error;
use matrixai_views::chain_name;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    time::{SystemTime, UNIX_EPOCH},
};

/// The contract's limit on the ids of one cancellation.
const CANCELLED_IDS_MAX: usize = 64;
const APPROVAL_BYTES_MAX: u64 = 16 << 10;

/// The content of an approval's file.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct ApprovalFile {
    action: String,
    subjects: Vec<String>,
    chain_id: u64,
    contract: String,
    nonce: u64,
    expires_s: u64,
    guardian: String,
    signature: String,
}

/// An approval whose signature matches its content.
#[derive(Debug)]
struct Approval {
    path: PathBuf,
    domain: Domain,
    nonce: u64,
    action: Action,
    guardian: Address,
    signature: Signature,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Action {
    Resume,
    /// The ids are sorted, so that guardians may name them in any order.
    Cancel(BTreeSet<Hash>),
    CancelSigners,
    RemoveSigner(Address),
}

pub(super) fn approve(context: &CliContext, args: &ApproveArgs) -> Result<()> {
    let action = Action::parse(args.action, &args.subjects)?;
    let key = read_wallet(&args.guardian)?;
    let now_s = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs());
    let expires_s = now_s.saturating_add(args.valid_for_s);
    let domain = Domain { chain_id: args.chain_id, contract: args.contract };
    let file = ApprovalFile {
        action: action.name().to_owned(),
        subjects: args.subjects.clone(),
        chain_id: args.chain_id,
        contract: args.contract.to_string(),
        nonce: args.nonce,
        expires_s,
        guardian: key.address().to_string(),
        signature: hex::encode(domain.sign(&key, &action.message(args.nonce), expires_s).bytes),
    };
    let value = matrixai_views::sorted(json!(file));
    create_file(&args.out, &format!("{value:#}\n"), matrixai_files::ORDINARY)?;
    output::show(context.format, &value, || {
        format!(
            "The guardian {} has approved {} in the contract {} on {}, as action {}.\nThe approval \
             is valid until {}. Take {} to a machine that runs `matrixai reserve submit`.",
            file.guardian,
            action.describe(),
            file.contract,
            chain_name(file.chain_id),
            file.nonce,
            format_utc(expires_s.saturating_mul(1_000)),
            args.out.display()
        )
    });
    Ok(())
}

pub(super) fn submit(context: &CliContext, files: &[PathBuf], payer: &PayerArgs) -> Result<()> {
    let read = |path: &PathBuf| Approval::parse(path, &read_file(path, APPROVAL_BYTES_MAX)?);
    let approvals: Vec<Approval> = files.iter().map(read).collect::<Result<_>>()?;
    let first = approvals.first().ok_or_else(|| Error::usage("name at least one approval"))?;
    let (payer, Domain { chain_id: expected, contract }) = (Payer::open(payer)?, first.domain);
    let actual = payer.node.chain_id().map_err(chain_error)?;
    if actual != expected {
        return Err(Error::refused(format!(
            "the approval names chain {expected}, but the node follows chain {actual}, so either the \
             approval or the node is wrong"
        ))
        .context(first.path.display())
        .with_hint(": approve again with the contract's --chain-id, or correct --chain-url")
        .named("wrong_chain"));
    }
    let read_contract = || -> std::result::Result<_, ChainError> {
        let reserve = Reserve::open(payer.node.clone(), contract)?;
        let head = payer.node.block(BlockTag::Latest)?;
        let nonce = reserve.status(BlockTag::Number(head.number))?.guardian_nonce;
        Ok((reserve.guardians()?, nonce, head.time_s))
    };
    let (guardians, nonce, time_s) = read_contract().map_err(chain_error)?;
    let signatures = collect(&approvals, &guardians, nonce, time_s)?;
    let receipt = payer.transact(Some(contract), first.action.call(signatures).encode())?;
    let value = json!({
        "result": "done", "action": first.action.name(), "contract": contract.to_string(),
        "nonce": nonce, "block": receipt.block,
    });
    output::show(context.format, &value, || {
        format!("The contract has executed {} in block {}.", first.action.describe(), receipt.block)
    });
    Ok(())
}

/// Returns the signatures in the contract's order. `approvals` must not be empty.
fn collect(
    approvals: &[Approval],
    guardians: &Signers,
    nonce: u64,
    time_s: u64,
) -> Result<Vec<Signature>> {
    let first = &approvals[0];
    for approval in approvals {
        let is_same = approval.action == first.action
            && approval.domain.contract == first.domain.contract
            && approval.domain.chain_id == first.domain.chain_id;
        let reason = if !is_same {
            format!(
                "it approves something else than {}: submit each action alone",
                first.path.display()
            )
        } else if approval.nonce < nonce {
            format!(
                "its nonce {} has been used, so the action may already have been executed: check \
                 `matrixai reserve status --chain-url URL`, and only if the action is still needed, \
                 approve again with --nonce {nonce}",
                approval.nonce
            )
        } else if approval.nonce > nonce {
            format!(
                "it has the nonce {}, but the contract expects {nonce}: first submit the action with \
                 {nonce}, or approve again with --nonce {nonce}",
                approval.nonce
            )
        } else if !guardians.addresses.contains(&approval.guardian) {
            format!("{} is not a guardian of this contract", approval.guardian)
        } else if approval.signature.expires_s <= time_s {
            "it has expired: check the guardian's clock, and approve again".to_owned()
        } else {
            continue;
        };
        return Err(bad_approval(&approval.path, &reason));
    }
    let signatures = approvals.iter().map(|approval| approval.signature);
    let message = first.action.message(nonce);
    first.domain.select(&message, signatures, guardians, time_s).ok_or_else(|| {
        let given = BTreeSet::from_iter(approvals.iter().map(|approval| approval.guardian)).len();
        let needed = count(guardians.threshold.into(), "guardian");
        Error::refused(format!("the contract needs the approvals of {needed}, and has {given}"))
            .named("bad_approval")
    })
}

fn bad_approval(path: &Path, reason: &str) -> Error {
    Error::refused(reason).context(path.display()).named("bad_approval")
}

impl Approval {
    fn parse(path: &Path, bytes: &[u8]) -> Result<Self> {
        let parse = || {
            let file: ApprovalFile = serde_json::from_slice(bytes).ok()?;
            let kind = GuardianAction::from_str(&file.action, false).ok()?;
            let bytes = hex::decode(&file.signature).ok()?.try_into().ok()?;
            Some(Self {
                path: path.to_owned(),
                domain: Domain { chain_id: file.chain_id, contract: file.contract.parse().ok()? },
                nonce: file.nonce,
                action: Action::parse(kind, &file.subjects).ok()?,
                guardian: file.guardian.parse().ok()?,
                signature: Signature { expires_s: file.expires_s, bytes },
            })
        };
        // The parser's error is dropped, because it could quote a wallet that was named by mistake.
        let approval =
            parse().ok_or_else(|| bad_approval(path, "this is not a file of `reserve approve`"))?;
        let message = approval.action.message(approval.nonce);
        if approval.domain.signer_of(&message, &approval.signature) != Some(approval.guardian) {
            return Err(bad_approval(path, "the file was changed after it was signed"));
        }
        Ok(approval)
    }
}

impl Action {
    fn parse(kind: GuardianAction, subjects: &[String]) -> Result<Self> {
        let id = |text: &String| {
            let bytes = hex::decode(text.strip_prefix("0x").unwrap_or(text)).ok();
            bytes.and_then(|bytes| Hash::try_from(bytes).ok()).ok_or_else(|| {
                Error::usage(format!("{text} is not a withdrawal's id, which has 64 hex digits"))
            })
        };
        match (kind, subjects) {
            (GuardianAction::Resume, []) => Ok(Self::Resume),
            (GuardianAction::CancelSigners, []) => Ok(Self::CancelSigners),
            (GuardianAction::Resume | GuardianAction::CancelSigners, _) => {
                Err(Error::usage("resume and cancel-signers take no further argument"))
            }
            (GuardianAction::Cancel, ids) if (1..=CANCELLED_IDS_MAX).contains(&ids.len()) => {
                ids.iter().map(id).collect::<Result<_>>().map(Self::Cancel)
            }
            (GuardianAction::Cancel, _) => Err(Error::usage(format!(
                "cancel needs 1 to {CANCELLED_IDS_MAX} ids of withdrawals"
            ))),
            (GuardianAction::RemoveSigner, [signer]) => (signer.parse().map(Self::RemoveSigner))
                .map_err(|error| Error::usage(error.to_string()).named("bad_address")),
            (GuardianAction::RemoveSigner, _) => {
                Err(Error::usage("remove-signer needs the address of one signer"))
            }
        }
    }

    const fn name(&self) -> &'static str {
        match self {
            Self::Resume => "resume",
            Self::Cancel(_) => "cancel",
            Self::CancelSigners => "cancel-signers",
            Self::RemoveSigner(_) => "remove-signer",
        }
    }

    fn describe(&self) -> String {
        match self {
            Self::Resume => "the end of the pause".to_owned(),
            Self::Cancel(ids) => {
                format!("the cancellation of {}", count(ids.len() as u64, "withdrawal"))
            }
            Self::CancelSigners => "the cancellation of the change of signers".to_owned(),
            Self::RemoveSigner(signer) => format!("the removal of the signer {signer}"),
        }
    }

    fn message(&self, nonce: u64) -> Message {
        match self {
            Self::Resume => Message::Resume { nonce },
            Self::Cancel(ids) => Message::Cancel { nonce, ids: ids.iter().copied().collect() },
            Self::CancelSigners => Message::CancelSigners { nonce },
            Self::RemoveSigner(signer) => Message::RemoveSigner { nonce, signer: *signer },
        }
    }

    fn call(&self, signatures: Vec<Signature>) -> Call {
        match self {
            Self::Resume => Call::Resume { signatures },
            Self::Cancel(ids) => Call::Cancel { ids: ids.iter().copied().collect(), signatures },
            Self::CancelSigners => Call::CancelSigners { signatures },
            Self::RemoveSigner(signer) => Call::RemoveSigner { signer: *signer, signatures },
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use matrixai_chain::ChainKey;

    const DOMAIN: Domain = Domain { chain_id: 5, contract: Address([9; 20]) };

    fn key(number: u8) -> ChainKey {
        ChainKey::from_bytes(&[number; 32]).unwrap()
    }

    /// Returns an approval that cancels the withdrawals whose ids repeat these bytes.
    fn file(guardian: u8, ids: &[u8], nonce: u64, expires_s: u64) -> ApprovalFile {
        let subjects = Vec::from_iter(ids.iter().map(|byte| hex::encode([*byte; 32])));
        let message = Action::parse(GuardianAction::Cancel, &subjects).unwrap().message(nonce);
        ApprovalFile {
            action: "cancel".to_owned(),
            subjects,
            chain_id: DOMAIN.chain_id,
            contract: DOMAIN.contract.to_string(),
            nonce,
            expires_s,
            guardian: key(guardian).address().to_string(),
            signature: hex::encode(DOMAIN.sign(&key(guardian), &message, expires_s).bytes),
        }
    }

    /// The contract has the guardians 1 to 3 with the threshold 2, the nonce 7 and the time 100.
    fn check(files: &[ApprovalFile]) -> Result<Vec<Signature>> {
        let parse = |file| Approval::parse(Path::new("f"), &serde_json::to_vec(file).unwrap());
        let approvals: Vec<_> = files.iter().map(parse).collect::<Result<_>>()?;
        let addresses = (1..=3).map(|number| key(number).address()).collect();
        collect(&approvals, &Signers { addresses, threshold: 2 }, 7, 100)
    }

    #[test]
    fn guardians_may_name_the_ids_in_any_order_and_choose_their_own_expiry() {
        assert_eq!(check(&[file(1, &[4, 5], 7, 200), file(3, &[5, 4], 7, 300)]).unwrap().len(), 2);
    }

    #[test]
    fn an_unusable_approval_is_refused_with_its_reason() {
        let good = file(1, &[4], 7, 200);
        for (other, reason) in [
            (good.clone(), "2 guardians, and has 1"),
            (file(2, &[5], 7, 200), "something else"),
            (file(2, &[4], 6, 200), "approve again with --nonce 7"),
            (
                file(2, &[4], 8, 200),
                "first submit the action with 7, or approve again with --nonce 7",
            ),
            (file(2, &[4], 6, 200), "may already have been executed"),
            (file(4, &[4], 7, 200), "is not a guardian"),
            (file(2, &[4], 7, 100), "has expired"),
            (ApprovalFile { nonce: 7, ..file(2, &[4], 6, 200) }, "was changed"),
            (ApprovalFile { action: "pay".to_owned(), ..good.clone() }, "is not a file of"),
        ] {
            let error = check(&[good.clone(), other]).unwrap_err();
            assert!(error.name() == "bad_approval" && error.message().contains(reason), "{error}");
        }
    }
}
