//! The cards of a backed network: its solvency on the economy page, and an account's pay-ins and withdrawals.

use crate::{
    components::{
        self, card, collapsible, definition_list, note, paragraph, stack, table, two_columns,
    },
    confirm,
    html::{Html, html},
    problem::Result,
    qr_code::qr_code,
    request_context::RequestContext,
    roles::Role,
    site::ask,
    units,
    widgets::{self, ButtonStyle},
    withdrawal_form,
};
use matrixai_chain::pay_in_address_of;
use matrixai_proto::v1::{self, reserve_client::ReserveClient};
use matrixai_protocol::money;
use matrixai_views::{self as views, chain_name, evm_address, tokens_as_mai};

/// The maximum number of open withdrawals on an account's page.
const ROWS: u32 = 20;

/// The cards about an account's money on the chain.
#[derive(Debug, Default)]
pub(super) struct ChainCards {
    pub(super) content: Html,
    /// Whether a pay-in is under way, whose progress causes no event of the ledger.
    pub(super) is_pending: bool,
}

/// Renders the reserve's halts, its solvency and its contract.
pub(super) async fn solvency(context: &RequestContext, backing: &v1::Backing) -> Result<Html> {
    let reserve = ask!(context.site, ReserveClient.get_reserve, v1::GetReserveRequest {})?;
    let exact = |minor: &str| format!("{} MAI", views::mai(minor));
    let difference = match money::units(&reserve.shortfall) {
        0 => ("Surplus", html("{}", &[&exact(&reserve.surplus)])),
        _ => ("Shortfall", html("<b class=\"error\">{}</b>", &[&exact(&reserve.shortfall)])),
    };
    let books = stack([
        definition_list(&[
            (
                "Held by the contract",
                &format!("{} {}", views::mai(&reserve.balance), backing.symbol),
            ),
            ("Owed to accounts", &exact(&reserve.supply)),
            ("Owed for open withdrawals", &exact(&reserve.withdrawing)),
            (difference.0, &difference.1),
        ]),
        note(&components::prose(
            "These figures are the coordinators' view of the finalised chain. A surplus comes from \
             burned fees and from gifts to the contract. To check them against your own chain node, \
             run `matrixai audit --from genesis --chain-url URL`.",
        )),
    ]);
    let signers = reserve.signers.clone().unwrap_or_default();
    let contract = stack([
        definition_list(&[
            ("Chain", &chain_name(backing.chain_id)),
            ("Contract", &address(&backing.contract)),
            ("Token", &token(backing)),
            (
                "Signatures for a payment",
                &format!("{} of {}", signers.threshold, signers.signers.len()),
            ),
            ("Delay of a payment", &units::seconds(backing.delay_s)),
            ("Daily cap", &amount(backing, backing.daily_cap_tokens)),
            ("Fee for a pay-in", &amount(backing, backing.sweep_fee_tokens)),
            ("Fee for a withdrawal", &amount(backing, backing.withdrawal_fee_tokens)),
        ]),
        note(
            &"The contract has not been audited. The signers together, or the administrators \
              together, could take the funds. Do not send tokens to the contract itself, because \
              no account is credited for them.",
        ),
    ]);
    Ok(stack([
        halts(&reserve),
        two_columns(
            &card("solvency", "Solvency", &books),
            &card("contract", "Reserve contract", &contract),
        ),
    ]))
}

/// Renders the visitor's pay-in address and withdrawals, or nothing unless the network is backed.
pub(super) async fn account_cards(
    context: &RequestContext,
    account: &v1::Account,
) -> Result<ChainCards> {
    let Some(backing) = &context.genesis.backing else { return Ok(ChainCards::default()) };
    let reserve = ask!(context.site, ReserveClient.get_reserve, v1::GetReserveRequest {})?;
    let paying = pay_in(context, backing, &account.id).await?;
    let withdrawing = withdrawals(context, backing, &reserve, &account.id).await?;
    Ok(ChainCards { content: stack([halts(&reserve), paying.content, withdrawing]), ..paying })
}

/// Renders an account's pay-in address and its pending tokens. The account need not exist.
pub(super) async fn pay_in(
    context: &RequestContext,
    backing: &v1::Backing,
    account: &[u8],
) -> Result<ChainCards> {
    // The address comes from the genesis, and never from a reply.
    let Some(destination) = pay_in_address_of(backing, account).map(|of| of.to_string()) else {
        return Ok(ChainCards::default());
    };
    let request = v1::GetPayInRequest { account: account.to_vec() };
    let pending = ask!(context.site, ReserveClient.get_pay_in, request)?;
    let details = stack([
        paragraph(&format!(
            "Send {} on {} to this address, from any wallet or exchange. One token is one MAI.",
            backing.symbol,
            chain_name(backing.chain_id)
        )),
        widgets::command(&destination),
        definition_list(&[
            ("Token", &token(backing)),
            ("Fee", &amount(backing, backing.sweep_fee_tokens)),
            (
                "Minimum",
                &format!("{}; smaller payments add up", amount(backing, backing.sweep_min_tokens)),
            ),
            ("Pending", &pending_text(backing, &pending)),
        ]),
        note(&"Any other token, and anything that is sent on another chain, is lost."),
    ]);
    // The code holds the bare address. A scanner that does not know EIP-681 would take the first address of a
    // payment URI, which is the token's.
    let code = qr_code("QR code of the pay-in address", &destination);
    let content = html("<div class=\"pay-in\">{}<div>{}</div></div>", &[&code, &details]);
    Ok(ChainCards {
        content: card("pay-in", "Pay in", &content),
        is_pending: pending.swept_tokens > 0 || pending.waiting_tokens >= backing.sweep_min_tokens,
    })
}

