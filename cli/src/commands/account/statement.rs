//! Account statements: every transaction with its cause and the object that it refers to, and
//! totals by cause.

use super::selection::select_account;
use crate::{
    args::StatementArgs,
    commands::CliContext,
    output::{self, Format, account_label},
};
use matrixai_chain::Address;
use matrixai_client::{
    Client, Error, Result, ask,
    format::system_name,
    money::{mai, wire_mai},
};
use matrixai_pages::flow::{Flow, changes};
use matrixai_proto::v1;
use matrixai_protocol::calendar;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The number of an account's transactions that are requested per RPC.
const PAGE: u32 = 1_000;

pub(super) async fn run(context: &CliContext, args: StatementArgs) -> Result<()> {
    let StatementArgs { account, limit, all, csv, totals } = args;
    if csv && context.format == Format::Json {
        return Err(Error::usage("--csv and --output json select two formats: choose one"));
    }
    let (client, account) = select_account(context, account).await?;
    let movements = fetch(&client, &account, if all { u64::MAX } else { limit.into() }).await?;
    let sums = Totals::of(&movements);
    if csv {
        let text = if totals { sums.csv() } else { movements_csv(&movements) };
        output::raw(text.as_bytes());
        return Ok(());
    }
    let value = if totals { sums.value() } else { movements.iter().map(value).collect() };
    output::show(context.format, &value, || {
        let all = if totals { String::new() } else { table(&movements) + "\n" };
        format!("{all}{}\n{}", sums.table(), summary(&movements))
    });
    Ok(())
}

/// Fetches up to `limit` of an account's most recent transactions, newest first.
pub(crate) async fn fetch(
    client: &Client,
    account: &[u8],
    limit: u64,
) -> Result<Vec<v1::Movement>> {
    let mut movements: Vec<v1::Movement> = Vec::new();
    loop {
        let remaining = limit.saturating_sub(movements.len() as u64);
        let page_size = u32::try_from(remaining).unwrap_or(PAGE).min(PAGE);
        if page_size == 0 {
            return Ok(movements);
        }
        let before = movements.last().map_or(0, |last| last.sequence);
        let request =
            v1::GetStatementRequest { account: account.to_vec(), before, limit: page_size };
        let reply = ask!(client, accounts_client::AccountsClient.get_statement, request.clone())?;
        let last = (reply.movements.len() as u32) < page_size;
        movements.extend(reply.movements);
        if last {
            if reply.complete_from_index > 0 {
                output::note(&format!(
                    "This coordinator has transactions only from log entry {} on, so older ones \
                     may be missing: ask another coordinator (--cluster), or use `matrixai audit` \
                     for the full history.",
                    reply.complete_from_index
                ));
            }
            return Ok(movements);
        }
    }
}

/// Fetches one page of the transactions that precede a sequence number, or of the most recent ones
/// if `before` is 0. It prints no note about older ones.
pub(super) async fn page(
    client: &Client,
    account: &[u8],
    before: u64,
) -> Result<v1::GetStatementReply> {
    let request = v1::GetStatementRequest { account: account.to_vec(), before, limit: PAGE };
    ask!(client, accounts_client::AccountsClient.get_statement, request)
}

/// Returns the kind and id of the object that a transaction refers to.
fn reference(movement: &v1::Movement) -> (&'static str, String) {
    if !movement.job.is_empty() {
        ("job", hex::encode(&movement.job))
    } else if !movement.hold.is_empty() {
        ("hold", hex::encode(&movement.hold))
    } else if !movement.order.is_empty() {
        ("order", hex::encode(&movement.order))
    } else if !movement.agreement.is_empty() {
        ("agreement", hex::encode(&movement.agreement))
    } else if !movement.campaign.is_empty() {
        ("campaign", hex::encode(&movement.campaign))
    } else if !movement.machine.is_empty() {
        ("machine", hex::encode(&movement.machine))
    } else if !movement.proposal.is_empty() {
        ("proposal", hex::encode(&movement.proposal))
    } else if movement.epoch != 0 {
        ("epoch", movement.epoch.to_string())
    } else {
        ("", String::new())
    }
}

pub(crate) fn value(movement: &v1::Movement) -> Value {
    json!({
        "sequence": movement.sequence,
        "index": movement.index,
        "now_ms": movement.now_ms,
        "account": hex::encode(&movement.account),
        "counterparty": hex::encode(&movement.counterparty),
        "cause": movement.cause,
        "balance_change": wire_mai(&movement.balance_change),
        "held_change": wire_mai(&movement.held_change),
        "balance": wire_mai(&movement.balance),
        "held": wire_mai(&movement.held),
        "job": hex::encode(&movement.job),
        "hold": hex::encode(&movement.hold),
        "order": hex::encode(&movement.order),
        "agreement": hex::encode(&movement.agreement),
        "machine": hex::encode(&movement.machine),
        "campaign": hex::encode(&movement.campaign),
        "epoch": movement.epoch,
        "proposal": hex::encode(&movement.proposal),
        "memo": movement.memo,
    })
}

