//! `account pay-in`, which shows an account's pay-in address and waits for tokens to be credited.

use super::statement;
use crate::{
    commands::CliContext,
    output::{self, Format},
};
use matrixai_client::{
    Client, Result,
    ids::IdKind,
    money::{mai, units, wire_mai},
    reserve::PayInTarget,
};
use matrixai_proto::v1;
use matrixai_views::{self as views, chain_name, evm_address, halt_text, tokens_as_mai};
use qrcode::{QrCode, render::unicode::Dense1x2};
use serde_json::{Value, json};
use std::{io::IsTerminal as _, time::Duration};

/// The interval at which `--wait` asks the cluster.
pub(super) const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The number of recent transactions in which `--wait` looks for its outcome.
pub(super) const MOVEMENTS: u32 = 1_000;
/// The halts during which no pay-in is credited.
const STOPS_PAY_INS: [&str; 2] = ["no_tolerance", "paused"];

pub(super) struct Options {
    pub(super) wait: bool,
    pub(super) draws_qr: bool,
}

pub(super) async fn run(
    context: &CliContext,
    account: Option<String>,
    options: Options,
) -> Result<()> {
    let mut client = context.client().await?;
    let (target, signer) = match account {
        Some(text) => {
            let id = context.resolve_id(IdKind::Account, &text).await?;
            (client.pay_in_target(&id).await?, None)
        }
        None => {
            // A network without pay-ins must not leave a new key file behind.
            client.require_backing().await?;
            let (is_new, signer) =
                (!context.key.exists(), crate::keys::read_or_create(&context.key)?);
            if is_new {
                output::note(&format!(
                    "Created the key file {}. Without it, the account's money is lost, so save a \
                     copy with `matrixai account backup FILE`.",
                    context.key.display()
                ));
            }
            client = client.with_reader(&signer);
            (client.own_pay_in_target(&signer).await?, Some(signer))
        }
    };
    // The position is read before the address is printed, so that no payment can precede it.
    let after = match options.wait {
        true => movements(&client, &target.account, 1).await?.first().map_or(0, |of| of.sequence),
        false => 0,
    };
    let mut value = show(context, &client, &target, options.draws_qr).await?;
    if !options.wait {
        return Ok(());
    }
    let credited = wait_for_credit(&client, &target, after).await?;
    if let Some(signer) = signer.filter(|_| !target.is_open) {
        value["open"] = client.own_pay_in_target(&signer).await?.is_open.into();
    }
    let balance = wire_mai(&client.account(&target.account).await?.balance);
    let pending = client.pending_pay_in(&target.account).await?;
    for (key, amount) in pending_value(&target.backing, &pending).as_object().into_iter().flatten()
    {
        value[key] = amount.clone();
    }
    (value["credited"], value["balance"]) = (json!(mai(credited)), json!(balance));
    output::show(context.format, &value, || {
        format!("{} MAI credited; the balance is {balance} MAI", mai(credited))
    });
    Ok(())
}

/// Prints the address with its terms, and returns their JSON form.
async fn show(
    context: &CliContext,
    client: &Client,
    target: &PayInTarget,
    draws_qr: bool,
) -> Result<Value> {
    let PayInTarget { backing, account, address, is_open } = target;
    if !is_open {
        client.announce_pay_in(account).await;
    }
    let (pending, reserve) = tokio::try_join!(client.pending_pay_in(account), client.reserve())?;
    let mut value = views::pay_in(backing, account, &address.0, &pending);
    (value["open"], value["halts"]) = (json!(is_open), json!(reserve.halts));
    let (symbol, chain) = (output::one_line(&backing.symbol), chain_name(backing.chain_id));
    if draws_qr && context.format == Format::Table && std::io::stdout().is_terminal() {
        print_qr_code(&address.to_string());
    }
    output::show(context.format, &value, || {
        let mut lines = vec![
            format!("address  {address}"),
            format!("chain    {chain}"),
            format!("token    {symbol} ({})", evm_address(&backing.token)),
            format!("account  {}", hex::encode(account)),
            format!(
                "minimum  {} {symbol}; smaller amounts wait at the address until they add up to it",
                tokens_as_mai(backing, backing.sweep_min_tokens)
            ),
            format!(
                "fee      {} {symbol} for each pay-in",
                tokens_as_mai(backing, backing.sweep_fee_tokens)
            ),
            format!("pending  {}", pending_text(backing, &pending)),
            format!("Send only this token on {chain}. Anything else is lost."),
        ];
        if !is_open {
            lines.push(
                "The account is not open yet. After the pay-in, `matrixai account pay-in` opens it."
                    .to_owned(),
            );
        }
        let halts = reserve.halts.iter().filter(|halt| STOPS_PAY_INS.contains(&halt.as_str()));
        lines.extend(halts.map(|halt| halt_text(halt).to_owned()));
        lines.join("\n")
    });
    Ok(value)
}

