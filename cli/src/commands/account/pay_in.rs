//! `account pay-in`, which shows an account's pay-in address and waits for tokens to be credited.

use super::statement;
use crate::{
    commands::CliContext,
    output::{self, Format},
};
use matrixai_client::{
    Client, Result, Signer,
    ids::IdKind,
    money::{mai, units, wire_mai},
    reserve::PayInTarget,
};
use matrixai_proto::v1;
use matrixai_protocol::calendar::format_utc;
use matrixai_views::{self as views, chain_name, evm_address, halt_text, tokens_as_mai};
use qrcode::{QrCode, render::unicode::Dense1x2};
use serde_json::{Value, json};
use std::{io::IsTerminal as _, time::Duration};

/// The interval at which `--wait` asks the cluster.
pub(super) const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The halts during which no pay-in is credited.
pub(super) const STOPS_PAY_INS: [&str; 2] = ["no_tolerance", "paused"];

pub(super) struct Options {
    pub(super) wait: bool,
    pub(super) draws_qr: bool,
}

/// The position in an account's statement at which `--wait` began.
struct WaitStart {
    /// The account's newest transaction, if the coordinator that was asked has any.
    sequence: u64,
    /// The ledger time. It excludes old pay-ins that only another coordinator's statement has.
    now_ms: u64,
    halts: Vec<String>,
    last_pay_in: Option<v1::Movement>,
}

impl WaitStart {
    async fn read(client: &Client, account: &[u8]) -> Result<Self> {
        // With a stale position, an earlier pay-in could be taken for the next one.
        let client = &client.clone().with_consistency("linearizable")?;
        let v1::GetReserveReply { now_ms, halts, .. } = client.reserve().await?;
        let movements = movements(client, account).await?;
        let sequence = movements.first().map_or(0, |newest| newest.sequence);
        let last_pay_in = movements.into_iter().find(|movement| movement.cause == "pay_in");
        Ok(Self { sequence, now_ms, halts, last_pay_in })
    }

    /// Returns the sum of the later pay-ins in minor units.
    fn credited(&self, movements: &[v1::Movement]) -> u128 {
        (movements.iter())
            .filter(|movement| movement.sequence > self.sequence && movement.now_ms >= self.now_ms)
            .filter(|movement| movement.cause == "pay_in")
            .map(|movement| units(&movement.balance_change))
            .fold(0, u128::saturating_add)
    }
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
            (own_target(context, &client, &signer).await?, Some(signer))
        }
    };
    // The position is read before the address is printed, so that no payment can precede it.
    let start = match options.wait {
        true => Some(WaitStart::read(&client, &target.account).await?),
        false => None,
    };
    let mut value = show(context, &client, &target, options.draws_qr).await?;
    let Some(start) = start else { return Ok(()) };
    let credited = wait_for_credit(&client, &target, &start).await?;
    if let Some(signer) = signer.filter(|_| !target.is_open) {
        value["open"] = own_target(context, &client, &signer).await?.is_open.into();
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

/// Returns the key's pay-in target. A new account is announced, because the user may have named the
/// wrong key file.
async fn own_target(context: &CliContext, client: &Client, signer: &Signer) -> Result<PayInTarget> {
    let target = client.own_pay_in_target(signer).await?;
    if target.is_new {
        output::note(&format!("Opened a new account for the key file {}.", context.key.display()));
    }
    Ok(target)
}

/// Prints the address with its terms, and returns their JSON form.
async fn show(
    context: &CliContext,
    client: &Client,
    target: &PayInTarget,
    draws_qr: bool,
) -> Result<Value> {
    let PayInTarget { backing, account, address, is_open, .. } = target;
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

/// Waits for the pay-ins that follow `start`, and returns their sum in minor units.
async fn wait_for_credit(client: &Client, target: &PayInTarget, start: &WaitStart) -> Result<u128> {
    // A user who has sent the tokens already might otherwise wait for ever, or send them again.
    if let Some(last) = &start.last_pay_in {
        output::note(&format!(
            "The last pay-in, of {} MAI, was credited at {} UTC.",
            wire_mai(&last.balance_change),
            format_utc(last.now_ms)
        ));
    }
    output::note("Waiting for the next pay-in. It is also credited if you press Ctrl-C.");
    let mut reported = pending_text(&target.backing, &v1::GetPayInReply::default());
    let mut halts = start.halts.clone();
    loop {
        let credited = start.credited(&movements(client, &target.account).await?);
        if credited > 0 {
            return Ok(credited);
        }
        note_new_halts(client, &mut halts, |halt| STOPS_PAY_INS.contains(&halt)).await?;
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

/// Explains the relevant halts that are not in `known`, and stores the current halts there.
pub(super) async fn note_new_halts(
    client: &Client,
    known: &mut Vec<String>,
    is_relevant: fn(&str) -> bool,
) -> Result<()> {
    let halts = client.reserve().await?.halts;
    for halt in &halts {
        if is_relevant(halt) && !known.contains(halt) {
            output::note(halt_text(halt));
        }
    }
    *known = halts;
    Ok(())
}

/// Fetches the newest transactions of an account that may not exist yet.
async fn movements(client: &Client, account: &[u8]) -> Result<Vec<v1::Movement>> {
    match statement::page(client, account, 0).await {
        Err(error) if error.name() == "not_found" => Ok(Vec::new()),
        page => page.map(|page| page.movements),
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
    fn only_pay_ins_after_the_start_of_the_wait_count() {
        let movements =
            [(9, 70, "pay_in"), (8, 60, "transfer"), (7, 50, "pay_in"), (3, 10, "pay_in")].map(
                |(sequence, now_ms, cause): (u64, u64, &str)| v1::Movement {
                    sequence,
                    now_ms,
                    cause: cause.to_owned(),
                    balance_change: sequence.to_string(),
                    ..Default::default()
                },
            );
        let credited = |sequence, now_ms| {
            WaitStart { sequence, now_ms, halts: Vec::new(), last_pay_in: None }
                .credited(&movements)
        };
        assert_eq!(credited(7, 50), 9);
        // The coordinator that was asked first lacked the account's history.
        assert_eq!(credited(0, 55), 9);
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