fn table(movements: &[v1::Movement]) -> String {
    let row = |movement: &v1::Movement| {
        let (kind, id) = reference(movement);
        let id = id.get(..10).unwrap_or(&id);
        vec![
            movement.sequence.to_string(),
            calendar::format_utc(movement.now_ms),
            movement.cause.clone(),
            wire_mai(&movement.balance_change),
            wire_mai(&movement.held_change),
            wire_mai(&movement.balance),
            wire_mai(&movement.held),
            account_label(&movement.counterparty),
            format!("{kind} {id}").trim_end().to_owned(),
            displayed_memo(movement),
            Flow::of(movement).label().to_owned(),
        ]
    };
    let rows: Vec<Vec<String>> = movements.iter().map(row).collect();
    let head = [
        "#",
        "when (UTC)",
        "cause",
        "balance ±",
        "held ±",
        "balance",
        "held",
        "with",
        "of",
        "memo",
        "what",
    ];
    let first =
        ["when (UTC)", "what", "balance ±", "held ±", "balance", "of"].map(|head| (head, head));
    output::table_by(&head, &rows, &first)
}

/// Returns the memo for the table. The ledger writes a withdrawal's receiver in lower case, and
/// `account withdraw` accepts an address only with its checksum.
fn displayed_memo(movement: &v1::Movement) -> String {
    if matches!(movement.cause.as_str(), "withdrawal" | "withdrawal_refund")
        && let Some((id, receiver)) = movement.memo.split_once(" to ")
        && let Ok(receiver) = receiver.parse::<Address>()
    {
        return format!("{id} to {receiver}");
    }
    movement.memo.clone()
}

/// Returns the counterparty in full: the name of a system account, or else its id.
fn counterparty(movement: &v1::Movement) -> String {
    system_name(&movement.counterparty)
        .map_or_else(|| hex::encode(&movement.counterparty), str::to_owned)
}

fn movements_csv(movements: &[v1::Movement]) -> String {
    let mut text = String::from(
        "sequence,index,time_ms,time,cause,balance_change,held_change,balance,held,counterparty,\
         reference_kind,reference,memo\r\n",
    );
    for movement in movements {
        let (kind, id) = reference(movement);
        let fields = [
            movement.sequence.to_string(),
            movement.index.to_string(),
            movement.now_ms.to_string(),
            calendar::format_utc(movement.now_ms),
            movement.cause.clone(),
            wire_mai(&movement.balance_change),
            wire_mai(&movement.held_change),
            wire_mai(&movement.balance),
            wire_mai(&movement.held),
            counterparty(movement),
            kind.to_owned(),
            id,
            movement.memo.clone(),
        ];
        text.push_str(&csv_line(&fields));
    }
    text
}

/// Formats one CSV line (RFC 4180). Memos are untrusted, so text that a spreadsheet would run as a
/// formula is escaped, and control characters and bidirectional overrides are replaced.
fn csv_line(fields: &[String]) -> String {
    let field = |field: &String| {
        let field = matrixai_tables::safe_cell(field).into_owned();
        if field.contains([',', '"', '\r', '\n']) {
            format!("\"{}\"", field.replace('"', "\"\""))
        } else {
            field
        }
    };
    fields.iter().map(field).collect::<Vec<_>>().join(",") + "\r\n"
}

/// Summarises an account's transactions in one sentence.
fn summary(movements: &[v1::Movement]) -> String {
    let sum = |flow: Flow| mai(flow.sum(movements));
    let [spent, lost, earned, received, refunded] =
        [Flow::Spent, Flow::Lost, Flow::Earned, Flow::Received, Flow::Refunded].map(sum);
    let lost = if lost == "0" { String::new() } else { format!("lost {lost} MAI, ") };
    let withdrawn = match Flow::Withdrawn.sum(movements) {
        0 => String::new(),
        units => format!("withdrew {} MAI, ", mai(units)),
    };
    format!(
        "spent {spent} MAI, {lost}{withdrawn}earned {earned} MAI, otherwise received {received} MAI; \
         {refunded} MAI refunded"
    )
}

/// Totals by cause: the number of transactions, the inflow, the outflow and the change in reserved
/// funds. Reserving money does not count as an outflow.
#[derive(Debug, Default, PartialEq)]
struct Totals(BTreeMap<String, Sum>);

#[derive(Debug, Default, PartialEq)]
struct Sum {
    count: u64,
    gained: i128,
    lost: i128,
    held: i128,
}

impl Totals {
    fn of(movements: &[v1::Movement]) -> Self {
        let mut totals = Self::default();
        for movement in movements {
            let sum = totals.0.entry(movement.cause.clone()).or_default();
            sum.count += 1;
            let [balance, held] = changes(movement);
            sum.gained += (balance + held).max(0);
            sum.lost -= (balance + held).min(0);
            sum.held += held;
        }
        totals
    }