fn pending_text(backing: &v1::Backing, pending: &v1::GetPayInReply) -> String {
    if !pending.unavailable.is_empty() {
        return format!("unknown: {}", pending.unavailable);
    }
    let waiting = match backing.sweep_min_tokens.saturating_sub(pending.waiting_tokens) {
        0 => "waiting for a sweep into the reserve".to_owned(),
        missing => format!("waiting for {} more", amount(backing, missing)),
    };
    let stages = [
        (pending.waiting_tokens, waiting.as_str()),
        (pending.swept_tokens, "to be credited once the chain has finalised the sweep"),
    ];
    let stages = stages.iter().filter(|(tokens, _)| *tokens > 0);
    let stages: Vec<_> =
        stages.map(|(tokens, stage)| format!("{} {stage}", amount(backing, *tokens))).collect();
    if stages.is_empty() { "nothing".to_owned() } else { stages.join("; ") }
}

async fn withdrawals(
    context: &RequestContext,
    backing: &v1::Backing,
    reserve: &v1::GetReserveReply,
    account: &[u8],
) -> Result<Html> {
    let request =
        v1::ListWithdrawalsRequest { account: account.to_vec(), after_sequence: 0, limit: ROWS };
    let open = ask!(context.site, ReserveClient.list_withdrawals, request)?;
    let row = |of: &v1::Withdrawal| {
        let terms = of.terms.clone().unwrap_or_default();
        let earliest_ms = match of.due_s {
            0 => of
                .release_ms
                .max(of.created_ms)
                .saturating_add(backing.delay_s.saturating_mul(1_000)),
            due_s => due_s.saturating_mul(1_000),
        };
        html(
            "<tr><th scope=\"row\">{}</th><td>{}</td><td>{}</td><td>{}</td></tr>",
            &[
                &amount(backing, terms.amount_tokens),
                &address(&terms.receiver),
                &views::withdrawal_status_text(of, reserve),
                &components::timestamp(earliest_ms),
            ],
        )
    };
    let columns =
        ["Amount with fee", "Receiver", "Status", "Not paid before"].map(|of| (of, false));
    let rows = open.withdrawals.iter().map(row).collect();
    let more = open.more.then(|| {
        note(&components::prose(
            "This list has the oldest ones. `matrixai account withdrawals` shows all of them.",
        ))
    });
    let automatic = open.automatic.filter(|rule| !rule.receiver.is_empty()).map(|rule| {
        paragraph(&html(
            "Your balance above {} MAI is withdrawn to {} whenever that reaches {} MAI.",
            &[&views::mai(&rule.keep), &address(&rule.receiver), &views::mai(&rule.threshold)],
        ))
    });
    let form = stack([
        note(&format!(
            "The receiver gets {} on {}, less a fee of {}, after at least {}. You need no ether. \
             The money leaves your account at once.",
            backing.symbol,
            chain_name(backing.chain_id),
            amount(backing, backing.withdrawal_fee_tokens),
            units::seconds(backing.delay_s),
        )),
        widgets::form(
            &confirm::action(context, withdrawal_form::ACTION),
            &[],
            &stack([
                widgets::input(
                    "Receiving address",
                    ("receiver", ""),
                    "size=\"44\" class=\"id\" autocomplete=\"off\" spellcheck=\"false\" required \
                     pattern=\"\\s*0x[0-9a-fA-F]{40}\\s*\"",
                ),
                widgets::amount("MAI, including the fee", ("amount", "")),
            ]),
            (ButtonStyle::Primary, "Withdraw"),
        ),
    ]);
    let content = stack([
        table("Open withdrawals", &columns, &rows, "You have no open withdrawals."),
        more.unwrap_or_default(),
        automatic.unwrap_or_default(),
        context.restricted(
            Role::Owner,
            "withdraw",
            collapsible("withdraw", "Withdraw money", &form),
        ),
    ]);
    Ok(card("withdrawals", "Withdrawals", &content))
}

fn halts(reserve: &v1::GetReserveReply) -> Html {
    let notice = |halt: &String| html("<p class=\"notice\">{}</p>", &[&views::halt_text(halt)]);
    reserve.halts.iter().map(notice).collect()
}

fn token(backing: &v1::Backing) -> Html {
    html("{}, {}", &[&backing.symbol, &address(&backing.token)])
}

fn address(bytes: &[u8]) -> Html {
    html("<span class=\"id\">{}</span>", &[&evm_address(bytes)])
}

fn amount(backing: &v1::Backing, tokens: u64) -> String {
    format!("{} MAI", tokens_as_mai(backing, tokens))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pending_amount_says_what_it_waits_for() {
        let backing =
            v1::Backing { decimals: 6, sweep_min_tokens: 5_000_000, ..Default::default() };
        let text = |waiting_tokens, swept_tokens, reason: &str| {
            let unavailable = reason.to_owned();
            pending_text(&backing, &v1::GetPayInReply { waiting_tokens, swept_tokens, unavailable })
        };
        assert_eq!(text(0, 0, ""), "nothing");
        assert_eq!(text(1_500_000, 0, ""), "1.5 MAI waiting for 3.5 MAI more");
        assert_eq!(
            text(5_000_000, 900_000, ""),
            "5 MAI waiting for a sweep into the reserve; 0.9 MAI to be credited once the chain has \
             finalised the sweep"
        );
        assert_eq!(text(0, 0, "the node is down"), "unknown: the node is down");
    }
}