/// Waits for pay-ins whose transactions follow `after`, and returns their sum in minor units.
async fn wait_for_credit(client: &Client, target: &PayInTarget, after: u64) -> Result<u128> {
    output::note("Waiting for a pay-in. It is also credited if you press Ctrl-C.");
    let mut reported = pending_text(&target.backing, &v1::GetPayInReply::default());
    loop {
        let credited: u128 = (movements(client, &target.account, MOVEMENTS).await?.iter())
            .filter(|movement| movement.sequence > after && movement.cause == "pay_in")
            .map(|movement| units(&movement.balance_change))
            .sum();
        if credited > 0 {
            return Ok(credited);
        }
        // This call also reminds a coordinator that has restarted of an account that it lacks.
        let pending = client.pending_pay_in(&target.account).await?;
        let text = pending_text(&target.backing, &pending);
        if text != reported && (pending.waiting_tokens > 0 || pending.swept_tokens > 0) {
            output::note(&format!("pending  {text}"));
            reported = text;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Fetches the newest transactions of an account that may not exist yet.
async fn movements(client: &Client, account: &[u8], limit: u32) -> Result<Vec<v1::Movement>> {
    match statement::page(client, account, limit).await {
        Err(error) if error.name() == "not_found" => Ok(Vec::new()),
        movements => movements,
    }
}

/// Describes the tokens that have been sent to an account and are not credited yet.
pub(super) fn pending_text(backing: &v1::Backing, pending: &v1::GetPayInReply) -> String {
    if !pending.unavailable.is_empty() {
        return format!("unknown: {}", output::one_line(&pending.unavailable));
    }
    let amount = |tokens| tokens_as_mai(backing, tokens);
    let mut parts = Vec::new();
    if pending.swept_tokens > 0 {
        parts.push(format!("{} MAI wait for the chain's finality", amount(pending.swept_tokens)));
    }
    match pending.waiting_tokens {
        0 => {}
        tokens if tokens < backing.sweep_min_tokens => parts.push(format!(
            "{} MAI wait until {} more have arrived",
            amount(tokens),
            amount(backing.sweep_min_tokens - tokens)
        )),
        tokens => parts.push(format!("{} MAI wait for their sweep", amount(tokens))),
    }
    if parts.is_empty() { "no pay-in is on its way".to_owned() } else { parts.join("; ") }
}

/// Returns the fields of `account pay-in` that describe the pending tokens.
pub(super) fn pending_value(backing: &v1::Backing, pending: &v1::GetPayInReply) -> Value {
    let view = views::pay_in(backing, &[], &[], pending);
    json!({ "waiting": view["waiting"], "swept": view["swept"], "unavailable": view["unavailable"] })
}

/// Prints the address as a QR code. Its colours are fixed where possible, because some scanners
/// cannot read an inverted code.
fn print_qr_code(address: &str) {
    let has_colours = std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
        && std::env::var("TERM").is_ok_and(|terminal| terminal != "dumb");
    for line in qr_code(address).lines() {
        output::line(&if has_colours { format!("\x1b[97;40m{line}\x1b[0m") } else { line.into() });
    }
}

/// Draws the light modules of a QR code with block characters, two rows to a line. The code holds
/// the bare address: a wallet that misreads a payment URI would pay the token's contract instead.
fn qr_code(address: &str) -> String {
    let draw = |code: QrCode| {
        code.render::<Dense1x2>().dark_color(Dense1x2::Light).light_color(Dense1x2::Dark).build()
    };
    QrCode::new(address).map(draw).unwrap_or_default()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn the_drawing_has_the_modules_of_the_address_inside_a_light_border() {
        const BORDER: usize = 4;
        let address = "0x5aAeb6053F3E94C9b9A09f33669435E7Ef1BeAed";
        let (code, drawing) = (QrCode::new(address).unwrap(), qr_code(address));
        let lines = Vec::from_iter(drawing.lines().map(|line| Vec::from_iter(line.chars())));
        let is_light = |x: usize, y: usize| ['█', ['▀', '▄'][y % 2]].contains(&lines[y / 2][x]);
        let inside = BORDER..BORDER + code.width();
        for (x, y) in
            (0..inside.end + BORDER).flat_map(|x| (0..inside.end + BORDER).map(move |y| (x, y)))
        {
            let is_dark = inside.contains(&x)
                && inside.contains(&y)
                && code[(x - BORDER, y - BORDER)] == qrcode::Color::Dark;
            assert_eq!(is_light(x, y), !is_dark, "{x}, {y}");
        }
    }

    #[test]
    fn pending_tokens_are_described_with_what_they_wait_for() {
        let backing =
            v1::Backing { decimals: 6, sweep_min_tokens: 1_000_000, ..Default::default() };
        let text = |waiting_tokens, swept_tokens, unavailable: &str| {
            let unavailable = unavailable.to_owned();
            pending_text(&backing, &v1::GetPayInReply { waiting_tokens, swept_tokens, unavailable })
        };
        assert_eq!(text(0, 0, ""), "no pay-in is on its way");
        assert_eq!(text(1_000_000, 0, ""), "1 MAI wait for their sweep");
        assert_eq!(
            text(400_000, 2_900_000, ""),
            "2.9 MAI wait for the chain's finality; 0.4 MAI wait until 0.6 more have arrived"
        );
        assert_eq!(text(0, 0, "the node is down"), "unknown: the node is down");
    }
}