    fn rows(&self) -> impl Iterator<Item = [String; 5]> + '_ {
        self.0.iter().map(|(cause, sum)| {
            let Sum { count, gained, lost, held } = sum;
            let [gained, lost, held] = [gained, lost, held].map(|sum| wire_mai(&sum.to_string()));
            [cause.clone(), count.to_string(), gained, lost, held]
        })
    }

    fn value(&self) -> Value {
        let row = |[cause, count, gained, lost, held]: [String; 5]| json!({ "cause": cause, "movements": count.parse::<u64>().unwrap_or(0), "in": gained, "out": lost, "held_change": held });
        self.rows().map(row).collect()
    }

    fn csv(&self) -> String {
        self.rows().fold("cause,movements,in,out,held_change\r\n".to_owned(), |text, row| {
            text + &csv_line(&row)
        })
    }

    fn table(&self) -> String {
        let rows: Vec<Vec<String>> = self.rows().map(Vec::from).collect();
        output::table(&["cause", "movements", "in", "out", "held ±"], &rows)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn movement(cause: &str, balance_change: &str, held_change: &str) -> v1::Movement {
        v1::Movement {
            cause: cause.to_owned(),
            balance_change: balance_change.to_owned(),
            held_change: held_change.to_owned(),
            ..v1::Movement::default()
        }
    }

    #[test]
    fn only_the_receiver_of_a_withdrawal_gets_a_checksum() {
        let checksummed = "ab to 0x5aAeb6053F3E94C9b9A09f33669435E7Ef1BeAed";
        let memo = checksummed.to_lowercase();
        let shown = |cause| {
            displayed_memo(&v1::Movement { memo: memo.clone(), ..movement(cause, "0", "0") })
        };
        assert_eq!([shown("withdrawal"), shown("withdrawal_refund")], [checksummed; 2]);
        assert_eq!(shown("transfer"), memo);
    }

    #[test]
    fn totals_are_by_cause() {
        let movements = [
            movement("transfer", "5", "0"),
            movement("hold", "-3", "3"),
            movement("transfer", "-2", "0"),
            movement("refund", "1", "-1"),
            movement("pay_rent", "0", "-2"),
        ];
        let rows: Vec<_> = Totals::of(&movements).rows().map(|row| row.join(" ")).collect();
        let wanted = [
            "hold 1 0 0 0.000000003",
            "pay_rent 1 0 0.000000002 -0.000000002",
            "refund 1 0 0 -0.000000001",
            "transfer 2 0.000000005 0.000000002 0",
        ];
        assert_eq!(rows, wanted);
    }

    #[test]
    fn reserved_money_is_neither_spent_nor_earned() {
        let movements = [
            movement("faucet", "9000000000", "0"),
            movement("hold", "-3000000000", "3000000000"),
            movement("earn", "0", "-1000000000"),
            movement("fee", "0", "-10000000"),
            movement("refund", "1990000000", "-1990000000"),
            movement("earn", "0", "500000000"),
            movement("pay_rent", "500000000", "-500000000"),
            movement("slash", "0", "-1000000000"),
        ];
        let words: Vec<&str> =
            movements.iter().map(|movement| Flow::of(movement).label()).collect();
        assert_eq!(
            words,
            ["received", "reserved", "spent", "spent", "refunded", "earned", "paid out", "lost"]
        );
        let wanted = "spent 1.01 MAI, lost 1 MAI, earned 0.5 MAI, otherwise received 9 MAI; 1.99 \
                      MAI refunded";
        assert_eq!(summary(&movements), wanted);
    }

    #[test]
    fn memos_are_escaped_in_csv() {
        for (memo, wanted) in [
            ("plain", "a,plain\r\n"),
            ("x,y", "a,\"x,y\"\r\n"),
            ("say \"hi\"", "a,\"say \"\"hi\"\"\"\r\n"),
            ("=1+1", "a,'=1+1\r\n"),
            ("-1.5", "a,-1.5\r\n"),
            ("-x", "a,'-x\r\n"),
            ("-1+A1", "a,'-1+A1\r\n"),
            (" =1+1", "a,' =1+1\r\n"),
            ("pay\u{202e}001", "a,pay\u{fffd}001\r\n"),
            ("\u{2067}x\u{1b}[2J", "a,\u{fffd}x\u{fffd}[2J\r\n"),
        ] {
            assert_eq!(csv_line(&["a".to_owned(), memo.to_owned()]), wanted);
        }
    }

    #[test]
    fn a_movement_names_what_it_belongs_to() {
        let of = |change: fn(&mut v1::Movement)| {
            let mut movement = movement("x", "0", "0");
            change(&mut movement);
            reference(&movement)
        };
        assert_eq!(of(|m| m.job = vec![1]), ("job", "01".to_owned()));
        assert_eq!(of(|m| m.hold = vec![2]), ("hold", "02".to_owned()));
        assert_eq!(of(|m| m.proposal = vec![3]), ("proposal", "03".to_owned()));
        assert_eq!(of(|m| m.epoch = 4), ("epoch", "4".to_owned()));
        assert_eq!(of(|_| ()), ("", String::new()));
    }
}
